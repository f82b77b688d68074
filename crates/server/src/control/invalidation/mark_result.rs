//! The result of CACHE.MARK in some slots: its bytes between nodes, the sum over all shards, and the client's reply.

use std::collections::BTreeMap;

use larder_base::SlotSet;
use larder_base::bytes::{Malformed, Reader, put_bytes, put_list, put_varint};
use larder_base::time::Millis;
use larder_marks::Outcome;
use larder_protocol::{Reply, Version};
use larder_store::keyspace::tags::{Loss, Source};

use crate::durability::marks::sources;
use crate::server::Server;

/// A delay for slots without a mark.
const UNMARKED: u64 = u64::MAX;

/// A node's resets, and its deleted entries for each name.
type Counters = (u64, Vec<(Vec<u8>, Loss)>);

/// The result of each task.
pub enum MarkResult {
    /// The marks are dropped.
    Forgotten,
    /// The outcome of a move, and the bound.
    Moved(Outcome, u64),
    /// The state of the source.
    Report(Report),
}

/// The state of a source.
pub struct Report {
    bound_ms: u64,
    /// The age of the oldest mark.
    delay_ms: u64,
    /// The counters of each node by its run ID, because one node may answer for its slots in several parts.
    nodes: BTreeMap<Vec<u8>, Counters>,
}

impl MarkResult {
    /// The report on some slots of this node. It names only keys that the client may read.
    pub(super) fn report(
        server: &Server,
        source: Option<&Source>,
        (slots, now): (&SlotSet, Millis),
        may_read: impl Fn(&[u8]) -> bool,
    ) -> MarkResult {
        let age = |time: u64| now.get().max(0).cast_unsigned().saturating_sub(time);
        let marks = source.map(|it| it.marks.within(slots)).unwrap_or_default();
        let delays = marks.iter().map(|(_, mark)| mark.map_or(UNMARKED, |it| age(it.time)));
        let shown = |(name, loss): (&Vec<u8>, &Loss)| {
            let sample = if may_read(&loss.sample) { loss.sample.clone() } else { Vec::new() };
            (name.clone(), Loss { sample, ..*loss })
        };
        let counters = source.map(|it| (it.resets, it.losses.iter().map(shown).collect()));
        MarkResult::Report(Report {
            bound_ms: sources(&server.node).bound_ms(),
            delay_ms: delays.max().unwrap_or(UNMARKED),
            nodes: [(server.run_id.to_string().into_bytes(), counters.unwrap_or_default())].into(),
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let put =
            |out: &mut Vec<u8>, numbers: &[u64]| numbers.iter().for_each(|it| put_varint(out, *it));
        match self {
            MarkResult::Forgotten => put(&mut out, &[0]),
            MarkResult::Moved(it, bound_ms) => {
                put(
                    &mut out,
                    &[1, it.lowest, it.lacks_names.into(), it.has_reset.into(), *bound_ms],
                );
            }
            MarkResult::Report(report) => {
                put(&mut out, &[2, report.bound_ms, report.delay_ms]);
                put_list(
                    &mut out,
                    &Vec::from_iter(&report.nodes),
                    |out, (id, (resets, losses))| {
                        put_bytes(out, id);
                        put(out, &[*resets]);
                        put_list(out, losses, |out, (name, loss)| {
                            put_bytes(out, name);
                            put(out, &[loss.by_value, loss.whole]);
                            put_bytes(out, &loss.sample);
                        });
                    },
                );
            }
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<MarkResult, Malformed> {
        let loss = |it: &mut Reader<'_>| {
            let name = it.bytes()?.to_vec();
            let by_value = it.varint()?;
            let whole = it.varint()?;
            Ok((name, Loss { by_value, whole, sample: it.bytes()?.to_vec() }))
        };
        let node = |it: &mut Reader<'_>| Ok((it.bytes()?.to_vec(), (it.varint()?, it.list(loss)?)));
        let mut input = Reader(bytes);
        let result = match input.byte()? {
            0 => MarkResult::Forgotten,
            1 => {
                let lowest = input.varint()?;
                let lacks_names = input.flag()?;
                let has_reset = input.flag()?;
                MarkResult::Moved(Outcome { lowest, lacks_names, has_reset }, input.varint()?)
            }
            2 => {
                let (bound_ms, delay_ms) = (input.varint()?, input.varint()?);
                MarkResult::Report(Report {
                    bound_ms,
                    delay_ms,
                    nodes: input.list(node)?.into_iter().collect(),
                })
            }
            _ => return Err(Malformed),
        };
        input.finish(result)
    }

    fn and(self, other: MarkResult) -> Result<MarkResult, Malformed> {
        Ok(match (self, other) {
            (MarkResult::Forgotten, MarkResult::Forgotten) => MarkResult::Forgotten,
            (MarkResult::Moved(one, bound_ms), MarkResult::Moved(other, other_ms)) => {
                MarkResult::Moved(one.and(other), bound_ms.min(other_ms))
            }
            (MarkResult::Report(mut sum), MarkResult::Report(other)) => {
                sum.bound_ms = sum.bound_ms.min(other.bound_ms);
                sum.delay_ms = sum.delay_ms.max(other.delay_ms);
                sum.nodes.extend(other.nodes);
                MarkResult::Report(sum)
            }
            _ => return Err(Malformed),
        })
    }

    /// The client's reply for the encoded results of all slots. It is the same in both versions of the protocol.
    pub fn combine(results: Vec<Vec<u8>>) -> Vec<u8> {
        let sum =
            results.iter().map(|it| MarkResult::decode(it)).reduce(|sum, next| sum?.and(next?));
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        match sum {
            Some(Ok(result)) => result.write(&mut reply),
            _ => reply.error("ERR A primary sent an invalid result. Repeat the command"),
        }
        out
    }

    pub(super) fn write(&self, reply: &mut Reply<'_>) {
        let numbers = |reply: &mut Reply<'_>, all: &[u64]| {
            all.iter().for_each(|it| reply.integer(i64::try_from(*it).unwrap_or(-1)));
        };
        match self {
            MarkResult::Forgotten => reply.ok(),
            MarkResult::Moved(it, bound_ms) => {
                reply.array(4);
                numbers(reply, &[it.lowest, *bound_ms, it.lacks_names.into(), it.has_reset.into()]);
            }
            MarkResult::Report(Report { bound_ms, delay_ms, nodes }) => {
                let mut sums = BTreeMap::<&[u8], Loss>::new();
                for (name, loss) in nodes.values().flat_map(|(_, losses)| losses) {
                    let sum = sums.entry(name).or_default();
                    sum.by_value = sum.by_value.saturating_add(loss.by_value);
                    sum.whole = sum.whole.saturating_add(loss.whole);
                    if sum.sample.is_empty() {
                        sum.sample.clone_from(&loss.sample);
                    }
                }
                let resets = nodes.values().map(|(resets, _)| *resets).max().unwrap_or(0);
                reply.array(4);
                numbers(reply, &[*bound_ms, *delay_ms, resets]);
                reply.array(sums.len());
                for (name, loss) in sums {
                    reply.array(4);
                    reply.bulk(name);
                    numbers(reply, &[loss.by_value, loss.whole]);
                    reply.bulk(&loss.sample);
                }
            }
        }
    }
}
