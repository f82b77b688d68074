//! Why a command stops, and what the operator can do about it. It must never hold a secret.

use larder_remote::{Cause, Error};

use crate::plan::Refusal;

/// A command that was refused or could not be completed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{problem}")]
pub struct Failure {
    /// What is wrong, in whole sentences.
    pub problem: String,
    /// What to do next.
    pub remedy: Remedy,
}

/// What an operator can do about a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The cause passes by itself, and the same command continues.
    Repeat,
    /// A node does not answer. The text says what to check.
    Reach(String),
    /// The text says what has to be done first.
    Advice(String),
    /// Nothing is known beyond the problem, so repeating the command may be of no use.
    Unknown,
}

/// The codes of errors that end without an operator: a load, a failover, a slot move or a slow script.
const PASSING_CODES: [&str; 9] = [
    "LOADING",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "MOVED",
    "ASK",
    "READONLY",
    "MASTERDOWN",
    "NOMASTERLINK",
    "BUSY",
];

impl Failure {
    /// A failure that lasts until its cause is removed.
    pub fn new(problem: impl Into<String>) -> Failure {
        Failure { problem: problem.into(), remedy: Remedy::Unknown }
    }

    /// A failure after which the same command continues.
    pub fn passing(problem: impl Into<String>) -> Failure {
        Failure { problem: problem.into(), remedy: Remedy::Repeat }
    }

    /// Sets what to do next.
    #[must_use]
    pub fn advise(self, advice: impl Into<String>) -> Failure {
        Failure { remedy: Remedy::Advice(advice.into()), ..self }
    }

    /// Sets what to do next, unless the failure has a remedy of its own, as that of a login or a connection has.
    #[must_use]
    pub fn or_advise(self, advice: impl Into<String>) -> Failure {
        if self.remedy == Remedy::Unknown { self.advise(advice) } else { self }
    }

    /// What to do next, in whole sentences.
    #[must_use]
    pub fn advice(&self) -> &str {
        match &self.remedy {
            Remedy::Repeat => "Run the same command again to continue.",
            Remedy::Reach(text) | Remedy::Advice(text) => text,
            Remedy::Unknown => "That cause has to be removed first.",
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let Error { address, cause } = &error;
        let problem = match cause {
            Cause::Reply(text) => format!("Node {address} replied: {text}"),
            Cause::Unexpected(text) => format!("Node {address} sent an unexpected reply: {text}."),
            cause => format!("Node {address} is unreachable: {cause}."),
        };
        let advice = |text: &str| Remedy::Advice(text.to_owned());
        let reach = |text: &str| Remedy::Reach(text.to_owned());
        let remedy = match cause {
            _ if error.is_login() => advice(
                "Set LARDER_PASSWORD to the password, and give --user unless it is the default user's.",
            ),
            _ if error.has_code("NOPERM") => {
                advice("Run the command as a user with the rights +@all ~*.")
            }
            _ if error.has_code("OOM") => {
                advice("Raise maxmemory or add shards, and run the command again.")
            }
            _ if PASSING_CODES.iter().any(|code| error.has_code(code)) => Remedy::Repeat,
            Cause::Closed => reach(
                "Check that the node runs, and add --tls if this is its TLS port. Then run the command again.",
            ),
            Cause::Refused | Cause::TimedOut | Cause::Io(_) => {
                reach("Check the address and that the node runs. Then run the command again.")
            }
            Cause::Reply(_) | Cause::Unexpected(_) => Remedy::Unknown,
        };
        Failure { problem, remedy }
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
            Refusal::ShardCount(_) => "Correct the number of shards.",
            Refusal::NodeCount { .. } => {
                "Name one node for each primary and each replica, or change the numbers of shards and replicas."
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Address;

    #[test]
    fn only_a_cause_that_passes_is_cured_by_repeating() {
        let remedy = |cause| Failure::from(Error { address: Address::new("h", 1), cause }).remedy;
        let of_reply = |text: &str| remedy(Cause::Reply(text.to_owned()));
        for text in ["LOADING data", "CLUSTERDOWN down", "MOVED 1 h:2", "BUSY script"] {
            assert_eq!(of_reply(text), Remedy::Repeat, "{text}");
        }
        for text in ["ERR unknown command", "ERR try again", "BUSYKEY exists", "MISCONF disk"] {
            assert_eq!(of_reply(text), Remedy::Unknown, "{text}");
        }
        assert!(matches!(of_reply("NOAUTH login"), Remedy::Advice(_)));
        assert!(matches!(remedy(Cause::TimedOut), Remedy::Reach(_)));
        assert_eq!(remedy(Cause::Unexpected("HTTP".to_owned())), Remedy::Unknown);
    }
}
