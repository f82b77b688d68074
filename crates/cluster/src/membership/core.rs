//! The state machine: its state, its entry points, and the order in which its actions leave.

use std::collections::BTreeMap;

use larder_base::time::Millis;
use larder_base::{Rng, Slot};

use super::action::{Action, CommandError, LogLevel};
use super::detection::availability::Availability;
use super::detection::debug_faults::Faults;
use super::detection::links::Links;
use super::election::manual_failover::{Handover, ManualFailover};
use super::election::voting::{Abstention, Election};
use super::event::{Command, DataReport, Event, LinkId};
use super::joining::state::Upkeep;
use super::keepers::state::{Keeping, Loading, Revival};
use super::members::Members;
use super::node::NodeKey;
use super::output::Output;
use super::restart::sync_check::{Following, Lag};
use super::settings::Settings;
use super::slots::departed::Departed;
use super::slots::import_state::Import;
use super::stats::Stats;
use crate::SlotSet;
use crate::bus::{Address, Decoded};
use crate::node_id::NodeId;
use crate::nodes_conf::{ConfError, NodesConf};
use crate::timers::Timers;

/// What a node begins with.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// Text of nodes.conf, if there is one.
    pub nodes_conf: Option<String>,
    /// State of the data plane after all data was loaded.
    pub data: DataReport,
    /// Random bits. All choices of the core follow from them.
    pub seed: u64,
    /// Further random bits for nonces. Messages reveal `seed`, so it cannot serve for those.
    pub nonce_key: [u8; 32],
}

/// Slots that a node took for its own since it started alone with keys of them. It may be a replica that has lost its nodes.conf.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Presumed {
    /// Since when it serves some that another node claims without an epoch, too.
    pub contested: Option<Millis>,
}

/// What `disk` remembers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disk {
    /// When a fault was last reported.
    pub faulty_at: Option<Millis>,
    /// For how many ticks in a row a fault has been reported.
    pub faulty_ticks: u32,
    /// When this primary asked a replica to take over because of it.
    pub asked_at: Option<Millis>,
}

/// What has arrived while nodes.conf was being saved: see `during_save`.
#[derive(Clone, Debug, Default)]
pub(super) struct Deferred {
    pub events: Vec<Event>,
    pub messages: Vec<(LinkId, Decoded)>,
    /// The size of the messages, including those that were dropped.
    pub bytes: usize,
    /// They are being processed, after later pings have been answered.
    pub is_replaying: bool,
}

/// A node's part in the cluster. See [the module](super) for how to drive it.
#[derive(Clone, Debug)]
pub struct Core {
    pub(super) settings: Settings,
    pub(super) now: Millis,
    pub(super) rng: Rng,
    pub(super) members: Members,
    pub(super) links: Links,
    pub(super) data: DataReport,
    /// Greatest epoch seen anywhere.
    pub(super) current_epoch: u64,
    /// Epoch of the last vote given.
    pub(super) last_vote_epoch: u64,
    /// Forgotten nodes, and until when they are not added again.
    pub(super) forgotten: BTreeMap<NodeId, Millis>,
    /// Slots on their way here that their source has given up while nobody claims them, and since when.
    pub(super) abandoned: BTreeMap<Slot, Millis>,
    /// On a replica: importing slots that SETSLOT NODE has given to its primary.
    pub(super) promised: SlotSet,
    /// Slots that come here, or to this replica's primary, whole.
    pub(super) imports: Vec<Import>,
    /// Slots that the targets of moves may request now, by target.
    pub(super) granted: Vec<(NodeId, SlotSet)>,
    /// Slots that have left this shard, while their keys may still be here.
    pub(super) departed: Departed,
    /// The unsharded databases, which the core only records in nodes.conf.
    pub(super) unsharded: larder_base::DatabaseSet,
    /// Set if nothing but its keys says that this node owns its slots.
    pub(super) presumed: Option<Presumed>,
    pub(super) election: Option<Election>,
    /// Elections that were lost in a row.
    pub(super) lost_elections: u32,
    /// With keepers: since when this replica wants to replace its primary.
    pub(super) candidate_since: Option<Millis>,
    /// Why this replica does not stand for election, and when that was logged.
    pub(super) abstained: Option<(Abstention, Millis)>,
    pub(super) manual: ManualFailover,
    /// The server is shutting down or loading, and so takes no role.
    pub(super) ending: bool,
    pub(super) handover: Option<Handover>,
    pub(super) following: Following,
    pub(super) lag: Lag,
    pub(super) availability: Availability,
    pub(super) stats: Stats,
    pub(super) faults: Faults,
    pub(super) output: Output,
    pub(super) ticks: u64,
    pub(super) last_tick: Millis,
    /// Node timeout and time between pings by which the turns of the nodes are reckoned.
    pub(super) turns_by: (i64, i64),
    /// Nodes are suspected that the others were not told of.
    pub(super) untold_suspicions: bool,
    /// When they were last told of any.
    pub(super) told_suspicions: Option<Millis>,
    /// Primaries without replicas, and since when.
    pub(super) orphans: BTreeMap<NodeKey, Millis>,
    pub(super) upkeep: Upkeep,
    pub(super) keeping: Keeping,
    pub(super) disk: Disk,
    pub(super) deferred: Deferred,
    pub(super) revival: Revival,
    /// Set if this core only votes, while the data is being loaded.
    pub(super) loading: Option<Loading>,
}

impl Core {
    /// A node that starts now. Fails if nodes.conf is damaged; the node must not start then.
    pub fn new(settings: Settings, start: Start, now: Millis) -> Result<Core, ConfError> {
        let conf = match &start.nodes_conf {
            Some(text) => NodesConf::parse(text)?,
            None => None,
        };
        Ok(Core::begin(settings, start, conf, now, false))
    }

    pub(super) fn begin(
        settings: Settings,
        start: Start,
        conf: Option<NodesConf>,
        now: Millis,
        is_loading: bool,
    ) -> Core {
        let mut rng = Rng::new(start.seed);
        let my_id = NodeId::random(&mut rng);
        let mut core = Core {
            settings,
            now,
            rng,
            members: Members::new(my_id, now),
            links: Links::default(),
            data: start.data,
            current_epoch: 0,
            last_vote_epoch: 0,
            forgotten: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            promised: SlotSet::new(),
            imports: Vec::new(),
            granted: Vec::new(),
            departed: Departed::default(),
            unsharded: larder_base::DatabaseSet::EMPTY,
            presumed: None,
            election: None,
            lost_elections: 0,
            candidate_since: None,
            abstained: None,
            manual: ManualFailover::default(),
            ending: is_loading,
            handover: None,
            following: Following::default(),
            lag: Lag::default(),
            availability: Availability::new(now),
            stats: Stats::default(),
            faults: Faults::default(),
            output: Output::default(),
            ticks: 0,
            last_tick: now,
            turns_by: (0, 0),
            untold_suspicions: false,
            told_suspicions: None,
            orphans: BTreeMap::new(),
            upkeep: Upkeep::new(start.nonce_key),
            keeping: Keeping::new(my_id, now),
            disk: Disk::default(),
            deferred: Deferred::default(),
            revival: Revival::new(now),
            loading: is_loading.then(Loading::default),
        };
        let grant = conf.as_ref().and_then(|conf| conf.grant_ms);
        core.resume_grants(grant.map(|ms| Timers::new(ms).grant()));
        let saved = conf.as_ref().and_then(|conf| conf.roster.clone());
        match conf {
            Some(conf) => core.restore(conf),
            None => {
                let text = format!("No cluster configuration found, I'm {my_id}");
                core.log(LogLevel::Notice, text);
                core.members.me.about.shard_id = Some(NodeId::random(&mut core.rng));
                core.save_now();
            }
        }
        core.announce_settings();
        core.start_agent(saved, !start.seed);
        if core.members.me.is_primary() {
            core.inherit_imports();
        }
        core.claim_slots_of_own_keys();
        let is_alone = core.members.others().next().is_none();
        core.presumed = (is_alone && core.members.me.owns_slots()).then(Presumed::default);
        core.lag.was_primary = core.members.me.owns_slots();
        core.begin_recovery();
        core.resume_following();
        core.settle();
        core
    }

    /// Takes an event in. Execute what [`Core::poll`] returns afterwards.
    pub fn handle(&mut self, now: Millis, event: Event) {
        self.advance_clock(now);
        self.expire_manual_failover();
        match event {
            Event::Tick => self.tick(),
            // Any CONFIG SET comes here. Only a change is worth a new nodes.conf.
            Event::Configure(settings) if *settings == self.settings => {}
            Event::Configure(settings) => {
                let timeout = self.timeout();
                self.settings = *settings;
                self.keep_leases(timeout);
                self.change_grant();
                self.announce_settings();
            }
            Event::Resolved(host, addresses) => self.seed_resolved(&host, &addresses),
            Event::Connected(link) => self.link_connected(link),
            Event::Refused(link) => self.link_refused(link),
            Event::Closed(link) => self.link_closed(link),
            Event::Ended(link) => self.link_ended(link),
            Event::Overflowed(link) => {
                self.stats.links_over_limit += 1;
                self.link_closed(link);
            }
            Event::Accepted { link, peer, local } => self.link_accepted(link, peer, local),
            Event::Received { link, bytes } => {
                self.read_link(link, bytes, |core, message, _| core.receive(link, message));
            }
            Event::Saved => self.catch_up_after_save(),
            Event::Data(report) => self.data_reported(report),
            Event::Source(source) => self.source_reached(source),
            Event::Shutdown(step) => self.shutdown_step(step),
            Event::Publish { channel, message, sharded } => {
                self.publish(&channel, &message, sharded);
            }
            Event::PrimarySetSlot(number, change) => self.primary_set_slot(number, &change),
            Event::PrimaryOpenSlots(text) => self.take_open_slots(&text),
            Event::PrimaryImports(about) => self.primary_imports(about),
            Event::PrimaryEndsImport { name, complete } => self.primary_ends_import(name, complete),
            Event::PrimaryDeparted(slots) => self.slots_departed(&slots),
            Event::ImportDropped(name) => self.import_dropped(name),
            Event::AnnounceSettings { summary, is_urgent } => {
                self.announce_summary(summary, is_urgent);
            }
            Event::SendSettings { to, bytes } => self.send_settings(to, bytes),
            Event::ResetStats => self.stats = Stats::default(),
            Event::Fault(fault) => self.begin_fault(&fault),
            Event::Report(report) => self.keeping.agent.take_report(self.now, &report),
            Event::Command { ticket, command } => self.take_command(ticket, command),
        }
        self.settle();
    }

    /// Runs a command whose answer cannot wait for its actions: within a transaction, which answers as a whole. The actions
    /// follow as after any event.
    ///
    /// # Errors
    /// Why the command is refused.
    pub fn command(&mut self, now: Millis, command: Command) -> Result<String, CommandError> {
        self.advance_clock(now);
        let result = self.execute_at_once(command);
        self.settle();
        result
    }

    /// The next thing to do. Drain it after every event.
    pub fn poll(&mut self) -> Option<Action> {
        self.output.ready.pop_front()
    }

    /// When to send the next [`Event::Tick`], if nothing else comes before.
    #[must_use]
    pub fn next_tick(&self) -> Millis {
        let regular = self.last_tick.saturating_add(super::TICK_MS.cast_signed());
        let election = self.election.as_ref().map(|election| election.next_step);
        let next = [election, self.next_suspicion(), self.keeping.agent.next_step()]
            .into_iter()
            .flatten()
            .fold(regular, Millis::min);
        // Never in the past, so that a driver cannot spin.
        next.max(self.now.saturating_add(1))
    }

    /// Id of this node.
    #[must_use]
    pub const fn my_id(&self) -> NodeId {
        self.members.me.id
    }

    /// Epoch of this node's slots; 0 on a replica.
    #[must_use]
    pub const fn config_epoch(&self) -> u64 {
        self.members.me.config_epoch
    }

    fn advance_clock(&mut self, now: Millis) {
        let before = self.now;
        self.now = before.max(now);
        self.notice_standstill(before);
    }

    fn data_reported(&mut self, mut report: DataReport) {
        // The link to the last primary says nothing of the present one.
        let wanted = self.output.follows.as_ref().map(|(_, host, port)| (host.as_str(), *port));
        let source = report.source.as_ref().map(|(host, port)| (host.as_str(), *port));
        report.primary_link_up &= source == wanted;
        if let Some(unsharded) = report.unsharded.filter(|it| *it != self.unsharded) {
            self.unsharded = unsharded;
            self.save_now();
        }
        let before = std::mem::replace(&mut self.data, report);
        self.history_reported(&before);
        self.replication_reported(&before);
        self.manual_failover_reported();
    }

    pub(super) fn push(&mut self, action: Action) {
        self.output.pending.push(action);
    }

    pub(super) fn log(&mut self, level: LogLevel, text: String) {
        self.push(Action::Log(level, text));
    }

    /// The node timeout as a span of time.
    pub(super) fn timeout(&self) -> i64 {
        self.timers().timeout()
    }

    pub(super) fn timers(&self) -> Timers {
        Timers::new(self.settings.node_timeout_ms)
    }

    /// Milliseconds since `then`.
    pub(super) fn since(&self, then: Millis) -> i64 {
        self.now.since(then)
    }

    /// Takes over what the options say of this node.
    fn announce_settings(&mut self) {
        let settings = &self.settings;
        let me = &mut self.members.me;
        (me.port, me.other_port) = if settings.tls_cluster {
            (settings.tls_port, settings.port)
        } else {
            (settings.port, settings.tls_port)
        };
        me.bus_port = settings.bus_port;
        if let Some(host) = Address::new(&settings.announce_ip).filter(|host| !host.is_empty()) {
            me.host = host;
        }
        me.about.hostname.clone_from(&settings.announce_hostname);
        me.about.nodename.clone_from(&settings.announce_nodename);
        me.about.client_ipv4.clone_from(&settings.announce_client_ipv4);
        me.about.client_ipv6.clone_from(&settings.announce_client_ipv6);
        me.about.client_port = settings.announce_client_port;
        me.about.client_tls_port = settings.announce_client_tls_port;
        me.about.zone.clone_from(&settings.zone);
        me.about.machine.clone_from(&settings.machine);
        me.no_failover = settings.replica_no_failover;
        // Clients may be told of all of them in another way now.
        self.members.others_mut().for_each(drop);
        self.topology_changed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_options_have_nodes_conf_written() {
        let mut core = Core::new(Settings::default(), Start::default(), Millis(0)).unwrap();
        let mut writes = |now: i64, zone: &str| {
            let settings = Settings { zone: zone.to_owned(), ..Settings::default() };
            core.handle(Millis(now), Event::Configure(Box::new(settings)));
            let actions = std::iter::from_fn(|| core.poll());
            actions.filter(|action| matches!(action, Action::Persist { .. })).count()
        };
        writes(60_000, "");
        assert_eq!([writes(120_000, ""), writes(180_000, "east")], [0, 1]);
    }
}
