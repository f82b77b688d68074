//! Elements of a collection at random, as SRANDMEMBER, HRANDFIELD and ZRANDMEMBER want them. It knows no
//! data type.

use std::collections::HashSet;

use larder_base::rng::Rng;
use larder_store::Text;

use crate::args::Args;
use crate::error::CommandError;

/// The count that stands behind the key; negative = elements may come twice.
pub(crate) fn count(args: Args<'_>) -> Result<i64, CommandError> {
    let count = args.i64(2)?;
    if count == i64::MIN {
        return Err(CommandError::new(format!(
            "ERR value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        )));
    }
    Ok(count)
}

/// Whether that word follows a count, which then must leave room for twice as many replies.
pub(crate) fn in_pairs(args: Args<'_>, count: i64, word: &str) -> Result<bool, CommandError> {
    match args.len() {
        ..=3 => Ok(false),
        4 if !args.is(3, word) => Err(CommandError::SYNTAX),
        4 if count.unsigned_abs() > i64::MAX.unsigned_abs() / 2 => {
            Err(CommandError::text("ERR value is out of range"))
        }
        4 => Ok(true),
        _ => Err(CommandError::SYNTAX),
    }
}

/// Shows `wanted` different ones of `len` elements, each choice equally likely: a few are drawn one by one, many
/// are chosen in a walk.
pub(crate) fn different<'v, V>(
    rng: &mut Rng,
    (wanted, len): (usize, usize),
    mut draw: impl FnMut(&mut Rng) -> Option<(Text<'v>, V)>,
    all: impl Iterator<Item = (Text<'v>, V)>,
    mut show: impl FnMut(Text<'v>, V),
) {
    if wanted < len / 3 {
        // At least two draws of three bring a new one.
        let patience = wanted.saturating_mul(8).saturating_add(64);
        let (mut known, mut drawn) = (HashSet::new(), Vec::with_capacity(wanted));
        for _ in 0..patience {
            if drawn.len() == wanted {
                break;
            }
            let Some((text, value)) = draw(rng) else { break };
            if known.insert(text) {
                drawn.push((text, value));
            }
        }
        if drawn.len() == wanted {
            drawn.into_iter().for_each(|(text, value)| show(text, value));
            return;
        }
    }
    let mut open = wanted;
    for (seen, (text, value)) in all.enumerate() {
        if open == 0 {
            break;
        }
        if rng.below_usize(len.saturating_sub(seen)) < open {
            show(text, value);
            open -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Draws 2 of `len` many times, and tells how often each came and how far the walks went.
    fn drawn(len: usize) -> (Vec<usize>, usize) {
        let (mut rng, mut times, mut walked) = (Rng::new(7), vec![0; len], 0);
        let text = |at: usize| (Text::Int(i64::try_from(at).unwrap()), at);
        for _ in 0..30_000 {
            let mut shown = Vec::new();
            different(
                &mut rng,
                (2, len),
                |rng| Some(text(rng.below_usize(len))),
                (0..len).map(text).inspect(|_| walked += 1),
                |_, at| shown.push(at),
            );
            assert!(shown.len() == 2 && shown[0] != shown[1]);
            shown.iter().for_each(|at| times[*at] += 1);
        }
        (times, walked)
    }

    #[test]
    fn every_element_is_as_likely_and_few_need_no_walk() {
        for len in [2, 5, 10] {
            let (times, walked) = drawn(len);
            assert_eq!(walked == 0, len == 10);
            let fair = 60_000 / len;
            assert!(times.iter().all(|times| times.abs_diff(fair) < fair / 10), "{times:?}");
        }
    }
}
