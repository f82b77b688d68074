//! One server process with its folder: its configuration, its clock, and the damage that its files can suffer. It must
//! never know other nodes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result};
use larder_testing::{Server, free_ports};

use super::features::{
    FULL, Features, INIT_FILES, MAXMEMORY, ONE_PASSWORD, PLAIN_CLIENTS, RECOMMENDED_FILES, TLS,
    USERS,
};
use super::profile;
use super::recipe::Recipe;
use super::shared::{NODE_TIMEOUT, PASSWORD, Port};
use crate::check::faults::control::{Control, Fault};

const OLDER_AOF: &str = "older-aof";

/// A node, running or not.
pub struct Node {
    /// Its usual port.
    pub port: u16,
    pub folder: PathBuf,
    pub program: String,
    pub zone: Option<usize>,
    /// Outside a cluster, the primary that it replicates from its next start on.
    pub primary: Option<u16>,
    pub disk: Option<Control>,
    /// What its disk does from the first moment of its next start.
    pub fault_at_start: Option<Fault>,
    process: Option<Server>,
}

/// What a node's configuration depends on, besides the recipe.
pub struct Surroundings<'s> {
    pub features: &'s Features,
    pub is_cluster: bool,
    /// The present password of the applications' user.
    pub app_password: &'s str,
    /// The addresses at which it finds its cluster, if it has the files of `init`.
    pub seeds: &'s str,
}

impl Node {
    /// Reserves the ports of one node, and returns the usual one.
    pub fn free_ports() -> u16 {
        free_ports(6)
    }

    /// A node of the subject without any files.
    pub fn new(recipe: &Recipe, port: u16) -> Node {
        Node {
            port,
            folder: recipe.folder.join(port.to_string()),
            program: recipe.subject.clone(),
            zone: None,
            primary: None,
            disk: None,
            fault_at_start: None,
            process: None,
        }
    }

    /// Whether it is neither Redis nor Valkey.
    pub fn is_larder(&self) -> bool {
        !self.program.ends_with("-server")
    }

    /// Writes its configuration.
    pub fn configure(&self, recipe: &Recipe, surroundings: &Surroundings<'_>) -> Result<()> {
        let Surroundings { features, seeds, .. } = surroundings;
        fs::create_dir_all(&self.folder)?;
        let mut lines = if features.has(RECOMMENDED_FILES) {
            profile::install_recommended(&self.folder, surroundings.app_password)?
        } else if features.has(INIT_FILES) {
            let own =
                format!("cluster-seeds {seeds}\ncluster-announce-human-nodename n{}", self.port);
            [profile::install(recipe, &self.folder)?, vec![own]].concat()
        } else {
            bare_lines(surroundings)
        };
        lines.extend(self.port_lines(surroundings));
        let zone = self.zone.filter(|_| !self.program.ends_with("redis-server"));
        lines.extend(zone.map(|zone| format!("availability-zone zone-{zone}")));
        // The copies are compared by DEBUG DIGEST-VALUE.
        lines.extend(["enable-debug-command yes".to_owned(), recipe.options.clone()]);
        lines.extend(features.0.iter().map(|feature| feature.options.to_owned()));
        let text = lines.join("\n") + "\n";
        let text = if self.is_larder() { text } else { text.replace("tls-regions yes\n", "") };
        fs::write(self.folder.join("larder.conf"), text)?;
        self.set_clock(0)
    }

    fn port_lines(
        &self,
        Surroundings { features, is_cluster, .. }: &Surroundings<'_>,
    ) -> Vec<String> {
        let tls = if features.has_any(&[TLS, INIT_FILES]) { "tls-" } else { "" };
        let mut lines = vec![format!("port 0\n{tls}port {}", self.port)];
        if self.is_larder() {
            lines.push(format!("http-port {}", Port::Http.of(self.port)));
            let further = [
                ("forward", Port::Forwarding, true),
                ("memcached", Port::Memcached, !features.has_any(&[INIT_FILES, RECOMMENDED_FILES])),
                ("reader", Port::Reader, *is_cluster),
                ("sentinel", Port::Sentinel, *is_cluster),
            ];
            let tls = if features.has(PLAIN_CLIENTS) { "" } else { tls };
            for (name, port, _) in further.into_iter().filter(|(.., is_open)| *is_open) {
                lines.push(format!("{name}-{tls}port {}", port.of(self.port)));
            }
        }
        lines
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
        let mut command = Command::new(&self.program);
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
            let disk = self.disk.insert(Control::create(&folder.join("faults"))?);
            disk.put_under(&mut command, Path::new(&libraries), &folder);
            self.fault_at_start.take().map_or(Ok(()), |fault| disk.arm(&fault))?;
        }
        self.process = Some(Server::launch(command, self.port)?);
        Ok(())
    }

    /// Whether it has been started, and not ended by the stage.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// How its process has ended, if it has.
    pub fn exit(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.child.try_wait().ok()?
    }

    /// The ID of its process.
    pub fn process_id(&self) -> Result<u32> {
        Ok(self.process.as_ref().context("the node is not running")?.child.id())
    }

    /// The text of its log, through all its starts.
    pub fn log(&self) -> String {
        larder_testing::read_log(self.folder.join("log"))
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

    /// Copies its AOF aside. It must be paused, so that no file changes meanwhile.
    pub fn copy_aof(&self) -> Result<()> {
        let copy = self.folder.join(OLDER_AOF);
        let _ = fs::remove_dir_all(&copy);
        fs::create_dir(&copy)?;
        for entry in fs::read_dir(self.folder.join("appendonlydir"))? {
            let entry = entry?;
            fs::copy(entry.path(), copy.join(entry.file_name()))?;
        }
        Ok(())
    }

    /// Replaces its data by that copy.
    pub fn rewind_aof(&self) -> Result<()> {
        self.lose_data()?;
        Ok(fs::rename(self.folder.join(OLDER_AOF), self.folder.join("appendonlydir"))?)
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

/// What a node needs without the files of `init`.
fn bare_lines(surroundings: &Surroundings<'_>) -> Vec<String> {
    let Surroundings { features, app_password, .. } = surroundings;
    let mut lines = vec!["bind 127.0.0.1\nsave \"\"".to_owned()];
    if surroundings.is_cluster {
        lines.push(format!(
            "cluster-enabled yes\ncluster-node-timeout {}",
            NODE_TIMEOUT.as_millis()
        ));
    }
    if features.has_any(FULL) {
        lines.push(format!("maxmemory {MAXMEMORY}"));
    }
    if features.has(TLS) {
        for (option, file) in [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")]
        {
            lines.push(format!("tls-{option}-file ../tls/{file}"));
        }
    }
    if features.has(ONE_PASSWORD) {
        lines.push(format!("requirepass {app_password}\nmasterauth {app_password}"));
    }
    if features.has(USERS) {
        lines.push(format!(
            "masterauth {PASSWORD}\nregion-auth {PASSWORD}\n\
             user larder on >{PASSWORD} ~* &* +@all\n\
             user nodes on >{PASSWORD} ~* &* +@all +client|forwarding +client|proxy\n\
             user link on >{PASSWORD} +region|link\n\
             user app on >{app_password} ~l:* ~s:* ~p:* &news +@all -@admin -flushall -flushdb"
        ));
    }
    lines
}

/// The last lines of a log.
pub fn tail(file: &Path) -> String {
    let text = String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(4)..].join("\n")
}
