//! The arguments and the loop of `larder cluster watch-pods`, which the Helm chart runs. It must never decide about a pod.

use std::time::{Duration, Instant};

use larder_admin::apply::PodWatch;

use super::console;

const PERIOD: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Arguments {
    /// The pods' label app.kubernetes.io/instance, which is the name of the chart's Service
    instance: String,
    /// Label the present pods, and exit
    #[arg(long)]
    once: bool,
}

impl Arguments {
    pub fn run(&self) -> Result<(), String> {
        let explain = |failure| console::explain(&failure, "Pods may lack their label.");
        let mut watch = PodWatch::of(&self.instance).map_err(explain)?;
        if self.once {
            return watch.round(&mut console::say).map_err(explain);
        }
        super::apply::exit_on_signals()?;
        let mut reported = None;
        loop {
            let began = Instant::now();
            let problem = watch.round(&mut console::say).map_err(explain).err();
            problem.iter().filter(|_| problem != reported).for_each(|it| console::say(it));
            reported = problem;
            std::thread::sleep(PERIOD.saturating_sub(began.elapsed()));
        }
    }
}
