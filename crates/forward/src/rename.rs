//! RENAME and RENAMENX across slots, in three steps: read the source, create the destination, delete the source.

use larder_base::Slot;
use larder_commands::rules::Forwarding;

use crate::frame::{elements, error, integer, is_error, string, unexpected};
use crate::part::{Part, Target};
use crate::request::Request;

/// A rename, and the step whose reply comes next.
#[derive(Debug)]
pub struct Rename {
    source: Vec<u8>,
    destination: Vec<u8>,
    /// RENAME, not RENAMENX.
    replaces: bool,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Read,
    Create,
    Delete,
}

/// What follows a step.
pub(crate) enum Next {
    /// The client's reply.
    Reply(Vec<u8>),
    /// The next step.
    Send(Box<Part>),
}

/// The first step, if the request is a rename.
pub(crate) fn begin(request: &Request<'_>) -> Option<(Part, Rename)> {
    let Forwarding::Rename { replaces } = request.row.rules.forwarding else { return None };
    let (source, destination) = (request.args.at(1), request.args.at(2).to_vec());
    let mut part = Part::of_words(Target::Slot(Slot::of_key(source)), &[b"MULTI"]);
    part.add_words(&[b"PTTL", source]);
    part.add_words(&[b"DUMP", source]);
    part.add_words(&[b"EXEC"]);
    let rename = Rename { source: source.to_vec(), destination, replaces, step: Step::Read };
    Some((part, rename))
}

impl Rename {
    /// What follows the reply to the current step.
    pub(crate) fn after(&mut self, reply: &[u8]) -> Next {
        match self.step {
            Step::Create if reply.starts_with(b"-BUSYKEY ") => Next::Reply(b":0\r\n".to_vec()),
            _ if is_error(reply) => Next::Reply(reply.to_vec()),
            Step::Read => self.create(reply).unwrap_or_else(|| Next::Reply(unexpected())),
            Step::Create => {
                let target = Target::Slot(Slot::of_key(&self.source));
                let part = Part::of_words(target, &[b"DEL", &self.source]);
                self.then(Step::Delete, part)
            }
            Step::Delete if self.replaces => Next::Reply(b"+OK\r\n".to_vec()),
            Step::Delete => Next::Reply(b":1\r\n".to_vec()),
        }
    }

    fn create(&mut self, read: &[u8]) -> Option<Next> {
        let [ttl, payload] = *elements(read)?.as_slice() else { return None };
        let Some(payload) = string(payload) else {
            return Some(Next::Reply(error("ERR no such key")));
        };
        // RESTORE takes 0 for "no expiry", while PTTL gives 0 in a key's last millisecond.
        let ttl = match integer(ttl)? {
            ..0 => 0,
            left => left.max(1),
        };
        let ttl = ttl.to_string();
        let mut words = vec![b"RESTORE".as_slice(), &self.destination, ttl.as_bytes(), payload];
        words.extend(self.replaces.then_some(b"REPLACE".as_slice()));
        let part = Part::of_words(Target::Slot(Slot::of_key(&self.destination)), &words);
        Some(self.then(Step::Create, part))
    }

    fn then(&mut self, step: Step, part: Part) -> Next {
        self.step = step;
        Next::Send(Box::new(Part { writes: true, ..part }))
    }
}
