//! `cargo xtask check monitoring`: a real Prometheus scrapes a cluster, and Chromium shows its status page. The tests are the
//! scripts in tests/monitoring.

use std::process::Command;

use anyhow::Result;
use larder_checks::{Subject, is_chosen};
use larder_testing::{Folder, free_ports};

use crate::foreign;

const PARTS: [&str; 8] =
    ["prometheus", "page", "overview", "keys", "logins", "deployments", "incidents", "failovers"];
/// Six client ports, six HTTP ports, and that of Prometheus.
const PORTS: u16 = 13;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The parts to run; all by default.
    #[arg(value_parser = PARTS)]
    parts: Vec<String>,
}

/// Runs the parts that are named, or all.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let scripts = foreign::node("monitoring/node", &foreign::root().join("tests/monitoring"))?;
    let pictures = foreign::root().join("target/monitoring/pictures");
    for part in PARTS.into_iter().filter(|part| is_chosen(&args.parts, part)) {
        let folder = Folder::new(&format!("monitoring-{part}"));
        let mut node = Command::new("node");
        node.arg(scripts.join(format!("{part}.js")));
        node.env("LARDER", &subject).env("FIRST_PORT", free_ports(PORTS).to_string());
        node.env("REPOSITORY", foreign::root()).env("WORK_FOLDER", &folder.0);
        foreign::run(node.env("PICTURE_FOLDER", &pictures))?;
    }
    Ok(())
}
