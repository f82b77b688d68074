//! Big and hot keys of one server, found by looking at some keys each time: a whole pass over the keyspace takes as long as it
//! takes, and costs the server little at any moment.

use larder_admin::{Connection, Error, Value};
use larder_base::sort::CompactSort;

/// Keys looked at each time, about: what SCAN is asked for.
const STEP: &str = "100";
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
    cursor: Vec<u8>,
    now: Pass,
    /// The last whole pass: what is shown until the present one has been there again.
    before: Option<Pass>,
}

impl KeySampler {
    /// Looks at the next keys. Accesses are counted only where eviction goes by them.
    ///
    /// # Errors
    /// The connection fails.
    pub fn step(&mut self, link: &mut Connection, counts_accesses: bool) -> Result<(), Error> {
        let cursor = if self.cursor.is_empty() { b"0".to_vec() } else { self.cursor.clone() };
        let scan = vec![b"SCAN".to_vec(), cursor, b"COUNT".to_vec(), STEP.into()];
        let reply = link.pipeline(&[scan])?.pop();
        let Some([cursor, keys]) = reply.as_ref().and_then(Value::as_array) else {
            // This user may not scan: then there is nothing to show.
            return Ok(());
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
        keep_largest(&mut self.now.big, &keys, sizes);
        keep_largest(&mut self.now.hot, &keys, accesses);
        self.now.seen += keys.len() as u64;
        self.cursor = cursor.as_bytes().unwrap_or_default().to_vec();
        if self.cursor == b"0" {
            self.before = Some(std::mem::take(&mut self.now));
        }
        Ok(())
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

fn keep_largest(list: &mut Vec<Ranked>, keys: &[&[u8]], values: &[Value]) {
    for (key, value) in keys.iter().zip(values) {
        // A key that is gone meanwhile has no value. SCAN may name a key twice.
        let Some(value) = value.as_integer().and_then(|value| u64::try_from(value).ok()) else {
            continue;
        };
        list.retain(|(_, known)| known != key);
        list.push((value, key.to_vec()));
    }
    rank(list);
}

/// Sorts, largest first, and drops what is beyond the number kept.
pub fn rank(list: &mut Vec<Ranked>) {
    list.compact_sort_by(|one, other| other.cmp(one));
    list.truncate(KEPT);
}
