//! Why a piece of work stops, and whether starting it again can help. It must never hold a secret.

use larder_admin::operation::{Failure, Remedy};
use larder_admin::replies::shown;
use larder_admin::{Cause, Error};
use larder_persist::rdb::{self, Reason};

pub const SOURCE_RIGHTS: &str = "~* &* +@read +@connection +@transaction +info +role +time +cluster +function|list +psubscribe +psync +replconf";
pub const TARGET_RIGHTS: &str =
    "~* +@read +@write +@connection +@transaction +info +time +cluster +function";

/// The end of a worker, or of one of its steps.
#[derive(Debug)]
pub enum Stop {
    /// Changes may have been missed or lost, for this reason. Copying again repairs that.
    Gap(String),
    /// The replication stream cannot be used for this reason, but SCAN may work.
    NoStream(String),
    /// The source was flushed.
    Flushed,
    /// The operator has to remove the cause.
    Failed(Failure),
    /// The work is no longer wanted.
    Cancelled,
}

pub type Result<T, E = Stop> = std::result::Result<T, E>;

impl Stop {
    /// The failure of a command that does not start again by itself.
    pub fn into_failure(self) -> Failure {
        match self {
            Stop::Gap(reason) | Stop::NoStream(reason) => Failure::passing(format!("{reason}.")),
            Stop::Flushed => Failure::new("The source was flushed. The target keeps the keys from before.").advise(
                "If that was intended, run the command again with --replace, and with --allow-empty-source if it is still empty. Add --allow-flush if it happens regularly.",
            ),
            Stop::Failed(failure) => failure,
            Stop::Cancelled => Failure::passing("Stopped before the end."),
        }
    }

    /// A key whose value cannot be carried.
    pub fn unsupported(key: &[u8], reason: impl std::fmt::Display) -> Stop {
        let problem = format!("The key '{}' cannot be copied: {reason}.", shown(key));
        Stop::Failed(Failure::new(problem).advise(
            "Leave such keys out with --exclude PATTERN, or convert them on the source. Then run the command again.",
        ))
    }

    /// Names the key whose value cannot be read as a replica. SCAN may still read it by its type.
    pub fn at_key(self, key: &[u8]) -> Stop {
        match self {
            Stop::NoStream(reason) => {
                Stop::NoStream(format!("The key '{}' cannot be read: {reason}", shown(key)))
            }
            other => other,
        }
    }

    /// Names the key in a failure that came from reading its value.
    pub fn about(self, key: &[u8]) -> Stop {
        match self {
            Stop::NoStream(reason) => Stop::unsupported(key, reason),
            other => other,
        }
    }
}

/// The failure of a request, with the rights that an import needs in place of those of the cluster tools.
pub fn failure(error: Error) -> Failure {
    let (is_denied, is_login) = (error.has_code("NOPERM"), error.is_login());
    let is_closed = matches!(error.cause, Cause::Closed);
    let is_tls =
        matches!(&error.cause, Cause::Io(it) if it.kind() == std::io::ErrorKind::InvalidData);
    let failure = Failure::from(error);
    if is_denied {
        failure.advise(format!(
            "Grant the missing right. The source's user needs `{SOURCE_RIGHTS}`, and the target's `{TARGET_RIGHTS}`."
        ))
    } else if is_login {
        failure.advise(
            "Put USER@ before the host in the URL, and set LARDER_SOURCE_PASSWORD or LARDER_TARGET_PASSWORD.",
        )
    } else if is_tls {
        let advice = "For a private CA, add --cacert FILE. If the certificate is for another name, add --sni NAME. --insecure accepts any certificate.";
        Failure { remedy: Remedy::Reach(advice.to_owned()), ..failure }
    } else if is_closed {
        let advice = "Check that the server runs, and write rediss:// if this is its TLS port.";
        Failure { remedy: Remedy::Reach(advice.to_owned()), ..failure }
    } else {
        failure
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        let text = error.to_string();
        match failure(error) {
            Failure { remedy: Remedy::Repeat | Remedy::Reach(_), .. } => Stop::Gap(text),
            failure => Stop::Failed(failure),
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<rdb::Error> for Stop {
    fn from(error: rdb::Error) -> Stop {
        match error.reason {
            Reason::Io(_) | Reason::Truncated => {
                Stop::Gap("The connection to the source broke during a transfer".to_owned())
            }
            reason => Stop::NoStream(reason.to_string()),
        }
    }
}
