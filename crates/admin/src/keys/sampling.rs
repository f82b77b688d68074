//! Draws a uniform sample of the key names of one database, with SCAN.
//!
//! RANDOMKEY is no fair draw: it favours keys in sparse slots. A server with one hash table scans in the order of a keyed hash, so
//! the start of its scan is a fair sample. Larder, and the clusters of Valkey 8 and Redis 7.4 or later, scan slot by slot, and a
//! hash tag may put a whole prefix into one slot. There each slot is scanned from its own start, and contributes in proportion to
//! its keys. The low 14 bits of their cursors are the slot, and the other bits are the reversed position in the slot's table.

use larder_base::{Rng, Slot};
use larder_cluster::SlotSet;
use larder_remote::{Cause, Connection, Error};

use super::rows::whole;
use crate::{Info, Value};

const SLOT_BITS: u32 = 14;
/// The most keys that one SCAN, or one pipeline of them, asks for. Other clients wait meanwhile.
pub const STEP_KEYS: usize = 500;
/// Listing all names of a smaller database costs less than asking each slot.
const SMALL_DATABASE: u64 = 50_000;
/// With so many names seen, the estimate of a slot's size needs no correction.
const RELIABLE_NAMES: usize = 32;

/// How a server orders its scan.
#[derive(Clone, Debug)]
pub enum Order {
    /// By hash.
    Hashed,
    /// By slot, in a cluster node that serves these slots and tells how many keys each has.
    CountedSlots(Box<SlotSet>),
    /// By slot, in a Larder server outside cluster mode.
    UncountedSlots,
}

impl Order {
    /// The order of a server, which in a cluster serves `slots`.
    pub fn of(info: &Info, slots: Option<&SlotSet>) -> Order {
        let is_at_least = |field: &str, wanted: [u32; 2]| {
            info.text(field).split('.').filter_map(|part| part.parse::<u32>().ok()).ge(wanted)
        };
        let is_larder = !info.text("larder_version").is_empty();
        let has_slot_tables = is_larder
            || is_at_least("valkey_version", [8, 0])
            || is_at_least("redis_version", [7, 4]);
        match slots {
            Some(slots) if has_slot_tables => Order::CountedSlots(Box::new(slots.clone())),
            None if is_larder => Order::UncountedSlots,
            _ => Order::Hashed,
        }
    }
}

/// The reply to one SCAN.
pub struct Page {
    pub cursor: u64,
    pub names: Vec<Vec<u8>>,
}

impl Page {
    pub fn ask(connection: &mut Connection, cursor: u64) -> Result<Page, Error> {
        let reply = connection.call(&scan(cursor, STEP_KEYS))?;
        Page::read(connection, reply)
    }

    fn read(connection: &Connection, reply: Value) -> Result<Page, Error> {
        let reply = connection.checked(reply)?;
        let page = || {
            let [cursor, names] = reply.as_array()? else { return None };
            let names = names.as_array()?.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec);
            let cursor = crate::replies::text(cursor).parse().ok()?;
            Some(Page { cursor, names: names.collect() })
        };
        page().ok_or_else(|| connection.error(Cause::Unexpected("it is no page of SCAN".into())))
    }
}

fn scan(cursor: u64, count: usize) -> Vec<String> {
    vec!["SCAN".into(), cursor.to_string(), "COUNT".into(), count.to_string()]
}

/// Draws about the share `rate` of the selected database, which has `keys` keys.
pub fn draw(
    connection: &mut Connection,
    order: &Order,
    keys: u64,
    rate: f64,
    rng: &mut Rng,
) -> Result<Vec<Vec<u8>>, Error> {
    let mut strata = match order {
        Order::Hashed => {
            return scan_start(connection, count_of(keys as f64 * rate, rng), |_| true);
        }
        Order::UncountedSlots if keys <= SMALL_DATABASE => {
            return scan_start(connection, usize::MAX, |_| rng.unit_f64() < rate);
        }
        Order::UncountedSlots => {
            SlotSet::all().iter().map(|it| Stratum::new(it.get(), None)).collect()
        }
        Order::CountedSlots(slots) => count_slots(connection, slots, rate, rng)?,
    };
    scan_slots(connection, &mut strata, rate)?;
    let correction = correction(&strata, keys);
    let mut sample = Vec::new();
    for mut stratum in strata {
        let size = stratum.size() * if stratum.is_reliable() { 1.0 } else { correction };
        let wanted = stratum.quota.unwrap_or_else(|| count_of(size * rate, rng));
        // The order within a bucket depends on the age of the keys, so the choice must be random.
        for _ in 0..wanted.min(stratum.names.len()) {
            sample.push(stratum.names.swap_remove(rng.below_usize(stratum.names.len())));
        }
    }
    Ok(sample)
}

/// Draws from a database of Larder whose SCAN may hide keys from this user, so that no count of the server says how many are listed.
/// Returns about the share `rate` of the listed names, and an estimate of their number.
pub fn draw_listed(
    connection: &mut Connection,
    order: &Order,
    keys: u64,
    rate: f64,
    rng: &mut Rng,
) -> Result<(Vec<Vec<u8>>, f64), Error> {
    let slots = match order {
        Order::CountedSlots(slots) => (**slots).clone(),
        Order::Hashed | Order::UncountedSlots => SlotSet::all(),
    };
    let (mut sample, mut listed) = (Vec::new(), 0.0);
    // One step in each slot would read as many names.
    if keys <= (slots.len() * RELIABLE_NAMES) as u64 {
        let sample = scan_start(connection, usize::MAX, |_| {
            listed += 1.0;
            rng.unit_f64() < rate
        })?;
        return Ok((sample, listed));
    }
    // A part of the slots at a time bounds the names that are held.
    for slots in slots.iter().map(Slot::get).collect::<Vec<u16>>().chunks(STEP_KEYS) {
        let begin = |slot: &u16| Stratum { step_min: RELIABLE_NAMES, ..Stratum::new(*slot, None) };
        let mut strata: Vec<Stratum> = slots.iter().map(begin).collect();
        scan_slots(connection, &mut strata, rate)?;
        for stratum in strata {
            listed += stratum.size();
            let chance = rate / stratum.covered();
            sample.extend(stratum.names.into_iter().filter(|_| rng.unit_f64() < chance));
        }
    }
    Ok((sample, listed))
}

/// Rounds up or down at random, so that the expected value stays.
fn count_of(expected: f64, rng: &mut Rng) -> usize {
    usize::try_from(whole((expected + rng.unit_f64()).floor())).unwrap_or(usize::MAX)
}

/// Scans from the start until at least `wanted` names have been taken.
fn scan_start(
    connection: &mut Connection,
    wanted: usize,
    mut is_taken: impl FnMut(&Vec<u8>) -> bool,
) -> Result<Vec<Vec<u8>>, Error> {
    let (mut names, mut cursor) = (Vec::new(), 0);
    loop {
        let page = Page::ask(connection, cursor)?;
        names.extend(page.names.into_iter().filter(&mut is_taken));
        cursor = page.cursor;
        if cursor == 0 || names.len() >= wanted {
            return Ok(names);
        }
    }
}

/// The scan of one slot.
struct Stratum {
    slot: u16,
    /// The number of names to draw, if the slot's size is known.
    quota: Option<usize>,
    /// `None` at the end of the slot.
    cursor: Option<u64>,
    names: Vec<Vec<u8>>,
    /// The least COUNT of a SCAN. A scan of many keys estimates the slot's size without a [`correction`].
    step_min: usize,
}

impl Stratum {
    fn new(slot: u16, quota: Option<usize>) -> Stratum {
        Stratum { slot, quota, cursor: Some(slot.into()), names: Vec::new(), step_min: 1 }
    }

    /// The share of the slot's table that has been scanned.
    fn covered(&self) -> f64 {
        self.cursor.map_or(1.0, |it| (it >> SLOT_BITS).reverse_bits() as f64 / u64::MAX as f64)
    }

    fn size(&self) -> f64 {
        super::figures::ratio(self.names.len() as f64, self.covered())
    }

    fn is_reliable(&self) -> bool {
        self.cursor.is_none() || self.names.len() >= RELIABLE_NAMES
    }

    /// The cursor and the count of the next SCAN, if the slot owes more names.
    fn next_step(&self, rate: f64) -> Option<(u64, usize)> {
        let missing = match self.quota {
            Some(quota) => quota.saturating_sub(self.names.len()),
            None if self.covered() >= rate => 0,
            None => {
                let missing = whole((rate - self.covered()) * self.size());
                usize::try_from(missing).unwrap_or(STEP_KEYS).max(1)
            }
        };
        self.cursor
            .filter(|_| missing > 0)
            .map(|cursor| (cursor, missing.clamp(self.step_min, STEP_KEYS)))
    }

    fn take(&mut self, page: Page) {
        // At the end of a slot, SCAN goes on in the next one.
        let is_own = |name: &Vec<u8>| Slot::of_key(name).get() == self.slot;
        self.names.extend(page.names.into_iter().filter(is_own));
        let is_inside =
            page.cursor % (1 << SLOT_BITS) == u64::from(self.slot) && page.cursor >> SLOT_BITS != 0;
        self.cursor = is_inside.then_some(page.cursor);
    }
}

fn count_slots(
    connection: &mut Connection,
    slots: &SlotSet,
    rate: f64,
    rng: &mut Rng,
) -> Result<Vec<Stratum>, Error> {
    let mut strata = Vec::new();
    for slots in slots.iter().map(Slot::get).collect::<Vec<u16>>().chunks(STEP_KEYS) {
        let ask = |slot: &u16| vec!["CLUSTER".into(), "COUNTKEYSINSLOT".into(), slot.to_string()];
        let replies = connection.pipeline(&slots.iter().map(ask).collect::<Vec<_>>())?;
        for (slot, reply) in slots.iter().zip(replies) {
            let keys = connection.checked(reply)?.as_integer().unwrap_or(0);
            strata.push(Stratum::new(*slot, Some(count_of(keys as f64 * rate, rng))));
        }
    }
    Ok(strata)
}

/// Scans until no slot owes names.
fn scan_slots(connection: &mut Connection, strata: &mut [Stratum], rate: f64) -> Result<(), Error> {
    let mut open: Vec<&mut Stratum> = strata.iter_mut().collect();
    while !open.is_empty() {
        let (mut asked, mut commands, mut keys) = (Vec::new(), Vec::new(), 0);
        while keys < STEP_KEYS
            && let Some(stratum) = open.pop()
        {
            if let Some((cursor, count)) = stratum.next_step(rate) {
                keys += count;
                commands.push(scan(cursor, count));
                asked.push(stratum);
            }
        }
        for (stratum, reply) in asked.into_iter().zip(connection.pipeline(&commands)?) {
            stratum.take(Page::read(connection, reply)?);
            open.push(stratum);
        }
    }
    Ok(())
}

/// A scan never stops at an empty bucket, so a short one overestimates a sparse table by up to a third. This factor makes the
/// short scans agree with the known number of keys.
fn correction(strata: &[Stratum], keys: u64) -> f64 {
    let sum = |is_reliable: bool| -> f64 {
        strata.iter().filter(|it| it.is_reliable() == is_reliable).map(Stratum::size).sum()
    };
    super::figures::ratio(keys as f64 - sum(true), sum(false)).clamp(0.75, 1.0)
}
