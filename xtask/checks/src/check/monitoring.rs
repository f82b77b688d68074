//! `cargo xtask monitoring`: a real Prometheus scrapes a cluster, and Chromium shows its status page. The tests are the
//! scripts in tests/monitoring.

use std::process::Command;

use anyhow::{Result, ensure};
use larder_testing::{Folder, free_ports};

use crate::foreign;

const PARTS: [&str; 2] = ["prometheus", "page"];
/// Six client ports, six HTTP ports, and that of Prometheus.
const PORTS: u16 = 13;

/// Runs the parts that are named, or both.
pub fn run(args: &[String]) -> Result<()> {
    let subject = foreign::subject(args)?;
    let named = args.iter().filter(|arg| !arg.starts_with("--") && !arg.contains('/'));
    let named: Vec<&str> = named.map(String::as_str).collect();
    ensure!(named.iter().all(|name| PARTS.contains(name)), "the parts are {PARTS:?}");
    let scripts = foreign::node("monitoring/node", &foreign::root().join("tests/monitoring"))?;
    let pictures = foreign::root().join("target/monitoring/pictures");
    for part in PARTS.into_iter().filter(|part| named.is_empty() || named.contains(part)) {
        let folder = Folder::new(&format!("monitoring-{part}"));
        let mut node = Command::new("node");
        node.arg(scripts.join(format!("{part}.js")));
        node.env("LARDER", &subject).env("FIRST_PORT", free_ports(PORTS).to_string());
        node.env("REPOSITORY", foreign::root()).env("WORK_FOLDER", &folder.0);
        foreign::run(node.env("PICTURE_FOLDER", &pictures))?;
    }
    Ok(())
}
