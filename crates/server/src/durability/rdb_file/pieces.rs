//! Writes a snapshot on several threads. Each encodes the slots that it takes into pieces of one ordinary RDB stream, and the
//! calling thread only sums the pieces up and writes them.
//!
//! A piece begins by selecting its database, so pieces may follow each other in any order. The exception is a big collection that
//! spans several: its thread has the stream to itself until the collection ends.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use larder_persist::rdb::{Options, WriteError, Writer};
use larder_store::DbIndex;
use larder_store::snapshot::{Item, Share, Snapshot};

use super::allowance::{Allowance, Permit};
use super::{BREATH, Encoder, STAGED, Staging};
use crate::durability::host::DurabilityHost;
use crate::durability::save_state::SaveError;
use crate::durability::staged::Staged;
use crate::system::threads;

/// The usual size of a piece. Each thread has two.
const PIECE_BYTES: usize = 128 << 10;
/// The records of one step. They are fewer than for a single thread, because a step cannot be split between pieces.
const STEP: usize = 64;
/// How often a resting thread looks whether a core has become idle, and the writer whether it is still wanted.
const LOOK: Duration = Duration::from_millis(10);

/// What the threads of one snapshot have in common.
pub(super) struct Team<'t> {
    pub server: &'t dyn DurabilityHost,
    pub options: Options,
    pub is_wanted: &'t (dyn Fn(DbIndex, &[u8]) -> bool + Sync),
    /// The number of threads, and how many of them may work at this moment.
    pub size: usize,
    pub cores: &'t (dyn Fn() -> usize + Sync),
}

struct Piece<'p> {
    thread: usize,
    bytes: Staged<'p>,
    /// It ends within a collection.
    is_open: bool,
    /// The keys that it begins.
    keys: usize,
    /// Held if it contains a long value.
    _permit: Option<Permit<'p>>,
}

/// One thread's connection to the writer.
struct Member<'m> {
    number: usize,
    pieces: SyncSender<Piece<'m>>,
    /// Its buffers come back here once they are written.
    buffers: Receiver<Staged<'m>>,
    allowance: &'m Allowance,
    /// Set when any thread fails.
    is_over: &'m AtomicBool,
}

impl Team<'_> {
    /// Writes as much of a snapshot as [can be shared](Snapshot::can_be_shared). The file's writer must be
    /// flushed. Returns whether a hash had fields with deadlines.
    ///
    /// # Errors
    /// As [`super::write`]. The snapshot can still be finished.
    pub fn write(
        &self,
        snapshot: &mut Snapshot,
        writer: &mut Writer<Staging<'_>>,
        sink: &mut dyn Write,
        progress: &mut dyn FnMut(usize, usize) -> io::Result<()>,
    ) -> Result<bool, SaveError> {
        let (allowance, is_over) = (&Allowance::default(), &AtomicBool::new(false));
        let staged = &self.server.node().budget.staged;
        let (mut seen, all) = snapshot.progress();
        std::thread::scope(|scope| {
            let (sender, pieces) = sync_channel(2 * self.size);
            let (mut returns, mut members) = (Vec::new(), Vec::new());
            for number in 0..self.size {
                let (back, buffers) = sync_channel(2);
                let _ = back.send(Staged::new(staged));
                let member = Member { number, pieces: sender.clone(), buffers, allowance, is_over };
                let share = snapshot.share();
                let work = move || self.encode(share, &member);
                // The caller writes whatever a missing thread leaves.
                let Ok(thread) = threads::spawn_in(scope, &format!("snapshot-{number}"), work)
                else {
                    break;
                };
                members.push(thread);
                returns.push(back);
            }
            drop(sender);
            let written = in_order(pieces, is_over, |piece| {
                if let Some(Piece { thread, mut bytes, keys, .. }) = piece {
                    writer.splice(bytes.as_slice());
                    bytes.pour(sink, 0)?;
                    bytes.shrink_to(4 * PIECE_BYTES);
                    seen += keys;
                    // Its thread may have ended.
                    returns.get(thread).map(|back| back.send(bytes));
                }
                progress(seen, all)
            });
            is_over.store(true, Relaxed);
            drop(returns);
            let mut result = written.map(|()| false).map_err(SaveError::from);
            for thread in members {
                let Ok((share, encoded)) = thread.join() else {
                    unreachable!("a panic ends the server")
                };
                snapshot.rejoin(share);
                result = result.and_then(|any| Ok(encoded? | any));
            }
            result
        })
    }

    /// The work of one thread. It returns its share between two slots, whatever happens.
    fn encode<'m>(
        &'m self,
        mut share: Share,
        member: &Member<'m>,
    ) -> (Share, Result<bool, WriteError>) {
        let result = self.encode_slots(&mut share, member);
        if result.is_err() {
            member.is_over.store(true, Relaxed);
        }
        while !share.is_between_slots() {
            share.step(&self.server.engine().keyspace, 4096, &|_, _| false, &mut |_| {});
        }
        (share, result)
    }

    fn encode_slots<'m>(
        &'m self,
        share: &mut Share,
        member: &Member<'m>,
    ) -> Result<bool, WriteError> {
        let (keyspace, staged) =
            (&self.server.engine().keyspace, &self.server.node().budget.staged);
        let staging = Staging::new(staged);
        let mut encoder =
            Encoder::new(Writer::of_part(staging.clone(), self.options), self.is_wanted, staged);
        let (mut sent, mut keys, mut was_open) = (0, 0, false);
        while !member.is_over.load(Relaxed) {
            let is_free = share.is_between_slots();
            let is_done = is_free && !share.has_more(keyspace);
            let rests = is_done || (is_free && member.number >= (self.cores)().max(1));
            let mut permit = None;
            if !rests {
                share.step(keyspace, STEP, self.is_wanted, &mut |item| {
                    // Such a value is never shown under a slot's lock.
                    if let Item::Record(_, record) = &item
                        && permit.is_none()
                        && let bytes @ STAGED.. = record.memory_usage()
                    {
                        permit = Some(member.allowance.take(bytes));
                    }
                    encoder.put(item);
                });
                encoder.check()?;
            }
            let (len, is_open) =
                (encoder.writer.written() - sent, encoder.writer.is_in_collection());
            // A collection of moderate size should not take the stream for itself.
            let is_full =
                len >= (if is_open && !was_open { 4 * PIECE_BYTES } else { PIECE_BYTES }) as u64;
            if is_full || permit.is_some() || (was_open && !is_open) || (rests && len > 0) {
                encoder.writer.flush()?;
                let Ok(empty) = member.buffers.recv() else { break };
                let bytes = std::mem::replace(&mut *staging.0.lock(), empty);
                let new_keys = share.seen() - std::mem::replace(&mut keys, share.seen());
                let piece = Piece {
                    thread: member.number,
                    bytes,
                    is_open,
                    keys: new_keys,
                    _permit: permit,
                };
                if member.pieces.send(piece).is_err() {
                    break;
                }
                (sent, was_open, encoder.selected) = (encoder.writer.written(), is_open, None);
            }
            match () {
                () if is_done => break,
                () if rests => std::thread::sleep(LOOK),
                () if share.disturbs() => std::thread::sleep(BREATH),
                () => {}
            }
        }
        Ok(encoder.writer.has_field_deadlines())
    }
}

/// Passes pieces on in an order that is valid, until all threads have ended or one has failed. It passes `None` while it waits.
#[expect(clippy::needless_pass_by_value, reason = "dropping the queue frees the threads")]
fn in_order<'p>(
    pieces: Receiver<Piece<'p>>,
    is_over: &AtomicBool,
    mut write: impl FnMut(Option<Piece<'p>>) -> io::Result<()>,
) -> io::Result<()> {
    let (mut waiting, mut owner) = (VecDeque::<Piece<'_>>::new(), None);
    while !is_over.load(Relaxed) {
        let next = waiting.iter().position(|piece| owner.is_none_or(|owner| owner == piece.thread));
        if let Some(piece) = next.and_then(|next| waiting.remove(next)) {
            owner = piece.is_open.then_some(piece.thread);
            write(Some(piece))?;
            continue;
        }
        match pieces.recv_timeout(LOOK) {
            Ok(piece) => waiting.push_back(piece),
            Err(RecvTimeoutError::Timeout) => write(None)?,
            Err(RecvTimeoutError::Disconnected) => {
                assert!(
                    is_over.load(Relaxed) || (waiting.is_empty() && owner.is_none()),
                    "every collection ends"
                );
                break;
            }
        }
    }
    Ok(())
}
