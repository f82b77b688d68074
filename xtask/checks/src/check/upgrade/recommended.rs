//! The recommended set-up, on a profile that the earlier release's `init` wrote. It is upgraded with the commands of the manual,
//! gets the new release's files, and then goes back.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::{Folder, Server};

use crate::check::profile::Tool;
use crate::foreign;

const NODES: usize = 3;

pub fn upgrade(old: &str, new: &str) -> Result<String> {
    let folder = Folder::new("upgrade-profile");
    let old = Tool::new(old, &folder)?;
    let new = Tool { program: foreign::absolute(new)?, ..old.clone() };
    let (mut nodes, mut ledger) = (old.deploy(NODES)?, Vec::new());
    let kept = folder.path("old-profile");
    foreign::run(std::process::Command::new("cp").arg("-a").arg(folder.path("prod")).arg(&kept))?;
    let copy_files = || (0..NODES).try_for_each(|node| new.copy_files(node));
    old.write_during(&mut ledger, || {
        restart(&new, &mut nodes).context("with the old files")?;
        new.run("init prod")?;
        copy_files()?;
        restart(&new, &mut nodes).context("with the new files")?;
        new.run("cluster apply --yes")?;

        std::fs::remove_dir_all(folder.path("prod"))?;
        std::fs::rename(&kept, folder.path("prod"))?;
        copy_files()?;
        restart(&old, &mut nodes).context("on the way back")
    })?;
    old.audit(&ledger)?;
    Ok(format!("{} writes, none lost", ledger.len()))
}

/// Runs `larder cluster restart`, and starts each node that ends with the tool's program, as a supervisor does after an install.
fn restart(tool: &Tool, nodes: &mut [Server]) -> Result<()> {
    let mut started = 0;
    std::thread::scope(|scope| {
        let command = scope.spawn(|| tool.run("cluster restart --yes --start-over"));
        while !command.is_finished() {
            for (number, node) in nodes.iter_mut().enumerate() {
                if let Some(status) = node.child.try_wait()? {
                    ensure!(status.success(), "a shutdown ends with {status}");
                    *node = tool.start_node(number)?;
                    started += 1;
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        command.join().ok().context("the tool's thread panicked")?
    })?;
    ensure!(started == NODES, "{started} nodes have restarted");
    eventually(|| tool.run("cluster status").map(drop))
}
