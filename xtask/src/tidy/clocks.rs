//! The crate `server` reads time only through `system::clock`, so that tests can replace it.

const SERVER: &str = "crates/server/src/";
const CLOCK: &str = "crates/server/src/system/clock";
/// Other ways to read a clock, each with its replacement in `system::clock`.
const READINGS: [(&str, &str); 7] = [
    ("time::Instant", "Instant"),
    ("std::time::*", "Instant"),
    ("SystemTime::now", "time_of_day"),
    ("UNIX_EPOCH.elapsed", "time_of_day"),
    ("Timestamp::now", "time_of_day"),
    ("Zoned::now", "time_of_day"),
    ("clock_gettime(", "{uptime, thread_cpu_nanos}"),
];

/// Reports each line that reads a clock of the system directly.
pub fn check(files: &[(String, String)]) -> Vec<String> {
    let mut wrong = Vec::new();
    for (path, text) in files {
        if !path.starts_with(SERVER) || path.starts_with(CLOCK) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            if let Some(name) = replacement(line) {
                wrong.push(format!(
                    "{path}:{number}: tests cannot replace this clock: use crate::system::clock::{name}"
                ));
            }
        }
    }
    wrong
}

fn replacement(line: &str) -> Option<&'static str> {
    let code = line.split("//").next()?;
    if code.split_once("time::{").is_some_and(|(_, names)| names.contains("Instant")) {
        return Some("Instant");
    }
    READINGS.iter().find(|(reading, _)| code.contains(reading)).map(|(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clock_module_reads_the_system_clocks() {
        let text = "use std::time::{Duration, Instant};\nSystemTime::now()\nInstant::now() // time::Instant";
        let found = |path: &str| check(&[(path.to_owned(), text.to_owned())]).len();
        assert_eq!(found("crates/server/src/worker.rs"), 2);
        assert_eq!(found("crates/server/src/system/clock.rs"), 0);
        assert_eq!(found("crates/cli/src/top.rs"), 0);
    }
}
