//! How the bus waits for nodes.conf. A keeper without slots goes on answering pings meanwhile.

use std::sync::Arc;
use std::time::Duration;

use larder_cluster::membership::{Core, Event};

use super::Bus;
use crate::system::log::warning;

/// A save that is quicker than this needs no answers in between.
const USUAL_MAX: Duration = Duration::from_millis(300);
/// The time between two looks at the links after that.
const LOOK: Duration = Duration::from_millis(20);

impl Bus {
    /// Returns when the newest text is on disk, or when the server ends without that.
    pub(super) fn await_save(&mut self) {
        let server = Arc::clone(&self.server);
        let (cluster, mut patience) = (server.cluster(), USUAL_MAX);
        while !cluster.saver.wait(std::mem::replace(&mut patience, LOOK)) {
            if self.is_ending() {
                self.is_unsaved = true;
                break;
            }
            if self.core(cluster).lock().as_ref().is_some_and(Core::answers_while_unsaved) {
                self.is_saving = true;
                let mut happened = Vec::new();
                self.poll(Duration::ZERO, &mut happened);
                self.serve_links(&mut happened);
                self.close_silent();
                self.answer_pings();
            }
        }
        if std::mem::take(&mut self.is_saving) {
            self.events.insert(0, Event::Saved);
        }
    }

    /// Takes the place of [`Bus::obey`] during a save.
    pub(super) fn answer_pings(&mut self) {
        let server = Arc::clone(&self.server);
        let cluster = server.cluster();
        for event in std::mem::take(&mut self.events) {
            let actions = self
                .core(cluster)
                .lock()
                .as_mut()
                .map(|it| it.handle_unsaved(cluster.clock(), event));
            actions.into_iter().flatten().for_each(|action| self.carry_out(action));
        }
    }

    /// Brings nodes.conf up to date: start scripts and other servers read that file alone.
    pub(super) fn save_at_shutdown(self) {
        // A refused connection tells the other nodes at once that this one has ended, however long its disk takes now.
        drop((self.listeners, self.links));
        let cluster = self.server.cluster();
        cluster.saver.end();
        let Ok(mut conf) = self.saver.join() else {
            return warning("The thread that saves the cluster configuration panicked");
        };
        let text = cluster.core.lock().as_ref().map(Core::render_nodes_conf);
        match text.map(|text| conf.replace(&text)) {
            Some(Err(error)) => {
                warning(&format!("Could not save the cluster configuration: {error}"))
            }
            Some(Ok(())) | None => conf.remove_newest(),
        }
    }
}
