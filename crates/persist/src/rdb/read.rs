//! Reads an RDB file from its first byte to its checksum, an item at a time. It knows no keyspace: whether a
//! key comes twice is for the caller to see.

use std::io::BufRead;

use larder_base::Millis;
use larder_store::{Note, Thresholds, Value};

use super::input::Input;
use super::note::AUX_NAME;
use super::producers::{self, ProducerUpdate};
use super::source::{self, Source};
use super::{Error, Reason, Version, code, opcode};
use super::{decode, module, templates};

/// What a file says next.
#[derive(Debug)]
pub enum Item {
    /// A note of the writer: name and text.
    Aux(Vec<u8>, Vec<u8>),
    /// The keys that follow belong to this database.
    Select(u64),
    /// About how many keys the database has, and how many with deadlines: a hint, not to be believed.
    Sizes {
        /// Keys.
        keys: u64,
        /// Keys with deadlines.
        volatile: u64,
    },
    /// About how much a slot holds: a hint.
    SlotSizes {
        /// The slot.
        slot: u64,
        /// Its keys.
        keys: u64,
        /// Its keys with deadlines.
        volatile: u64,
    },
    /// Slots that were being imported (Valkey 9).
    SlotImport {
        /// The name of the import.
        name: Vec<u8>,
        /// First and last slots.
        ranges: Vec<(u64, u64)>,
    },
    /// The source of a library of functions.
    Function(Vec<u8>),
    /// Data of a module, by its name, were skipped.
    ModuleAux(String),
    /// A key with its value.
    Entry(Entry),
    /// A key whose collection is empty: old versions wrote such keys by mistake, and Redis drops them.
    EmptyKey(Vec<u8>),
    /// The end, after a right checksum (if the file has one).
    End {
        /// Whether the file had one.
        checked: bool,
    },
}

/// A key as the file has it.
#[derive(Debug)]
pub struct Entry {
    /// Where it begins.
    pub offset: u64,
    /// Its database.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// When it expires; it may have passed.
    pub deadline: Option<Millis>,
    /// What the eviction policy of the writer knew.
    pub eviction: Option<Eviction>,
    /// The value; never an empty collection.
    pub value: Value,
    /// The flags and CAS value of a memcached item.
    pub note: Option<Note>,
}

/// What an eviction policy knew of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// Seconds since the last access.
    IdleSeconds(u64),
    /// The logarithmic counter of accesses.
    Frequency(u8),
}

/// A file that is being read.
pub struct Reader<R: BufRead> {
    pub(super) input: Input<Source<R>>,
    pub(super) version: Version,
    pub(super) limits: Thresholds,
    pub(super) db: u64,
    pub(super) done: bool,
    verifies: bool,
    pub(super) scratch: decode::Scratch,
}

impl<R: BufRead> Reader<R> {
    /// Reads the head of a file. Collections take the forms that `limits` says.
    ///
    /// # Errors
    /// If it is no RDB file, or of a version that we do not read.
    pub fn new(source: R, limits: &Thresholds) -> Result<Reader<R>, Error> {
        let mut input = Input::new(Source::Plain(source));
        let fail = |reason| Error { offset: 0, reason };
        let mut magic: [u8; 9] = input.array()?;
        if magic.starts_with(source::MAGIC) {
            let mut head = [0; source::HEAD_BYTES];
            let bytes = magic.into_iter().chain(input.array::<3>()?);
            head.iter_mut().zip(bytes).for_each(|(place, byte)| *place = byte);
            let rest = input.into_source()?.into_inner();
            input = Input::new(Source::compressed(head, rest).map_err(fail)?);
            magic = input.array()?;
        }
        let version = match Version::from_magic(&magic) {
            Some(Ok(version)) => version,
            Some(Err((valkey, number))) => return Err(fail(Reason::Version { valkey, number })),
            None => return Err(fail(Reason::NotRdb)),
        };
        Ok(Reader::behind_head(input, version, limits))
    }

    pub(super) fn behind_head(
        input: Input<Source<R>>,
        version: Version,
        limits: &Thresholds,
    ) -> Reader<R> {
        let scratch = decode::Scratch::default();
        Reader { input, version, limits: *limits, db: 0, done: false, verifies: true, scratch }
    }

    /// With `false`, a wrong checksum is no error, as `rdbchecksum no` asks.
    #[must_use]
    pub fn verifying(self, verifies: bool) -> Reader<R> {
        Reader { verifies, ..self }
    }

    /// The version that the file says.
    pub fn version(&self) -> Version {
        self.version
    }

    /// How many bytes of the file were read.
    pub fn offset(&self) -> u64 {
        self.input.source().compressed_offset().unwrap_or(self.input.offset())
    }

    /// The source, right behind the last item: after `End`, behind the file.
    ///
    /// # Errors
    /// If the source fails.
    pub fn into_source(self) -> Result<R, Error> {
        self.input.into_source().map(Source::into_inner)
    }

    /// The next item; `None` after `End`.
    ///
    /// # Errors
    /// If the file breaks here. Nothing can be read after that.
    pub fn next_item(&mut self) -> Result<Option<Item>, Error> {
        if self.done {
            return Ok(None);
        }
        let first = self.next_opcode()?;
        let offset = self.input.offset() - 1;
        let item = match first {
            opcode::AUX => match (self.text()?, self.text()?) {
                (name, text) if name == AUX_NAME => self.noted_entry(offset, &text)?,
                (name, text) if name == producers::AUX_NAME => {
                    self.stream_with_producers(offset, &text)?
                }
                (name, text) => Item::Aux(name, text),
            },
            opcode::SELECT => {
                self.db = self.input.length()?;
                Item::Select(self.db)
            }
            opcode::RESIZE => {
                Item::Sizes { keys: self.input.length()?, volatile: self.input.length()? }
            }
            opcode::SLOT_INFO => Item::SlotSizes {
                slot: self.input.length()?,
                keys: self.input.length()?,
                volatile: self.input.length()?,
            },
            opcode::FUNCTION => Item::Function(self.text()?),
            opcode::MODULE_AUX => Item::ModuleAux(module::skip_aux(&mut self.input)?),
            opcode::SLOT_IMPORT if matches!(self.version, Version::Valkey(_)) => {
                self.slot_import()?
            }
            opcode::END => self.end()?,
            first => self.entry(offset, first)?,
        };
        Ok(Some(item))
    }

    /// The first byte of the next record. Templates of hashes are no items, so they are read on the way.
    #[inline]
    pub(super) fn next_opcode(&mut self) -> Result<u8, Error> {
        loop {
            match self.input.byte()? {
                opcode::REDIS_TEMPLATE if matches!(self.version, Version::Redis(15..)) => {
                    self.scratch.templates.read_one(&mut self.input)?;
                }
                first => return Ok(first),
            }
        }
    }

    fn text(&mut self) -> Result<Vec<u8>, Error> {
        Ok(self.input.text()?.into_bytes())
    }

    /// The string that follows its note.
    fn noted_entry(&mut self, offset: u64, note: &[u8]) -> Result<Item, Error> {
        let first = self.input.byte()?;
        match (self.entry(offset, first)?, note.try_into()) {
            (Item::Entry(entry @ Entry { value: Value::Text(_), .. }), Ok(note)) => {
                Ok(Item::Entry(Entry { note: Some(Note::from_bytes(note)), ..entry }))
            }
            _ => {
                Err(Error { offset, reason: Reason::Invalid("a damaged note of a memcached item") })
            }
        }
    }

    /// The stream that follows its idempotent producers.
    fn stream_with_producers(&mut self, offset: u64, update: &[u8]) -> Result<Item, Error> {
        let first = self.input.byte()?;
        let mut item = self.entry(offset, first)?;
        let (Item::Entry(Entry { value: Value::Stream(stream), .. }), Some(update)) =
            (&mut item, ProducerUpdate::decode(update))
        else {
            return Err(Error { offset, reason: Reason::Invalid("damaged producers of a stream") });
        };
        update.apply(stream);
        Ok(item)
    }

    /// A key with what precedes it.
    fn entry(&mut self, offset: u64, first: u8) -> Result<Item, Error> {
        let (mut deadline, mut eviction, mut kind) = (None, None, first);
        loop {
            match kind {
                opcode::EXPIRE_MS => {
                    deadline = Some(Millis(i64::from_le_bytes(self.input.array()?)));
                }
                opcode::EXPIRE_S => {
                    deadline = Millis::from_secs(i32::from_le_bytes(self.input.array()?).into());
                }
                opcode::FREQUENCY => eviction = Some(Eviction::Frequency(self.input.byte()?)),
                opcode::IDLE => eviction = Some(Eviction::IdleSeconds(self.input.length()?)),
                // KeyDB puts the timestamp of its active replication here.
                opcode::AUX => drop((self.text()?, self.text()?)),
                _ => break,
            }
            kind = self.input.byte()?;
        }
        let kind_offset = self.input.offset() - 1;
        if let Some(reason) = self.refused(kind) {
            let error = Error { offset: kind_offset, reason };
            let has_key =
                kind < opcode::VALKEY_UPDATE && matches!(error.reason, Reason::Unsupported(_));
            return Err(match has_key.then(|| self.text()) {
                Some(Ok(key)) => self.named(self.db, &key, error),
                Some(Err(_)) | None => error,
            });
        }
        let key = self.text()?;
        let value =
            decode::value(&mut self.input, kind, self.version, &self.limits, &mut self.scratch);
        let value = value.map_err(|mut error| {
            self.scratch = decode::Scratch::default();
            // An unknown module shows only behind the key, but is reported at the type like any other missing type.
            if kind == code::MODULE_2 && matches!(error.reason, Reason::Unsupported(_)) {
                error.offset = kind_offset;
            }
            self.named(self.db, &key, error)
        })?;
        if value.as_ref().is_empty() {
            return Ok(Item::EmptyKey(key));
        }
        Ok(Item::Entry(Entry { offset, db: self.db, key, deadline, eviction, value, note: None }))
    }

    /// An error in the value of this key.
    pub(super) fn named(&self, db: u64, key: &[u8], error: Error) -> Error {
        const SHOWN: usize = 128;
        let key = key.get(..SHOWN).unwrap_or(key).to_vec();
        let reason = Reason::Value { db, key, reason: Box::new(error.reason) };
        Error { offset: error.offset, reason }
    }

    /// Why this cannot be the type of a value that we have.
    pub(super) fn refused(&self, kind: u8) -> Option<Reason> {
        let valkey = matches!(self.version, Version::Valkey(_));
        match kind {
            code::REDIS_STREAM_4 | code::REDIS_STREAM_5 if !valkey => None,
            _ if templates::is_compact(kind) && !valkey => None,
            code::MODULE_PRE_GA | code::REDIS_STREAM_4..=code::REDIS_RATE_LIMIT => {
                Some(decode::refusal(kind, self.version))
            }
            opcode::REDIS_KEY_NOEVICT if !valkey => {
                Some(Reason::Unsupported("Redis's opcode 241 (keys that are never evicted)"))
            }
            opcode::VALKEY_UPDATE if valkey => {
                Some(Reason::Unsupported("Valkey's opcode 242 (commands within the file)"))
            }
            opcode::SLOT_IMPORT => {
                Some(Reason::Unsupported("Redis's opcode 243 (metadata of keys)"))
            }
            opcode::FUNCTION_PRE_GA => {
                Some(Reason::Unsupported("opcode 246 (functions of a candidate of Redis 7.0)"))
            }
            code::HASH_DEADLINES_22 if !valkey && self.version.number() < 12 => {
                Some(Reason::Unknown(kind))
            }
            0..=code::REDIS_HASH_LISTPACK_DEADLINES if kind != 8 => None,
            other => Some(Reason::Unknown(other)),
        }
    }

    pub(super) fn slot_import(&mut self) -> Result<Item, Error> {
        let name = self.text()?;
        let mut ranges = Vec::new();
        for _ in 0..self.input.length()? {
            ranges.push((self.input.length()?, self.input.length()?));
        }
        Ok(Item::SlotImport { name, ranges })
    }

    pub(super) fn end(&mut self) -> Result<Item, Error> {
        self.done = true;
        if matches!(self.version, Version::Redis(..5)) {
            return Ok(Item::End { checked: false });
        }
        let found = self.input.checksum()?;
        let offset = self.input.offset();
        let expected = u64::from_le_bytes(self.input.array()?);
        // `rdbchecksum no` writes 0.
        let checked = self.verifies && expected != 0;
        if checked && expected != found {
            return Err(Error { offset, reason: Reason::Checksum { expected, found } });
        }
        let is_confirmed = self.input.settled_source()?.finish();
        let is_confirmed = is_confirmed.map_err(|reason| self.input.error(reason))?;
        Ok(Item::End { checked: checked || is_confirmed })
    }
}
