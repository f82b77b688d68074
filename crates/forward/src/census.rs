//! The subscribers of other nodes, so that PUBLISH counts all receivers of a message without asking or waiting for any node.
//!
//! Each worker reports the changes of its subscriptions over a link of its own, as `CLIENT SUBSCRIBERS node worker`, followed by a
//! name space, a difference and a name for each. A link begins with the whole state, and its counts end with it.

use std::collections::{BTreeMap, HashMap};

use larder_base::number::parse_i64;
use larder_cluster::NodeId;
use larder_commands::Args;

/// The changes in one request.
const BATCH_MAX: usize = 256;
/// What a name takes beside its bytes.
const ENTRY_BYTES: usize = 64;

/// A worker of a node.
pub type Source = (NodeId, usize);

/// The name space as in [`crate::subscriptions::Change`], the name, and the subscribers that it has gained or lost.
pub type Difference<'n> = (usize, &'n [u8], i64);

/// Passes each request of a report to `send`. Without differences there is one, whose reply shows that the earlier ones have arrived.
pub fn encode(
    (node, worker): Source,
    differences: &[Difference<'_>],
    send: &mut dyn FnMut(&[&[u8]]),
) {
    let worker = worker.to_string();
    let head: [&[u8]; 4] = [b"CLIENT", b"SUBSCRIBERS", node.as_bytes(), worker.as_bytes()];
    if differences.is_empty() {
        send(&head);
    }
    for batch in differences.chunks(BATCH_MAX) {
        let numbers: Vec<_> = batch.iter().map(|it| (it.0.to_string(), it.2.to_string())).collect();
        let mut words = head.to_vec();
        for ((_, name, _), (space, difference)) in batch.iter().zip(&numbers) {
            words.extend([space.as_bytes(), difference.as_bytes(), name]);
        }
        send(&words);
    }
}

/// Reads one request of a report.
pub fn decode(args: Args<'_>) -> Option<(Source, Vec<Difference<'_>>)> {
    let index = |word| usize::try_from(parse_i64(word)?).ok();
    let source = (NodeId::parse(args.get(2)?)?, index(args.get(3)?)?);
    let differences = args.from(4).chunks(3).map(|words| match *words {
        [space, difference, name] => Some((index(space)?, name, parse_i64(difference)?)),
        _ => None,
    });
    Some((source, differences.collect::<Option<_>>()?))
}

/// What the other nodes have reported.
#[derive(Default)]
pub struct Census {
    tables: BTreeMap<Source, Table>,
}

#[derive(Default)]
struct Table {
    /// The client ID of its link.
    link: u64,
    spaces: [HashMap<Vec<u8>, u32>; 3],
    bytes: usize,
}

impl Census {
    /// Takes a report from the link with this client ID. A newer link replaces an older one, whose end a cut network may have hidden.
    pub fn apply(&mut self, source: Source, link: u64, differences: &[Difference<'_>]) {
        let table = self.tables.entry(source).or_default();
        if link < table.link {
            return;
        }
        if link > table.link {
            *table = Table { link, ..Table::default() };
        }
        for (space, name, difference) in differences {
            let Some(counts) = table.spaces.get_mut(*space) else { continue };
            let before = counts.remove(*name);
            table.bytes -= before.map_or(0, |_| name.len() + ENTRY_BYTES);
            let after = i64::from(before.unwrap_or(0)).saturating_add(*difference);
            if let Ok(count @ 1..) = u32::try_from(after) {
                counts.insert(name.to_vec(), count);
                table.bytes += name.len() + ENTRY_BYTES;
            }
        }
    }

    /// A link has ended.
    pub fn forget(&mut self, link: u64) {
        self.tables.retain(|_, table| table.link != link);
    }

    /// About the bytes that it takes.
    pub fn memory(&self) -> usize {
        self.tables.values().map(|table| table.bytes).sum()
    }

    /// The counts in a name space, one table for each worker of the nodes that `are_counted`.
    pub fn tables(
        &self,
        space: usize,
        are_counted: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = &HashMap<Vec<u8>, u32>> {
        let tables = self.tables.iter().filter(move |((node, _), _)| are_counted(*node));
        tables.filter_map(move |(_, table)| table.spaces.get(space))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn source() -> Source {
        (NodeId::parse(&[b'a'; 40]).unwrap(), 1)
    }

    #[test]
    fn counts_follow_the_newest_link_and_end_with_it() {
        let mut census = Census::default();
        let mut report = |link, difference| {
            encode(source(), &vec![(0, &b"news"[..], difference); BATCH_MAX + 1], &mut |words| {
                let (source, differences) = decode(Args::new(words)).unwrap();
                census.apply(source, link, &differences);
            });
            census.tables(0, |_| true).flat_map(HashMap::values).sum::<u32>() / 257
        };
        assert_eq!([report(5, 3), report(5, -1), report(6, 1), report(5, 9)], [3, 2, 1, 1]);
        census.forget(5);
        assert_eq!(census.memory(), 4 + ENTRY_BYTES);
        census.forget(6);
        assert_eq!(census.memory(), 0);
    }

    proptest! {
        #[test]
        fn any_report_is_applied_or_refused(rest in prop::collection::vec("-?[0-3]|9{18}|x", 0..13)) {
            let node = source().0;
            let mut words: Vec<&[u8]> = vec![b"CLIENT", b"SUBSCRIBERS", node.as_bytes()];
            words.extend(rest.iter().map(String::as_bytes));
            let mut census = Census::default();
            if let Some((source, differences)) = decode(Args::new(&words)) {
                census.apply(source, 1, &differences);
            }
            let names = (0..3).flat_map(|space| census.tables(space, |_| true)).flat_map(HashMap::keys);
            prop_assert_eq!(census.memory(), names.map(|it| it.len() + ENTRY_BYTES).sum::<usize>());
        }
    }
}
