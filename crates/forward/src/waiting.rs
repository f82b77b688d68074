//! Reads from a request whether it may block and for how long, so that its timeout goes on when it follows its slot to a new owner.

use larder_base::number::{parse_f64, parse_i64};
use larder_commands::Args;
use larder_commands::rules::{Forwarding, TimeoutForm};

/// The timeout of a request that may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeout {
    /// The position of its argument.
    pub(crate) at: usize,
    is_in_seconds: bool,
    /// Its length. `None` if it has no end, names a moment, or is invalid: the argument is never changed then.
    pub(crate) millis: Option<i64>,
    /// The request reads a stream from `$`, which would mean a later entry on the next owner.
    pub(crate) is_relative: bool,
}

impl Timeout {
    /// The timeout of a request with this rule; `None` if the request never blocks.
    pub fn of(rule: Forwarding, args: Args<'_>) -> Option<Timeout> {
        let form = match rule {
            Forwarding::Waits(form) => form,
            Forwarding::PopsFirst => TimeoutForm::Last,
            _ => return None,
        };
        match form {
            TimeoutForm::First => Some(Timeout::in_seconds(args, 1)),
            TimeoutForm::Last => Some(Timeout::in_seconds(args, args.len() - 1)),
            TimeoutForm::Block => of_stream_read(args),
            TimeoutForm::Wait => of_cache_read(args),
        }
    }

    pub(crate) fn in_seconds(args: Args<'_>, at: usize) -> Timeout {
        let millis = parse_f64(args.at(at)).map(|seconds| (seconds * 1000.0).ceil());
        #[expect(clippy::cast_possible_truncation, reason = "a whole number in the range of i64")]
        let millis = millis.filter(|millis| (1.0..9e18).contains(millis)).map(|ms| ms as i64);
        Timeout { at, is_in_seconds: true, millis, is_relative: false }
    }

    fn in_millis(args: Args<'_>, at: usize) -> Timeout {
        let millis = parse_i64(args.at(at)).filter(|millis| *millis > 0);
        Timeout { at, is_in_seconds: false, millis, is_relative: false }
    }

    /// Changes the words of a request that has already waited for so many milliseconds.
    pub fn spend(&self, words: &mut [Vec<u8>], spent: i64) {
        self.shorten(words, self.millis.unwrap_or(0).saturating_sub(spent));
    }

    /// Changes the words of a request so that it waits for `left` milliseconds. It always gets one more look at its keys.
    pub fn shorten(&self, words: &mut [Vec<u8>], left: i64) {
        let left = left.max(1);
        if let Some(word) = words.get_mut(self.at).filter(|_| self.millis.is_some()) {
            let text = match self.is_in_seconds {
                true => format!("{}.{:03}", left / 1000, left % 1000),
                false => left.to_string(),
            };
            *word = text.into_bytes();
        }
    }
}

fn of_stream_read(args: Args<'_>) -> Option<Timeout> {
    let (mut at, mut block) = (1, None);
    while at + 1 < args.len() && !args.is(at, "STREAMS") {
        if args.is(at, "BLOCK") {
            block = Some(at + 1);
        }
        // A group or a consumer may be named like an option.
        at += if args.is(at, "GROUP") { 3 } else { 1 };
    }
    let streams = args.from(at + 1);
    let is_relative = streams.iter().skip(streams.len() / 2).any(|id| *id == b"$");
    Some(Timeout { is_relative, ..Timeout::in_millis(args, block?) })
}

fn of_cache_read(args: Args<'_>) -> Option<Timeout> {
    let is_wait = |at: &usize| args.is(*at, "WAIT") || args.is(*at, "WAITUNTIL");
    let at = (2..args.len()).step_by(2).rfind(is_wait)?;
    let timeout = Timeout::in_millis(args, at + 1);
    timeout.millis?;
    Some(if args.is(at, "WAIT") { timeout } else { Timeout { millis: None, ..timeout } })
}

#[cfg(test)]
mod tests {
    use larder_commands::Flags;

    use super::*;

    /// The request with 1.5 s left, or `None` if it does not block.
    fn shortened(line: &str) -> Option<String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let row = larder_commands::families().find(|row| row.name.as_bytes() == words[0]).unwrap();
        let timeout = Timeout::of(row.rules.forwarding, Args::new(&words))?;
        let mut words: Vec<Vec<u8>> = words.iter().map(|word| word.to_vec()).collect();
        timeout.shorten(&mut words, 1500);
        Some(String::from_utf8(words.join(&b' ')).unwrap())
    }

    #[test]
    fn only_a_finite_timeout_is_shortened() {
        for (line, wanted) in [
            ("blpop a b 9", "blpop a b 1.500"),
            ("blpop a 0", "blpop a 0"),
            ("blpop a soon", "blpop a soon"),
            ("blmpop 9 1 a LEFT", "blmpop 1.500 1 a LEFT"),
            ("xread COUNT 2 BLOCK 9000 STREAMS s $", "xread COUNT 2 BLOCK 1500 STREAMS s $"),
            ("cache.get k WAIT 9000 LEASE 5", "cache.get k WAIT 1500 LEASE 5"),
            ("cache.get k WAITUNTIL 9000", "cache.get k WAITUNTIL 9000"),
        ] {
            assert_eq!(shortened(line).as_deref(), Some(wanted));
        }
    }

    #[test]
    fn a_request_without_its_option_does_not_block() {
        for line in [
            "xread STREAMS BLOCK 0",
            "xreadgroup GROUP BLOCK BLOCK STREAMS s >",
            "cache.get WAIT",
            "cache.get k LEASE 5",
            "cache.get k WAIT 0",
            "cache.get k WAIT",
        ] {
            assert_eq!(shortened(line), None, "{line}");
        }
    }

    #[test]
    fn every_blocking_row_says_where_its_timeout_is() {
        for row in larder_commands::families() {
            let waits =
                matches!(row.rules.forwarding, Forwarding::Waits(_) | Forwarding::PopsFirst);
            assert_eq!(row.flags.has(Flags::BLOCKING), waits, "{}", row.name);
        }
    }
}
