//! Those who follow this server: who they are and how far, for the threads that feed them and for everybody who
//! asks. Workers hold the list for reading while they send.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use larder_base::time::Millis;
use larder_cluster::replication::{Offset, ReplicaState, Stage};
use larder_cluster::roster::Credentials;
use parking_lot::{Mutex, RwLock};

use super::drops::Drops;
use super::outlet::{Outlet, Pushed};
use super::pacing::{BEHIND_BYTES, Progress, Standing};
use crate::client::connection::Client;
use crate::durability::journal::Journal;
use crate::system::clock::uptime_ms;
use crate::system::watchdog::Watchdog;

/// One replica.
pub struct Replica {
    /// Its connection, as it was when it asked to follow.
    pub client: Client,
    /// What it told of itself, and how far it is.
    pub replica_state: Mutex<ReplicaState>,
    /// In no-loss mode: the term and the life that its acknowledgements count for.
    pub credentials: Option<Credentials>,
    /// The journal on its way to it.
    pub outlet: Outlet,
    /// It acknowledged something since its snapshot was sent.
    pub acknowledged: AtomicBool,
    /// Since when it has taken each write at once, and acknowledged it soon.
    pub(super) keeping_up: Watchdog,
    /// It has caught up after its sync, or has stopped gaining ground. Until then, no writer waits for it.
    pub(super) is_past_sync: AtomicBool,
    /// The least lag at any of its acknowledgements.
    least_lag: AtomicU64,
    progress: Mutex<Progress>,
    gone: AtomicBool,
    heard: AtomicI64,
}

impl Replica {
    /// One that has just asked.
    pub fn new(client: Client, replica_state: ReplicaState) -> Replica {
        Replica {
            client,
            credentials: replica_state.member.as_deref().and_then(Credentials::parse),
            replica_state: Mutex::new(replica_state),
            outlet: Outlet::default(),
            acknowledged: AtomicBool::new(false),
            keeping_up: Watchdog::default(),
            is_past_sync: AtomicBool::new(false),
            least_lag: AtomicU64::new(u64::MAX),
            progress: Mutex::default(),
            gone: AtomicBool::new(false),
            heard: AtomicI64::new(uptime_ms().0),
        }
    }

    /// Ends the link: both of its threads notice.
    pub fn close(&self) {
        self.gone.store(true, Ordering::Release);
        self.client.connection.stream.shutdown();
    }

    /// Whether the link has ended.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Something came from it.
    pub fn note_heard(&self, now: Millis) {
        self.heard.store(now.0, Ordering::Relaxed);
    }

    /// When something came from it last.
    pub fn heard(&self) -> Millis {
        Millis(self.heard.load(Ordering::Relaxed))
    }

    /// Whether it follows the stream and does not have all of it. What was only sent may be lost when the connection
    /// ends; but one that acknowledges nothing tells no more.
    pub fn lags(&self, end: Offset) -> bool {
        let replica_state = self.replica_state.lock();
        let is_silent = !replica_state.capabilities.psync2 && replica_state.acked == Offset(0);
        let has = if is_silent { self.outlet.sent() } else { replica_state.acked };
        replica_state.stage == Stage::Online && has < end
    }

    /// It has acknowledged all but so many bytes.
    pub(super) fn note_lag(&self, lag: u64) {
        let least = self.least_lag.fetch_min(lag, Ordering::Relaxed);
        if self.outlet.keeps_up() || lag.saturating_sub(least) > BEHIND_BYTES {
            self.is_past_sync.store(true, Ordering::Relaxed);
        }
    }

    /// Whether it follows the stream, and could take over. A tool that reads the stream listens on no port.
    fn may_lead(&self) -> bool {
        let state = self.replica_state.lock();
        !self.is_gone()
            && state.stage == Stage::Online
            && state.port != 0
            && !state.capabilities.is_never_promoted
            && self.is_past_sync.load(Ordering::Relaxed)
    }

    /// Whether a new link is of the same server. Two servers behind one NAT can show the same address and port, so without node IDs
    /// this link must also have missed its acknowledgements.
    fn is_superseded_by(&self, new: &Replica) -> bool {
        const SILENT_MS: i64 = 2000;
        let name = |replica: &Replica| {
            let state = replica.replica_state.lock();
            (state.node, replica.host(&state), state.port, state.stage)
        };
        let ((node, host, port, stage), (new_node, new_host, new_port, _)) =
            (name(self), name(new));
        match node.zip(new_node) {
            Some((old, new)) => old == new,
            None => {
                (host, port, stage) == (new_host, new_port, Stage::Online)
                    && port != 0
                    && uptime_ms().since(self.heard()) > SILENT_MS
            }
        }
    }

    /// The address under which others reach it, as far as it told.
    pub fn host(&self, replica_state: &ReplicaState) -> String {
        replica_state.address.clone().unwrap_or_else(|| {
            match self.client.connection.stream.peer() {
                larder_net::PeerAddr::Tcp(address) => address.ip().to_canonical().to_string(),
                larder_net::PeerAddr::Unix(path) => path.clone(),
            }
        })
    }
}

/// All of them. See the head of this file.
#[derive(Default)]
pub struct Replicas {
    list: RwLock<Vec<Arc<Replica>>>,
    count: AtomicUsize,
    /// The end of the journal at the last complete [`Replicas::push`].
    pushed: AtomicU64,
    /// Those that were too slow.
    pub drops: Drops,
}

impl Replicas {
    /// One more. A link that the same server has left behind after a silent break is ended.
    pub fn add(&self, replica: Arc<Replica>) {
        self.all().iter().filter(|old| old.is_superseded_by(&replica)).for_each(|old| old.close());
        let mut list = self.list.write();
        list.push(replica);
        self.count.store(list.len(), Ordering::Release);
    }

    /// One less; false if it was not there any more.
    pub fn remove(&self, replica: &Arc<Replica>) -> bool {
        let mut list = self.list.write();
        let before = list.len();
        list.retain(|other| !Arc::ptr_eq(other, replica));
        self.count.store(list.len(), Ordering::Release);
        list.len() < before
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All, in the order in which they came.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.list.read().clone()
    }

    /// Writes the journal to the replicas that keep up, and adds the bytes to `counter`.
    pub(super) fn push(&self, journal: &Journal, counter: &AtomicU64) {
        let end = journal.end();
        if self.pushed.load(Ordering::Acquire) >= end.0 {
            return;
        }
        let list = self.list.read();
        // Workers that began with the free sockets send to several replicas at once, instead of queueing for the first.
        for may_wait in [false, true] {
            for replica in list.iter().filter(|it| may_wait || !it.outlet.is_busy()) {
                let stream = &replica.client.connection.stream;
                let pushed = replica.outlet.push_up_to(end, journal, stream, counter);
                if pushed.is_some_and(|it| it != Pushed::All) {
                    // The replica's thread sends the rest, or ends the link.
                    journal.ring();
                }
            }
        }
        self.pushed.fetch_max(end.0, Ordering::AcqRel);
    }

    /// Up to where all replicas that keep up were given the journal.
    #[inline]
    pub fn pushed(&self) -> Offset {
        Offset(if self.is_empty() { u64::MAX } else { self.pushed.load(Ordering::Acquire) })
    }

    /// The journal starts again, so its earlier offsets mean nothing. Only in the exclusive section.
    pub fn forget_pushed(&self) {
        self.pushed.store(0, Ordering::Release);
    }

    /// How the replicas that may lead are doing.
    pub(super) fn standings(&self, journal: &Journal, now: Millis) -> Vec<Standing> {
        let observe = |replica: &Arc<Replica>| {
            let sent = replica.outlet.sent();
            let lag = if replica.outlet.keeps_up() { 0 } else { journal.end().since(sent) };
            replica.progress.lock().observe(sent, lag, now)
        };
        self.all().iter().filter(|replica| replica.may_lead()).map(observe).collect()
    }

    /// Whether any of them may lead.
    pub fn has_successor(&self) -> bool {
        self.list.read().iter().any(|replica| replica.may_lead())
    }

    /// The most that the socket of a replica that keeps up has taken.
    pub fn furthest_sent(&self) -> Offset {
        let list = self.list.read();
        let outlets = list.iter().map(|replica| &replica.outlet).filter(|outlet| outlet.keeps_up());
        outlets.map(Outlet::sent).max().unwrap_or(Offset(0))
    }

    /// When something last came from any of them.
    pub fn last_heard(&self) -> Option<Millis> {
        self.list.read().iter().filter(|it| !it.is_gone()).map(|it| it.heard()).max()
    }

    /// Ends all links: they are to ask anew.
    pub fn close_all(&self) {
        self.all().iter().for_each(|replica| replica.close());
    }

    /// Ends the links of those who do not follow yet: a copy that nobody takes any more is given up.
    pub fn close_copied(&self) {
        let all = self.all();
        let copied =
            all.iter().filter(|replica| replica.replica_state.lock().stage != Stage::Online);
        copied.for_each(|replica| replica.close());
    }

    fn count(&self, wanted: impl Fn(&ReplicaState) -> bool) -> usize {
        let all = self.all();
        let chosen = all.iter().filter(|replica| {
            let replica_state = replica.replica_state.lock();
            !replica.is_gone() && replica_state.stage == Stage::Online && wanted(&replica_state)
        });
        chosen.count()
    }

    /// How many have acknowledged within so many seconds.
    pub fn near(&self, seconds: u32, now: Millis) -> usize {
        if self.is_empty() {
            return 0;
        }
        self.count(|replica_state| replica_state.lag_s(now) <= i64::from(seconds))
    }

    /// How many have applied everything up to here.
    pub fn have(&self, offset: Offset) -> usize {
        self.count(|replica_state| replica_state.acked >= offset)
    }

    /// How many have everything up to here on their disks.
    pub fn have_on_disk(&self, offset: Offset) -> usize {
        self.count(|replica_state| replica_state.durable.is_some_and(|durable| durable >= offset))
    }

    /// Whether some replicas follow the stream, and none of those has lagged lately.
    pub fn all_keep_up(&self) -> bool {
        const STEADY_MS: i64 = 500;
        let mut online = self.all();
        online.retain(|it| it.replica_state.lock().stage == Stage::Online);
        !online.is_empty()
            && online
                .iter()
                .all(|it| it.outlet.keeps_up() && it.keeping_up.lasts(STEADY_MS).is_some())
    }

    /// Whether some follow the stream and do not have all of it.
    pub fn some_lag(&self, end: Offset) -> bool {
        self.all().iter().any(|replica| !replica.is_gone() && replica.lags(end))
    }
}
