//! The options of XADD and XTRIM that say how long a stream may be, and their effect on a copy: exactly what went here.

use std::ops::Range;

use larder_base::bytes::Exactly;
use larder_base::number;
use larder_store::value::stream::{Bound, Stream, StreamId};

use super::deletion::{self, References};
use super::idempotence;
use super::ids::{self, Wanted};
use crate::args::Args;
use crate::effects::Effects;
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
    /// The positions of IDMP or IDMPAUTO with its arguments.
    pub idempotence: Option<Range<usize>>,
    /// The options are those of XADD.
    adds: bool,
    /// KEEPREF, DELREF or ACKED, with the position of that argument.
    references: Option<(References, usize)>,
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
        let (mut options, mut limit, mut at) = (Options { adds, ..Options::default() }, None, 2);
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
            } else if let (None, Some(named)) = (options.references, References::parse(args, at)) {
                options.references = Some((named, at));
            } else if adds && args.is(at, "NOMKSTREAM") {
                options.no_stream = true;
            } else if adds {
                let found = idempotence::parse_option(args, at, options.idempotence.is_some())?;
                let Some(words) = found else { break };
                at = words.end - 1;
                options.idempotence = Some(words);
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        options.end = at;
        if adds && at < args.len() {
            // Redis reads the id here, so what is wrong with it is told first.
            let is_given = ids::wanted(args.at(at))? != Wanted::Any;
            if is_given && options.idempotence.is_some() && !repeats {
                return Err(CommandError::text(
                    "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                ));
            }
        }
        options.set_limit(limit, adds, repeats, block_entries)?;
        Ok(options)
    }

    /// Trims the stream as the options say and returns how many entries were removed. `words` is the request as replicas
    /// are to get it, before the trimming options are replaced by ones that every server knows.
    pub fn trim(
        &self,
        stream: &mut Stream,
        key: &[u8],
        words: Vec<&[u8]>,
        effects: &mut Effects,
    ) -> u64 {
        let references = self.references.map(|(references, _)| references);
        if let (Some(trimming), Some(references @ (References::Delete | References::Acked))) =
            (self.trimming, references)
        {
            if self.adds {
                let entry = words.iter().take(2).chain(words.iter().skip(self.end));
                effects.replicate_as(&entry.copied().collect::<Vec<_>>());
            }
            return trimming.apply_by_entry(stream, key, references, effects);
        }
        let trimmed = self.trimming.map_or(0, |trimming| trimming.apply(stream));
        if effects.are_wanted() && (self.adds || trimmed > 0) {
            let bound = self.trimming.and_then(|trimming| trimming.exact_bound(stream));
            let mut words: Vec<&[u8]> = words;
            if let (Some(trimming), Some(bound)) = (self.trimming, &bound) {
                trimming.replace_bound(&mut words, bound);
            }
            let mut positions = 0..;
            words.retain(|_| positions.next().is_some_and(|at| !self.is_of_redis_8(at)));
            effects.replicate_as(&words);
        }
        trimmed
    }

    /// Whether the argument at a position belongs to an option that older replicas lack.
    fn is_of_redis_8(&self, at: usize) -> bool {
        self.references.is_some_and(|(_, own)| own == at)
            || self.idempotence.as_ref().is_some_and(|words| words.contains(&at))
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
    fn apply(&self, stream: &mut Stream) -> u64 {
        stream.trim(self.bound, self.about, self.limit)
    }

    /// Trims with DELREF or ACKED, which look at each entry. `~` only sets a limit here.
    ///
    /// The stream is changed by the same steps that replicas get: the leading entries are trimmed, and entries that follow a
    /// kept one are deleted by their ids.
    fn apply_by_entry(
        &self,
        stream: &mut Stream,
        key: &[u8],
        references: References,
        effects: &mut Effects,
    ) -> u64 {
        let only_acked = references == References::Acked;
        let read_by_all = stream.groups().map(|group| group.last_id).min().filter(|_| only_acked);
        let last = read_by_all.unwrap_or(StreamId::MAX);
        let goes = |id| !only_acked || !stream.is_referenced(id);
        let chosen = stream.choose_for_trim(self.bound, self.limit, last, goes);
        let oldest = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
        let leading = oldest.zip(&chosen).take_while(|(oldest, id)| oldest == *id).count();
        if references == References::Delete {
            deletion::drop_references(stream, key, &chosen, effects);
        }
        if leading > 0 {
            let len = stream.len() - leading as u64;
            stream.trim(Bound::Len(len), false, None);
            effects.replicate_as(&[
                b"XTRIM",
                key,
                b"MAXLEN",
                b"=",
                number::decimal(len).as_bytes(),
            ]);
        }
        let scattered = chosen.exactly(leading..);
        for id in scattered {
            stream.delete(*id);
            stream.note_deleted(*id);
        }
        deletion::replicate_for_ids(effects, &[b"XDEL", key], scattered);
        chosen.len() as u64
    }

    /// The exact bound that removes the same entries elsewhere, if this one depended on blocks.
    fn exact_bound(&self, stream: &Stream) -> Option<Vec<u8>> {
        self.about.then(|| match self.bound {
            Bound::Len(_) => number::decimal(stream.len()).as_bytes().to_vec(),
            // Nothing is left: nor may anything be elsewhere.
            Bound::Id(_) if stream.is_empty() => ids::text(StreamId::MAX),
            Bound::Id(_) => ids::text(stream.first_id()),
        })
    }

    /// Puts an exact bound in the place of the approximate one.
    fn replace_bound<'a>(&self, words: &mut [&'a [u8]], exact: &'a [u8]) {
        if let Some([sign, bound]) = words.get_mut(self.at - 1..=self.at) {
            (*sign, *bound) = (b"=", exact);
        }
    }
}
