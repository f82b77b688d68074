//! SINTER, ZUNION and related commands across slots. The entry node reads a copy of each key, and combines the copies.
//!
//! All copies together stay within [`SIZE_MAX`], and the owners enforce that before they send anything. Each key first gets an
//! equal share. If a key exceeds its share, all keys are read again with shares that fit the sizes which their owners reported.

use std::collections::BTreeSet;

use larder_base::Slot;
use larder_base::number::decimal;
use larder_commands::Args;
use larder_commands::algebra::{Copies, MEMBER_SIZE, READ_OPERAND, SIZE_MAX};
use larder_commands::rules::Algebra;
use larder_protocol::{Reply, Version};

use crate::frame::{elements, error, integer, is_error, string, unexpected};
use crate::part::{Needs, Part, Target};
use crate::request::Request;

/// How often the keys are read. A third time is needed only if a key outgrows its share between two reads.
const READS_MAX: u32 = 3;

/// A request whose operands are being read.
#[derive(Debug)]
pub struct Combine {
    algebra: Algebra,
    words: Vec<Vec<u8>>,
    /// The request's keys without repetitions, in the order of the parts.
    keys: Vec<Vec<u8>>,
    version: Version,
    /// CLIENT CACHING for this request.
    caching: Option<bool>,
    reads: u32,
}

/// What follows the replies of the owners.
pub(crate) enum Next {
    /// The client's reply.
    Reply(Vec<u8>),
    /// The keys are read again.
    Read(Vec<Part>),
}

/// An owner's reply about one key.
struct Operand<'r> {
    kind: &'r [u8],
    size: usize,
    payload: Option<&'r [u8]>,
}

impl Operand<'_> {
    fn of(reply: &[u8]) -> Option<Operand<'_>> {
        let [kind, size, payload] = *elements(reply)?.as_slice() else { return None };
        let size = usize::try_from(integer(size)?).ok()?;
        Some(Operand { kind: string(kind)?, size, payload: string(payload) })
    }

    fn is_withheld(&self) -> bool {
        self.size > 0 && self.payload.is_none()
    }
}

impl Combine {
    /// Begins a request whose keys are in several slots, and returns the parts of its first read.
    pub(crate) fn begin(
        algebra: Algebra,
        request: &Request<'_>,
        version: Version,
        caching: Option<bool>,
    ) -> (Vec<Part>, Combine) {
        let keys: BTreeSet<&[u8]> =
            request.keys.iter().map(|(at, _)| request.args.at(*at)).collect();
        let keys: Vec<Vec<u8>> = keys.into_iter().map(<[u8]>::to_vec).collect();
        let words = request.args.all().iter().map(|word| word.to_vec()).collect();
        let sizes = vec![0; keys.len()];
        let mut combine = Combine { algebra, words, keys, version, caching, reads: 0 };
        (combine.read(&sizes), combine)
    }

    /// Reads all keys. Each may have its known size, and an equal share of the rest of the limit.
    fn read(&mut self, sizes: &[usize]) -> Vec<Part> {
        self.reads += 1;
        let spare = (SIZE_MAX - sizes.iter().sum::<usize>()) / sizes.len();
        let part = |(key, size): (&Vec<u8>, &usize)| {
            let share = decimal((size + spare) as u64);
            let words = [READ_OPERAND.name.as_bytes(), key, share.as_bytes()];
            Part {
                needs: Needs::Streams("combine sets of several slots"),
                caching: self.caching,
                ..Part::of_words(Target::Slot(Slot::of_key(key)), &words)
            }
        };
        self.keys.iter().zip(sizes).map(part).collect()
    }

    /// Takes the replies to the parts of a read.
    pub(crate) fn after(&mut self, replies: &[&[u8]]) -> Next {
        if let Some(failed) = replies.iter().find(|reply| is_error(reply)) {
            return Next::Reply(failed.to_vec());
        }
        let operands: Option<Vec<_>> = replies.iter().map(|reply| Operand::of(reply)).collect();
        let Some(mut operands) = operands.filter(|all| all.len() == self.keys.len()) else {
            return Next::Reply(unexpected());
        };
        if !operands.iter().any(Operand::is_withheld) {
            return Next::Reply(self.reply(&operands));
        }
        // An error of the request itself comes first, and needs no members.
        operands.iter_mut().for_each(|operand| operand.payload = None);
        let without_members = self.reply(&operands);
        let sizes: Vec<usize> = operands.iter().map(|operand| operand.size).collect();
        if is_error(&without_members) {
            Next::Reply(without_members)
        } else if sizes.iter().copied().fold(0, usize::saturating_add) > SIZE_MAX {
            Next::Reply(too_large())
        } else if self.reads == READS_MAX {
            Next::Reply(error(
                "TRYAGAIN The sets kept growing while they were read from their slots",
            ))
        } else {
            Next::Read(self.read(&sizes))
        }
    }

    fn reply(&self, operands: &[Operand<'_>]) -> Vec<u8> {
        let mut copies = Copies::default();
        for (key, operand) in self.keys.iter().zip(operands) {
            if copies.add(key, operand.kind, operand.payload).is_none() {
                return unexpected();
            }
        }
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.version);
        if let Err(fault) = copies.answer(self.algebra, Args::new(&words), &mut reply) {
            reply.truncate(0);
            reply.error_bytes(fault.as_bytes());
        }
        out
    }
}

fn too_large() -> Vec<u8> {
    error(&format!(
        "CROSSSLOT The sets are too large to combine across slots. The limit is {} MB in all, and each member counts \
         {MEMBER_SIZE} bytes more than its length. Give the keys the same hash tag, as in {{user:1}}:name and {{user:1}}:cart",
        SIZE_MAX >> 20
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test stops where it is surprised")]
mod tests {
    use larder_base::number::parse_i64;
    use larder_commands::rules::{Forwarding, How, Operation};
    use proptest::prelude::*;

    use super::*;
    use crate::frame::array;

    fn begin() -> (Vec<Part>, Combine) {
        let words: [&[u8]; 5] = [b"sunion", b"a", b"b", b"a", b"c"];
        let algebra = Algebra::Sets(Operation::List(How::Union));
        let row = larder_commands::families()
            .find(|row| row.rules.forwarding == Forwarding::Combine(algebra));
        Combine::begin(
            algebra,
            &Request::new(row.unwrap(), Args::new(&words), false),
            Version::Resp2,
            None,
        )
    }

    fn share_of(part: &Part) -> usize {
        let share = string(elements(&part.bytes).unwrap().last().unwrap()).unwrap();
        usize::try_from(parse_i64(share).unwrap()).unwrap()
    }

    fn after(combine: &mut Combine, replies: &[Vec<u8>]) -> Next {
        combine.after(&replies.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    fn operand(size: usize, payload: &[u8]) -> Vec<u8> {
        array(&[b"$3\r\nset\r\n", format!(":{size}\r\n").as_bytes(), payload])
    }

    proptest! {
        #[test]
        fn shares_fit_the_reported_sizes_and_the_limit(sizes in proptest::array::uniform3(1..SIZE_MAX / 2)) {
            let ((mut parts, mut combine), fits) = (begin(), sizes.iter().sum::<usize>() <= SIZE_MAX);
            for read in 1..=READS_MAX {
                let shares: Vec<usize> = parts.iter().map(share_of).collect();
                prop_assert!(shares.len() == 3 && shares.iter().sum::<usize>() <= SIZE_MAX);
                prop_assert!(read == 1 || shares.iter().zip(sizes).all(|(share, size)| *share >= size));
                match after(&mut combine, &sizes.map(|size| operand(size, b"$-1\r\n"))) {
                    Next::Read(next) => parts = next,
                    Next::Reply(reply) if fits => {
                        prop_assert!(read == READS_MAX && reply.starts_with(b"-TRYAGAIN"));
                        return Ok(());
                    }
                    Next::Reply(reply) => {
                        prop_assert!(read == 1 && reply == too_large());
                        return Ok(());
                    }
                }
            }
            prop_assert!(false, "the keys are read without end");
        }

        #[test]
        fn a_broken_reply_becomes_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..40), size in 0..usize::MAX) {
            let payload = [format!("${}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"].concat();
            for reply in [bytes, operand(size, &payload)] {
                let next = after(&mut begin().1, &[reply.clone(), reply.clone(), reply]);
                prop_assert!(matches!(next, Next::Reply(reply) if is_error(&reply)));
            }
        }
    }
}
