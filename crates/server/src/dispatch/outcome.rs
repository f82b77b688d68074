//! What dispatch reports about a request. The caller decides what follows: a worker answers in RESP or runs the request again.

use larder_commands::CommandError;

use crate::client::flow::Wait;
use crate::client::rejection::{Redirect, Rejection};

/// What became of a request.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Outcome {
    /// It ran or was queued. Its reply, which may be an error, is in the session's output.
    Done,
    /// It ran and blocks the session (`Session::waiting`). Its reply comes as a message to the worker.
    Waits,
    /// A gate refused it. The refusal is counted, but nothing is written yet.
    Refused(CommandError),
    /// It belongs to another node. That is counted as an error, but nothing is written yet.
    Elsewhere(Redirect),
    /// It has not finished, and is to be dispatched again.
    Retry(Retry),
}

/// Why a request does not run now.
pub(super) enum Stop {
    /// It waits.
    Wait(Wait),
    /// It is refused or redirected.
    Rejected(Rejection),
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Stop {
        Stop::Rejected(rejection)
    }
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Stop {
        Stop::Rejected(error.into())
    }
}

/// When a request that has not begun is to be dispatched again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// In the exclusive section.
    Exclusive,
    /// On a thread for long requests, with the slots in `Running::handover`.
    Long,
    /// When the workers' reports are collected, because the command reads metrics.
    Reports,
    /// When this wait has ended.
    After(Wait),
    /// On another node: the session forwards, and this node does not serve the request.
    Forward,
}
