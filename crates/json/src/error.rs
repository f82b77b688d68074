//! Why a text, a path or an edit is refused. The messages are those that clients of RedisJSON know, without an error code.

/// See the variants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A text or a path is not UTF-8.
    Encoding,
    /// A text is not JSON.
    Syntax {
        /// What is wrong.
        reason: &'static str,
        /// The line, from 1.
        line: usize,
        /// The byte within that line, from 1.
        column: usize,
    },
    /// A path cannot be parsed. This is the whole message.
    Path(String),
    /// A path takes too many steps, or has too many matches.
    TooMuchWork,
    /// An edit would nest the document too deeply.
    TooDeep,
    /// A document would be too long.
    TooLarge,
    /// A layout would add too much white space to a reply.
    TooMuchSpace,
    /// Bytes are not the CBOR form of a document.
    Cbor,
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Error::Encoding => f.write_str("Couldn't parse as UTF-8 string"),
            Error::Syntax { reason, line, column } => {
                write!(f, "{reason} at line {line} column {column}")
            }
            Error::Path(message) => f.write_str(message),
            Error::TooMuchWork => f.write_str(
                "the path visits or matches too many values: use fewer wildcards, filters and '..'",
            ),
            Error::TooDeep => {
                write!(f, "the document would have more than {} levels", crate::DEPTH_MAX)
            }
            Error::TooLarge => {
                f.write_str("the JSON text would exceed the maximum size (proto-max-bulk-len)")
            }
            Error::TooMuchSpace => {
                f.write_str("INDENT, NEWLINE and SPACE would add too much: use shorter strings")
            }
            Error::Cbor => f.write_str("invalid CBOR"),
        }
    }
}

impl std::error::Error for Error {}
