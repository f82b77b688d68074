//! The clients that have removed keys lately. A record names its client by a short ID, and all connections with the same user, host
//! and name share one.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use larder_base::time::Millis;
use parking_lot::Mutex;

pub(super) const ID_BITS: u32 = 12;
/// The IDs begin at 1, because 0 stands for no client.
const IDS: u64 = (1 << ID_BITS) - 1;
/// Only half of the IDs are in use, so an ID rests for a while before it gets its next client.
const CLIENTS_MAX: usize = 1 << (ID_BITS - 1);
const TEXT_BYTES_MAX: usize = 64;

/// A client without its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The user's name.
    pub user: Box<[u8]>,
    /// Its host; empty if that is unknown.
    pub host: Box<[u8]>,
    /// The name that it has given itself.
    pub name: Box<[u8]>,
}

impl Client {
    /// Long texts are cut short.
    pub fn new(user: &[u8], host: &[u8], name: &[u8]) -> Client {
        let short = |text: &[u8]| match text.split_at_checked(TEXT_BYTES_MAX) {
            Some((start, [_, ..])) => [start, b"..."].concat().into(),
            _ => text.into(),
        };
        Client { user: short(user), host: short(host), name: short(name) }
    }

    fn memory(&self) -> usize {
        size_of::<Known>() + self.user.len() + self.host.len() + self.name.len()
    }
}

/// A client's serial number and its port. The default stands for no client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Author(pub u64);

impl Author {
    fn serial(self) -> u64 {
        self.0 >> u16::BITS
    }

    pub(super) fn port(self) -> u16 {
        let [low, high, ..] = self.0.to_le_bytes();
        u16::from_le_bytes([low, high])
    }

    pub(super) fn id(self) -> u16 {
        id_of(self.serial())
    }
}

fn id_of(serial: u64) -> u16 {
    serial.checked_sub(1).and_then(|it| u16::try_from(it % IDS + 1).ok()).unwrap_or(0)
}

struct Known {
    client: Client,
    serial: u64,
    /// Older records with its ID are those of an earlier client.
    since: Millis,
}

#[derive(Default)]
struct Table {
    /// The oldest first.
    clients: VecDeque<Known>,
    last_serial: u64,
    bytes_max: usize,
}

#[derive(Default)]
pub(super) struct Authors {
    table: Mutex<Table>,
    /// The clients up to this serial number are forgotten.
    forgotten: AtomicU64,
    bytes: AtomicUsize,
}

impl Authors {
    pub fn limit(&self, bytes: usize) {
        let mut table = self.table.lock();
        table.bytes_max = bytes;
        self.trim(&mut table);
        table.clients.shrink_to_fit();
    }

    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn trim(&self, table: &mut Table) {
        while (self.memory() > table.bytes_max || table.clients.len() > CLIENTS_MAX)
            && let Some(oldest) = table.clients.pop_front()
        {
            self.bytes.fetch_sub(oldest.client.memory(), Relaxed);
            self.forgotten.store(oldest.serial, Relaxed);
        }
    }

    #[inline]
    pub fn knows(&self, author: Author) -> bool {
        author.serial() > self.forgotten.load(Relaxed)
    }

    pub fn find_or_add(&self, client: Client, port: u16, now: Millis) -> Author {
        let mut table = self.table.lock();
        let known = table.clients.iter().rev().find(|known| known.client == client);
        let serial = known.map(|known| known.serial).unwrap_or_else(|| {
            table.last_serial += 1;
            let serial = table.last_serial;
            let since = if serial > IDS { now } else { Millis::ZERO };
            self.bytes.fetch_add(client.memory(), Relaxed);
            table.clients.push_back(Known { client, serial, since });
            self.trim(&mut table);
            serial
        });
        Author(serial << u16::BITS | u64::from(port))
    }

    pub fn client(&self, author: Author) -> Option<Client> {
        self.find(|known| known.serial == author.serial())
    }

    /// The client that had this ID at that time.
    pub fn by_id(&self, id: u16, time: Millis) -> Option<Client> {
        self.find(|known| id_of(known.serial) == id && known.since <= time)
    }

    fn find(&self, is_wanted: impl Fn(&Known) -> bool) -> Option<Client> {
        self.table.lock().clients.iter().find(|it| is_wanted(it)).map(|it| it.client.clone())
    }
}
