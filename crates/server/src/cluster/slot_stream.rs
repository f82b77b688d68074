//! What a move of slots sends and hears: requests that come in pieces, and of the journal what concerns the slots. It knows neither
//! sockets nor how far a move is.

use std::collections::BTreeSet;

use larder_base::Slot;
use larder_base::bytes::Exactly;
use larder_cluster::SlotSet;
use larder_commands::Args;
use larder_commands::rules::Route;
use larder_engine::regions::Effect;
use larder_protocol::encode::encode_command;
use larder_protocol::request::{RequestLimits, RequestParser, Step, ordinary};
use larder_store::{DbIndex, ExpiryMode};
use smallvec::SmallVec;

use super::host::ClusterHost;
use super::migrate;
use crate::request::Request;
use crate::system::clock::now;

/// The room that a buffer keeps between requests.
const KEPT_BYTES: usize = 128 << 10;
/// The bound on the names of late keys, with [`LATE_KEY_BYTES`] more for each. Writes are paused while those keys are sent.
const LATE_BYTES_MAX: usize = 8 << 20;
const LATE_KEY_BYTES: usize = 128;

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
            let text = self.input.exactly(used..);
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
                    each(Args::new(&words), text.exactly(..consumed))?;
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
    /// There are too many late keys.
    #[error(
        "Too many keys were written together with keys of other slots, as by RENAME or LMOVE. Stop those requests, or give their keys a hash tag"
    )]
    Entangled,
    /// A late key has a cold value that is not available.
    #[error("{0}")]
    Unreadable(#[from] larder_store::Unreadable),
}

impl From<Garbled> for Unfit {
    fn from(_: Garbled) -> Unfit {
        Unfit::Garbled
    }
}

/// Picks the changes of some slots out of the journal.
///
/// On the forwarding port, one command can write keys that move together with keys that stay. The target gets its part of a command
/// such as MSET or DEL. It cannot repeat one such as RENAME, so the moving keys of that command become *late*: their further changes
/// are left out, and they are sent whole once writes are paused.
pub struct Selection<'s> {
    server: &'s dyn ClusterHost,
    slots: &'s SlotSet,
    requests: Requests,
    /// The database that the journal is in, and the one that was sent.
    db: u8,
    sent: Option<u8>,
    /// The late keys, each with its database.
    late: BTreeSet<(u8, Vec<u8>)>,
    late_bytes: usize,
}

impl<'s> Selection<'s> {
    /// Nothing was read yet.
    pub fn new(server: &'s dyn ClusterHost, slots: &'s SlotSet) -> Selection<'s> {
        let (requests, late) = Default::default();
        Selection { server, slots, requests, db: 0, sent: None, late, late_bytes: 0 }
    }

    /// Reads on, and writes down what concerns the slots. Transactions are not kept together: nobody sees the slots there before all
    /// of it has come.
    ///
    /// # Errors
    /// All data went, or there are too many late keys.
    pub fn read(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Unfit> {
        let mut requests = std::mem::take(&mut self.requests);
        let result = requests.take(bytes, |args, raw| self.pick(args, raw, out));
        self.requests = requests;
        result
    }

    /// Writes down one late key as it is now, and returns false if there is none. Writes must be paused, and the journal read up to
    /// that pause.
    ///
    /// # Errors
    /// Its value cannot be read.
    pub fn write_late(&mut self, out: &mut Vec<u8>) -> Result<bool, Unfit> {
        let Some((db, key)) = self.late.pop_first() else { return Ok(false) };
        self.select(db, out);
        let engine = self.server.engine();
        let places = [engine.keyspace.locate(&key)];
        let mut view = engine.keyspace.view(&engine.settings, DbIndex(db), &places, now());
        view.set_expiry_mode(ExpiryMode::Hide);
        match migrate::request(self.server, &mut view, &key, true) {
            Some(restore) => out.extend(restore),
            None => encode_command(out, &[&b"DEL"[..], &key]),
        }
        view.take_unreadable().map_or(Ok(true), |reason| Err(reason.into()))
    }

    fn pick(&mut self, args: Args<'_>, raw: &[u8], out: &mut Vec<u8>) -> Result<(), Unfit> {
        if args.is(0, "SELECT") {
            let number = larder_base::number::parse_u64(args.at(1));
            self.db = number.and_then(|number| u8::try_from(number).ok()).ok_or(Garbled)?;
            return Ok(());
        }
        let (engine, db) = (self.server.engine(), self.db);
        let stays = engine.keyspace.is_unsharded(DbIndex(db));
        if ["FLUSHALL", "SWAPDB"].iter().any(|name| args.is(0, name))
            || !stays && args.is(0, "FLUSHDB")
        {
            return Err(Unfit::Flushed);
        }
        if stays {
            return Ok(());
        }
        let Some(entry) = engine.registry.find_recorded(args.at(0)) else { return Ok(()) };
        let request = Request::resolve(&engine.keyspace, entry, args, None);
        let slots = self.slots;
        let moves = |slot: u16| Slot::new(slot).is_some_and(|slot| slots.contains(slot));
        if !request.keys.iter().any(|key| moves(key.at.slot)) {
            return Ok(());
        }
        // The stamps of a region are no part of the value that a late key brings.
        let may_be_late = !self.late.is_empty() && !Effect::is_request(args);
        let is_late = |name: &[u8]| may_be_late && self.late.contains(&(db, name.to_vec()));
        let is_sent: SmallVec<[bool; 8]> =
            request.keys.iter().map(|key| moves(key.at.slot) && !is_late(key.name)).collect();
        if is_sent.iter().all(|is| *is) {
            self.select(db, out);
            out.extend_from_slice(raw);
        } else if matches!(entry.command.row(args).rules.route, Route::Split(_)) {
            let parts = args.from(1).chunks((args.from(1).len() / is_sent.len()).max(1));
            for (part, _) in parts.zip(&is_sent).filter(|(_, is)| **is) {
                self.select(db, out);
                encode_command(out, &[args.span(0, 1), part].concat());
            }
        } else {
            for (key, _) in request.keys.iter().zip(&is_sent).filter(|(_, is)| **is) {
                self.late.insert((db, key.name.to_vec()));
                self.late_bytes += key.name.len() + LATE_KEY_BYTES;
            }
        }
        if self.late_bytes > LATE_BYTES_MAX { Err(Unfit::Entangled) } else { Ok(()) }
    }

    fn select(&mut self, db: u8, out: &mut Vec<u8>) {
        if self.sent.replace(db) != Some(db) {
            encode_command(out, &["SELECT", &db.to_string()]);
        }
    }
}
