//! The log of queued writes in RabbitMQ: a durable quorum queue, which confirms a message once most of its members have
//! it on disk. Knows no cache and no types.
//!
//! A message is the epoch of its log (8 bytes), its place (8), the record's number (8) and the record. It stays in the
//! broker, untouched, until its record is done: brokers drop what was fetched and given back too often, and end
//! consumers that keep messages for long. So messages are fetched by count, and places tell how many are safe to take:
//! they rise by one, and start again from an unconfirmed one after a failure, but never leave one out.
//!
//! Recovery moves the old records to the end of the queue, where they get places. A queue that is full under a
//! `max-length` policy has no room for that. Its messages stay where they are, count as the first places, and leave
//! together once all their records are done.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use futures_core::Stream;
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions,
    BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ErrorKind};
use larder_base::Rng;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::bounds::bounded;

use super::queue::{DurableLog, Record};

/// Messages that may be on their way in either direction.
const WINDOW: u16 = 1000;
const HEAD: usize = 24;
const FULL: &str = "the queue refuses writes; is it full?";
/// Seconds between signs of life, unless the URL has others.
const HEARTBEAT: u16 = 10;
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Done records leave the broker together: a window full of them, or those of this time.
const TRIM: Duration = Duration::from_secs(1);
/// How long the broker may take for one answer. Where its process dies at a bad moment, the library can wait for ever.
const ANSWER: Duration = Duration::from_secs(5);
/// How long the end of a log may take.
const FAREWELL: Duration = Duration::from_secs(1);

/// A log in a RabbitMQ broker (feature `rabbitmq`), for [`WriteBehind`](super::WriteBehind).
///
/// What was acknowledged outlives the application and, with a queue of several members, a broker's disk. The queue is
/// made if need be; one process at a time may have it open. Call it from no async task: it blocks.
///
/// ```no_run
/// # use std::{io, time::Duration};
/// # use larder_client::cache::{Cache, Policy, QueueOptions, QueuedChange, RabbitLog, WriteBehind};
/// # async fn save(changes: Vec<QueuedChange<u64>>) -> io::Result<()> { Ok(()) }
/// # async fn example(views: Cache<u64>) -> Result<(), Box<dyn std::error::Error>> {
/// let log = RabbitLog::new("amqp://shop:secret@rabbit.internal:5672/%2f", "views")?;
/// let policy = Policy::new(Duration::from_secs(600));
/// let queue = WriteBehind::open(&views, log, policy, QueueOptions::default(), save).await?;
/// # Ok(())
/// # }
/// ```
pub struct RabbitLog {
    broker: Broker,
    patience: Duration,
    runtime: Option<Runtime>,
    link: Option<Link>,
    places: Places,
    trimmed: Instant,
}

/// Where the queue is.
struct Broker {
    uri: AMQPUri,
    queue: ShortString,
    /// An empty queue that belongs to one connection: the lock.
    owner: ShortString,
}

/// What this log has in the queue.
#[derive(Default)]
struct Places {
    /// Later logs of a queue have higher ones.
    epoch: u64,
    /// The last confirmed place.
    sent: u64,
    /// Numbers and places of records that are not done.
    held: VecDeque<(u64, u64)>,
    /// The last place whose record is done.
    done: u64,
    /// The last place that was taken out.
    taken: u64,
    /// So many of the first places stand for messages of earlier logs.
    inherited: u64,
}

/// What recovery has read.
#[derive(Default)]
struct Recovered {
    records: BTreeMap<u64, Vec<u8>>,
    /// Higher than that of any message.
    epoch: u64,
    /// The messages of earlier logs that were left in the queue.
    inherited: u64,
}

/// A connection that owns the queue.
struct Link {
    connection: Connection,
    channel: Channel,
    queue: ShortString,
}

/// Why something did not work.
enum Failure {
    /// It may work later.
    Passing(String),
    /// It will not work by itself.
    Lasting(String),
    /// The queue refuses messages until some are taken out.
    Full,
}

type Outcome<T> = Result<T, Failure>;

impl RabbitLog {
    /// A log in the queue of this name. Connects when it is opened.
    ///
    /// The URL is `amqp://user:password@host:port/vhost`. There is no TLS: let the broker be in a private network.
    pub fn new(url: &str, queue: &str) -> io::Result<Self> {
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
        let mut uri: AMQPUri =
            url.parse().map_err(|error| invalid(format!("the URL of RabbitMQ: {error}")))?;
        if uri.scheme == AMQPScheme::AMQPS {
            return Err(invalid("the URL of RabbitMQ: amqps is not supported, amqp is".to_owned()));
        }
        uri.query.heartbeat.get_or_insert(HEARTBEAT);
        let name = |text: String| {
            ShortString::try_new(text).map_err(|_| invalid("the queue's name is too long".into()))
        };
        if queue.is_empty() {
            return Err(invalid("the queue needs a name".to_owned()));
        }
        let broker =
            Broker { uri, queue: name(queue.to_owned())?, owner: name(format!("{queue}.owner"))? };
        Ok(Self {
            broker,
            patience: Duration::from_secs(10),
            runtime: None,
            link: None,
            places: Places::default(),
            trimmed: Instant::now(),
        })
    }

    /// How long a write may wait for a broker that is away or hangs, before it fails. 10 seconds by default.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = bounded(patience);
        self
    }

    /// Threads that keep the connection alive while nobody writes.
    fn handle(&mut self) -> io::Result<Handle> {
        if let Some(runtime) = &self.runtime {
            return Ok(runtime.handle().clone());
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("write-behind-amqp")
            .enable_all()
            .build()?;
        Ok(self.runtime.insert(runtime).handle().clone())
    }

    /// Repeats work, each time on a new connection, until it succeeds or patience ends.
    async fn insist<T>(&mut self, work: impl AsyncFn(&Link) -> Outcome<T>) -> io::Result<T> {
        let end = Instant::now() + self.patience;
        let mut rng = Rng::new(now());
        let mut retry = RETRY_MIN;
        let mut cause = None;
        loop {
            let attempt = async {
                let link = match self.link.take() {
                    Some(link) => link,
                    None => self.broker.connect().await?,
                };
                work(&link).await.map(|done| (link, done))
            };
            match timeout_at(end, attempt).await {
                Ok(Ok((link, done))) => {
                    self.link = Some(link);
                    return Ok(done);
                }
                Ok(Err(Failure::Lasting(text))) => return Err(self.broker.error(&text)),
                Ok(Err(Failure::Passing(text))) => cause = Some(text),
                Ok(Err(Failure::Full)) => cause = Some(FULL.to_owned()),
                Err(_) => {}
            }
            let pause = retry.mul_f64(0.5 + rng.unit_f64() / 2.0);
            if Instant::now() + pause >= end {
                let cause = cause.unwrap_or_else(|| "no answer".to_owned());
                return Err(self.broker.error(&format!("{cause} (tried for {:?})", self.patience)));
            }
            let cause = cause.as_deref().unwrap_or_default();
            tracing::warn!(broker = %self.broker, cause, "queued writes wait for RabbitMQ");
            sleep(pause).await;
            retry = (retry * 2).min(RETRY_MAX);
        }
    }

    /// Publishes records at the next places. Tells whether the queue had room for them.
    fn publish(&mut self, records: &[Record]) -> io::Result<bool> {
        let (epoch, sent) = (self.places.epoch, self.places.sent);
        let work = async |link: &Link| {
            let places = sent + 1..;
            let messages = places
                .zip(records)
                .map(|(place, (number, record))| message([epoch, place, *number], record));
            link.offer(messages).await
        };
        self.handle()?.block_on(self.insist(work))
    }

    /// Takes out what is done. One attempt: the next write connects again, and the next call takes out what is left.
    fn trim(&mut self, full: bool) -> io::Result<()> {
        let handle = self.handle()?;
        let end = Instant::now() + self.patience;
        let attempt = async {
            let link = match self.link.take() {
                Some(link) => link,
                None => self.broker.connect().await?,
            };
            if full && self.places.held.is_empty() {
                self.places.clear(&link).await?;
            }
            self.places.trim(&link).await.map(|()| link)
        };
        let outcome = handle.block_on(async { timeout_at(end, attempt).await });
        self.trimmed = Instant::now();
        match outcome {
            Ok(Ok(link)) => self.link = Some(link),
            Ok(Err(Failure::Passing(text) | Failure::Lasting(text))) => {
                return Err(self.broker.error(&text));
            }
            Ok(Err(Failure::Full)) => return Err(self.broker.error(FULL)),
            Err(_) => return Err(self.broker.error("no answer")),
        }
        Ok(())
    }
}

impl DurableLog for RabbitLog {
    fn recover(&mut self) -> io::Result<(Vec<Record>, u64)> {
        let Recovered { records, epoch, inherited } =
            self.handle()?.block_on(self.insist(renew))?;
        let held: VecDeque<_> = match records.keys().next_back() {
            Some(newest) if inherited > 0 => [(*newest, inherited)].into(),
            _ => records.keys().copied().zip(1..).collect(),
        };
        let sent = held.back().map_or(0, |(_, place)| *place);
        self.places = Places { epoch, sent, held, inherited, ..Places::default() };
        // An empty queue does not know the numbers that it had. A clock is beyond all of them: they begin with it, too,
        // and rise by one a write.
        let last = records.keys().next_back().map_or(0, |number| *number).max(now());
        Ok((records.into_iter().collect(), last))
    }

    fn append(&mut self, records: &[Record]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if !self.publish(records)? {
            // Only this log makes room, so waiting here cannot help.
            if let Err(error) = self.trim(true) {
                tracing::warn!(%error, "cannot make room in a full queue");
            }
            return Err(io::Error::new(io::ErrorKind::WouldBlock, self.broker.error(FULL)));
        }
        for (number, _) in records {
            self.places.sent += 1;
            self.places.held.push_back((*number, self.places.sent));
        }
        Ok(())
    }

    fn forget(&mut self, through: u64) -> io::Result<()> {
        let places = &mut self.places;
        while let Some((number, place)) = places.held.front()
            && *number <= through
        {
            places.done = *place;
            places.held.pop_front();
        }
        let waiting = places.done.saturating_sub(places.taken);
        if waiting == 0 || (waiting < WINDOW.into() && self.trimmed.elapsed() < TRIM) {
            return Ok(());
        }
        self.trim(false)
    }
}

impl Drop for RabbitLog {
    fn drop(&mut self) {
        let (Some(runtime), link) = (self.runtime.take(), self.link.take()) else { return };
        // Tells the broker, so that another log can have the queue at once. From a thread of its own: who drops this may
        // be an async task.
        let end = move || {
            if let Some(link) = link {
                let farewell = link.connection.close(200, "done".into());
                let _ = runtime.block_on(async { timeout(FAREWELL, farewell).await });
            }
            runtime.shutdown_timeout(FAREWELL);
        };
        let _ = std::thread::Builder::new().name("write-behind-end".to_owned()).spawn(end);
    }
}

impl fmt::Debug for RabbitLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RabbitLog({})", self.broker)
    }
}

/// Reads all records, and moves them to the end of the queue in their order. A crash on the way leaves some of them
/// twice, none of them nowhere.
///
/// A mark at the end of the queue shows when all has been read, messages that the broker is still taking back from a
/// crashed process included.
async fn renew(link: &Link) -> Outcome<Recovered> {
    let mark = message([now(), u64::from(std::process::id()), 0], &[]);
    let mut found = Recovered { epoch: now(), ..Recovered::default() };
    let (mut read, mut full) = (0, false);
    while !link.offer([mark.clone()].into_iter()).await? {
        // Messages that are fetched and not acknowledged do not count towards the limit.
        full = true;
        read += found.read(&link.fetch_waiting(u64::MAX).await?)?;
        sleep(RETRY_MIN).await;
    }
    let mark_tag = loop {
        let messages = link.fetch(WINDOW, Some(&mark)).await?;
        read += found.read(&messages)?;
        if let Some(last) = messages.last().filter(|last| last.data == mark) {
            break last.delivery_tag;
        }
    };
    if full && !found.records.is_empty() {
        found.inherited = read - 1;
        answer(link.channel.basic_ack(mark_tag, BasicAckOptions { multiple: false })).await?;
        link.give_back(mark_tag - 1).await?;
        return Ok(found);
    }
    // If the copies fill the queue, the next attempt finds it full.
    let copies = (1..).zip(&found.records);
    let copies = copies.map(|(at, (number, record))| message([found.epoch, at, *number], record));
    link.publish(copies).await?;
    link.done(Some(mark_tag)).await?;
    Ok(found)
}

impl Recovered {
    /// Takes over the records of some messages, and returns how many messages they were.
    fn read(&mut self, messages: &[Delivery]) -> Outcome<u64> {
        for message in messages {
            let [epoch, _, number] = head(&message.data)?;
            self.epoch = self.epoch.max(epoch + 1);
            if number > 0 {
                self.records.insert(number, message.data.get(HEAD..).unwrap_or_default().to_vec());
            }
        }
        Ok(u64::try_from(messages.len()).unwrap_or(u64::MAX))
    }
}

impl Places {
    /// Empties the queue once all records are done. Parts of refused batches have no place, and could keep it full.
    async fn clear(&mut self, link: &Link) -> Outcome<()> {
        loop {
            let found = link.fetch_waiting(u64::MAX).await?;
            let Some(last) = found.last() else { break };
            found.iter().try_for_each(|delivery| self.head(delivery).map(|_| ()))?;
            link.done(Some(last.delivery_tag)).await?;
        }
        self.taken = self.done;
        Ok(())
    }

    /// The epoch and place of a message that this log may take out.
    fn head(&self, delivery: &Delivery) -> Outcome<(u64, u64)> {
        let [epoch, place, _] = head(&delivery.data)?;
        if epoch > self.epoch {
            return Err(Failure::Lasting("another process has opened the queue meanwhile".into()));
        }
        Ok((epoch, place))
    }

    /// Takes out what is done. Messages of earlier logs among it have copies, were never confirmed, or are inherited
    /// and done.
    async fn trim(&mut self, link: &Link) -> Outcome<()> {
        while self.taken < self.done {
            let found = link.fetch_waiting(self.done - self.taken).await?;
            if found.is_empty() {
                break;
            }
            let (mut good, mut beyond) = (None, None);
            for delivery in &found {
                let (epoch, place) = self.head(delivery)?;
                if epoch == self.epoch && place > self.done {
                    // The queue was emptied.
                    self.taken = place - 1;
                    beyond = found.last().map(|last| last.delivery_tag);
                    break;
                }
                if epoch == self.epoch {
                    self.taken = place;
                } else if self.taken < self.inherited {
                    self.taken += 1;
                }
                good = Some(delivery.delivery_tag);
            }
            link.done(good).await?;
            if let Some(tag) = beyond {
                link.give_back(tag).await?;
                break;
            }
        }
        Ok(())
    }
}

impl Broker {
    async fn connect(&self) -> Outcome<Link> {
        let properties = ConnectionProperties::default()
            .with_connection_name(format!("larder-client {}", self.queue).into());
        let connection = answer(Connection::connect_uri(self.uri.clone(), properties)).await?;
        let channel = answer(connection.create_channel()).await?;
        let lock = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
        answer(channel.queue_declare(self.owner.clone(), lock, FieldTable::default())).await?;
        let mut arguments = FieldTable::default();
        let text = |text: &str| AMQPValue::LongString(text.into());
        arguments.insert("x-queue-type".into(), text("quorum"));
        // Rather refuse a write than drop an older one, and drop none for having been read often.
        arguments.insert("x-overflow".into(), text("reject-publish"));
        arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(i32::MAX));
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        answer(channel.queue_declare(self.queue.clone(), durable, arguments)).await?;
        answer(channel.confirm_select(ConfirmSelectOptions::default())).await?;
        Ok(Link { connection, channel, queue: self.queue.clone() })
    }

    fn error(&self, cause: &str) -> io::Error {
        io::Error::other(format!("{self}: {cause}"))
    }
}

impl fmt::Display for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = &self.uri.authority;
        write!(f, "RabbitMQ at {}:{}, queue {}", at.host, at.port, self.queue)
    }
}

impl Link {
    /// As [`Link::publish`], and tells whether the queue had room for all.
    async fn offer(&self, messages: impl Iterator<Item = Vec<u8>>) -> Outcome<bool> {
        match self.publish(messages).await {
            Err(Failure::Full) => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    /// Returns once all are durable.
    async fn publish(&self, mut messages: impl Iterator<Item = Vec<u8>>) -> Outcome<()> {
        loop {
            let mut confirms = Vec::new();
            for message in messages.by_ref().take(WINDOW.into()) {
                let options = BasicPublishOptions { mandatory: true, immediate: false };
                let properties = BasicProperties::default().with_delivery_mode(2);
                let confirm = self.channel.basic_publish(
                    "".into(),
                    self.queue.clone(),
                    options,
                    &message,
                    properties,
                );
                confirms.push(answer(confirm).await?);
            }
            if confirms.is_empty() {
                return Ok(());
            }
            for confirm in confirms {
                match answer(confirm).await? {
                    Confirmation::Ack(None) => {}
                    Confirmation::Nack(_) => return Err(Failure::Full),
                    Confirmation::Ack(Some(_)) | Confirmation::NotRequested => {
                        return Err(Failure::Passing("the queue has gone".into()));
                    }
                }
            }
        }
    }

    /// Messages that wait in the queue.
    async fn length(&self) -> Outcome<u64> {
        let options = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        let queue = self.channel.queue_declare(self.queue.clone(), options, FieldTable::default());
        Ok(answer(queue).await?.message_count().into())
    }

    /// The first messages of the queue, as far as they wait there now: `max` and a window at most.
    async fn fetch_waiting(&self, max: u64) -> Outcome<Vec<Delivery>> {
        match u16::try_from(max.min(self.length().await?)).unwrap_or(WINDOW).min(WINDOW) {
            0 => Ok(Vec::new()),
            count => self.fetch(count, None).await,
        }
    }

    /// The first messages of the queue: so many, or up to `last`.
    async fn fetch(&self, count: u16, last: Option<&[u8]>) -> Outcome<Vec<Delivery>> {
        answer(self.channel.basic_qos(count, BasicQosOptions::default())).await?;
        let options = BasicConsumeOptions::default();
        let consumer = self.channel.basic_consume(
            self.queue.clone(),
            "".into(),
            options,
            FieldTable::default(),
        );
        let mut consumer = answer(consumer).await?;
        let mut found = Vec::new();
        while found.len() < count.into() {
            let next =
                async { poll_fn(|cx| Pin::new(&mut consumer).poll_next(cx)).await.transpose() };
            let Some(next) = answer(next).await? else {
                return Err(Failure::Passing("the queue has gone".to_owned()));
            };
            found.push(next);
            if found.last().is_some_and(|found| Some(&found.data[..]) == last) {
                break;
            }
        }
        answer(self.channel.basic_cancel(consumer.tag(), BasicCancelOptions::default())).await?;
        Ok(found)
    }

    /// Returns everything fetched up to this message to the queue.
    async fn give_back(&self, tag: u64) -> Outcome<()> {
        let options = BasicNackOptions { multiple: true, requeue: true };
        answer(self.channel.basic_nack(tag, options)).await
    }

    /// Everything fetched up to this message may go.
    async fn done(&self, tag: Option<u64>) -> Outcome<()> {
        if let Some(tag) = tag {
            answer(self.channel.basic_ack(tag, BasicAckOptions { multiple: true })).await?;
        }
        Ok(())
    }
}

impl From<lapin::Error> for Failure {
    fn from(error: lapin::Error) -> Self {
        let ErrorKind::ProtocolError(cause) = error.kind() else {
            return Self::Passing(error.to_string());
        };
        let text = cause.get_message().to_string();
        match cause.kind() {
            AMQPErrorKind::Soft(AMQPSoftError::RESOURCELOCKED) => {
                Self::Passing(format!("another process has it open ({text})"))
            }
            AMQPErrorKind::Soft(
                AMQPSoftError::ACCESSREFUSED
                | AMQPSoftError::PRECONDITIONFAILED
                | AMQPSoftError::CONTENTTOOLARGE,
            )
            | AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => Self::Lasting(text),
            _ => Self::Passing(text),
        }
    }
}

/// What the broker answers, or that it does not.
async fn answer<T>(wait: impl Future<Output = lapin::Result<T>>) -> Outcome<T> {
    match timeout(ANSWER, wait).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Failure::Passing("no answer".to_owned())),
    }
}

/// Microseconds since 1970.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}

fn message(head: [u64; 3], record: &[u8]) -> Vec<u8> {
    let [epoch, place, number] = head.map(u64::to_be_bytes);
    [&epoch[..], &place, &number, record].concat()
}

fn head(message: &[u8]) -> Outcome<[u64; 3]> {
    let word = |at: usize| Some(u64::from_be_bytes(message.get(at..at + 8)?.try_into().ok()?));
    let words = || Some([word(0)?, word(8)?, word(16)?]);
    words().ok_or_else(|| Failure::Lasting("the queue holds messages that are no writes".into()))
}
