//! Compression of single values in memory, with dictionaries that are trained from other values.
//!
//! A compressed value is only ever read by the process that made it, so there is no format to keep. It names its method and
//! dictionary by a [`Code`] of one byte. The dictionaries belong to the process: a value can be read wherever it has gone,
//! such as a snapshot's copy or a flushed table.

mod codebook;
mod codec;
#[cfg(test)]
mod tests;
mod training;

pub use codebook::{Code, Figures, compress, decompress, figures, release, retain, retire_unused};
pub use training::Samples;

/// How values are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Smaller.
    Zstd,
    /// Faster.
    Lz4,
}

/// Values of very different lengths are seldom alike, so each of these ranges of lengths has its own dictionary.
const CLASSES: usize = 3;

fn class_of(len: usize) -> usize {
    match len {
        ..1024 => 0,
        1024..8192 => 1,
        _ => 2,
    }
}
