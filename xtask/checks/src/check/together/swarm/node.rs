//! One server process with its folder: its configuration, its clock, and the damage that its files can suffer. It must
//! never know other nodes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result};
use larder_testing::{Server, free_ports};

use super::features::{FULL, Features, MAXMEMORY, TLS, USERS};
use super::stage::{NODE_TIMEOUT, PASSWORD, Port};
use crate::check::faults::control::Control;

/// What the nodes of a round are started with.
pub struct Recipe {
    /// The program.
    pub subject: String,
    /// The folder of the round.
    pub folder: PathBuf,
    /// The path of libfaketime, in rounds that step a clock.
    pub faketime: Option<PathBuf>,
    /// The path of the library that lets disks fail, in rounds that do so.
    pub shim: Option<PathBuf>,
}

/// A node, running or not.
pub struct Node {
    /// Its usual port.
    pub port: u16,
    pub folder: PathBuf,
    /// Outside a cluster, the primary that it replicates from its next start on.
    pub primary: Option<u16>,
    pub disk: Option<Control>,
    process: Option<Server>,
}

/// Options that keep rounds short, and keep the cluster from rearranging itself between two events.
const COMMON: &str = "bind 127.0.0.1\nsave \"\"\nworkers 1\nenable-debug-command yes\n\
    cluster-replica-validity-factor 1000\ncluster-allow-replica-migration no\ncluster-balance no\n";

impl Node {
    /// Writes the configuration of a new node. `app_password` is the current password of the user `app`.
    pub fn new(
        recipe: &Recipe,
        features: &Features,
        is_cluster: bool,
        app_password: &str,
    ) -> Result<Node> {
        let port = free_ports(6);
        let node = Node {
            port,
            folder: recipe.folder.join(port.to_string()),
            primary: None,
            disk: None,
            process: None,
        };
        fs::create_dir_all(&node.folder)?;
        let tls = if features.has(TLS) { "tls-" } else { "" };
        let mut lines = vec![
            format!("{COMMON}port 0\n{tls}port {port}\nhttp-port {}", Port::Http.of(port)),
            format!("forward-{tls}port {}", Port::Forwarding.of(port)),
            format!("memcached-{tls}port {}", Port::Memcached.of(port)),
        ];
        lines.extend(features.0.iter().map(|feature| feature.options.to_owned()));
        if is_cluster {
            lines.push(format!("reader-{tls}port {}", Port::Reader.of(port)));
            lines.push(format!("sentinel-{tls}port {}", Port::Sentinel.of(port)));
            lines.push(format!(
                "cluster-enabled yes\ncluster-databases 4\ncluster-node-timeout {}",
                NODE_TIMEOUT.as_millis()
            ));
        }
        if features.has_any(FULL) {
            lines.push(format!("maxmemory {MAXMEMORY}"));
        }
        if features.has(TLS) {
            for (option, file) in
                [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")]
            {
                lines.push(format!("tls-{option}-file ../tls/{file}"));
            }
        }
        if features.has(USERS) {
            lines.push(format!(
                "masterauth {PASSWORD}\nregion-auth {PASSWORD}\n\
                 user admin on >{PASSWORD} ~* &* +@all\n\
                 user nodes on >{PASSWORD} ~* &* +@all +client|forwarding\n\
                 user link on >{PASSWORD} +region|link\n\
                 user app on >{app_password} ~l:* ~s:* ~p:* &news +@all -@admin -flushall -flushdb"
            ));
        }
        fs::write(node.folder.join("larder.conf"), lines.join("\n") + "\n")?;
        node.set_clock(0)?;
        Ok(node)
    }

    /// Starts its process, and returns at once.
    pub fn launch(&mut self, recipe: &Recipe) -> Result<()> {
        // CONFIG REWRITE may have recorded a role that has changed since.
        let file = self.folder.join("larder.conf");
        let text = fs::read_to_string(&file)?;
        let lines = text.lines().filter(|line| !line.starts_with("replicaof "));
        let role = self.primary.map(|port| format!("replicaof 127.0.0.1 {port}\n"));
        fs::write(&file, lines.map(|line| format!("{line}\n")).chain(role).collect::<String>())?;
        let log = File::options().create(true).append(true).open(self.folder.join("log"))?;
        let mut command = Command::new(&recipe.subject);
        command.arg(file).current_dir(&self.folder).stdout(log.try_clone()?).stderr(log);
        if let Some(library) = &recipe.faketime {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME_TIMESTAMP_FILE", self.folder.join("clock"));
            // The file is read once a second. Reading it at every call, under libfaketime's lock, brings 64 workers to a halt.
            command.env("FAKETIME_CACHE_DURATION", "0").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("NO_FAKE_STAT", "1");
        }
        self.process = None;
        if let Some(shim) = &recipe.shim {
            let libraries = std::env::join_paths(recipe.faketime.iter().chain([shim]))?;
            let folder = self.folder.canonicalize()?;
            self.disk.insert(Control::create(&folder.join("faults"))?).put_under(
                &mut command,
                Path::new(&libraries),
                &folder,
            );
        }
        self.process = Some(Server::launch(command, self.port)?);
        Ok(())
    }

    /// Whether it has been started, and not ended by the swarm.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// How its process has ended, if it has.
    pub fn exit(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.child.try_wait().ok()?
    }

    /// The ID of its process.
    pub fn process_id(&self) -> Result<String> {
        Ok(self.process.as_ref().context("the node is not running")?.child.id().to_string())
    }

    /// Sends a signal, written as an option of `kill`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        Ok(self.process.as_ref().context("the node is not running")?.signal(signal)?)
    }

    /// Ends its process as `kill -9` does.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sets its clock this many seconds ahead of the machine's.
    pub fn set_clock(&self, seconds: i64) -> Result<()> {
        let draft = self.folder.join("clock.new");
        fs::write(&draft, format!("{seconds:+}\n"))?;
        Ok(fs::rename(draft, self.folder.join("clock"))?)
    }

    /// Deletes its snapshot and its AOF. It keeps the files that say who it is.
    pub fn lose_data(&self) -> Result<()> {
        let (snapshot, aof) = (self.folder.join("dump.rdb"), self.folder.join("appendonlydir"));
        if snapshot.exists() {
            fs::remove_file(snapshot)?;
        }
        if aof.exists() {
            fs::remove_dir_all(aof)?;
        }
        Ok(())
    }

    /// Cuts the newest file of its AOF to this share of its length.
    pub fn shorten_aof(&self, percent: u64) -> Result<()> {
        let folder = self.folder.join("appendonlydir");
        let manifest = fs::read_to_string(folder.join("appendonly.aof.manifest"))?;
        let newest = manifest.split_whitespace().rfind(|word| word.ends_with(".incr.aof"));
        let file = File::options().write(true).open(folder.join(newest.context("no AOF")?))?;
        Ok(file.set_len(file.metadata()?.len() * percent / 100)?)
    }
}

/// The last lines of a log.
pub fn tail(file: &Path) -> String {
    let text = String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(4)..].join("\n")
}
