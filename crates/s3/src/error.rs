//! Why a request to the store failed, whether another attempt may succeed, and what the operator can do. It must never hold a
//! signed URL, which would grant access.

use std::io;

use larder_net::tls::explain;

/// A request that failed, after all its attempts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The connection could not be made, broke, or was silent for too long.
    #[error("the store at {endpoint} is unreachable: {reason}")]
    Unreachable {
        /// The host and port of the store.
        endpoint: String,
        /// What the network reported.
        reason: String,
    },
    /// The TLS handshake failed.
    #[error("TLS with the store failed: {0}")]
    Tls(String),
    /// The store replied with an error.
    #[error("the store replied with {status} {code}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error code of S3, such as `NoSuchKey`.
        code: String,
        /// The store's explanation.
        message: String,
    },
    /// The reply is not one that S3 defines.
    #[error("the reply of the store is unexpected: {0}")]
    Unexpected(String),
    /// The reply to the completion of an upload holds neither a result nor an error.
    #[error("the store did not confirm that the upload is complete")]
    Unconfirmed,
    /// The temporary keys of a role could not be fetched.
    #[error("the role's keys are not available: {reason}")]
    Role {
        /// What went wrong.
        reason: String,
        /// Whether another attempt may succeed.
        is_temporary: bool,
    },
    /// The object needs more parts than S3 allows.
    #[error("the object is much larger than expected, and needs more than 10,000 parts")]
    TooLarge,
}

impl Error {
    /// Whether the store replied with this error code.
    #[must_use]
    pub fn has_code(&self, wanted: &str) -> bool {
        matches!(self, Error::Refused { code, .. } if code == wanted)
    }

    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Error::Unreachable { .. } | Error::Unconfirmed => true,
            Error::Role { is_temporary, .. } => *is_temporary,
            Error::Refused { status: 408 | 429 | 500 | 502..=504, .. } => true,
            // The first two can arrive with the status 200 when an upload is completed.
            _ => ["InternalError", "SlowDown", "RequestTimeout", "BadDigest", "IncompleteBody"]
                .iter()
                .any(|code| self.has_code(code)),
        }
    }

    /// What to do next, in whole sentences.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        let (status, code) = match self {
            Error::Refused { status, code, .. } => (*status, code.as_str()),
            Error::Unreachable { .. } => {
                return "Check AWS_ENDPOINT_URL and that the store runs. Then run the command again.";
            }
            Error::Tls(_) => {
                return "Set AWS_CA_BUNDLE to the PEM file of the store's CA, or begin AWS_ENDPOINT_URL with http:// if the \
                        store has no TLS.";
            }
            Error::Unexpected(_) => {
                return "Check that AWS_ENDPOINT_URL names the S3 port of the store.";
            }
            Error::Unconfirmed => return "Run the command again when the store has recovered.",
            Error::Role { .. } => {
                return "Check the role's trust policy, and AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE or the variables that \
                        begin with AWS_CONTAINER.";
            }
            Error::TooLarge => return "Add shards, or save the backup in a folder.",
        };
        match (status, code) {
            (_, "NoSuchBucket") => "Create the bucket, or check its name and AWS_ENDPOINT_URL.",
            (_, "NoSuchKey" | "NoSuchUpload") | (412, _) => {
                "Something else has deleted or changed it. Give each cluster a path of its own."
            }
            (_, "RequestTimeTooSkewed") => "Correct the clock of this machine.",
            (_, "ExpiredToken") => "Renew AWS_SESSION_TOKEN and its keys.",
            (300..=399, _) | (_, "AuthorizationQueryParametersError") => {
                "Set AWS_REGION to the region of the bucket, and check AWS_ENDPOINT_URL."
            }
            (401 | 403, _) => {
                "Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, the permissions of that key, and the clock \
                 of this machine. If the bucket's policy demands encryption, set AWS_SERVER_SIDE_ENCRYPTION."
            }
            _ if self.is_temporary() => "Run the command again when the store has recovered.",
            _ => "Check AWS_ENDPOINT_URL and the log of the store.",
        }
    }

    pub(crate) fn of_transport(endpoint: &str, error: ureq::Error) -> Error {
        let reason = match error {
            ureq::Error::Rustls(error) => return Error::Tls(explain(&error).to_string()),
            ureq::Error::Io(error) => match error.downcast::<rustls::Error>() {
                Ok(error) => return Error::Tls(explain(&error).to_string()),
                Err(error) => error.to_string(),
            },
            // Their texts may quote the URL.
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => "its URL is not valid".to_owned(),
            ureq::Error::Protocol(error) => return Error::Unexpected(error.to_string()),
            ureq::Error::BodyExceedsLimit(_) => return Error::Unexpected("it is too long".into()),
            error => error.to_string(),
        };
        Error::Unreachable { endpoint: endpoint.to_owned(), reason }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}
