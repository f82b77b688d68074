//! The simulated cluster, and the steps of its time.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::Rng;

use super::audit::Audit;
use super::journal::{Write, slot_of};
use super::machine::{Machine, Process, random_id};
use super::network::{Network, host};
use super::setup::{Mode, Setup};
use crate::membership::{Command, Core, DataReport, Event, Start};
use crate::node_id::NodeId;
use crate::replication::{Era, Position, ReplicationHistory};

pub const STEP_MS: i64 = 10;
/// The time between two batches of an AOF.
const BATCH_MS: i64 = 100;

pub struct World {
    pub now: i64,
    pub rng: Rng,
    pub setup: Setup,
    pub machines: Vec<Machine>,
    pub network: Network,
    /// Pairs in which the first machine cannot call the second, and pairs in which its packets do not arrive.
    pub cuts: BTreeSet<(usize, usize)>,
    pub drops: BTreeSet<(usize, usize)>,
    pub writes: Vec<Write>,
    /// The events for a replica's core that records carry, by the number of the record.
    pub stream_events: BTreeMap<usize, Event>,
    pub audit: Audit,
    /// The cores' replies to commands by their tickets, and the last ticket.
    pub replies: BTreeMap<u64, Result<String, String>>,
    last_ticket: u64,
    pub print: bool,
}

impl World {
    /// Forms a cluster as `larder cluster apply` does.
    pub fn new(mode: Mode, seed: u64, print: bool) -> Result<World, String> {
        World::in_mode(mode, seed, print, |setup| setup)
    }

    /// A cluster with keepers, with changes to the set-up that the seed has drawn.
    pub fn adjusted(
        seed: u64,
        print: bool,
        adjust: impl FnOnce(Setup) -> Setup,
    ) -> Result<World, String> {
        World::in_mode(Mode::Keepers, seed, print, adjust)
    }

    pub fn in_mode(
        mode: Mode,
        seed: u64,
        print: bool,
        adjust: impl FnOnce(Setup) -> Setup,
    ) -> Result<World, String> {
        let mut rng = Rng::new(seed);
        let setup = adjust(Setup::draw(&mut rng, mode));
        let (shards, members) = (setup.shards, setup.shards * setup.copies);
        let mut world = World {
            now: 0,
            rng,
            audit: Audit::new(shards),
            machines: Vec::new(),
            network: Network::default(),
            cuts: BTreeSet::new(),
            drops: BTreeSet::new(),
            writes: vec![Write::default()],
            stream_events: BTreeMap::new(),
            replies: BTreeMap::new(),
            last_ticket: 0,
            print,
            setup,
        };
        world.log(0, &format!("{:?}", world.setup));
        for machine in 0..members + usize::from(world.setup.has_witness) {
            world.add_machine((machine < members).then_some(machine % shards));
            world.load(machine);
            world.order(machine, Command::SetConfigEpoch(i64::try_from(machine + 1).unwrap()))?;
        }
        for machine in 1..world.machines.len() {
            world.order(0, Command::Meet { host: host(machine), port: 7000, bus_port: None })?;
        }
        world.run_until("the nodes meet", 60_000, World::check_members)?;
        for shard in 0..shards {
            let last = if shard + 1 == shards { 16_383 } else { slot_of(shard + 1).get() - 1 };
            world.order(shard, Command::AddSlots(vec![(slot_of(shard).get(), last)]))?;
        }
        for machine in shards..members {
            world.order(machine, Command::Replicate(world.id_of(machine % shards).to_string()))?;
        }
        if mode != Mode::Votes {
            world.insist(0, &Command::Keepers(true))?;
        }
        if mode == Mode::NoLoss {
            world.insist(0, &Command::NoLoss(true))?;
        }
        world.await_healing()?;
        // Without keepers nothing has synced the slots so far, and the faults begin sooner than a kernel would write them back.
        for machine in (0..members).filter(|_| mode == Mode::Votes) {
            world.order(machine, Command::SaveConfig)?;
        }
        Ok(world)
    }

    /// Adds a machine that has no files and is not running.
    pub fn add_machine(&mut self, shard: Option<usize>) -> usize {
        let rate = 955 + self.rng.below(90).cast_signed();
        self.machines.push(Machine::new(&self.setup, self.machines.len(), shard, rate));
        self.audit.add_machine();
        self.machines.len() - 1
    }

    pub fn process(&self, machine: usize) -> &Process {
        self.machines[machine].process.as_ref().expect("the node runs")
    }

    pub fn process_mut(&mut self, machine: usize) -> &mut Process {
        self.machines[machine].process.as_mut().expect("the node runs")
    }

    pub fn id_of(&self, machine: usize) -> NodeId {
        self.process(machine).core.my_id()
    }

    /// The machines that belong to the cluster.
    pub fn members(&self) -> impl Iterator<Item = usize> + Clone {
        (0..self.machines.len()).filter(|machine| !self.machines[*machine].is_removed)
    }

    pub fn log(&self, machine: usize, line: &str) {
        if self.print {
            println!("{:>7} ms  {machine}  {line}", self.now);
        }
    }

    /// Shows what each node knows, after a run has failed.
    pub fn log_nodes(&self) {
        for (number, machine) in self.machines.iter().enumerate() {
            let Some(Process { core, table, follows, last, .. }) = machine.process.as_deref()
            else {
                continue;
            };
            let (state, sync, source) = (table.state, core.sync_state(), core.check_source());
            let conf = core.render_nodes_conf();
            self.log(
                number,
                &format!("{state:?}, follows {follows:?}: {sync:?}, {source:?}, {last:?}\n{conf}"),
            );
        }
    }

    /// Starts a process, unless there is one.
    pub fn start(&mut self, machine: usize) {
        let this = &mut self.machines[machine];
        this.has_power = true;
        if this.process.is_none() {
            let load_ms = if this.files.aof.is_some() { self.setup.load_ms } else { 0 };
            let has_begun = this.loads_until.is_some();
            this.loads_until.get_or_insert(self.now + load_ms);
            if self.setup.votes_while_loading && !has_begun && !this.hangs() {
                self.begin_voting(machine);
            }
        }
    }

    fn begin_voting(&mut self, machine: usize) {
        let (history, seed) = (random_id(&mut self.rng), self.rng.next_u64());
        let this = &mut self.machines[machine];
        let (data, clock) = (DataReport::while_loading(false), this.clock(self.now));
        let nonce_key = std::array::from_fn(|at| seed.to_be_bytes()[at % 8]);
        let start = Start { nodes_conf: this.files.nodes_conf.clone(), data, seed, nonce_key };
        let core = Core::while_loading(this.settings.clone(), start, clock);
        this.process =
            core.map(|it| Box::new(Process::new(it, ReplicationHistory::new(history), None)));
    }

    /// Runs the bus of a process that is loading its files.
    fn vote(&mut self, machine: usize) {
        self.run_bus(machine);
        let this = &mut self.machines[machine];
        this.write_files(self.now, false);
        if this.process.as_ref().is_some_and(|it| it.core.has_stopped_voting()) {
            self.stop_voting(machine);
        }
    }

    fn stop_voting(&mut self, machine: usize) {
        if self.machines[machine].process.take().is_some() {
            self.network.end_process(machine, true, self.now);
        }
    }

    /// A process has loaded its files. It learns its role only now, so it has already left the loaded history.
    fn load(&mut self, machine: usize) {
        self.stop_voting(machine);
        let (fresh, seed) = (random_id(&mut self.rng), self.rng.next_u64());
        let this = &mut self.machines[machine];
        let (aof, mut history) = (this.files.aof, ReplicationHistory::new(fresh));
        let last = aof.map(|aof| aof.last).unwrap_or_default();
        if let Some(aof) = aof {
            history.replace(aof.history);
            history.promote(Era::inherit(aof.history, fresh), last.offset());
        }
        let data = DataReport {
            slots_with_keys: last.slots_with_keys(),
            offset: last.offset().0,
            history: Some(history.id),
            ancestors: history.ancestors(),
            loaded: aof.map(|aof| Position { id: aof.history, offset: last.offset() }),
            has_aof: this.has_aof,
            syncs: this.syncs,
            has_stale_files: !this.files.has_marker,
            ..DataReport::default()
        };
        let nonce_key = std::array::from_fn(|at| seed.to_be_bytes()[at % 8]);
        let start = Start { nodes_conf: this.files.nodes_conf.clone(), data, seed, nonce_key };
        let clock = this.clock(self.now);
        let core =
            Core::new(this.settings.clone(), start, clock).expect("it wrote this file itself");
        let mut process = Process::new(core, history, aof);
        process.fence(clock);
        (this.process, this.loads_until) = (Some(Box::new(process)), None);
        this.life += 1;
        self.log(machine, &format!("has loaded {aof:?}"));
        self.run_bus(machine);
    }

    /// Ends a process. Without power, its machine closes no connection and loses what was not synced.
    pub fn stop(&mut self, machine: usize, has_power: bool) {
        self.end_streams_of(machine, has_power);
        self.network.end_process(machine, has_power, self.now);
        let this = &mut self.machines[machine];
        (this.process, this.loads_until, this.is_frozen) = (None, None, false);
        if !has_power {
            (this.has_power, this.files) = (false, this.synced.clone());
        }
        // Its AOF was failing, so after the restart it cannot tell how much the file lacks.
        self.audit.members[machine].may_lead &= this.disk_fault.is_none() || this.files.has_marker;
        // Only keepers can vouch for a replica that has restarted.
        self.audit.members[machine].may_lead &= self.setup.mode != Mode::Votes;
    }

    /// Gives the core an event as a thread other than the bus does, together with the state of the data.
    pub fn tell(&mut self, machine: usize, event: Option<Event>) {
        let is_tick = matches!(event, Some(Event::Tick));
        let progress = is_tick.then(|| self.ledger_report(machine)).flatten();
        let this = &mut self.machines[machine];
        let (report, clock) = (this.report(self.now), this.clock(self.now));
        if let Some(process) = &mut this.process {
            process.core.handle(clock, Event::Data(report));
            progress.into_iter().chain(event).for_each(|event| process.core.handle(clock, event));
        }
    }

    /// An operator sends a command without waiting for its reply. Returns its ticket.
    pub fn command(&mut self, machine: usize, command: Command) -> u64 {
        self.log(machine, &format!("gets {command:?}"));
        self.submit(machine, command)
    }

    /// The same for any sender.
    pub fn submit(&mut self, machine: usize, command: Command) -> u64 {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let progress = self.ledger_report(machine);
        let this = &mut self.machines[machine];
        let report = this.report(self.now);
        if let Some(process) = this.process.as_mut().filter(|_| this.loads_until.is_none()) {
            process.inbox.push_back(Event::Data(report));
            process.inbox.extend(progress);
            process.inbox.push_back(Event::Command { ticket, command });
        }
        ticket
    }

    /// Sends a command that must succeed.
    pub fn order(&mut self, machine: usize, command: Command) -> Result<(), String> {
        self.ask(machine, command)?.map(drop)
    }

    fn ask(&mut self, machine: usize, command: Command) -> Result<Result<String, String>, String> {
        let ticket = self.command(machine, command);
        let is_answered = |world: &World| world.replies.get(&ticket).map(drop).ok_or(String::new());
        self.run_until("a command is answered", 60_000, is_answered)?;
        Ok(self.replies.remove(&ticket).expect("it is answered"))
    }

    /// Repeats a command until it succeeds, as the tools do.
    pub fn insist(&mut self, machine: usize, command: &Command) -> Result<(), String> {
        let end = self.now + 10 * self.setup.timeout + 10_000;
        loop {
            match self.ask(machine, command.clone())? {
                Err(_) if self.now < end => self.run(300)?,
                reply => return reply.map(drop),
            }
        }
    }

    pub fn run(&mut self, ms: i64) -> Result<(), String> {
        (0..ms / STEP_MS).try_for_each(|_| self.step())
    }

    /// Runs until a condition holds, which must be within so many milliseconds.
    pub fn run_until(
        &mut self,
        what: &str,
        ms: i64,
        check: impl Fn(&World) -> Result<(), String>,
    ) -> Result<(), String> {
        let end = self.now + ms;
        loop {
            match check(self) {
                Ok(()) => return Ok(()),
                Err(why) if self.now >= end => return Err(format!("waiting until {what}: {why}")),
                Err(_) => self.run(5 * STEP_MS)?,
            }
        }
    }

    pub fn step(&mut self) -> Result<(), String> {
        self.now += STEP_MS;
        self.carry_packets();
        let (count, first) = (self.machines.len(), self.rng.below_usize(self.machines.len()));
        for machine in (first..count).chain(0..first) {
            let this = &self.machines[machine];
            if this.loads_until.is_some_and(|end| end <= self.now)
                && !this.is_frozen
                && !this.hangs()
            {
                self.load(machine);
            }
            let this = &self.machines[machine];
            if this.running().is_none() {
                if this.process.is_some() && !this.is_frozen {
                    self.vote(machine);
                }
                continue;
            }
            // A worker may run before the bus thread of a process that has just been resumed.
            self.serve_clients(machine)?;
            self.replicate(machine)?;
            self.pass_gate(machine)?;
            self.advance_moves(machine);
            self.run_bus(machine);
            self.machines[machine].write_files(self.now, self.now % BATCH_MS == 0);
        }
        self.check_step()
    }

    /// Whether the copy that ends with `last` has a write.
    pub fn contains(&self, mut last: Write, write: Write) -> bool {
        while last.depth > write.depth {
            last = self.writes[last.parent];
        }
        last.number == write.number
    }
}
