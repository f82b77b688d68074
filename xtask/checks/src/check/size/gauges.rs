//! Watches the processes of the nodes, also those that end during a scene.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::together::memory::peak_resident;
use crate::stage::shared::Stage;

/// The latest readings.
#[derive(Default)]
pub struct Gauges {
    /// The CPU time of each process, in ticks of 10 ms.
    ticks: BTreeMap<u32, u64>,
    /// The most resident bytes that any node has had.
    pub peak: u64,
}

impl Gauges {
    pub fn read(&mut self, stage: &Stage) {
        let processes = stage.state().processes.clone();
        for process in processes {
            self.ticks.extend(ticks(process).map(|ticks| (process, ticks)));
            self.peak = self.peak.max(peak_resident(&process.to_string()).unwrap_or(0));
        }
    }

    /// The CPU time of all nodes so far.
    pub fn cpu_time(&self) -> Duration {
        Duration::from_millis(10 * self.ticks.values().sum::<u64>())
    }
}

fn ticks(process: u32) -> Option<u64> {
    let line = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The fields after the name begin with the state, and the twelfth and thirteenth are the times in user and kernel mode.
    let fields = line.rsplit_once(") ")?.1.split(' ');
    fields.skip(11).take(2).map(|field| field.parse::<u64>().ok()).sum()
}
