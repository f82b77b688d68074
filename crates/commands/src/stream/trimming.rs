//! The options of XADD and XTRIM that say how long a stream may be, and their effect on a copy: exactly what went here.

use larder_base::number;
use larder_store::value::stream::{Bound, Stream, StreamId};

use super::ids;
use crate::args::Args;
use crate::error::CommandError;

/// A bound with the place of its argument.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trimming {
    bound: Bound,
    /// `~`: whole blocks only.
    about: bool,
    /// No more than so many entries at a time.
    limit: Option<u64>,
    /// Position of the argument that is the bound.
    at: usize,
}

/// What precedes the fields of XADD, or all of XTRIM.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub trimming: Option<Trimming>,
    /// Only if the stream is there.
    pub no_stream: bool,
    /// Where the options end: the place of XADD's id.
    pub end: usize,
}

impl Options {
    /// Reads options from position 2 on. `adds`: they are those of XADD, and end at the first that is none. `repeats`: what was
    /// judged elsewhere is repeated here, with a bound that was made exact and a limit that has done its duty.
    pub fn parse(
        args: Args<'_>,
        adds: bool,
        repeats: bool,
        block_entries: usize,
    ) -> Result<Options, CommandError> {
        let (mut options, mut limit, mut at) = (Options::default(), None, 2);
        while at < args.len() {
            let more = args.len() - 1 - at;
            if adds && args.is(at, "*") {
                break;
            }
            let by_len = args.is(at, "MAXLEN");
            if (by_len || args.is(at, "MINID")) && more > 0 {
                if options.trimming.is_some() {
                    return Err(CommandError::text(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let about = more > 1 && args.at(at + 1) == b"~";
                let exactly = more > 1 && args.at(at + 1) == b"=";
                at += 1 + usize::from(about || exactly);
                let bound =
                    if by_len {
                        let len = u64::try_from(args.i64(at)?);
                        Bound::Len(len.map_err(|_| {
                            CommandError::text("ERR The MAXLEN argument must be >= 0.")
                        })?)
                    } else {
                        Bound::Id(ids::parse(args.at(at), 0)?)
                    };
                options.trimming = Some(Trimming { bound, about, limit: None, at });
            } else if args.is(at, "LIMIT") && more > 0 {
                at += 1;
                let given = u64::try_from(args.i64(at)?);
                limit = Some(
                    given
                        .map_err(|_| CommandError::text("ERR The LIMIT argument must be >= 0."))?,
                );
            } else if adds && args.is(at, "NOMKSTREAM") {
                options.no_stream = true;
            } else if adds {
                break;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        options.end = at;
        if adds && at < args.len() {
            // Redis reads the id here, so what is wrong with it is told first.
            ids::wanted(args.at(at))?;
        }
        options.set_limit(limit, adds, repeats, block_entries)?;
        Ok(options)
    }

    fn set_limit(
        &mut self,
        limit: Option<u64>,
        adds: bool,
        repeats: bool,
        block_entries: usize,
    ) -> Result<(), CommandError> {
        const NEEDS_ABOUT: CommandError = CommandError::text(
            "ERR syntax error, LIMIT cannot be used without the special ~ option",
        );
        let Some(trimming) = &mut self.trimming else {
            return match limit {
                // Redis takes it for none here, and sees below that it was given.
                Some(0) if adds && !repeats => Err(NEEDS_ABOUT),
                None | Some(0) => Ok(()),
                Some(_) => Err(CommandError::text(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                )),
            };
        };
        if repeats {
            return Ok(());
        }
        if !trimming.about {
            if limit.is_some() {
                return Err(NEEDS_ABOUT);
            }
            return Ok(());
        }
        /// Blocks that one command removes if it names no limit.
        const BLOCKS: u64 = 100;
        let usual = match BLOCKS.saturating_mul(block_entries as u64) {
            0 => 10_000,
            entries => entries.min(1_000_000),
        };
        trimming.limit = Some(limit.unwrap_or(usual)).filter(|limit| *limit > 0);
        Ok(())
    }
}

impl Trimming {
    /// Removes what is too old; returns how many entries that were.
    pub fn apply(&self, stream: &mut Stream) -> u64 {
        stream.trim(self.bound, self.about, self.limit)
    }

    /// The exact bound that removes the same entries elsewhere, if this one depended on blocks.
    pub fn exact_bound(&self, stream: &Stream) -> Option<Vec<u8>> {
        self.about.then(|| match self.bound {
            Bound::Len(_) => number::decimal(stream.len()).as_bytes().to_vec(),
            // Nothing is left: nor may anything be elsewhere.
            Bound::Id(_) if stream.is_empty() => ids::text(StreamId::MAX),
            Bound::Id(_) => ids::text(stream.first_id()),
        })
    }

    /// Puts an exact bound in the place of the approximate one.
    pub fn replace_bound<'a>(&self, words: &mut [&'a [u8]], exact: &'a [u8]) {
        if let Some([sign, bound]) = words.get_mut(self.at - 1..=self.at) {
            (*sign, *bound) = (b"=", exact);
        }
    }
}
