//! Lets a poll outlast the states that a server leaves by itself, such as loading.
//!
//! A condition often calls helpers that return a plain reply, so an attempt ends by unwinding. Repeating only the refused
//! command would not do: the condition may have chosen its node by an earlier reply.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

const CODES: [&str; 4] = ["LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN"];

thread_local! {
    static IS_POLLING: Cell<bool> = const { Cell::new(false) };
}

/// The payload that ends an attempt, with the reason.
struct NotYet(String);

/// Whether a command failed with `LOADING`, `MASTERDOWN`, `CLUSTERDOWN` or `TRYAGAIN`.
pub fn is_passing(error: &io::Error) -> bool {
    error.kind() == ErrorKind::ResourceBusy
}

pub(crate) fn kind_of(error_reply: &str) -> ErrorKind {
    let code = error_reply.split(' ').next().unwrap_or_default();
    if CODES.contains(&code) { ErrorKind::ResourceBusy } else { ErrorKind::Other }
}

/// Leaves the innermost [`attempt`] of this thread, if there is one and the error passes.
pub(crate) fn end_attempt_on(error: &io::Error) {
    if IS_POLLING.get() && is_passing(error) {
        // Unlike a panic, this prints nothing.
        resume_unwind(Box::new(NotYet(error.to_string())));
    }
}

/// Runs one attempt of a poll. The error describes the passing state that ended it.
pub(crate) fn attempt<T>(condition: impl FnOnce() -> T) -> Result<T, String> {
    let was_polling = IS_POLLING.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(condition));
    IS_POLLING.set(was_polling);
    outcome.map_err(|payload| match payload.downcast::<NotYet>() {
        Ok(reason) => reason.0,
        Err(panic) => resume_unwind(panic),
    })
}
