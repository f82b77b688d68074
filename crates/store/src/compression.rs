//! Which strings are compressed.
//!
//! A string is compressed when it is written. A read decompresses a copy, and adds to the record's heat. A background
//! [`Pass`] does the rest: it keeps the hottest strings plain, compresses those that have cooled or that came before the
//! current dictionary, and takes samples for training. None of this changes a value, so neither snapshots nor the journal
//! hear of it.

use larder_base::rng::Rng;
pub use larder_compression::Method;
use larder_compression::Samples;

use crate::cursor::Cursor;
use crate::keyspace::Keyspace;
use crate::record::encoded::PLAIN;
use crate::record::{Record, RecordRef};
use crate::settings::Compression;

/// Hot strings make up at most one part in so many of the original bytes.
const HOT_SHARE: usize = 10;
/// Heats are halved once their mean has reached this.
const MEAN_HEAT_MAX: usize = 2;

impl Compression {
    /// The record as it is to be stored. `old` is the one that it replaces: a hot key stays plain.
    pub(crate) fn on_write(self, record: Record, old: Option<RecordRef<'_>>) -> Record {
        let new = record.as_ref();
        let Some(text) = new.compressible_text().filter(|text| text.len() >= self.min_bytes) else {
            return record;
        };
        let encoded = match old.and_then(RecordRef::encoded) {
            Some(old) if old.code == PLAIN => new.kept_plain(text, old.heat),
            old => new.compressed(text, self.method, old.map_or(0, |old| old.heat)),
        };
        encoded.unwrap_or(record)
    }
}

/// What a pass has seen of the encoded strings.
pub struct Census {
    /// Their original bytes, by heat.
    bytes: [usize; 256],
    count: usize,
    heat: usize,
    /// Those among them that are plain.
    pub hot: usize,
}

impl Default for Census {
    fn default() -> Census {
        Census { bytes: [0; 256], count: 0, heat: 0, hot: 0 }
    }
}

impl Census {
    /// The heat from which a string is kept plain. Even reads leave all strings compressed.
    fn hot_from(&self) -> usize {
        let (allowed, mut sum) = (self.bytes.iter().sum::<usize>() / HOT_SHARE, 0);
        let too_common = self.bytes.iter().rposition(|bytes| {
            sum += bytes;
            sum > allowed
        });
        // A key that is read more often than its heat can tell is hot, however many are.
        too_common.map_or(0, |heat| heat + 1).max(2 * self.heat / self.count.max(1) + 4).min(255)
    }

    /// Whether there were so many reads that heats are due to be halved.
    pub fn is_warm(&self) -> bool {
        self.heat >= MEAN_HEAT_MAX * self.count.max(1)
    }
}

/// One walk through all strings.
pub struct Pass {
    cursor: Cursor,
    rules: Rules,
}

struct Rules {
    compression: Compression,
    hot_from: usize,
    plan: Plan,
    rng: Rng,
    outcome: Outcome,
}

/// What a pass is to do besides following the heat.
#[derive(Clone, Copy, Default)]
pub struct Plan {
    /// Halve every heat.
    pub cools: bool,
    /// Try the strings that are not compressed, as after a change of the options or the dictionary.
    pub retries: bool,
    /// Take samples, of one string in so many.
    pub samples_one_in: Option<u64>,
}

/// What a pass has done so far.
#[derive(Default)]
pub struct Outcome {
    /// See there.
    pub census: Census,
    /// For training.
    pub samples: Samples,
    /// How many strings were compressed, decompressed or tried.
    pub worked_on: usize,
}

impl Pass {
    /// A pass that goes by the census of the one before.
    pub fn new(compression: Compression, before: &Census, plan: Plan, seed: u64) -> Pass {
        let hot_from = if before.count == 0 { 256 } else { before.hot_from() };
        let (rng, outcome) = (Rng::new(seed), Outcome::default());
        Pass {
            cursor: Cursor::default(),
            rules: Rules { compression, hot_from, plan, rng, outcome },
        }
    }

    /// Works on one slot for as long as `may_go_on` says. False at the end of the pass.
    pub fn step(&mut self, keyspace: &Keyspace, may_go_on: impl FnMut() -> bool) -> bool {
        self.cursor.step(keyspace, may_go_on, |table, bucket| {
            *bucket += 1;
            table.exchange(*bucket - 1, |mut record| {
                let heat = record.as_ref().encoded().map_or(0, |encoded| encoded.heat);
                let kept_heat = heat >> u8::from(self.rules.plan.cools);
                if kept_heat != heat {
                    record.set_heat(kept_heat);
                }
                self.rules.judge(record.as_ref(), heat)
            })
        })
    }

    /// See there.
    pub fn outcome(&mut self) -> &mut Outcome {
        &mut self.rules.outcome
    }
}

impl Rules {
    /// The record that is to take this one's place. `heat` is what it had before this pass.
    fn judge(&mut self, record: RecordRef<'_>, heat: u8) -> Option<Record> {
        let (method, encoded) = (self.compression.method, record.encoded());
        let len = encoded.map(|it| it.len).or(record.compressible_text().map(<[u8]>::len))?;
        if encoded.is_none() && len < self.compression.min_bytes {
            return None;
        }
        self.sample(record, len);
        let Some(encoded) = encoded else {
            self.outcome.worked_on += usize::from(self.plan.retries);
            let text = record.compressible_text().filter(|_| self.plan.retries)?;
            return record.compressed(text, method, 0);
        };
        // Half the heat keeps a string plain, so that none at the border is compressed again and again.
        let is_hot = usize::from(heat) << u8::from(encoded.code == PLAIN) >= self.hot_from;
        let census = &mut self.outcome.census;
        (census.count, census.heat) = (census.count + 1, census.heat + usize::from(encoded.heat));
        census.hot += usize::from(is_hot);
        if let Some(bytes) = census.bytes.get_mut(usize::from(encoded.heat)) {
            *bytes += len;
        }
        if encoded.code == if is_hot { PLAIN } else { method.code_for(len) } {
            return None;
        }
        self.outcome.worked_on += 1;
        record.with_resident(|plain| {
            let text = plain.inline_text();
            let compressed = || record.compressed(text, method, encoded.heat);
            // What does not shrink any more becomes an ordinary record, and frees its old dictionary.
            let ordinary = || Some(record.ordinary(text));
            if is_hot {
                record.kept_plain(text, encoded.heat)
            } else {
                compressed().or_else(ordinary)
            }
        })
    }

    fn sample(&mut self, record: RecordRef<'_>, len: usize) {
        let Some(one_in) = self.plan.samples_one_in else { return };
        if self.outcome.samples.wants(len) && self.rng.below(one_in) == 0 {
            record.with_resident(|plain| self.outcome.samples.add(plain.inline_text()));
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_base::time::Millis;

    use super::*;
    use crate::snapshot::Item;
    use crate::{DbIndex, Deadline, Note, Settings, View};

    const NOW: Millis = Millis(1000);
    const LZ4: Compression = Compression { method: Method::Lz4, min_bytes: 64 };

    fn value(number: usize) -> Vec<u8> {
        format!("value {number}, ").repeat(30).into_bytes()
    }

    fn key(number: usize) -> Vec<u8> {
        format!("key:{number}").into_bytes()
    }

    fn pass(keyspace: &Keyspace, before: &Census, plan: Plan) -> Census {
        let mut pass = Pass::new(LZ4, before, plan, 1);
        while pass.step(keyspace, || true) {}
        std::mem::take(&mut pass.outcome().census)
    }

    fn is_compressed(view: &mut View<'_>, key: &[u8]) -> bool {
        view.stored_record(key).unwrap().is_compressed()
    }

    #[test]
    fn every_reader_sees_the_original_bytes() {
        let keyspace = Keyspace::new(KeyHasher::new(1, 2), 1);
        let settings = Settings { compression: Some(LZ4), ..Settings::default() };
        let mut view = keyspace.view_all(&settings, DbIndex(0), NOW);
        let note = Note { cas: 7, flags: 8, marks: 0 };
        view.set_item(b"a", &value(1), note, None);
        view.set_deadline(b"a", Some(Millis(9000)));
        let renamed = view.take_record(b"a").unwrap().with_key(b"b");
        view.put_record(renamed);
        assert!(is_compressed(&mut view, b"b"));
        assert!(view.read_string(b"b").unwrap().unwrap().is(&value(1)));
        let record = view.record(b"b").unwrap();
        assert_eq!((record.inline_text(), record.note()), (&value(1)[..], Some(note)));
        assert_eq!((record.deadline(), record.encoding_name()), (Some(Millis(9000)), "raw"));
        assert!(view.read_all(&[b"b"]).is_err());
        view.set_string(b"walked", &value(1), Deadline::None);
        drop(view);
        let at = keyspace.locate(b"b");
        assert_eq!(
            keyspace.fast_reads(&settings, DbIndex(0), NOW).get(at, b"b", |text, _| text.to_vec()),
            Some(value(1))
        );

        let mut snapshot = keyspace.begin_snapshot().unwrap();
        let mut view = keyspace.view_all(&settings, DbIndex(0), NOW);
        view.edit_string(b"b", |text| text.push(b'!')).unwrap();
        assert!(view.read_string(b"b").unwrap().unwrap().is(&[&value(1)[..], b"!"].concat()));
        assert!(!is_compressed(&mut view, b"b"));
        drop(view);
        let mut saved = Vec::new();
        while snapshot.step(&keyspace, 10, &mut |item| {
            if let Item::Record(_, record) = item {
                saved.push(record.inline_text().to_vec());
            }
        }) {}
        assert_eq!(saved, [value(1), value(1)]);
    }

    #[test]
    fn keys_that_are_read_often_stay_plain_until_they_cool() {
        let keyspace = Keyspace::new(KeyHasher::new(1, 2), 1);
        let (off, on) =
            (Settings::default(), Settings { compression: Some(LZ4), ..Settings::default() });
        let view = |settings| keyspace.view_all(settings, DbIndex(0), NOW);
        let plain =
            || (0..100).filter(|it| !is_compressed(&mut view(&on), &key(*it))).collect::<Vec<_>>();
        let read = |number, times| {
            (0..times).for_each(|_| {
                assert!(view(&on).read_string(&key(number)).unwrap().unwrap().is(&value(number)))
            });
        };
        (0..100)
            .for_each(|number| view(&off).set_string(&key(number), &value(number), Deadline::None));
        let mut census =
            pass(&keyspace, &Census::default(), Plan { retries: true, ..Plan::default() });
        assert_eq!(plain(), []);

        (0..100).for_each(|number| read(number, 10));
        (0..3).for_each(|_| census = pass(&keyspace, &census, Plan::default()));
        assert!(plain().is_empty(), "even reads make no key hot");

        read(7, 100);
        census = pass(&keyspace, &census, Plan::default());
        view(&on).set_string(&key(7), &value(7), Deadline::None);
        assert_eq!((plain(), census.hot), (vec![7], 1));
        read(7, 1);

        (0..9).for_each(|_| {
            census = pass(&keyspace, &census, Plan { cools: true, ..Plan::default() })
        });
        assert_eq!(plain(), []);
    }
}
