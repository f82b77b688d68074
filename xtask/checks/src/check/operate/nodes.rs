//! Empty cluster nodes with configuration files, and a supervisor that starts again those that exit.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use larder_testing::{Folder, Server, free_port};

/// Node `n` is in zone `n % ZONES`.
pub const ZONES: usize = 3;

/// The running nodes.
pub struct Nodes {
    servers: Mutex<Vec<Server>>,
    /// The port of each, and the file in which it saves a changed password.
    places: Vec<(u16, PathBuf)>,
}

impl Nodes {
    /// Starts `count` nodes without persistence, so that only replication carries data over a restart.
    pub fn start(
        folder: &Folder,
        programs: &[String],
        count: usize,
        password: &str,
    ) -> Result<Nodes> {
        let (mut servers, mut places) = (Vec::new(), Vec::new());
        for (number, program) in (0..count).zip(programs.iter().cycle()) {
            let port = free_port();
            let home = folder.path(&port.to_string());
            std::fs::create_dir_all(&home)?;
            let mut text = format!(
                "port {port}\ndir \"{}\"\nlogfile \"{}\"\nsave \"\"\ncluster-enabled yes\ncluster-node-timeout 5000\n\
                 repl-diskless-sync-delay 0\nrequirepass \"{password}\"\nmasterauth \"{password}\"\n",
                home.display(),
                folder.path("log").display()
            );
            if !program.ends_with("redis-server") {
                text += &format!("availability-zone zone-{}\n", number % ZONES);
            }
            let file = home.join("node.conf");
            std::fs::write(&file, text)?;
            let mut command = Command::new(program);
            command.arg(&file).stdout(Stdio::null());
            servers.push(Server::start(command, port)?);
            let is_mixed = programs.iter().any(|program| program.ends_with("-server"));
            places.push((port, if is_mixed { file } else { home.join("settings.larder") }));
        }
        Ok(Nodes { servers: Mutex::new(servers), places })
    }

    /// The port of a node.
    pub fn port(&self, node: usize) -> Result<u16> {
        Ok(self.places.get(node).context("no such node")?.0)
    }

    /// The addresses of some nodes, separated by spaces.
    pub fn addresses(&self, nodes: impl IntoIterator<Item = usize>) -> String {
        let places = nodes.into_iter().filter_map(|node| self.places.get(node));
        places.map(|(port, _)| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(" ")
    }

    /// The present text of a node's settings, or in a mixed cluster that of its configuration file.
    pub fn configuration(&self, node: usize) -> Result<String> {
        let bytes = std::fs::read(&self.places.get(node).context("no such node")?.1)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Starts nodes again until `ends` is set. Returns how often it did.
    pub fn supervise(&self, ends: &AtomicBool) -> Result<usize> {
        let mut servers = self.servers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut restarts = 0;
        while !ends.load(Ordering::Acquire) {
            for server in servers.iter_mut() {
                if server.child.try_wait()?.is_some() {
                    server.start_again()?;
                    restarts += 1;
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(restarts)
    }
}
