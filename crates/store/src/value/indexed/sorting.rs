//! Sorts the entries of a bulk load with few reads of their records, which are rarely in the processor's cache.

use larder_base::bytes::Exactly;

use super::tree::Entry;

/// Runs up to this length are sorted by looking at the members again and again.
const SHORT_RUN: usize = 16;

/// Sorts by score, then by member.
pub(super) fn sort(entries: &mut [Entry]) {
    // A negative zero equals zero.
    entries.sort_unstable_by(|a, b| (a.score + 0.0).total_cmp(&(b.score + 0.0)));
    for run in entries.chunk_by_mut(|a, b| a.score == b.score) {
        match run.len() {
            0 | 1 => {}
            2..=SHORT_RUN => run.sort_unstable_by(|a, b| a.key().cmp(b.key())),
            _ => sort_run(run),
        }
    }
}

/// Sorts many members of one score: the bytes in which they first differ are looked up once each.
fn sort_run(run: &mut [Entry]) {
    let Some(first) = run.first().map(|entry| entry.key()) else { return };
    let common = run.iter().fold(first.len(), |common, entry| {
        let pairs = first.iter().zip(entry.key()).take(common);
        pairs.take_while(|(a, b)| a == b).count()
    });
    let head = |entry: &Entry| {
        let rest = entry.key().exactly(common..);
        let mut head = [0; 8];
        for (to, from) in head.iter_mut().zip(rest) {
            *to = *from;
        }
        u64::from_be_bytes(head)
    };
    let mut keyed: Vec<(u64, Entry)> = run.iter().map(|entry| (head(entry), *entry)).collect();
    keyed
        .sort_unstable_by(|(a, one), (b, other)| a.cmp(b).then_with(|| one.key().cmp(other.key())));
    for (place, (_, entry)) in run.iter_mut().zip(keyed) {
        *place = entry;
    }
}
