//! What a move of slots sends and hears: requests that come in pieces, and of the journal what concerns the slots. It knows neither
//! sockets nor how far a move is.

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_commands::Args;
use larder_protocol::encode::encode_command;
use larder_protocol::request::{RequestLimits, RequestParser, Step, ordinary};
use larder_store::DbIndex;
use smallvec::SmallVec;

use crate::node::Node;
use crate::request::Request;

/// The room that a buffer keeps between requests.
const KEPT_BYTES: usize = 128 << 10;

/// Requests that come in pieces.
#[derive(Default)]
pub struct Requests {
    input: Vec<u8>,
    parser: RequestParser,
}

/// What came is no request.
#[derive(Debug)]
pub struct Garbled;

impl Requests {
    /// Takes bytes in, and shows each request that is whole with its bytes.
    ///
    /// # Errors
    /// What came makes no sense, or `each` fails.
    pub fn take<E: From<Garbled>>(
        &mut self,
        bytes: &[u8],
        mut each: impl FnMut(Args<'_>, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.input.extend_from_slice(bytes);
        let (mut ranges, mut used, limits) = (Vec::new(), 0, RequestLimits::default());
        loop {
            let text = self.input.get(used..).unwrap_or(&[]);
            ranges.clear();
            let is_between = !self.parser.is_mid_request();
            let step = match is_between.then(|| ordinary(text, 0, &limits, &mut ranges)).flatten() {
                Some(consumed) => Ok(Step::Request { consumed }),
                None => self.parser.next(text, &limits, &mut ranges),
            };
            match step.map_err(|_| Garbled)? {
                Step::Request { consumed } => {
                    let words: SmallVec<[&[u8]; 8]> =
                        ranges.iter().map(|range| range.of(text)).collect();
                    each(Args::new(&words), text.get(..consumed).unwrap_or(&[]))?;
                    used += consumed;
                }
                Step::Inline { .. } => return Err(Garbled.into()),
                Step::Incomplete { .. } => break,
            }
        }
        self.input.drain(..used);
        if used > 0 {
            // A link between regions lives for months, and must not keep the room of its largest write.
            self.input.shrink_to(KEPT_BYTES);
        }
        Ok(())
    }
}

/// Why the journal cannot be followed.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    /// Not in the slots alone.
    #[error("Data was flushed")]
    Flushed,
    /// A fault of ours.
    #[error("The journal cannot be read")]
    Garbled,
}

impl From<Garbled> for Unfit {
    fn from(_: Garbled) -> Unfit {
        Unfit::Garbled
    }
}

/// Picks the changes of some slots out of the journal.
pub struct Selection<'s> {
    server: &'s Node,
    slots: &'s SlotSet,
    requests: Requests,
    /// The database that the journal is in, and the one that was sent.
    db: Option<DbIndex>,
    sent: Option<DbIndex>,
}

impl<'s> Selection<'s> {
    /// Nothing was read yet.
    pub fn new(server: &'s Node, slots: &'s SlotSet) -> Selection<'s> {
        Selection { server, slots, requests: Requests::default(), db: None, sent: None }
    }

    /// Reads on, and writes down what concerns the slots. Transactions are not kept together: nobody sees the slots there before all
    /// of it has come.
    ///
    /// # Errors
    /// All data went.
    pub fn read(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Unfit> {
        let Selection { server, slots, requests, db, sent } = self;
        requests.take(bytes, |args, raw| {
            if args.is(0, "SELECT") {
                let number = larder_base::number::parse_u64(args.at(1));
                *db = number.and_then(|number| u8::try_from(number).ok()).map(DbIndex);
                return Ok(());
            }
            if ["FLUSHALL", "FLUSHDB", "SWAPDB"].iter().any(|name| args.is(0, name)) {
                return Err(Unfit::Flushed);
            }
            let Some(entry) = server.engine.registry.find_recorded(args.at(0)) else {
                return Ok(());
            };
            let request = Request::resolve(&server.engine.keyspace, entry, args, None);
            let concerned = |slot: u16| Slot::new(slot).is_some_and(|slot| slots.contains(slot));
            if !request.keys.iter().any(|key| concerned(key.at.slot)) {
                return Ok(());
            }
            if *sent != *db {
                *sent = *db;
                let number = db.map_or(0, |db| db.0).to_string();
                encode_command(out, &["SELECT", &number]);
            }
            out.extend_from_slice(raw);
            Ok(())
        })
    }
}
