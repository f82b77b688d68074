//! Big and hot keys of one server, found by looking at some keys each time. The first pass over the databases is quick, and later ones
//! cost the server little.

use std::time::Instant;

use larder_admin::{Connection, Error, Info, Value};
use larder_base::sort::CompactSort;

use super::rights::{KEY_SIZE, Rights};

/// What SCAN is asked for. A short pipeline does not hold up the server's clients.
const STEP: u64 = 250;
/// The same for the very first keys. Each key that the user may not read takes a line of the ACL log.
const FIRST_STEP: u64 = 5;
/// The most keys that are looked at each time, in the first pass and in later ones.
const QUOTAS: [u64; 2] = [40_000, 1000];
/// Keys remembered of each kind.
const KEPT: usize = 10;

/// A key and its size in bytes, or its count of accesses.
pub type Ranked = (u64, Vec<u8>);

/// What a pass has found so far.
#[derive(Debug, Default, Clone)]
struct Pass {
    big: Vec<Ranked>,
    hot: Vec<Ranked>,
    seen: u64,
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct KeySampler {
    db: u32,
    cursor: Vec<u8>,
    now: Pass,
    /// The last whole pass: what is shown until the present one has been there again.
    before: Option<Pass>,
}

impl KeySampler {
    /// Looks at the next keys, until its quota is used up, a pass is complete, or `end` has come. Returns whether the first pass is
    /// still going on.
    ///
    /// # Errors
    /// The connection fails.
    pub fn advance(
        &mut self,
        link: &mut Connection,
        info: &Info,
        rights: &Rights,
        end: Instant,
    ) -> Result<bool, Error> {
        // Accesses are counted only where eviction goes by them.
        let counts_accesses = info.text("maxmemory_policy").ends_with("lfu");
        let [first, later] = QUOTAS;
        for _ in 0..if self.before.is_none() { first } else { later } / STEP {
            if rights.is_denied("SCAN") || rights.is_denied(KEY_SIZE) {
                return Ok(false);
            }
            let is_allowed =
                self.db == 0 || rights.ask(link, &format!("SELECT {}", self.db))?.is_some();
            let counts_accesses = counts_accesses && !rights.is_denied("OBJECT FREQ");
            let has_more = is_allowed && self.step(link, counts_accesses, rights)?;
            if self.db != 0 && is_allowed {
                rights.ask(link, "SELECT 0")?;
            }
            if !has_more {
                let next = info.databases().into_iter().map(|(db, _)| db).find(|db| *db > self.db);
                (self.db, self.cursor) = (next.unwrap_or(0), Vec::new());
                if next.is_none() {
                    self.before = Some(std::mem::take(&mut self.now));
                    break;
                }
            }
            if Instant::now() >= end {
                break;
            }
        }
        Ok(self.before.is_none())
    }

    /// Returns whether the selected database has further keys.
    fn step(
        &mut self,
        link: &mut Connection,
        counts_accesses: bool,
        rights: &Rights,
    ) -> Result<bool, Error> {
        let cursor = if self.cursor.is_empty() { b"0".to_vec() } else { self.cursor.clone() };
        let count = if self.seen() == 0 && self.cursor.is_empty() { FIRST_STEP } else { STEP };
        let scan = vec![b"SCAN".to_vec(), cursor, b"COUNT".to_vec(), count.to_string().into()];
        let reply = link.pipeline(&[scan])?.pop();
        rights.note("SCAN", reply.as_slice());
        let Some([cursor, keys]) = reply.as_ref().and_then(Value::as_array) else {
            // This user may not scan: then there is nothing to show.
            return Ok(false);
        };
        let keys: Vec<&[u8]> =
            keys.as_array().unwrap_or_default().iter().filter_map(Value::as_bytes).collect();
        let mut commands: Vec<Vec<&[u8]>> =
            keys.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", *key]).collect();
        if counts_accesses {
            commands.extend(keys.iter().map(|key| vec![&b"OBJECT"[..], b"FREQ", *key]));
        }
        let replies = if commands.is_empty() { Vec::new() } else { link.pipeline(&commands)? };
        let (sizes, accesses) = replies.split_at(keys.len().min(replies.len()));
        rights.note(KEY_SIZE, sizes);
        rights.note("OBJECT FREQ", accesses);
        keep_largest(&mut self.now.big, self.db, &keys, sizes);
        keep_largest(&mut self.now.hot, self.db, &keys, accesses);
        self.now.seen += keys.len() as u64;
        self.cursor = cursor.as_bytes().unwrap_or_default().to_vec();
        Ok(self.cursor != b"0")
    }

    /// The largest keys, largest first.
    pub fn big(&self) -> Vec<Ranked> {
        self.merged(|pass| &pass.big)
    }

    /// The keys that are read and written most, by the server's own logarithmic count.
    pub fn hot(&self) -> Vec<Ranked> {
        self.merged(|pass| &pass.hot)
    }

    /// Keys that were looked at, in the last whole pass or in the present one.
    pub fn seen(&self) -> u64 {
        self.before.as_ref().map_or(0, |pass| pass.seen).max(self.now.seen)
    }

    fn merged(&self, list: impl Fn(&Pass) -> &Vec<Ranked>) -> Vec<Ranked> {
        let mut all = list(&self.now).clone();
        for (value, key) in self.before.iter().flat_map(&list) {
            if !all.iter().any(|(_, known)| known == key) {
                all.push((*value, key.clone()));
            }
        }
        rank(&mut all);
        all
    }
}

fn keep_largest(list: &mut Vec<Ranked>, db: u32, keys: &[&[u8]], values: &[Value]) {
    let least = list.get(KEPT - 1).map_or(0, |(value, _)| *value);
    for (key, value) in keys.iter().zip(values) {
        // A key that is gone meanwhile has no value. SCAN may name a key twice.
        let Some(value) = value.as_integer().and_then(|value| u64::try_from(value).ok()) else {
            continue;
        };
        if value > least || list.len() < KEPT {
            let name = name_in(db, key);
            list.retain(|(_, known)| *known != name);
            list.push((value, name));
            rank(list);
        }
    }
}

/// The name of a key, with its database unless that is 0.
pub fn name_in(db: u32, key: &[u8]) -> Vec<u8> {
    let place = if db == 0 { String::new() } else { format!(" (database {db})") };
    [key, place.as_bytes()].concat()
}

/// Sorts, largest first, and drops what is beyond the number kept.
pub fn rank(list: &mut Vec<Ranked>) {
    list.compact_sort_by(|one, other| other.cmp(one));
    list.truncate(KEPT);
}
