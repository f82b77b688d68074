//! What a failing test prints about its servers. The reason for the failure follows each log, because a CI service often
//! shows only the end of the output.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Once;
use std::{fs, panic, thread};

const LOG_LINES_MAX: usize = 15;
const REASON_LINES_MAX: usize = 6;

thread_local! {
    /// The place and the message of this thread's last panic.
    static REASON: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Keeps the message of each later panic for [`print_end_on_failure`]. Panics are still reported as before.
pub(crate) fn remember_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let place = info.location().map(ToString::to_string).unwrap_or_default();
            let reason =
                format!("The test failed at {place}: {}", info.payload_as_str().unwrap_or("?"));
            // A thread that is ending has no variables any more.
            let _ = REASON.try_with(|last| last.replace(reason));
            report(info);
        }));
    });
}

pub(crate) fn print_end_on_failure(path: &Path) {
    if thread::panicking()
        && let Ok(log) = fs::read_to_string(path)
    {
        eprintln!("{} ends with:\n{}", path.display(), end_with_reason(&log));
    }
}

fn end_with_reason(log: &str) -> String {
    let reason = REASON.with_borrow(String::clone);
    let end = log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_MAX));
    let lines = end.chain(reason.lines().take(REASON_LINES_MAX));
    lines.map(|line| format!("{line:.300}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_follows_the_end_of_the_log() {
        remember_panics();
        panic::catch_unwind(|| crate::or_fail::<()>(Err("on purpose"))).unwrap_err();
        let text = end_with_reason(&format!("first\n{}", "later\n".repeat(LOG_LINES_MAX)));
        assert!(text.starts_with("later\n") && text.ends_with(": on purpose"), "{text}");
    }
}
