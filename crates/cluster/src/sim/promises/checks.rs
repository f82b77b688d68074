//! The promises, judged by what has really happened and not by what the nodes believe.

use super::audit::Shard;
use super::journal::{Write, slot_of};
use super::setup::Mode;
use super::world::World;
use crate::membership::Persistence;
use crate::node_id::NodeId;
use crate::replication::SyncState;
use crate::routing::{ClusterState, Role};

/// Promise 2: a primary serves within so many node timeouts after the last fault, plus the time for loads, syncs and saves.
const HEALING_TIMEOUTS: i64 = 8;
/// A decision that is fought over takes at most so many saves.
const SAVES_MAX: i64 = 20;
/// A replica has been in sync for long enough that its files and the keepers' lists say so.
const SETTLED_MS: i64 = 2500;

impl World {
    /// The node that acknowledges a shard's writes now.
    pub fn primary_of(&self, shard: usize) -> Option<usize> {
        (0..self.machines.len()).find(|it| self.machines[*it].acknowledges(shard, self.now))
    }

    pub fn healing_ms(&self) -> i64 {
        let setup = &self.setup;
        let saves = SAVES_MAX * self.audit.fsync_ms_max.max(setup.fsync_ms);
        // The pause of a planned failover that has failed comes first.
        HEALING_TIMEOUTS * setup.timeout
            + saves
            + setup.load_ms
            + setup.full_sync_ms
            + setup.rewrite_ms
            + 6000
    }

    /// Promises 1 and 3, for a write that a node has just acknowledged.
    pub fn check_write(&mut self, machine: usize, write: Write) -> Result<(), String> {
        let term = self.machines[machine].process.as_ref().expect("it serves").core.config_epoch();
        let (before, parent) = (self.audit.shards[write.shard].clone(), self.writes[write.parent]);
        if self.machines[machine].is_removed {
            return Err(format!("the removed node {machine} has acknowledged a write"));
        }
        if !self.audit.may_split && !self.audit.has_forgotten_vote && term < before.term {
            return Err(format!(
                "node {machine} has written after its successor {}",
                before.primary
            ));
        }
        if parent != before.last && !self.audit.has_consent && !self.audit.may_split {
            self.check_loss(machine, parent, &before)?;
        }
        // A successor that is killed before a replica has reached it is a second fault.
        self.audit.is_lossless &= machine == before.primary;
        let safe = if parent == before.last || self.contains(parent, before.safe) {
            before.safe
        } else {
            Write::default()
        };
        self.audit.shards[write.shard] = Shard { last: write, primary: machine, term, safe };
        for member in self
            .members()
            .filter(|it| self.machines[*it].shard == Some(write.shard))
            .collect::<Vec<_>>()
        {
            let since = self.audit.members[member].in_sync_since;
            let settled = SETTLED_MS + 2 * self.audit.fsync_ms_max;
            self.audit.members[member].may_lead = since.is_some_and(|at| self.now - at >= settled);
        }
        Ok(())
    }

    /// A node goes on from a copy that lacks acknowledged writes.
    fn check_loss(&self, winner: usize, copy: Write, before: &Shard) -> Result<(), String> {
        let lost = before.last.depth.saturating_sub(copy.depth);
        self.log(winner, &format!("goes on without {lost} writes"));
        if self.audit.is_lossless {
            return Err(format!(
                "node {winner} lacks {lost} writes, which these faults must not lose"
            ));
        }
        if self.setup.persistence != Persistence::Aof {
            return self.check_best_copy(winner, copy, before);
        }
        // Nothing tells a node that its files are an old image, as long as no better copy is present.
        if !self.contains(copy, before.safe) && !self.audit.members[winner].has_old_files {
            return Err(format!("node {winner} lacks writes that all members had on their disks"));
        }
        // Without keepers, a former primary that has not synced with its successor cannot show that its copy is better.
        if self.setup.mode == Mode::Votes && self.audit.members[winner].has_old_files {
            return Ok(());
        }
        self.check_best_copy(winner, copy, before)
    }

    fn check_best_copy(&self, winner: usize, copy: Write, before: &Shard) -> Result<(), String> {
        let began = self.now - 2 * self.setup.timeout - 8 * self.audit.fsync_ms_max;
        let is_better = |other: &usize| {
            let is_present = self.audit.members[*other].healthy_since.is_some_and(|at| at < began)
                && self.can_call(winner, *other);
            self.machines[*other].process.as_ref().is_some_and(|theirs| {
                is_present
                    && theirs.last.depth > copy.depth
                    && self.contains(before.last, theirs.last)
                    && self.contains(theirs.last, copy)
                    && self.first_after(theirs.last, copy).at < began
            })
        };
        match self.members().filter(|it| *it != before.primary).find(is_better) {
            Some(other) => {
                Err(format!("node {winner} has won, although {other} had a better copy"))
            }
            None => Ok(()),
        }
    }

    fn first_after(&self, mut last: Write, copy: Write) -> Write {
        while last.depth > copy.depth + 1 {
            last = self.writes[last.parent];
        }
        last
    }

    /// Promise 3: a replica is about to replace its data with a snapshot.
    pub fn check_full_sync(&mut self, replica: usize, snapshot: Write) -> Result<(), String> {
        let process = self.machines[replica].process.as_ref().expect("it runs");
        let (loses, keeps) =
            (!self.contains(snapshot, process.last), process.core.may_hold_lost_writes());
        if keeps {
            self.log(replica, &format!("sets its AOF aside, which has lost writes: {loses}"));
        }
        // Without keepers, flags stand in for the comparison. In no-loss mode, such writes were never acknowledged.
        match loses && !keeps && self.setup.mode == Mode::Keepers {
            true => Err(format!("node {replica} gives up writes without setting its AOF aside")),
            false => Ok(()),
        }
    }

    fn is_healthy(&self, machine: usize) -> bool {
        let this = &self.machines[machine];
        let is_cut = self.cuts.iter().chain(&self.drops).any(|(from, _)| *from == machine);
        this.running().is_some()
            && !this.hangs()
            && !this.lags
            && !is_cut
            && !this.is_removed
            && this.stuck_since.is_none()
    }

    pub fn check_step(&mut self) -> Result<(), String> {
        if let Some(why) = self.audit.failure.take() {
            return Err(why);
        }
        for machine in 0..self.machines.len() {
            self.observe_roster(machine)?;
        }
        self.check_no_loss()?;
        for shard in (0..self.setup.shards).filter(|_| self.setup.mode != Mode::NoLoss) {
            let serving = self.machines.iter().filter(|it| it.acknowledges(shard, self.now));
            if serving.count() > 1 && !self.audit.may_split && !self.audit.has_forgotten_vote {
                return Err(format!("two primaries acknowledge writes to shard {shard}"));
            }
        }
        for machine in 0..self.machines.len() {
            self.observe(machine)?;
        }
        (0..self.setup.shards).try_for_each(|shard| self.check_service(shard))
    }

    /// Keeps a machine's record, and checks promise 4: a primary without its lease does not call itself healthy for long.
    fn observe(&mut self, machine: usize) -> Result<(), String> {
        let (is_healthy, now, this) = (self.is_healthy(machine), self.now, &self.machines[machine]);
        let last = this.shard.map(|shard| self.audit.shards[shard].last).unwrap_or_default();
        let is_in_sync = this.running().is_some_and(|it| {
            let has_all = it.follows.is_none() && it.last == last
                || it.is_linked() && last.at - it.last.at < 300;
            has_all && it.save.is_none() && now >= it.rewrites_until && this.disk_fault.is_none()
        });
        // The server's probes and CLUSTER INFO see such a worker by themselves, even while the bus waits for it.
        let is_stuck = this.stuck_since.is_some_and(|since| now - since >= this.timers().timeout());
        let pretends = this.running().is_some_and(|it| {
            it.core.has_keepers()
                && !is_stuck
                && !this.misses_rosters
                && it.save.is_none()
                && it.table.state == ClusterState::Ok
                && !it.table.own_slots.is_empty()
                && this.clock(now) >= it.deadline
                && this.clock(now) >= it.paused_until
        });
        let member = &mut self.audit.members[machine];
        member.healthy_since = is_healthy.then(|| member.healthy_since.unwrap_or(now));
        member.in_sync_since =
            (is_in_sync && is_healthy).then(|| member.in_sync_since.unwrap_or(now));
        member.ran_at = if this.process.is_some() { now } else { member.ran_at };
        member.disk_fault_at = this.disk_fault.map(|_| now).or(member.disk_fault_at);
        member.honest_at = if pretends { member.honest_at } else { now };
        // A firewall that rejects connections ends the lease early, and the next ping may be unanswered only a quarter of a timeout later.
        let is_stormy = self.setup.mode == Mode::NoLoss;
        let patience = this.timers().timeout() + if is_stormy { this.timers().ping() } else { 0 };
        match now - member.honest_at > patience + self.audit.fsync_ms_max {
            true => Err(format!("node {machine} has no lease, and says that it serves")),
            false => Ok(()),
        }
    }

    /// Promise 2, while faults last.
    fn check_service(&self, shard: usize) -> Result<(), String> {
        let since = self.audit.changed_at.max(self.audit.shards[shard].last.at);
        if self.now - since <= self.healing_ms() || self.now % 500 != 0 {
            return Ok(());
        }
        let healthy: Vec<usize> = self.members().filter(|it| self.is_healthy(*it)).collect();
        let core =
            |machine: &usize| &self.machines[*machine].process.as_ref().expect("it runs").core;
        let rosters = healthy.iter().filter_map(|it| core(it).roster_status());
        let Some(roster) = rosters.max_by_key(|roster| roster.number) else { return Ok(()) };
        // In no-loss mode a new primary must drop its predecessor, which takes three saves, before it gives up after a timeout.
        let save_ms_max = self.setup.timeout / if self.setup.mode == Mode::NoLoss { 4 } else { 1 };
        let saves_in_time = |it: &&usize| self.machines[**it].fsync_ms <= save_ms_max;
        let keepers = healthy.iter().filter(|it| roster.keepers.contains(&core(it).my_id()));
        let keepers = keepers.filter(saves_in_time);
        let probation = self.machines[0].timers().probation() + self.healing_ms();
        let may_lead = |machine: &&usize| {
            let member = &self.audit.members[**machine];
            let has_data = match self.setup.mode {
                Mode::NoLoss => self.living_members(shard).contains(machine),
                Mode::Keepers | Mode::Votes => match self.setup.persistence {
                    Persistence::Aof => member.may_lead,
                    Persistence::Snapshots => self.process(**machine).last.depth > 0,
                    Persistence::None => true,
                },
            };
            // A restarted primary waits for a stuck replica with more data, which its supervisor restarts after a minute.
            let is_awaited = |other: usize| {
                let this = &self.machines[other];
                let depth = self.process(**machine).last.depth;
                this.shard == Some(shard)
                    && this.stuck_since.is_some()
                    && this.running().is_some_and(|it| it.last.depth > depth)
            };
            let awaits_replica = self.process(**machine).table.role == Role::Primary
                && self.members().any(is_awaited);
            has_data
                && !awaits_replica
                && self.machines[**machine].shard == Some(shard)
                && member.disk_fault_at.is_none_or(|at| self.now - at > probation)
        };
        match healthy.iter().find(may_lead).filter(|_| keepers.count() > roster.keepers.len() / 2) {
            Some(machine) => Err(format!("shard {shard} stays down, although {machine} may lead")),
            None => Ok(()),
        }
    }

    /// All members know each other, and no other node.
    pub fn check_members(&self) -> Result<(), String> {
        let process =
            |it: usize| self.machines[it].running().ok_or(format!("node {it} does not run"));
        let mut ids = self
            .members()
            .map(|it| Ok(process(it)?.core.my_id()))
            .collect::<Result<Vec<NodeId>, String>>()?;
        ids.sort_unstable();
        for machine in self.members() {
            let table = &process(machine)?.table;
            let known: Vec<NodeId> = table.nodes.iter().map(|node| node.id).collect();
            if known != ids || table.nodes.iter().any(|node| node.is_failed) {
                return Err(format!(
                    "node {machine} knows {known:?}, or takes one of them for failed"
                ));
            }
        }
        Ok(())
    }

    /// Promise 2, after the faults: every shard has a primary, every other member is its replica and in sync, and all keepers run.
    pub fn check_whole(&self) -> Result<(), String> {
        self.check_members()?;
        let ids: Vec<NodeId> = self.members().map(|it| self.id_of(it)).collect();
        for machine in self.members() {
            let this = &self.machines[machine];
            let process = this.running().expect("all members run");
            let roster = process.core.roster_status();
            let has_keepers = roster
                .as_ref()
                .is_some_and(|roster| roster.keepers.iter().all(|id| ids.contains(id)));
            if has_keepers == (self.setup.mode == Mode::Votes)
                || process.table.state != ClusterState::Ok
            {
                return Err(format!("node {machine} is {:?} with {roster:?}", process.table.state));
            }
            let Some(shard) = this.shard else {
                (process.table.role == Role::Primary)
                    .then_some(())
                    .ok_or("the witness has got data")?;
                continue;
            };
            let primary = self.primary_of(shard).ok_or(format!("shard {shard} is down"))?;
            let is_in_sync = process.core.sync_state() == Some(SyncState::InSync)
                && process
                    .table
                    .owner(slot_of(shard))
                    .is_some_and(|it| it.id == self.id_of(primary))
                && process.follows == Some(primary);
            if machine != primary && !is_in_sync {
                return Err(format!("node {machine} is no in-sync replica of {primary}"));
            }
        }
        match self.setup.mode {
            Mode::NoLoss => self.check_all_are_members(),
            Mode::Keepers | Mode::Votes => Ok(()),
        }
    }

    /// Waits for that state, and for all files to have the writes so far. These must never be lost.
    pub fn await_healing(&mut self) -> Result<(), String> {
        self.audit.changed_at = self.now;
        // A keeper that is gone for good is replaced after ten node timeouts.
        self.run_until("the cluster heals", 2 * self.healing_ms(), World::check_whole)?;
        if !std::mem::take(&mut self.audit.no_loss.waived).is_empty() {
            self.audit.no_loss.since = Some(self.now);
        }
        let healed_at = self.now;
        self.run(200)?;
        let last: Vec<Write> = self.audit.shards.iter().map(|shard| shard.last).collect();
        self.run(SETTLED_MS + 2 * self.audit.fsync_ms_max.max(self.setup.fsync_ms))?;
        self.run_until("the cluster stays whole", self.healing_ms(), World::check_whole)?;
        if self.setup.mode == Mode::NoLoss {
            self.check_written_after(healed_at)?;
        }
        for (shard, last) in last.into_iter().enumerate() {
            if self.contains(self.audit.shards[shard].last, last) {
                self.audit.shards[shard].safe = last;
            }
        }
        let audit = &mut self.audit;
        (audit.is_lossless, audit.has_consent, audit.may_split) = (false, false, false);
        (audit.has_forgotten_vote, audit.has_lost_folder) = (false, false);
        for member in &mut audit.members {
            member.has_old_files = false;
            member.has_short_aof = false;
        }
        audit.fsync_ms_max = self.setup.fsync_ms;
        Ok(())
    }
}
