//! `cargo xtask check cuts`: workers of job queues behind the proxy meet network cuts, outages and planned changes, beside Valkey.
//! The rounds are in tests/applications/cuts.

use std::process::Command;

use anyhow::Result;
use larder_checks::Subject;
use larder_testing::Peer;

use crate::foreign;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The seed of the first round.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Runs real queues in place of plain clients: some of celery,rq,sidekiq,bullmq.
    #[arg(long)]
    queues: Option<String>,
    /// The program of the proxies, if it is another release.
    #[arg(long)]
    proxy: Option<String>,
    /// The scenes, which take turns; all cuts and outages by default. `failover` and `rolling-restart` must go unnoticed.
    scenes: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let python = match args.queues {
        Some(_) => foreign::python(foreign::GROWTH)?,
        None => "python3".into(),
    };
    let mut script = Command::new(python);
    script.arg("-B").arg(foreign::root().join("tests/applications/cuts/main.py"));
    script.arg(args.subject.tested()).args(&args.scenes);
    script.args([format!("--seed={}", args.seed), format!("--rounds={}", args.rounds)]);
    script.arg("--valkey").arg(foreign::peer(Peer::Valkey91)?);
    if let Some(program) = &args.proxy {
        script.arg("--proxy").arg(foreign::absolute(program)?);
    }
    if let Some(queues) = &args.queues {
        let bullmq = foreign::node_applications()?.join("bullmq_queue.mjs");
        script.args(["--queues", queues, "--bullmq"]).arg(bullmq);
    }
    foreign::run(&mut script)
}
