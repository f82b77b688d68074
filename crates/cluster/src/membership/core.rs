//! The state machine: its state, its entry points, and the order in which its actions leave.

use larder_base::time::Millis;
use larder_base::{DatabaseSet, Rng};

use super::action::{Action, CommandError, LogLevel};
use super::detection::Detection;
use super::detection::links::Links;
use super::election::Elections;
use super::event::{Command, DataReport, Event};
use super::joining::Joining;
use super::keepers::state::Keepers;
use super::members::Members;
use super::output::Output;
use super::restart::Restart;
use super::settings::Settings;
use super::slots::Slots;
use super::stats::Stats;
use crate::bus::Address;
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
    /// The unsharded databases, which the core only records in nodes.conf.
    pub(super) unsharded: DatabaseSet,
    /// The state of the forwarding port, which the core only announces.
    pub(super) intake: crate::routing::Intake,
    /// The base and the last of the numbers of this node's published messages, if it gives them any.
    pub(super) message_count: Option<(u64, u64)>,
    pub(super) stats: Stats,
    pub(super) output: Output,
    pub(super) ticks: u64,
    pub(super) last_tick: Millis,
    /// The last tick has stood for several regular ones.
    pub(super) has_rested: bool,
    /// Node timeout and time between pings by which the turns of the nodes are reckoned.
    pub(super) turns_by: (i64, i64),

    // Each subject changes its own state. The others can only call its methods.
    pub(super) detection: Detection,
    pub(super) election: Elections,
    pub(super) restart: Restart,
    pub(super) slots: Slots,
    pub(super) joining: Joining,
    pub(super) keepers: Keepers,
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
            unsharded: DatabaseSet::EMPTY,
            intake: Default::default(),
            message_count: None,
            stats: Stats::default(),
            output: Output::default(),
            ticks: 0,
            last_tick: now,
            has_rested: false,
            turns_by: (0, 0),
            detection: Detection::new(now),
            election: Elections::new(is_loading),
            restart: Restart::new(now, is_loading),
            slots: Slots::default(),
            joining: Joining::new(start.nonce_key),
            keepers: Keepers::new(my_id, now),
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
        core.slots.set_presumed(is_alone && core.members.me.owns_slots());
        core.election.set_was_primary(core.members.me.owns_slots());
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
            Event::WakeReplicas => self.wake_replicas(),
            Event::Data(report) => self.data_reported(report),
            Event::Source(source) => self.source_reached(source),
            Event::Shutdown(step) => self.shutdown_step(step),
            Event::Publish { channel, message, sharded, number } => {
                self.publish(&channel, &message, sharded, number);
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
            Event::Report(report) => self.keepers.take_report(self.now, &report),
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
        self.next_step_before(self.last_tick.saturating_add(super::TICK_MS.cast_signed()))
    }

    /// The time of the next tick, unless a step is due earlier.
    pub(super) fn next_step_before(&self, tick: Millis) -> Millis {
        let election = self.election.next_step();
        let next = [election, self.next_suspicion(), self.keepers.agent().next_step()]
            .into_iter()
            .flatten()
            .fold(tick, Millis::min);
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
