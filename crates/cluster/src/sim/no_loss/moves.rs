//! The simulated server's part of a slot move: it pauses writes, copies the value, and deletes what the agent has given up.

use super::machine::GARBAGE;
use super::world::{Event, World};
use crate::node_id::NodeId;
use crate::slot_import::SlotImport;

/// How long writes are paused at most.
const PAUSE_MS: i64 = 300;

impl World {
    /// An operator tells a primary to move one of its slots to another shard.
    pub fn begin_move(&mut self, node: usize) {
        let (source, now) = (self.machines[node].id, self.now);
        let (name, pick) = (NodeId::random(&mut self.rng), self.rng.below_usize(12));
        let process = self.process(node);
        let others = process.agent.roster().into_iter().flat_map(|roster| &roster.entries);
        let target = others.map(|entry| entry.primary).find(|primary| *primary != source);
        let slot = process.open.iter().nth(pick % process.open.len().max(1));
        let is_idle = process.export.as_ref().is_none_or(|(_, _, until)| now >= *until);
        let Some((target, slot)) = target.zip(slot).filter(|_| is_idle) else { return };
        let about = SlotImport { name, source, slots: [slot].into_iter().collect() };
        let (value, target) = (process.data.values[slot.index()], self.index_of(target));
        self.log(node, || format!("moves slot {} to node {target}", slot.get()));
        self.process(node).export = Some((about.clone(), target, now + PAUSE_MS));
        self.send(node, target, Event::Keys(node, about, value));
    }

    pub fn keys_came(&mut self, node: usize, from: usize, about: SlotImport, value: u32) {
        let id = self.machines[node].id;
        let process = self.process(node);
        let entry = process.agent.entry().filter(|entry| entry.primary == id);
        let mut arriving = process.imports.iter().map(|(import, _)| &import.slots);
        if entry.is_none_or(|entry| entry.slots.intersects(&about.slots))
            || process.agent.is_unconfirmed()
        {
            return;
        }
        if arriving.any(|slots| slots.intersects(&about.slots)) {
            // An import that was not requested can be given up at once.
            return process.imports.retain(|(_, is_requested)| *is_requested);
        }
        for slot in about.slots.iter() {
            process.record([slot.get().into(), GARBAGE, value]);
        }
        let name = about.name;
        process.imports.push((about, false));
        self.feed(node);
        self.send(node, from, Event::Prepared(name));
    }

    pub fn target_prepared(&mut self, node: usize, name: NodeId) {
        let (now, patience) = (self.now, self.patience());
        let process = self.process(node);
        let export = process.export.take_if(|(about, _, until)| about.name == name && now < *until);
        let Some((about, target, _)) = export else { return };
        process.open = process.open.difference(&about.slots);
        let id = self.machines[target].id;
        self.process(node).agent.offer_slots(about, id, patience);
        self.send(node, target, Event::Granted(name));
    }

    pub fn move_granted(&mut self, node: usize, name: NodeId) {
        let patience = self.patience();
        let process = self.process(node);
        let import = process.imports.iter_mut().find(|(about, _)| about.name == name);
        if let Some((about, is_requested @ false)) = import {
            *is_requested = true;
            process.agent.request_slots(about.clone(), process.data.end(), patience);
            self.save(node);
        }
    }

    /// Often so short that a side gives up at the worst moment.
    fn patience(&mut self) -> i64 {
        if self.rng.below(2) == 0 { 1000 } else { 5 + self.draw(150) }
    }

    /// Deletes the keys of the imports that have failed.
    pub fn review_imports(&mut self, node: usize) {
        let id = self.machines[node].id;
        let process = self.process(node);
        let agent = &process.agent;
        let ended = |(about, is_requested): &mut (SlotImport, bool)| {
            agent.roster().is_none() || *is_requested && !agent.awaits_slots(about.name)
        };
        let ended: Vec<_> = process.imports.extract_if(.., ended).collect();
        for slot in ended.iter().flat_map(|(about, _)| about.slots.iter()) {
            let process = self.process(node);
            let entry = process.agent.last_roster().and_then(|roster| roster.led_by(id));
            if entry.is_some_and(|entry| !entry.slots.contains(slot)) {
                process.record([slot.get().into(), GARBAGE, 0]);
                self.feed(node);
            }
        }
    }
}
