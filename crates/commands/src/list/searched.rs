//! The cost of the commands that search a list. A queue's element usually lies near an end, and moving such a request to another
//! thread would cost many times as much as running it.

use larder_store::ValueRef;
use larder_store::value::End;
use larder_store::view::Stored;

use super::Search;
use crate::args::Args;
use crate::cost::Operand;

/// At least so many elements are looked at in advance.
const NEAR: usize = 256;
/// A search for a short element looks this far, which takes less than half the time of a long request.
const FAR: usize = 16_384;
const ELEMENT_BYTES_MAX: usize = 16 << 10;
/// So many comparisons take as long as reading one element.
const COMPARED_PER_READ: usize = 8;

pub(super) fn by_linsert(args: Args<'_>, list: Operand<'_>) -> usize {
    reads(list, args.at(3), Some((End::Front, 1)))
}

pub(super) fn by_lrem(args: Args<'_>, list: Operand<'_>) -> usize {
    reads(list, args.at(3), args.i64(2).ok().and_then(direction))
}

pub(super) fn by_lpos(args: Args<'_>, list: Operand<'_>) -> usize {
    let Ok(Search { rank, count, max }) = Search::parse(args) else { return 0 };
    let further = count.unwrap_or(1).checked_sub(1);
    let stop = direction(rank).zip(further);
    let stop = stop.map(|((end, rank), further)| (end, rank.saturating_add(further)));
    reads(list, args.at(2), stop).min(if max == 0 { usize::MAX } else { max / COMPARED_PER_READ })
}

/// The end and the number of matches that a signed count stands for; `None` for all matches.
fn direction(count: i64) -> Option<(End, usize)> {
    let matches = usize::try_from(count.unsigned_abs()).ok().filter(|matches| *matches > 0)?;
    Some((if count < 0 { End::Back } else { End::Front }, matches))
}

/// The cost in reads of a search that may stop after so many matches from one end.
fn reads(operand: Operand<'_>, element: &[u8], stop: Option<(End, usize)>) -> usize {
    let stops_soon = match (operand.stored, stop) {
        // For a shorter list or a longer element, looking would add too much.
        (Stored::Value(ValueRef::List(list)), Some((end, matches)))
            if list.len() >= 16 * NEAR && element.len() <= ELEMENT_BYTES_MAX =>
        {
            let reach = (FAR / (1 + element.len() / 256)).max(NEAR);
            list.positions(element, end, reach).take(matches).count() == matches
        }
        _ => false,
    };
    (if stops_soon { NEAR } else { operand.size() }) / COMPARED_PER_READ
}
