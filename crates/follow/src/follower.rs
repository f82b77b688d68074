//! One follower, from the creation of its replication slot until that is lost.
//!
//! A commit first *waits* until queries see it. It is then *released*: it may be sent, and is kept for a minute, so that the follower
//! can repeat what a failover of the cache has lost. A *beat* is a commit of the follower's own that carries the cache's time. Once
//! it is released, so is every commit that was visible at that time.

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::bytes::Malformed;
use larder_marks::request::TAGS_MAX;
use larder_marks::{Advance, Known, Outcome};

use crate::catalog::Catalog;
use crate::snapshot::Snapshot;
use crate::tag_set::TagSet;
use crate::translator::{Commit, Translator};

const KEPT_MS: u64 = 60_000;
/// The bound on the tags of the kept commits, which take about 20 MB then.
const KEPT_WEIGHT_MAX: usize = 200_000;
/// The same for the waiting ones.
const WAITING_WEIGHT_MAX: usize = 50_000;
const WRITERS_MAX: usize = 10_000;
const WRITER_ID_BYTES_MAX: usize = 64;
/// So many beats let a running follower move the marks past the start of a new one, which would otherwise reset them.
const SILENT_BEATS: u32 = 3;

/// How a follower begins.
pub struct Start {
    /// Sets its beats apart from those of other followers.
    pub id: String,
    /// Changes whenever the database's positions may have gone back.
    pub history: u64,
    /// The stream has all commits after this position.
    pub position: u64,
    /// Another follower may be running.
    pub has_company: bool,
}

/// The contents of one CACHE.MARK.
pub struct Request {
    /// The positions, the time and the names.
    pub advance: Advance,
    /// The tags.
    pub tags: Vec<String>,
}

/// What a beat confirms once it is released.
struct Beat {
    time: u64,
    names: Arc<Known>,
    /// New names count once this transaction and all earlier ones have ended.
    barrier: u64,
}

/// Commits that were released together.
struct Batch {
    end: u64,
    released: u64,
    tags: TagSet,
}

/// The state of a follower.
pub struct Follower {
    id: String,
    translator: Translator,
    barrier: u64,
    waiting: VecDeque<(Commit, Option<Beat>)>,
    waiting_weight: usize,
    kept: VecDeque<Batch>,
    kept_weight: usize,
    /// The next request. Its `known` is `None` until the first barrier has passed.
    next: Advance,
    is_due: bool,
    sends_names: bool,
    silent_beats: u32,
    /// The writers that wait, each with the position of its commit.
    writers: VecDeque<(u64, String)>,
}

impl Follower {
    /// A follower without a catalog, which must get one before any message.
    pub fn new(Start { id, history, position, has_company }: Start) -> Follower {
        let oldest = position;
        let from = position;
        let to = position;
        Follower {
            id,
            translator: Translator::default(),
            barrier: u64::MAX,
            waiting: VecDeque::new(),
            waiting_weight: 0,
            kept: VecDeque::new(),
            kept_weight: 0,
            next: Advance { history, oldest, from, to, time: 0, digest: 0, known: None },
            is_due: false,
            sends_names: true,
            silent_beats: if has_company { SILENT_BEATS } else { 0 },
            writers: VecDeque::new(),
        }
    }

    /// The content of a beat. The time is the cache's from before the beat's commit, or 0 if the cache has not answered.
    pub fn beat(&self, time: u64) -> String {
        format!("{} {time}", self.id)
    }

    /// Replaces the catalog. `barrier` is the ID of a transaction that began after it was read.
    ///
    /// A transaction that was running when its table was published may be missing from the stream, and so may one that was not yet
    /// visible when the slot was created. So a new name is announced only when all transactions before the barrier have ended.
    pub fn set_catalog(&mut self, catalog: Catalog, barrier: u64) {
        if self.barrier == u64::MAX || catalog.known() != self.catalog().known() {
            self.barrier = barrier;
        }
        self.translator.catalog = catalog;
        if let Some((_, Some(beat))) = self.waiting.back_mut() {
            (beat.names, beat.barrier) =
                (Arc::clone(self.translator.catalog.known()), self.barrier);
        }
    }

    /// The followed tables.
    pub fn catalog(&self) -> &Catalog {
        &self.translator.catalog
    }

    /// Takes a message of the stream, and returns whether it ends a beat. If so, the caller must look at the database's catalog, and
    /// pass a changed one to [`Follower::set_catalog`] before any other call.
    ///
    /// # Errors
    /// The stream makes no sense, so this follower must end.
    pub fn take(&mut self, message: &[u8]) -> Result<bool, Malformed> {
        let Some(commit) = self.translator.take(message)? else { return Ok(false) };
        let own = |note: &String| note.strip_prefix(&self.id)?.strip_prefix(' ')?.parse().ok();
        let time = commit.notes.iter().find_map(own);
        let beat = time.map(|time| Beat {
            time,
            names: Arc::clone(self.catalog().known()),
            barrier: self.barrier,
        });
        self.waiting_weight += weight(&commit);
        self.waiting.push_back((commit, beat));
        Ok(time.is_some())
    }

    /// Whether the caller must stop reading the stream until some commits are released.
    pub fn is_full(&self) -> bool {
        self.waiting_weight >= WAITING_WEIGHT_MAX
    }

    /// Whether commits wait for a snapshot that shows them.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The position up to which the database may drop its log. It covers only visible commits, so confirming it acknowledges none.
    pub fn released(&self) -> u64 {
        self.next.to
    }

    /// Releases the commits that a snapshot shows, up to the first that it does not. `now` is any clock that does not go back.
    pub fn release(&mut self, snapshot: &Snapshot, now: u64) {
        let (before, mut tags) = (self.next.to, TagSet::default());
        while let Some((commit, beat)) = self.waiting.pop_front_if(|(it, _)| snapshot.shows(it.xid))
        {
            self.waiting_weight -= weight(&commit);
            self.next.to = self.next.to.max(commit.end);
            tags.add_all(&commit.tags);
            tags.coarsen(TAGS_MAX);
            for id in commit.notes.iter().filter_map(|note| writer_id(note)) {
                self.writers.drain(..usize::from(self.writers.len() == WRITERS_MAX));
                self.writers.push_back((commit.end, id.to_owned()));
            }
            if let Some(beat) = beat {
                self.confirm(beat, snapshot, &mut tags);
            }
        }
        if self.next.to > before {
            self.is_due = true;
            self.kept_weight += tags.weight() + 1;
            self.kept.push_back(Batch { end: self.next.to, released: now, tags });
            self.drop_batches(|it, weight| it.released + KEPT_MS < now || weight > KEPT_WEIGHT_MAX);
        }
    }

    fn confirm(
        &mut self,
        Beat { time, names, barrier }: Beat,
        snapshot: &Snapshot,
        tags: &mut TagSet,
    ) {
        self.silent_beats = self.silent_beats.saturating_sub(1);
        self.next.time = self.next.time.max(time);
        let names = match &self.next.known {
            _ if snapshot.xmin > barrier => names,
            Some(old) => Arc::new(old.shared_with(&names)),
            None => return,
        };
        if let Some(old) = self.next.known.as_ref().filter(|old| old.digest() != names.digest()) {
            // Another follower may have given the new names to the marks, and the earlier commits of this one lack their tags.
            old.differences(&names)
                .for_each(|it| tags.add_whole(&String::from_utf8_lossy(it).into()));
            self.sends_names = true;
        }
        (self.next.digest, self.next.known) = (names.digest(), Some(names));
    }

    /// Drops the oldest batches. `is_dropped` also gets the weight of all that are left.
    fn drop_batches(&mut self, is_dropped: impl Fn(&Batch, usize) -> bool) {
        while let Some(batch) = self.kept.pop_front_if(|it| is_dropped(it, self.kept_weight)) {
            self.kept_weight -= batch.tags.weight() + 1;
            (self.next.oldest, self.next.from) = (batch.end, self.next.from.max(batch.end));
        }
    }

    /// Whether the cache has something to learn.
    pub fn is_due(&self) -> bool {
        self.is_due && self.silent_beats == 0 && self.next.known.is_some()
    }

    /// What the cache has to learn. After a failure, the caller asks again.
    pub fn request(&mut self) -> Option<Request> {
        if !self.is_due() {
            return None;
        }
        let mut all = TagSet::default();
        for batch in self.kept.iter().rev().take_while(|it| it.end > self.next.from) {
            all.add_all(&batch.tags);
            all.coarsen(TAGS_MAX);
        }
        let tags = all.into_tags(TAGS_MAX).unwrap_or_else(|| {
            // Without these commits, the request resets every slot that lacks them.
            self.drop_batches(|_, _| true);
            Vec::new()
        });
        let known = self.next.known.clone().filter(|_| self.sends_names);
        Some(Request { advance: Advance { known, ..self.next }, tags })
    }

    /// Takes the reply to the last request. Returns the IDs of the writers whose commits have reached all slots.
    pub fn answer(&mut self, outcome: Outcome) -> Vec<String> {
        self.next.from = outcome.lowest.clamp(self.next.oldest, self.next.to);
        self.is_due = outcome.lowest < self.next.to || outcome.lacks_names;
        self.sends_names = self.is_due && (self.sends_names || outcome.lacks_names);
        let passed =
            self.writers.partition_point(|(end, _)| *end <= outcome.lowest && !outcome.lacks_names);
        self.writers.drain(..passed).map(|(_, id)| id).collect()
    }
}

fn weight(commit: &Commit) -> usize {
    commit.tags.weight() + commit.notes.len() + 1
}

fn writer_id(note: &str) -> Option<&str> {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || it == b'_' || it == b'-';
    let id = note.strip_prefix("wait ")?;
    ((1..=WRITER_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_plain)).then_some(id)
}
