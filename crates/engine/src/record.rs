//! From a command that ran to the journal: what went of itself, then what the command did, as one unit.
//! Called while the slots are still locked, so that the journal's order is the data's. It knows no types
//! and no command by name.

use larder_base::replication::Offset;
use larder_commands::{Args, Command, Context, Effects, Flags, deletion};
use larder_protocol::encode::encode_command;
use larder_store::{DbIndex, Gone, View};
use smallvec::SmallVec;

use crate::changed::{Changed, KeyFingerprint};
use crate::journal::{Journal, Scope, StreamOnly};
use crate::regions::Regions;
use crate::request::Request;

/// Where effects are recorded: the journal, and beside it which keys they changed.
#[derive(Clone, Copy)]
pub struct EffectLog<'b> {
    /// The effects.
    pub journal: &'b Journal,
    /// The keys.
    pub changed: &'b Changed,
    /// The regions, for which the end of a shared key is a write.
    pub regions: &'b Regions,
}

impl EffectLog<'_> {
    /// Notes which keys the effects up to the offset `end` changed, where somebody asks for them.
    fn note(&self, end: Offset, tags: impl IntoIterator<Item = KeyFingerprint>) {
        if self.changed.is_on() {
            self.changed.note(end, tags);
        }
    }

    /// Records that a key went of itself.
    fn record_gone(&self, gone: &Gone) {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &[deletion(gone.lazily), &gone.key]);
        self.append_for_key(gone.db, &gone.key, &bytes);
    }

    /// Appends the request that repeats the end of a key whose slot the view still holds.
    fn encode_gone(&self, view: &mut View<'_>, gone: &Gone, out: &mut Vec<u8>) {
        if !(self.regions.is_shared(gone.db, &gone.key)
            && self.regions.expire(view, &gone.key, out))
        {
            encode_command(out, &[deletion(gone.lazily), &gone.key]);
        }
    }

    /// Records effects on one key.
    pub fn append_for_key(&self, db: DbIndex, key: &[u8], bytes: &[u8]) {
        let scope = || {
            let mut scope = Scope::none();
            scope.add_key(key);
            scope
        };
        self.note(self.journal.append_marked(db, bytes, &[], scope), [KeyFingerprint::of(key)]);
    }
}

/// Which copies of the data repeat an effect. Only scripts choose anything but `All`, by `redis.set_repl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// Replicas and the append-only file.
    All,
    /// Replicas only.
    Replicas,
    /// The append-only file only.
    Aof,
    /// Neither.
    None,
}

/// Effects of several commands that must stay together (a transaction), gathered until they are recorded.
pub struct Unit<'b> {
    log: EffectLog<'b>,
    /// Keys of other databases that went before.
    gone: Vec<Gone>,
    count: usize,
    bytes: Vec<u8>,
    /// The keys are wanted.
    noted: bool,
    tags: SmallVec<[KeyFingerprint; 2]>,
    scope: Scope,
    /// Where the commands go that are added from now on. Keys that expire meanwhile are deleted in all copies.
    pub copies: Copies,
    /// The ranges of `bytes` that the append-only file does not get.
    marks: Vec<StreamOnly>,
}

impl<'b> Unit<'b> {
    /// One that will be recorded there.
    #[must_use]
    pub fn of(log: EffectLog<'b>) -> Unit<'b> {
        let noted = log.changed.is_on();
        let (gone, bytes, marks) = (Vec::new(), Vec::new(), Vec::new());
        Unit {
            log,
            gone,
            count: 0,
            bytes,
            noted,
            tags: SmallVec::new(),
            scope: Scope::none(),
            copies: Copies::All,
            marks,
        }
    }

    /// Adds what the view let go since the last call: a deletion for each key. Keys of another database than the
    /// selected one are recorded before the unit: what a command puts there (MOVE, COPY) comes after.
    pub fn add_gone(&mut self, view: &mut View<'_>) {
        if view.events.gone.is_empty() {
            return;
        }
        let here = view.db();
        for gone in std::mem::take(&mut view.events.gone) {
            if gone.db != here {
                self.gone.push(gone);
                continue;
            }
            self.log.encode_gone(view, &gone, &mut self.bytes);
            self.count += 1;
            self.scope.add_key(&gone.key);
            if self.noted {
                self.tags.push(KeyFingerprint::of(&gone.key));
            }
        }
    }

    /// Adds what a command did, which made `changes` changes and succeeded or not.
    pub fn add(&mut self, request: &Request<'_>, effects: &mut Effects, changes: u64, ok: bool) {
        let changes = if repeats(request.entry.command) && ok { changes } else { 0 };
        let count = effects.close(changes, request.args.all());
        match self.copies {
            _ if count == 0 => return,
            Copies::None => return,
            Copies::All if self.bytes.is_empty() => self.bytes = effects.take(),
            Copies::All => self.bytes.extend_from_slice(effects.bytes()),
            Copies::Replicas => self.add_for_replicas(effects.bytes(), None),
            Copies::Aof => {
                // Replies wait for offsets, so it needs bytes of the stream. As two requests it becomes a transaction, before
                // whose end the file notes its true position.
                self.add_for_replicas(b"*1\r\n$4\r\nPING\r\n", Some(effects.bytes()));
                self.count += 1;
            }
        }
        self.count += count;
        self.scope.add_request(request);
        if self.noted {
            // A key that was only read among them costs its bytes in a copy, no more.
            self.tags.extend(
                request.keys.iter().map(|key| KeyFingerprint::in_slot(key.name, key.at.slot)),
            );
        }
    }

    /// Adds an encoded message for the replicas, in its place among the effects.
    pub fn add_message(&mut self, bytes: &[u8]) {
        if self.count == 0 {
            self.log.journal.append_stream_only(bytes);
        } else {
            self.add_for_replicas(bytes, None);
            self.count += 1;
        }
    }

    #[cold]
    fn add_for_replicas(&mut self, bytes: &[u8], for_aof: Option<&[u8]>) {
        let (start, len) = (Offset(self.bytes.len() as u64), bytes.len() as u64);
        self.marks.push(StreamOnly { start, len, for_aof: for_aof.map(Into::into) });
        self.bytes.extend_from_slice(bytes);
    }

    fn record_gone(&mut self) {
        for gone in self.gone.drain(..) {
            self.log.record_gone(&gone);
        }
    }

    /// Records all of it next to each other; several requests as a transaction.
    pub fn record(mut self, db: DbIndex) {
        self.record_gone();
        let journal = self.log.journal;
        let end = match self.count {
            0 => return,
            1 => journal.append_marked(db, &self.bytes, &self.marks, || self.scope),
            _ => journal.append_transaction(db, self.bytes, &self.marks, || self.scope),
        };
        self.log.note(end, self.tags);
    }
}

/// A transaction in the exclusive section: its units go to the journal one by one, since nobody else writes
/// between them, and may be of several databases. A single unit stands for itself, as in Redis: the first is
/// held until a second one comes.
pub struct Transaction<'b> {
    log: EffectLog<'b>,
    first: Option<(Unit<'b>, DbIndex)>,
    /// The database of its last unit, once it has begun in the journal.
    begun: Option<DbIndex>,
}

impl<'b> Transaction<'b> {
    /// One without effects as yet.
    #[must_use]
    pub fn of(log: EffectLog<'b>) -> Transaction<'b> {
        Transaction { log, first: None, begun: None }
    }

    /// Adds the effects of one command.
    pub fn add(&mut self, mut unit: Unit<'b>, db: DbIndex) {
        if !unit.gone.is_empty() {
            if self.first.is_some() {
                // What made them may be in there.
                self.open(db);
            }
            unit.record_gone();
        }
        if unit.count == 0 {
            return;
        }
        if self.first.is_none() && self.begun.is_none() {
            self.first = Some((unit, db));
            return;
        }
        self.open(db);
        self.append(&unit, db);
    }

    /// A command with these flags comes, the only one of the transaction or not, that records what it does at
    /// once: what came before must stand in the journal first.
    pub fn make_way(&mut self, flags: Flags, db: DbIndex, alone: bool) {
        let writes = flags.has(Flags::WRITE);
        let begun = self.first.is_some() && (writes || flags.has(Flags::MAY_REPLICATE));
        if begun || (writes && !alone) {
            self.open(db);
        }
    }

    /// Begins it in the journal, if it has not begun: what is recorded from now on belongs to it.
    fn open(&mut self, db: DbIndex) {
        if !self.log.journal.records_effects() {
            return;
        }
        let first = self.first.take();
        if self.begun.is_none() {
            self.append_word("MULTI", first.as_ref().map_or(db, |(_, db)| *db));
            self.begun = Some(db);
        }
        if let Some((unit, db)) = first {
            self.append(&unit, db);
        }
    }

    /// The transaction is over.
    pub fn end(mut self) {
        if let Some(db) = self.begun {
            self.append_word("EXEC", db);
        } else if let Some((unit, db)) = self.first.take() {
            unit.record(db);
        }
    }

    fn append(&mut self, unit: &Unit<'b>, db: DbIndex) {
        // Its EXEC follows with the scope of all slots: a reader must wait for the whole transaction.
        let end = self.log.journal.append_marked(db, &unit.bytes, &unit.marks, Scope::none);
        self.log.note(end, unit.tags.iter().copied());
        self.begun = Some(db);
    }

    fn append_word(&self, word: &str, db: DbIndex) {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &[word.as_bytes()]);
        self.log.journal.append(db, &bytes);
    }
}

/// Records what a view let go and no command has recorded: a sweep, a read, a transaction that was given up.
pub fn record_gone(log: EffectLog<'_>, view: &mut View<'_>) {
    for gone in std::mem::take(&mut view.events.gone) {
        let mut bytes = Vec::new();
        log.encode_gone(view, &gone, &mut bytes);
        log.append_for_key(gone.db, &gone.key, &bytes);
    }
    for gone in std::mem::take(&mut view.events.gone_members) {
        let mut words: Vec<&[u8]> = vec![b"HDEL", &gone.key];
        words.extend(gone.members.iter().map(|name| &**name));
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &words);
        log.append_for_key(gone.db, &gone.key, &bytes);
    }
}

/// Records a request that changed databases as a whole, as it was sent. Only in the exclusive section.
pub fn record_request(log: EffectLog<'_>, db: DbIndex, sent: Args<'_>) {
    if log.journal.records_effects() {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, sent.all());
        let end = log.journal.append(db, &bytes);
        log.changed.forget(end);
    }
}

/// Records what changes no data but is to be heard on the copies too: a published message.
pub fn record_message(journal: &Journal, sent: Args<'_>) {
    if journal.records_effects() {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, sent.all());
        journal.append_stream_only(&bytes);
    }
}

/// Whether a copy repeats a command that has changed something.
#[inline]
fn repeats(command: &Command) -> bool {
    command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE)
}

/// Notes that a command changed its keys.
#[inline]
pub fn note_keys(changed: &Changed, end: Offset, request: &Request<'_>) {
    if changed.is_on() {
        // A key that was only read among them costs its bytes in a copy, no more.
        changed.note(
            end,
            request.keys.iter().map(|key| KeyFingerprint::in_slot(key.name, key.at.slot)),
        );
    }
}

/// Records one command that ran alone; `before` is what `Tally::changes` said before it.
pub fn record(
    log: EffectLog<'_>,
    context: &mut Context<'_>,
    request: &Request<'_>,
    before: u64,
    ok: bool,
) {
    let changes = context.keys.tally.changes() - before;
    if context.keys.events.gone.is_empty() && context.effects.is_plain() {
        // Most writes: written once, where it is to lie.
        if ok && changes > 0 && repeats(request.entry.command) {
            let end = log
                .journal
                .append_request(context.keys.db(), request.args.all(), || Scope::of(request));
            note_keys(log.changed, end, request);
        }
        return;
    }
    let changes = if repeats(request.entry.command) && ok { changes } else { 0 };
    if context.keys.events.gone.is_empty()
        && context.effects.close(changes, request.args.all()) == 1
    {
        // A single request needs no transaction, and its buffer can serve the next command.
        let (db, bytes) = (context.keys.db(), context.effects.bytes());
        let end = log.journal.append_marked(db, bytes, &[], || Scope::of(request));
        return note_keys(log.changed, end, request);
    }
    let mut unit = Unit::of(log);
    unit.add_gone(&mut context.keys);
    unit.add(request, &mut context.effects, changes, ok);
    unit.record(context.keys.db());
}
