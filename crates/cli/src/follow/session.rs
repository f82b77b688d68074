//! One replication slot, from its creation to its loss: the loop that carries messages between the database, the rules and the cache.
//!
//! The slot is temporary, so a dead follower cannot fill the database's disk.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use larder_follow::catalog::DIGEST_QUERY;
use larder_follow::{Follower, MESSAGE_PREFIX, Snapshot, Start};
use postgres_protocol::escape::escape_identifier;

use super::Subject;
use super::cache::Cache;
use super::fault::{Fault, Log, REMINDER};
use super::postgres::{Frame, Postgres};

const BEATS_PER_BOUND: u32 = 10;
/// A long bound must not delay migrations, nor the confirmations that let the database drop its log.
const BEAT_PERIOD_MAX: Duration = Duration::from_secs(5);
const CONFIRM_PERIOD: Duration = Duration::from_secs(1);
/// The stream is read for at most this long before its commits are sent.
const READ_TIME: Duration = Duration::from_millis(20);
/// A stream that answers no confirmation for this long is dead.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pauses between two looks at an invisible commit, which double.
const LOOK_PAUSE_MIN: Duration = Duration::from_micros(100);
const LOOK_PAUSE_MAX: Duration = Duration::from_millis(20);
/// These make the database drop the slot of a follower that is frozen or cut off, and let its creation wait for other transactions.
const STREAM_SETTINGS: &str =
    "SET wal_sender_timeout = '60s'; SET statement_timeout = 0; SET lock_timeout = 0";

struct Session<'s> {
    subject: &'s Subject,
    cache: &'s mut Cache,
    log: &'s mut Log,
    queries: Postgres,
    stream: Postgres,
    history: u64,
    follower: Follower,
    catalog_digest: String,
    began: Instant,
    last_beat: Option<Instant>,
    confirmed: Instant,
    heard: Instant,
    /// No request goes to the cache before this.
    retry_at: Instant,
    look_pause: Duration,
    has_marked: bool,
    /// When a failure to end a wait was last logged.
    wake_failed: Option<Instant>,
}

/// Follows the database until that fails.
pub fn run(subject: &Subject, cache: &mut Cache, log: &mut Log) -> Result<Infallible, Fault> {
    let (mut queries, history) = subject.connect(false)?;
    subject.check(&mut queries)?;
    cache.time()?;
    let has_company = cache.report()?.delay.is_some_and(|it| it < cache.bound);
    let (mut stream, stream_history) = subject.connect(true)?;
    if stream_history != history {
        let place = subject.url.place();
        return Err(Fault::passing(format!(
            "Two connections to {place} have reached different servers. The URL must lead to the primary alone"
        )));
    }
    let id =
        format!("larder_{:016x}", getrandom::u64().map_err(|it| Fault::lasting(it.to_string()))?);
    let position = begin_stream(subject, &mut stream, &id, log)?;
    let (follower, now) =
        (Follower::new(Start { id, history, position, has_company }), Instant::now());
    let mut session = Session {
        subject,
        cache,
        log,
        queries,
        stream,
        history,
        follower,
        catalog_digest: String::new(),
        began: now,
        last_beat: None,
        confirmed: now,
        heard: now,
        retry_at: now,
        look_pause: LOOK_PAUSE_MIN,
        has_marked: false,
        wake_failed: None,
    };
    session.read_catalog()?;
    loop {
        session.turn()?;
    }
}

/// Creates the slot and starts its stream. Returns the position after which it has all commits.
fn begin_stream(
    subject: &Subject,
    stream: &mut Postgres,
    slot: &str,
    log: &Log,
) -> Result<u64, Fault> {
    let explain = |error| subject.explain(error);
    stream.query(STREAM_SETTINGS).map_err(explain)?;
    stream
        .begin_query(&format!(
            "CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT"
        ))
        .map_err(explain)?;
    if !stream.answers_within(Duration::from_secs(2)).map_err(explain)? {
        log.note("Waiting for the database's open write transactions to end. pg_stat_activity shows them with a backend_xid");
        stream.answers_within(Duration::MAX).map_err(explain)?;
    }
    let position = stream.rows().map_err(explain)?.first().and_then(|row| {
        let (high, low) = row.get(1)?.as_ref()?.split_once('/')?;
        Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
    });
    // Replication commands have no escapes in their strings.
    let publication = escape_identifier(&subject.publication).replace('\'', "''");
    let options = format!("proto_version '1', publication_names '{publication}', messages 'true'");
    stream
        .query(&format!("START_REPLICATION SLOT {slot} LOGICAL 0/0 ({options})"))
        .map_err(explain)?;
    position.ok_or_else(|| subject.confusion())
}

impl Session<'_> {
    fn turn(&mut self) -> Result<(), Fault> {
        let period = (self.cache.bound / BEATS_PER_BOUND).min(BEAT_PERIOD_MAX);
        if self.last_beat.is_none_or(|it| it.elapsed() >= period) {
            self.beat()?;
        }
        let is_drained = self.read_stream()?;
        self.release()?;
        if Instant::now() >= self.retry_at {
            self.mark()?;
        }
        let until_beat =
            self.last_beat.map_or(Duration::ZERO, |it| period.saturating_sub(it.elapsed()));
        let mut pause = until_beat.min(CONFIRM_PERIOD);
        if self.follower.is_due() {
            pause = pause.min(self.retry_at.saturating_duration_since(Instant::now()));
        }
        if self.follower.is_waiting() {
            std::thread::sleep(pause.min(self.look_pause));
            self.look_pause = (self.look_pause * 2).min(LOOK_PAUSE_MAX);
        } else if is_drained {
            self.stream.wait(pause);
        }
        Ok(())
    }

    /// Works on the connection for queries. Losing only that one need not cost the slot, and with it all entries.
    fn with_queries<T>(
        &mut self,
        work: impl Fn(&Subject, &mut Postgres) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        work(self.subject, &mut self.queries).or_else(|fault| {
            let (queries, history) = self.subject.connect(false)?;
            self.queries = queries;
            if history == self.history { work(self.subject, &mut self.queries) } else { Err(fault) }
        })
    }

    /// A beat goes out even while the cache is down, because the slot advances only with commits in its stream.
    fn beat(&mut self) -> Result<(), Fault> {
        self.last_beat = Some(Instant::now());
        let time = self.cache.time().inspect_err(|fault| self.log.trouble(fault)).unwrap_or(0);
        let sql = format!(
            "SELECT pg_logical_emit_message(true, '{MESSAGE_PREFIX}', '{}'::text)",
            self.follower.beat(time)
        );
        self.with_queries(|subject, queries| subject.ask::<1>(queries, &sql)).map(drop)
    }

    /// Returns whether all that has arrived is read.
    fn read_stream(&mut self) -> Result<bool, Fault> {
        let begun = Instant::now();
        for count in 1_u64.. {
            if self.follower.is_full() || (count.is_multiple_of(64) && begun.elapsed() > READ_TIME)
            {
                break;
            }
            match self.stream.poll().map_err(|it| self.subject.explain(it))? {
                Some(Frame::Data(message)) => {
                    if self.follower.take(&message).map_err(|_| self.subject.confusion())? {
                        self.read_catalog()?;
                    }
                }
                Some(Frame::Keepalive) => {}
                None if self.heard.elapsed() > SILENCE_MAX && count == 1 => {
                    return Err(Fault::passing(format!(
                        "The stream of {} is silent",
                        self.subject.url.place()
                    )));
                }
                None => return Ok(true),
            }
            self.heard = begun;
        }
        Ok(false)
    }

    fn read_catalog(&mut self) -> Result<(), Fault> {
        let [digest] = self.with_queries(|subject, queries| subject.ask(queries, DIGEST_QUERY))?;
        if digest == self.catalog_digest {
            return Ok(());
        }
        let catalog = self.with_queries(Subject::catalog)?;
        let [barrier] = self
            .with_queries(|subject, queries| subject.ask(queries, "SELECT pg_current_xact_id()"))?;
        let changed = catalog.known().differences(self.follower.catalog().known()).count();
        if self.has_marked && changed > 0 {
            let tables = crate::display::plural(catalog.tables().len(), "table");
            self.log.note(&format!("The schema or the publication has changed, so the entries of the tables concerned are dropped. Now at {tables}"));
        }
        self.follower.set_catalog(catalog, barrier.parse().map_err(|_| self.subject.confusion())?);
        self.catalog_digest = digest;
        Ok(())
    }

    /// Releases the visible commits, and confirms them to the database. Each confirmation follows a check that the follower is no
    /// synchronous standby.
    fn release(&mut self) -> Result<(), Fault> {
        let is_confirming = self.confirmed.elapsed() >= CONFIRM_PERIOD;
        if !self.follower.is_waiting() && !is_confirming {
            return Ok(());
        }
        let sql = "SELECT pg_current_snapshot(), current_setting('synchronous_standby_names')";
        let [snapshot, standbys] =
            self.with_queries(|subject, queries| subject.ask(queries, sql))?;
        self.subject.check_standbys(&standbys)?;
        let (before, now) = (
            self.follower.released(),
            u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
        );
        self.follower
            .release(&Snapshot::parse(&snapshot).ok_or_else(|| self.subject.confusion())?, now);
        if self.follower.released() > before {
            self.look_pause = LOOK_PAUSE_MIN;
        }
        if is_confirming {
            self.confirmed = Instant::now();
            self.stream.confirm(self.follower.released()).map_err(|it| self.subject.explain(it))?;
        }
        Ok(())
    }

    /// A failure of the cache does not end the session, because the follower can repeat a minute of commits.
    fn mark(&mut self) -> Result<(), Fault> {
        let Some(request) = self.follower.request() else { return Ok(()) };
        let outcome = match self.cache.mark(&request) {
            Ok(outcome) => outcome,
            Err(fault) if self.log.is_fatal(&fault) => return Err(fault),
            Err(fault) => {
                self.log.trouble(&fault);
                self.retry_at = Instant::now() + RETRY_PAUSE;
                return Ok(());
            }
        };
        let writers = self.follower.answer(outcome);
        if !writers.is_empty()
            && let Err(fault) = self.cache.wake(&writers)
            && self.wake_failed.is_none_or(|it| it.elapsed() > REMINDER)
        {
            self.wake_failed = Some(Instant::now());
            self.log.note(&format!("A writer's wait will time out. {}", fault.text));
        }
        if outcome.has_reset && self.has_marked {
            self.log.note("Some slots had no mark that the follower could go on from, so their entries are dropped");
        }
        if self.follower.is_due() {
            let is_stuck =
                outcome.lowest == request.advance.from && request.advance.known.is_some();
            self.retry_at = Instant::now() + if is_stuck { RETRY_PAUSE } else { Duration::ZERO };
        } else if self.log.succeed() | !std::mem::replace(&mut self.has_marked, true) {
            self.announce();
        }
        Ok(())
    }

    fn announce(&self) {
        let (Subject { url, source, .. }, tables) =
            (self.subject, self.follower.catalog().tables().len());
        self.log.note(&format!(
            "Following {} of {} as {source}, into {} with a bound of {} ms",
            crate::display::plural(tables, "table"),
            url.place(),
            self.cache.address(),
            self.cache.bound.as_millis()
        ));
        if tables == 0 {
            self.log.note("No entry will outlive the bound until the publication has tables. `larder follow URL --print-setup` prints the SQL that adds them");
        }
    }
}
