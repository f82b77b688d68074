//! The invariants of the roster, and the promises of no-loss mode. Each write replaces the value that it finds, so the values of a
//! key form a tree. All that clients were told must lie on one path of it.

use std::sync::Arc;

use super::journal::Key;
use super::pending::Reply;
use super::world::World;
use crate::roster::{self, Entry, Member, Roster};

impl World {
    /// Notes a roster that a node has learned. Its keepers must not have chosen another.
    pub fn observe_roster(&mut self, machine: usize) -> Result<(), String> {
        let Some(process) = &self.machines[machine].process else { return Ok(()) };
        let Some(roster) = process.core.agent().last_roster() else { return Ok(()) };
        let seen = &mut self.audit.members[machine].roster;
        if seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, roster)) {
            return Ok(());
        }
        let roster = Arc::clone(seen.insert(Arc::clone(roster)));
        match self.audit.rosters.get(&(roster.number, roster.founding)) {
            Some(known) if *known == roster => {}
            Some(_) if self.audit.has_forgotten_vote => self.waive_all(),
            Some(_) => return Err(format!("there are two rosters of number {}", roster.number)),
            None => self.note_roster(machine, roster),
        }
        Ok(())
    }

    fn note_roster(&mut self, machine: usize, roster: Arc<Roster>) {
        if self.print {
            self.log(machine, &self.describe(&roster));
        }
        self.audit.rosters.insert((roster.number, roster.founding), roster);
        let is_on = self.newest_roster().is_some_and(|it| it.mode == roster::Mode::NoLoss);
        let no_loss = &mut self.audit.no_loss;
        no_loss.since = is_on.then(|| no_loss.since.unwrap_or(self.now));
        if !is_on {
            no_loss.values.clear();
        }
    }

    fn describe(&self, roster: &Roster) -> String {
        let short = |id: &crate::node_id::NodeId| id.as_str()[..4].to_owned();
        let entries = roster.entries.iter().map(|entry| {
            let members: Vec<_> = entry.members.iter().map(|it| short(&it.node)).collect();
            let moving =
                if entry.slots.contains(Key::Moving.slot()) { " and the slot" } else { "" };
            format!("{} in term {} with {members:?}{moving}", short(&entry.primary), entry.term)
        });
        let keepers: Vec<_> = roster.keepers.iter().map(short).collect();
        let entries = entries.collect::<Vec<_>>().join("; ");
        format!("roster {}, {:?}, keepers {keepers:?}: {entries}", roster.number, roster.mode)
    }

    pub fn newest_roster(&self) -> Option<&Arc<Roster>> {
        self.audit.rosters.values().next_back()
    }

    /// The entry of a shard in the newest roster.
    pub fn entry_of(&self, shard: usize) -> Option<&Entry> {
        let mut entries = self.newest_roster()?.entries.iter();
        entries.find(|entry| entry.slots.contains(Key::Home(shard).slot()))
    }

    /// The machine whose process has loaded its data, and is this member.
    pub fn machine_of(&self, member: Member) -> Option<usize> {
        self.machines.iter().position(|machine| {
            let process = machine.process.as_ref().filter(|_| machine.loads_until.is_none());
            process.is_some_and(|it| it.core.agent().member() == member)
        })
    }

    /// The members of a shard that have not lost their lives, its primary first.
    pub fn living_members(&self, shard: usize) -> Vec<usize> {
        let Some(entry) = self.entry_of(shard) else { return Vec::new() };
        let mut members = entry.members.clone();
        members.sort_by_key(|member| member.node != entry.primary);
        members.into_iter().filter_map(|member| self.machine_of(member)).collect()
    }

    /// Ends the promises about a shard until the cluster has healed.
    pub fn waive(&mut self, shard: usize) {
        for key in self.keys_of(shard) {
            self.audit.no_loss.values.remove(&key);
            self.audit.no_loss.waived.insert(key);
        }
    }

    pub fn waive_all(&mut self) {
        (0..self.setup.shards).for_each(|shard| self.waive(shard));
    }

    /// A process begins to lead.
    pub fn check_new_term(&mut self, machine: usize, term: u64) {
        let this = &self.machines[machine];
        let leader = (machine, this.life);
        // Nothing tells a node that its files are an old image, as long as no better copy is present.
        if let Some(shard) = this.shard.filter(|_| self.audit.members[machine].has_old_files) {
            self.waive(shard);
        }
        let no_loss = &mut self.audit.no_loss;
        if *no_loss.leaders.entry(term).or_insert(leader) != leader && no_loss.waived.is_empty() {
            self.audit.fail(format!("two processes lead in term {term}"));
        }
    }

    /// Reads and writes are linearizable.
    pub fn check_reply(&mut self, machine: usize, reply: Reply) -> Result<(), String> {
        let Reply { key, last, .. } = reply;
        if reply.is_write {
            self.audit.no_loss.written_at.insert(key, reply.began);
            self.audit.shards[last.shard].last = last;
        }
        let no_loss = &self.audit.no_loss;
        if !reply.is_gated || !no_loss.covers(key, reply.began) {
            return Ok(());
        }
        let value = last.value(key).write;
        let confirmed = no_loss.confirmed(key);
        if !self.results_from(key, value, reply.floor) {
            return Err(format!("node {machine} answers {reply:?}, which lacks an earlier write"));
        }
        if self.results_from(key, value, confirmed) {
            self.audit.no_loss.values.insert(key, value);
        } else if !self.results_from(key, confirmed, value) {
            return Err(format!("node {machine} answers {reply:?}, which forks the history"));
        }
        Ok(())
    }

    /// Whether a key has got from the value `earlier` to `value` by writes.
    fn results_from(&self, key: Key, mut value: usize, earlier: usize) -> bool {
        while value > earlier && earlier != 0 {
            value = self.writes[self.writes[value].parent].value(key).write;
        }
        value == earlier || earlier == 0
    }

    /// The checks after each step.
    pub fn check_no_loss(&self) -> Result<(), String> {
        for (key, value) in &self.audit.no_loss.values {
            self.check_one_lease(*key)?;
            self.check_copies(*key, *value)?;
        }
        Ok(())
    }

    fn check_one_lease(&self, key: Key) -> Result<(), String> {
        match self.machines.iter().filter(|it| it.confirms_reads(key, self.now)).count() {
            0 | 1 => Ok(()),
            _ => Err(format!("two primaries have a lease on {key:?}")),
        }
    }

    /// Each living member holds all that clients were told of a key, unless its disk has lost some of that.
    fn check_copies(&self, key: Key, value: usize) -> Result<(), String> {
        let entries = self.newest_roster().into_iter().flat_map(|roster| &roster.entries);
        let members = entries.filter(|it| it.slots.contains(key.slot())).flat_map(|it| &it.members);
        for machine in members.filter_map(|member| self.machine_of(*member)) {
            let process = self.process(machine);
            let record = &self.audit.members[machine];
            let is_excused =
                record.has_old_files || record.has_short_aof && process.core.agent().is_comparing();
            if !is_excused && !self.results_from(key, process.last.value(key).write, value) {
                return Err(format!("member {machine} lacks write {value} of {key:?}"));
            }
        }
        Ok(())
    }

    /// A replica is about to get a full sync, during which it has no data.
    pub fn check_copy_is_no_member(&mut self, replica: usize) {
        let shard = self.machines[replica].shard.expect("a witness replicates nothing");
        let is_promised = self.audit.no_loss.confirmed(Key::Home(shard)) != 0;
        if is_promised && self.living_members(shard).contains(&replica) {
            self.audit.fail(format!("member {replica} gets a full sync"));
        }
    }

    /// No-loss mode is on, every node of every shard knows that it is a member, and no move is left undecided.
    pub fn check_all_are_members(&self) -> Result<(), String> {
        for machine in self.members().filter(|it| self.machines[*it].shard.is_some()) {
            let process = self.process(machine);
            let agent = process.core.agent();
            if !agent.is_member() || agent.last_roster() != self.newest_roster() {
                return Err(format!("node {machine} is no member, or lacks the newest roster"));
            }
            // A replica that has missed the slot's whole stay in its shard remembers the import until it syncs or is promoted.
            let is_importing = process.follows.is_none() && !process.table.imports.is_empty();
            if is_importing || !process.table.frozen.is_empty() {
                return Err(format!("node {machine} waits for the end of a move"));
            }
        }
        Ok(())
    }
}
