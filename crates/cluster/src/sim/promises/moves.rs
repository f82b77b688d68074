//! The server's part of a slot move: it pauses the slot's writes, copies its key, and deletes what the core has given up. Unlike
//! the real server, the target does not wait for its replicas, so the core alone must protect the key.

use super::journal::Key;
use super::pending::{Content, Job, Message, Stage};
use super::world::World;
use crate::SlotSet;
use crate::membership::{Command, Event};
use crate::node_id::NodeId;
use crate::slot_import::SlotImport;

/// How long either side waits for the other, unless an operator cancels the move.
const PATIENCE_MS: i64 = 2500;

impl World {
    /// An operator tells a primary to move the slot to another shard. Nothing happens if it does not serve the slot.
    pub fn begin_move(&mut self, source: usize) {
        let Some(process) = self.machines[source].running() else { return };
        let slot = Key::Moving.slot();
        let is_free = process.table.is_own(slot) && !process.table.frozen.contains(slot);
        let Some(shard) =
            self.machines[source].shard.filter(|_| is_free && process.export.is_none())
        else {
            return;
        };
        let other = (shard + 1) % self.setup.shards;
        let Some(target) = self.primary_of(other).filter(|_| other != shard) else { return };
        let value = process.last.value(Key::Moving).write;
        let name = NodeId::random(&mut self.rng);
        let about =
            SlotImport { name, source: self.id_of(source), slots: [slot].into_iter().collect() };
        self.log(source, &format!("moves the slot to node {target}"));
        let gives_up_at = self.now + PATIENCE_MS;
        let job = Job { about, peer: target, stage: Stage::Paused, gives_up_at };
        self.send_to_peer(source, &job, Content::Key(value));
        self.process_mut(source).export = Some(job);
    }

    fn send_to_peer(&mut self, from: usize, job: &Job, content: Content) {
        let message = Message { arrival: self.arrival(), from, about: job.about.clone(), content };
        if let Some(process) = &mut self.machines[job.peer].process {
            process.move_messages.push(message);
        }
    }

    /// The moment at which a side gives up in the last step. It is often so early that an operator cancels at the worst moment.
    fn draw_patience(&mut self) -> i64 {
        let is_cancelled = self.rng.below(2) == 0;
        self.now + if is_cancelled { self.rng.below(200).cast_signed() } else { PATIENCE_MS }
    }

    pub fn advance_moves(&mut self, machine: usize) {
        for message in std::mem::take(&mut self.process_mut(machine).move_messages) {
            match message.arrival <= self.now && self.can_call(message.from, machine) {
                true => self.take_message(machine, message),
                false => self.process_mut(machine).move_messages.push(message),
            }
        }
        if let Some(job) = self.process_mut(machine).export.take() {
            self.process_mut(machine).export = self.advance_export(machine, job);
        }
        if let Some(job) = self.process_mut(machine).import.take() {
            self.process_mut(machine).import = self.advance_import(machine, job);
        }
    }

    fn take_message(&mut self, machine: usize, message: Message) {
        let Message { from, about, content, .. } = message;
        let is_at = |job: &Job, stage| job.about == about && job.stage == stage;
        let process = self.process(machine);
        match content {
            Content::Key(value) if process.import.is_none() => {
                let ticket = self.submit(machine, Command::BeginImport(about.clone()));
                let stage = Stage::Beginning { ticket, value };
                let gives_up_at = self.now + PATIENCE_MS;
                self.process_mut(machine).import =
                    Some(Job { about, peer: from, stage, gives_up_at });
            }
            Content::Prepared
                if process.export.as_ref().is_some_and(|it| is_at(it, Stage::Paused)) =>
            {
                let Some(target) = self.machines[from].process.as_ref() else { return };
                let offer = Command::OfferSlots { about, target: target.core.my_id() };
                let stage = Stage::Offering(self.submit(machine, offer));
                self.process_mut(machine).export.as_mut().expect("it exports").stage = stage;
            }
            Content::Granted
                if process.import.as_ref().is_some_and(|it| is_at(it, Stage::Prepared)) =>
            {
                self.submit(machine, Command::FinishImport(about.name));
                let gives_up_at = self.draw_patience();
                let job = Job { about, peer: from, stage: Stage::Undecided, gives_up_at };
                self.process_mut(machine).import = Some(job);
            }
            Content::Key(_) | Content::Prepared | Content::Granted => {}
        }
    }

    /// Returns the job, unless it has ended.
    fn advance_export(&mut self, source: usize, mut job: Job) -> Option<Job> {
        if !self.process(source).table.is_own(Key::Moving.slot()) {
            return None;
        }
        if let Stage::Offering(ticket) = job.stage {
            // Only the reply shows that the core has stopped serving the slot.
            if self.replies.remove(&ticket).is_some() {
                self.send_to_peer(source, &job, Content::Granted);
                job.stage = Stage::Undecided;
                job.gives_up_at = self.draw_patience();
            }
        } else if self.now >= job.gives_up_at {
            if let Some(target) = &self.machines[job.peer].process {
                let keep =
                    Command::KeepSlots { target: target.core.my_id(), slots: job.about.slots };
                self.submit(source, keep);
            }
            return None;
        }
        Some(job)
    }

    fn advance_import(&mut self, target: usize, mut job: Job) -> Option<Job> {
        let process = self.process(target);
        let name = job.about.name;
        if job.stage == Stage::Undecided && process.table.is_own(Key::Moving.slot()) {
            return None;
        }
        if self.now >= job.gives_up_at || process.follows.is_some() {
            self.submit(target, Command::DropImport(name));
            return None;
        }
        let (Stage::Beginning { ticket, .. } | Stage::Preparing(ticket)) = job.stage else {
            return Some(job);
        };
        match (self.replies.remove(&ticket), job.stage) {
            (None, _) => {}
            (Some(Err(_)), Stage::Beginning { .. }) => return None,
            (Some(Ok(_)), Stage::Beginning { value, .. }) => {
                self.tell_replicas(target, Event::PrimaryImports(job.about.clone()));
                self.append(target, |record| record.setting(Key::Moving, value));
                job.stage = Stage::Preparing(self.submit(target, Command::PrepareImport(name)));
            }
            (Some(Err(_)), _) => {
                job.stage = Stage::Preparing(self.submit(target, Command::PrepareImport(name)));
            }
            (Some(Ok(_)), _) => {
                self.tell_replicas(target, Event::PrimaryEndsImport { name, complete: true });
                self.send_to_peer(target, &job, Content::Prepared);
                job.stage = Stage::Prepared;
            }
        }
        Some(job)
    }

    /// Puts an event for the replicas' cores into the replication stream.
    fn tell_replicas(&mut self, primary: usize, event: Event) {
        let record = self.append(primary, |record| record);
        self.stream_events.insert(record.number, event);
    }

    /// What a snapshot tells a replica's core about moves.
    pub fn snapshot_events(&self, primary: usize) -> Vec<Event> {
        let table = &self.process(primary).table;
        let departed = (!table.departed.is_empty()).then(|| table.departed.clone());
        let imports = table.imports.iter().cloned().map(Event::PrimaryImports);
        let open_slots = Event::PrimaryOpenSlots(table.open_slots());
        [open_slots]
            .into_iter()
            .chain(imports)
            .chain(departed.map(Event::PrimaryDeparted))
            .collect()
    }

    /// Executes `Action::DeleteSlots`.
    pub fn delete_slots(&mut self, machine: usize, slots: &SlotSet) {
        if (0..self.setup.shards).any(|shard| slots.contains(Key::Home(shard).slot())) {
            return self.audit.fail(format!("node {machine} wants to delete {slots:?}"));
        }
        let process = self.process(machine);
        let slot = Key::Moving.slot();
        if slots.contains(slot) && process.follows.is_none() && !process.table.is_own(slot) {
            self.append(machine, |record| record.setting(Key::Moving, 0));
        }
    }

    /// Executes `Action::DropImport`.
    pub fn drop_import(&mut self, machine: usize, about: &SlotImport) {
        self.process_mut(machine).import.take_if(|job| job.about == *about);
        self.delete_slots(machine, &about.slots);
        if self.process(machine).follows.is_none() {
            let name = about.name;
            self.tell_replicas(machine, Event::PrimaryEndsImport { name, complete: false });
        }
        self.process_mut(machine).inbox.push_back(Event::ImportDropped(about.name));
    }
}
