//! Why a vector or the options of an index are refused.

use std::fmt;

use crate::{DIMENSIONS_MAX, EF_CONSTRUCTION_MAX, M_MAX};

/// A mistake in what a client sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// DIM is out of range.
    Dimensions,
    /// M is out of range.
    M,
    /// EF_CONSTRUCTION is out of range.
    EfConstruction,
    /// A binary vector has the wrong number of bytes.
    Size {
        /// The bytes that the index needs.
        expected: usize,
        /// The bytes that were sent.
        found: usize,
    },
    /// An array has the wrong number of elements.
    Length {
        /// The dimensions of the index.
        expected: usize,
        /// The elements that were sent.
        found: usize,
    },
    /// An element is NaN or infinite, or does not fit the element type.
    Number,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Dimensions => write!(f, "DIM must be between 1 and {DIMENSIONS_MAX}"),
            Error::M => write!(f, "M must be between 2 and {M_MAX}"),
            Error::EfConstruction => {
                write!(f, "EF_CONSTRUCTION must be between 1 and {EF_CONSTRUCTION_MAX}")
            }
            Error::Size { expected, found } => write!(
                f,
                "vector blob size ({found}) does not match index's expected size ({expected})"
            ),
            Error::Length { expected, found } => {
                write!(f, "Invalid vector length. Expected {expected}, got {found}")
            }
            Error::Number => {
                write!(f, "vector has a number that is NaN, infinite or out of range for its TYPE")
            }
        }
    }
}

impl std::error::Error for Error {}
