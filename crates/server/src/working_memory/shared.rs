//! Output that exists once, however many clients have yet to receive it.
//!
//! A large string is shared with its record, and costs nothing until its key is changed or deleted. Any other output is compared,
//! when a socket does not take it, with the latest output that ended in the same bytes. So replies of every command and protocol,
//! forwarded replies and messages are shared, without their producers knowing. Only clients of one user share in that way,
//! because the figures of memory would otherwise tell one user about the replies of another.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use larder_base::KeyHasher;
use larder_base::limits::KIB;
use parking_lot::Mutex;

use super::{Account, Ledger};

/// Shorter output is not worth a comparison.
pub const SHARED_BYTES_MIN: usize = 4 * KIB;
/// Output is found by its last block, and compared in blocks from its end.
const BLOCK_BYTES: usize = 512;
/// What a piece takes beside its bytes: two allocations, and its entries in the registry and in a backlog.
const OVERHEAD_BYTES: usize = 192;

type Table = Mutex<HashMap<u64, Weak<Piece>>>;

/// The pieces that can be shared. Its locks are leaves, and no piece is dropped under them.
#[derive(Default)]
pub(super) struct Registry {
    values: Table,
    /// The total size of `values`.
    value_bytes: AtomicUsize,
    output: Table,
}

#[derive(Clone, Copy)]
enum Name {
    /// The address of a stored value.
    Value(u64),
    /// A hash of the user and the last block.
    Output(u64),
}

impl Registry {
    fn place_of(&self, name: Name) -> (&Table, u64) {
        match name {
            Name::Value(key) => (&self.values, key),
            Name::Output(key) => (&self.output, key),
        }
    }
}

/// Bytes that wait for one client or more, and that are charged once.
pub struct Piece {
    bytes: Arc<Vec<u8>>,
    name: Option<Name>,
    account: Account,
    charged: AtomicUsize,
    ledger: Arc<Ledger>,
}

impl Piece {
    /// Output that no other client gets.
    pub fn private(ledger: &Arc<Ledger>, account: Account, bytes: Vec<u8>) -> Arc<Piece> {
        Piece::of_output(ledger, account, bytes, None)
    }

    /// Output that later clients of this user can [find](Piece::find).
    pub fn offered(
        ledger: &Arc<Ledger>,
        account: Account,
        bytes: Vec<u8>,
        user: &[u8],
    ) -> Arc<Piece> {
        let key = key_of(user, &bytes);
        let piece = Piece::of_output(ledger, account, bytes, key.map(Name::Output));
        if let Some(key) = key {
            ledger.shared.output.lock().insert(key, Arc::downgrade(&piece));
        }
        piece
    }

    fn of_output(
        ledger: &Arc<Ledger>,
        account: Account,
        mut bytes: Vec<u8>,
        name: Option<Name>,
    ) -> Arc<Piece> {
        bytes.shrink_to_fit();
        let (bytes, charged, ledger) = (Arc::new(bytes), AtomicUsize::new(0), Arc::clone(ledger));
        let piece = Piece { bytes, name, account, charged, ledger };
        piece.charge();
        Arc::new(piece)
    }

    /// A piece that ends in most of `bytes`, and how many bytes the two have in common.
    pub fn find(ledger: &Ledger, user: &[u8], bytes: &[u8]) -> Option<(Arc<Piece>, usize)> {
        let key = key_of(user, bytes)?;
        let piece = ledger.shared.output.lock().get(&key)?.upgrade()?;
        let blocks = bytes.rchunks(BLOCK_BYTES).zip(piece.bytes.rchunks(BLOCK_BYTES));
        let equal = blocks.take_while(|(own, other)| other.ends_with(own));
        let common: usize = equal.map(|(own, _)| own.len()).sum();
        (common >= bytes.len() / 8 * 7).then_some((piece, common))
    }

    /// A stored value.
    pub fn of_value(ledger: &Arc<Ledger>, value: &Arc<Vec<u8>>) -> Arc<Piece> {
        let key = Arc::as_ptr(value).addr() as u64;
        let mut values = ledger.shared.values.lock();
        values.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let piece = Arc::new(Piece {
                bytes: Arc::clone(value),
                name: Some(Name::Value(key)),
                account: Account::Replies,
                charged: AtomicUsize::new(0),
                ledger: Arc::clone(ledger),
            });
            ledger.shared.value_bytes.fetch_add(value.len(), Relaxed);
            values.insert(key, Arc::downgrade(&piece));
            piece
        })
    }

    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// What it adds to its account.
    pub fn charged(&self) -> usize {
        self.charged.load(Relaxed)
    }

    fn charge(&self) {
        // The allocator has four sizes between two powers of two, up to whole pages.
        let size = self.bytes.capacity();
        let step = (size.next_power_of_two() / 8).clamp(1, 4 * KIB);
        let bytes = size.next_multiple_of(step) + OVERHEAD_BYTES;
        self.ledger.change(self.account, self.charged.swap(bytes, Relaxed), bytes);
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        if let Some(Name::Value(_)) = self.name {
            self.ledger.shared.value_bytes.fetch_sub(self.bytes.len(), Relaxed);
        }
        // The memory goes before its charge, or eviction would take it for data.
        drop(std::mem::take(&mut self.bytes));
        self.ledger.change(self.account, self.charged(), 0);
        let Some((table, key)) = self.name.map(|name| self.ledger.shared.place_of(name)) else {
            return;
        };
        let mut table = table.lock();
        if table.get(&key).is_some_and(|known| known.strong_count() == 0) {
            table.remove(&key);
        }
        if table.is_empty() {
            table.shrink_to(16);
        }
    }
}

/// A collision only prevents sharing or costs a comparison, so the hash needs no secret.
fn key_of(user: &[u8], bytes: &[u8]) -> Option<u64> {
    let last = bytes.last_chunk::<BLOCK_BYTES>().filter(|_| bytes.len() >= SHARED_BYTES_MIN)?;
    Some(KeyHasher::new(KeyHasher::new(0, 0).hash(user), 0).hash(last))
}

impl Ledger {
    /// How many more bytes of stored values replies may refer to, before further replies must copy theirs and wait for room.
    /// Evicting such a value frees nothing, so clients that stop reading must not hold much of the cache.
    pub fn room_for_values(&self) -> usize {
        (self.room() / 2).saturating_sub(self.shared.value_bytes.load(Relaxed))
    }

    /// Charges the values that are no longer stored, and that only replies keep alive.
    pub fn charge_deleted_values(&self) {
        let all: Vec<_> = self.shared.values.lock().values().filter_map(Weak::upgrade).collect();
        let is_new =
            |piece: &&Arc<Piece>| piece.charged() == 0 && Arc::strong_count(&piece.bytes) == 1;
        all.iter().filter(is_new).for_each(|piece| piece.charge());
    }
}
