//! Reads keys from one node in pipelined batches, by the cheapest commands that the node allows. It must never write to the node.
//!
//! Strings come from MGET. Other keys are measured first: small ones come from DUMP, and large ones page by page (`pages`), so that
//! no command stalls the node. A key whose payload Larder cannot read is read page by page too.

use std::io::Read;

use larder_admin::operation::Remedy;
use larder_admin::{Info, replies};
use larder_base::{Millis, Slot};
use larder_store::value::module::json;

use crate::abilities::{Abilities, Expiry};
use crate::pages::{self, Pager, Reading};
use crate::piece::{KeyRef, Piece, Sink, Whole};
use crate::selection::Selection;
use crate::side::{Endpoint, Shard};
use crate::stop::{Result, Stop};
use crate::unpack::{self, PayloadLimits, Transfer};
use crate::wire::{Head, Wire};

/// The keys of one MGET: few at first, and more while the values are small.
const STRIDE_MIN: usize = 8;
const STRIDE_MAX: usize = 1024;
/// The keys of one pipeline whose sizes are unknown.
const UNMEASURED_KEYS: usize = 64;
/// With fewer keys, asking for their TTLs is cheaper than finding out that none has one.
const TTL_CHECK_KEYS: usize = 64;

/// What to do with a payload that Larder cannot read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unreadable {
    Skip,
    /// The type has no other form, and the target may be a server that reads it.
    PassOn,
}

pub struct Reader {
    pub wire: Wire,
    pub abilities: Abilities,
    /// Whether a large list or string that changes while it is read by position is read again in one step. An import that follows
    /// the changes copies such a key again anyway.
    pub avoids_torn_values: bool,
    shard: Shard,
    piece_bytes: usize,
    stride: usize,
    /// The database in which no key had a TTL at the last look.
    db_without_ttl: Option<u64>,
    /// The batches until the next look.
    ttl_look_in: u32,
    buffer: Vec<u8>,
}

impl Reader {
    pub fn open(
        endpoint: &Endpoint,
        shard: &Shard,
        selection: &Selection,
        piece_bytes: usize,
    ) -> Result<Reader> {
        let shard = shard.read_from();
        let mut connection = endpoint.open(&shard.address)?;
        // Reading every key must not make all keys look hot to the eviction policy. Older servers lack the command.
        connection.pipeline(&[vec!["CLIENT", "NO-TOUCH", "ON"]])?;
        let info = Info::parse(&connection.text(&["INFO"])?);
        if info.text("run_id") != shard.info.text("run_id")
            || info.is_replica() != shard.info.is_replica()
        {
            return Err(Stop::Gap(format!("{} has restarted or changed its role", shard.address)));
        }
        if info.is_replica() && info.text("cluster_enabled") == "1" {
            connection.call(&["READONLY"])?;
        }
        Ok(Reader {
            abilities: Abilities::of(&mut connection, &info, selection)?,
            wire: Wire::new(connection),
            avoids_torn_values: false,
            shard: shard.clone(),
            piece_bytes,
            stride: STRIDE_MIN,
            db_without_ttl: None,
            ttl_look_in: 0,
            buffer: Vec::new(),
        })
    }

    /// Replaces the connection with a new one to the same process.
    pub fn reopen(&mut self, endpoint: &Endpoint, selection: &Selection) -> Result<()> {
        self.wire = Reader::open(endpoint, &self.shard, selection, self.piece_bytes)?.wire;
        Ok(())
    }

    /// Gives each key to the sink, also those that are absent. The order may change.
    pub fn read(&mut self, db: u64, keys: &[Vec<u8>], sink: &mut impl Sink) -> Result<()> {
        self.wire.select(db)?;
        let keys: Vec<KeyRef<'_>> = keys.iter().map(|name| KeyRef { db, name }).collect();
        let Abilities { mget, has_notes, dump, .. } = self.abilities;
        let (mut rest, mut others) = (keys.as_slice(), Vec::new());
        while mget && !(has_notes && dump) && !rest.is_empty() {
            let (batch, later) = rest.split_at(self.stride.min(rest.len()));
            self.read_strings(db, batch, &mut others, sink)?;
            rest = later;
        }
        others.extend(rest);
        others.chunks(STRIDE_MAX).try_for_each(|batch| self.read_others(batch, sink))
    }

    /// Selects a database, unless the node has no such database.
    pub fn has_database(&mut self, db: u64) -> Result<bool> {
        match self.wire.select(db) {
            // A missing right has advice of its own, and says nothing about the database.
            Err(Stop::Failed(failure)) if failure.remedy == Remedy::Unknown => Ok(false),
            selected => selected.map(|()| true),
        }
    }

    /// The keys that are absent.
    pub fn absent(&mut self, db: u64, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        if !self.has_database(db)? {
            return Ok(keys);
        }
        keys.iter().for_each(|key| self.wire.queue(&[b"EXISTS", key]));
        self.wire.send()?;
        let mut absent = Vec::new();
        for key in keys {
            if self.wire.integer()? == Some(0) {
                absent.push(key);
            }
        }
        Ok(absent)
    }

    /// Reads each key at one moment, and returns for each the replication offset of that moment.
    pub fn read_with_offsets(
        &mut self,
        db: u64,
        keys: &[Vec<u8>],
        sink: &mut impl Sink,
    ) -> Result<Vec<u64>> {
        self.wire.select(db)?;
        let keys: Vec<KeyRef<'_>> = keys.iter().map(|name| KeyRef { db, name }).collect();
        let mut offsets = Vec::new();
        for batch in keys.chunks(UNMEASURED_KEYS) {
            let transactions = self.by_slot(batch);
            for transaction in &transactions {
                self.wire.queue(&[b"MULTI"]);
                self.wire.queue(&[b"ROLE"]);
                transaction.iter().for_each(|key| self.queue_dump(*key));
                self.wire.queue(&[b"EXEC"]);
            }
            self.wire.send()?;
            for transaction in transactions {
                let commands = 1 + 2 * transaction.len();
                (0..=commands).try_for_each(|_| self.wire.expect(Head::Status))?;
                self.wire.expect(Head::Array(commands))?;
                let offset = self.receive_offset()?;
                for key in transaction {
                    if !self.receive_dump(*key, Unreadable::Skip, sink)? {
                        return Err(Stop::NoStream(
                            "its DUMP payload has an unknown format".to_owned(),
                        )
                        .at_key(key.name));
                    }
                }
                offsets.extend(transaction.iter().map(|_| offset));
            }
        }
        Ok(offsets)
    }

    /// The node's replication offset.
    pub fn offset(&mut self) -> Result<u64> {
        self.wire.connection.send(&["ROLE"])?;
        self.receive_offset()
    }

    fn receive_offset(&mut self) -> Result<u64> {
        let offset = match replies::items(&self.wire.reply()?) {
            [role, offset, _]
                if replies::text(role) == "master" && !self.shard.info.is_replica() =>
            {
                offset.as_integer()
            }
            [_, _, _, state, offset]
                if replies::text(state) == "connected" && self.shard.info.is_replica() =>
            {
                offset.as_integer()
            }
            _ => None,
        };
        let demoted = || {
            Stop::Gap(format!(
                "{} has changed its role, or has lost its primary",
                self.shard.address
            ))
        };
        offset.map(i64::unsigned_abs).ok_or_else(demoted)
    }

    /// The runs of keys that one command may name together.
    fn by_slot<'k, 'n>(&self, keys: &'k [KeyRef<'n>]) -> Vec<&'k [KeyRef<'n>]> {
        let is_cluster = self.abilities.is_cluster;
        keys.chunk_by(|a, b| !is_cluster || Slot::of_key(a.name) == Slot::of_key(b.name)).collect()
    }

    /// Passes on the strings among the keys, and adds the rest to `others`.
    fn read_strings<'k>(
        &mut self,
        db: u64,
        keys: &[KeyRef<'k>],
        others: &mut Vec<KeyRef<'k>>,
        sink: &mut impl Sink,
    ) -> Result<()> {
        let is_long = keys.len() >= TTL_CHECK_KEYS;
        let skips_ttls = is_long && self.db_without_ttl == Some(db);
        let looks = skips_ttls || (is_long && self.ttl_look_in == 0);
        if looks {
            self.wire.queue(&[b"INFO", b"keyspace"]);
        }
        if !skips_ttls {
            keys.iter().for_each(|key| self.abilities.queue_expiry(&mut self.wire, key.name));
        }
        let runs = self.by_slot(keys);
        for run in &runs {
            let names = run.iter().map(|key| key.name);
            self.wire.queue(&std::iter::once(b"MGET".as_slice()).chain(names).collect::<Vec<_>>());
        }
        self.wire.send()?;
        self.ttl_look_in = if looks { 16 } else { self.ttl_look_in.saturating_sub(1) };
        if looks {
            let info = self.wire.info_reply()?;
            self.db_without_ttl =
                (info.part(&format!("db{db}"), "expires") == Some("0")).then_some(db);
        }
        let expiries: Vec<Expiry> = match (skips_ttls, self.db_without_ttl) {
            (false, _) => keys
                .iter()
                .map(|_| self.abilities.read_expiry(&mut self.wire))
                .collect::<Result<_>>()?,
            (true, Some(_)) => vec![Expiry::Present(None); keys.len()],
            // A key has got a TTL since the last batch, so this batch is read again.
            (true, None) => vec![Expiry::Absent; keys.len()],
        };
        let (mut expiries, mut bytes) = (expiries.into_iter(), 0);
        for run in runs {
            self.wire.expect(Head::Array(run.len()))?;
            for (key, expiry) in run.iter().zip(&mut expiries) {
                match (self.wire.head()?, expiry) {
                    (Head::Bulk(len), Expiry::Present(deadline)) => {
                        bytes += len;
                        self.receive_string(*key, len, deadline, sink)?;
                    }
                    (Head::Bulk(len), Expiry::Absent) => {
                        self.wire.skip(len.saturating_add(2))?;
                        others.push(*key);
                    }
                    (Head::Null, Expiry::Absent) if !skips_ttls => {
                        sink.whole(*key, Whole::Absent, None)?
                    }
                    (Head::Null, _) => others.push(*key),
                    _ => return Err(self.wire.unexpected("MGET gave no string")),
                }
            }
        }
        let fitting = self.piece_bytes * keys.len() / bytes.max(1);
        self.stride = fitting.clamp(1, STRIDE_MAX).min(2 * self.stride);
        Ok(())
    }

    fn receive_string(
        &mut self,
        key: KeyRef<'_>,
        len: usize,
        deadline: Option<Millis>,
        sink: &mut impl Sink,
    ) -> Result<()> {
        if len <= self.piece_bytes {
            self.buffer.clear();
            self.wire.append(len, &mut self.buffer)?;
            sink.whole(key, Whole::String(&self.buffer, None), deadline)?;
        } else {
            sink.begin(key)?;
            for start in (0..len).step_by(self.piece_bytes) {
                let mut bytes = Vec::new();
                self.wire.append(self.piece_bytes.min(len - start), &mut bytes)?;
                sink.piece(key, Piece::Bytes(bytes))?;
            }
            sink.end(key, deadline)?;
        }
        self.wire.end_bulk()
    }

    fn read_others(&mut self, keys: &[KeyRef<'_>], sink: &mut impl Sink) -> Result<()> {
        if !self.abilities.dump {
            return keys
                .chunks(UNMEASURED_KEYS)
                .try_for_each(|batch| self.read_by_type(batch, false, sink));
        }
        if !self.abilities.memory_usage {
            return keys.chunks(UNMEASURED_KEYS).try_for_each(|batch| self.dump(batch, sink));
        }
        keys.iter().for_each(|key| self.wire.queue(&[b"MEMORY", b"USAGE", key.name]));
        self.wire.send()?;
        let sizes: Vec<Option<i64>> =
            keys.iter().map(|_| self.wire.integer()).collect::<Result<_>>()?;
        let (mut small, mut bytes) = (Vec::new(), 0);
        for (key, size) in keys.iter().zip(sizes) {
            // In a slot that is moving, only a command on the key itself is sure to be redirected. So an absent key is dumped too.
            match usize::try_from(size.unwrap_or(0)) {
                Ok(size) if size <= 2 * self.piece_bytes => {
                    small.push(*key);
                    bytes += size;
                }
                _ => self.read_by_type(&[*key], true, sink)?,
            }
            if bytes > 2 * self.piece_bytes {
                self.dump(&std::mem::take(&mut small), sink)?;
                bytes = 0;
            }
        }
        self.dump(&small, sink)
    }

    /// `may_dump` is false if DUMP is forbidden or has been tried.
    fn read_by_type(
        &mut self,
        keys: &[KeyRef<'_>],
        may_dump: bool,
        sink: &mut impl Sink,
    ) -> Result<()> {
        keys.iter().for_each(|key| self.wire.queue(&[b"TYPE", key.name]));
        self.wire.send()?;
        let (mut pagers, mut dumped) = (Vec::new(), Vec::new());
        let (mut documents, mut unknown) = (Vec::new(), Vec::new());
        let Abilities { dump, has_notes, .. } = self.abilities;
        for key in keys {
            let reply = self.wire.reply()?;
            let name = replies::text(&reply);
            match Pager::new(*key, name) {
                _ if name == "none" => sink.whole(*key, Whole::Absent, None)?,
                Some(pager) if !(may_dump && has_notes && pager.is_string()) => pagers.push(pager),
                _ if may_dump => dumped.push(*key),
                _ if name == json::NAME => documents.push(*key),
                _ if dump => unknown.push(*key),
                _ => {
                    return Err(Stop::unsupported(
                        key.name,
                        format!("only DUMP reads its type {name}"),
                    ));
                }
            }
        }
        let watches = self.avoids_torn_values && may_dump;
        let reading = Reading { abilities: self.abilities, piece_bytes: self.piece_bytes, watches };
        dumped.extend(pages::read(&mut self.wire, reading, pagers, sink)?);
        self.read_documents(&documents, sink)?;
        self.try_dump(&unknown, Unreadable::PassOn, sink)?;
        self.dump(&dumped, sink)
    }

    fn read_documents(&mut self, keys: &[KeyRef<'_>], sink: &mut impl Sink) -> Result<()> {
        for key in keys {
            self.abilities.queue_expiry(&mut self.wire, key.name);
            self.wire.queue(&[b"JSON.GET", key.name]);
        }
        self.wire.send()?;
        keys.iter().try_for_each(|key| {
            match (self.abilities.read_expiry(&mut self.wire)?, self.wire.reply()?.as_bytes()) {
                (Expiry::Present(deadline), Some(text)) => sink.whole(
                    *key,
                    Whole::Payload(&unpack::document_payload(*key, text)?),
                    deadline,
                ),
                _ => sink.whole(*key, Whole::Absent, None),
            }
        })
    }

    fn dump(&mut self, keys: &[KeyRef<'_>], sink: &mut impl Sink) -> Result<()> {
        let skipped = self.try_dump(keys, Unreadable::Skip, sink)?;
        skipped.chunks(UNMEASURED_KEYS).try_for_each(|batch| self.read_by_type(batch, false, sink))
    }

    /// Returns the keys that were skipped.
    fn try_dump<'k>(
        &mut self,
        keys: &[KeyRef<'k>],
        unreadable: Unreadable,
        sink: &mut impl Sink,
    ) -> Result<Vec<KeyRef<'k>>> {
        keys.iter().for_each(|key| self.queue_dump(*key));
        self.wire.send()?;
        let mut skipped = Vec::new();
        for key in keys {
            if !self.receive_dump(*key, unreadable, sink)? {
                skipped.push(*key);
            }
        }
        Ok(skipped)
    }

    fn queue_dump(&mut self, key: KeyRef<'_>) {
        self.abilities.queue_expiry(&mut self.wire, key.name);
        self.wire.queue(&[b"DUMP", key.name]);
    }

    /// Returns false if the payload was skipped.
    fn receive_dump(
        &mut self,
        key: KeyRef<'_>,
        unreadable: Unreadable,
        sink: &mut impl Sink,
    ) -> Result<bool> {
        let mut is_passed = true;
        match (self.abilities.read_expiry(&mut self.wire)?, self.wire.head()?) {
            (_, Head::Null) => return sink.whole(key, Whole::Absent, None).map(|()| true),
            // The key was created between the two commands. It counts as absent, like a key that is created after both.
            (Expiry::Absent, Head::Bulk(len)) => {
                self.wire.skip(len)?;
                sink.whole(key, Whole::Absent, None)?;
            }
            (Expiry::Present(deadline), Head::Bulk(len)) if len <= self.piece_bytes => {
                self.buffer.clear();
                self.wire.append(len, &mut self.buffer)?;
                is_passed = unreadable == Unreadable::PassOn
                    || match self.abilities.has_own_format {
                        true => unpack::decode(key, &self.buffer).is_ok(),
                        false => unpack::looks_readable(&self.buffer),
                    };
                if is_passed {
                    sink.whole(key, Whole::Payload(&self.buffer), deadline)?;
                }
            }
            (Expiry::Present(deadline), Head::Bulk(len)) => {
                let limits = PayloadLimits {
                    piece_bytes: self.piece_bytes,
                    may_have_note: self.abilities.has_notes,
                };
                let mut payload = (&mut self.wire.connection).take(len as u64);
                let result = unpack::long_payload(
                    &mut payload,
                    len,
                    limits,
                    Transfer::new(key, deadline, sink),
                );
                match (result, usize::try_from(payload.limit())) {
                    (Err(Stop::NoStream(_)), Ok(rest)) if unreadable == Unreadable::Skip => {
                        self.wire.skip(rest)?;
                        is_passed = false;
                    }
                    (result, _) => result.map_err(|stop| stop.about(key.name))?,
                }
            }
            _ => return Err(self.wire.unexpected("DUMP gave no string")),
        }
        self.wire.end_bulk().map(|()| is_passed)
    }
}
