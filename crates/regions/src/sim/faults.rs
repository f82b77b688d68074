//! The faults that the simulator injects.

use super::server::Data;
use super::world::World;
use crate::{Clock, REGIONS_MAX, Slots};

impl World {
    pub fn inject_fault(&mut self) {
        let members = self.members();
        let at = members[self.rng.below_usize(members.len())];
        match self.rng.below(150) {
            0..=3 => self.cut(at),
            4..=7 => self.network.cuts.clear(),
            8..=10 => self.fail_over(at),
            11..=13 => self.move_slots(at),
            14 => self.servers[at].skew_ms = self.random_skew(),
            15..=30 => self.servers[at].backup = self.servers[at].data.clone(),
            31..=32 if self.is_lossy => self.restore(at),
            33 if self.group.members.len() < REGIONS_MAX && self.chance(2) => {
                let name = self.add_region();
                self.log(format_args!("{name} joins"));
                self.latecomers.insert(name);
            }
            34 if self.is_lossy && self.group.members.len() > 2 && self.chance(2) => {
                let name = self.servers[at].settings.own_name.clone();
                self.log(format_args!("{name} is removed"));
                self.group.members.retain(|member| member.name != name);
                self.spread_settings();
            }
            _ => {}
        }
    }

    /// Cuts the region of a server off from some others, in one direction or in both.
    fn cut(&mut self, at: usize) {
        let own = self.servers[at].settings.own().unwrap().id;
        for other in self.group.members.iter().map(|member| member.id) {
            let pairs = [(own, other), (other, own)];
            self.network.cuts.extend(pairs.into_iter().filter(|_| self.rng.below(3) != 0));
        }
        self.log(format_args!("cuts {:?}", self.network.cuts));
    }

    pub fn fail_over(&mut self, at: usize) {
        let behind = self.rng.below_usize(5);
        let server = &self.servers[at];
        let data = server.recent.get(behind).unwrap_or(&server.data).clone();
        self.log(format_args!("server {at} fails over, {behind} steps behind"));
        if self.chance(2) {
            self.servers[at].skew_ms = self.random_skew();
        }
        self.replace_data(at, data);
    }

    /// Restores one server, or all of several regions, from a backup or from nothing.
    fn restore(&mut self, first: usize) {
        let is_widespread = self.chance(2);
        let spared =
            self.group.members[self.rng.below_usize(self.group.members.len())].name.clone();
        for at in self.members() {
            if at == first || (is_widespread && self.servers[at].settings.own_name != spared) {
                let is_empty = self.chance(4);
                let data = if is_empty { Data::default() } else { self.servers[at].backup.clone() };
                self.log(format_args!("server {at} is restored, empty: {is_empty}"));
                self.replace_data(at, data);
            }
        }
    }

    fn replace_data(&mut self, at: usize, data: Data) {
        let server = &mut self.servers[at];
        server.data = Data::default();
        server.data.copy_slots(&data, &server.owned);
        server.recent.clear();
        (server.clock, server.now) = (Clock::default(), self.now.saturating_add(server.skew_ms));
        server.observe_marks();
        server.begin_run(self.now);
        if self.is_lossy {
            server.lost_at = self.now;
        }
        server.restart_links(self.rng.next_u64() | 1);
    }

    fn move_slots(&mut self, from: usize) {
        let name = &self.servers[from].settings.own_name;
        let is_sibling = |to: &usize| *to != from && self.servers[*to].settings.own_name == *name;
        let Some(to) = (0..self.servers.len()).find(is_sibling) else { return };
        let first = u16::try_from(self.rng.below(12_000)).unwrap();
        let slots = Slots::of_ranges([first..=first + 4383]).and(&self.servers[from].owned);
        self.log(format_args!("{} slots move from server {from} to {to}", slots.len()));
        let [source, target] = self.servers.get_disjoint_mut([from, to]).unwrap();
        target.data.copy_slots(&source.data, &slots);
        target.observe_marks();
        target.begin_run(self.now);
        target.lost_at = target.lost_at.max(source.lost_at);
        source.data.copy_slots(&Data::default(), &slots);
        for (server, owns) in [(source, false), (target, true)] {
            server.owned.set(&slots, owns);
            server.ledger.set_owned(server.owned.clone());
            // A move waits for the replicas.
            server.recent.clear();
        }
    }
}
