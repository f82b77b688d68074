//! Why a command stops, and what the operator can do about it. It must never hold a secret.

use crate::connection::{Cause, Error};
use crate::plan::Refusal;

/// A command that was refused or could not be completed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{problem}")]
pub struct Failure {
    /// What is wrong, in whole sentences.
    pub problem: String,
    /// What to do next; `None` if running the command again is the way on.
    pub advice: Option<String>,
}

impl Failure {
    /// A failure after which the same command continues.
    pub fn new(problem: impl Into<String>) -> Failure {
        Failure { problem: problem.into(), advice: None }
    }

    /// Adds what to do next.
    #[must_use]
    pub fn advise(self, advice: impl Into<String>) -> Failure {
        Failure { advice: Some(advice.into()), ..self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let Error { address, cause } = &error;
        let failure = Failure::new(match cause {
            Cause::Reply(text) => format!("Node {address} replied: {text}"),
            cause => format!("Node {address} is unreachable: {cause}."),
        });
        match cause {
            _ if error.is_login() => failure.advise(
                "Set LARDER_PASSWORD to the password, and give --user unless it is the default user's.",
            ),
            _ if error.has_code("NOPERM") => {
                failure.advise("Run the command as a user with the rights +@all ~*.")
            }
            Cause::Closed => failure.advise(
                "Check that the node runs, and add --tls if this is its TLS port. Then run the command again.",
            ),
            Cause::Refused | Cause::TimedOut | Cause::Io(_) => failure
                .advise("Check the address and that the node runs. Then run the command again."),
            Cause::Reply(_) | Cause::Unexpected(_) => failure,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::new(refusal.to_string()).advise(match refusal {
            Refusal::TooFewNodes { .. } => "Name more nodes, or lower --replicas.",
            Refusal::OwnsSlots { .. } => {
                "Grow its cluster with `larder cluster add`, or empty the node with FLUSHALL and CLUSTER RESET HARD."
            }
            Refusal::NothingLeft => "Keep at least one primary or replica of a shard.",
            Refusal::TooManyShards(_) => "Lower --shards, or leave it out.",
        })
    }
}
