//! One side of an import: a server or a cluster of any product. The checks use its plain ports as the default user, and the tool
//! gets a user of its own.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_protocol::response::Value;
use larder_testing::{Folder, Server, free_port};

use super::RENAMED;
use crate::process::{Client, text_of};

pub const PASSWORD: &str = "tiger-lily";
const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub struct Form {
    /// 0: it is no cluster.
    pub shards: usize,
    /// Whether the first primary has a replica.
    pub has_replica: bool,
    pub has_tls: bool,
    /// Whether it lacks the commands that managed services take away.
    pub is_restricted: bool,
}

pub struct Site {
    form: Form,
    /// The replica is the last one.
    nodes: Vec<Server>,
    /// The ports that the tool uses.
    tool_ports: Vec<u16>,
}

pub fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    loop {
        match holds() {
            Ok(true) => return Ok(()),
            last => ensure!(begun.elapsed() < PATIENCE, "waiting in vain until {what}: {last:?}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub fn ask(port: u16, line: &str) -> Result<String> {
    Client::connect(port)?.expect(&line.split(' ').collect::<Vec<_>>()).map(flat)
}

fn flat(reply: Value) -> String {
    match reply {
        Value::Array(items) => items.into_iter().map(flat).collect::<Vec<_>>().join(" "),
        Value::Integer(number) => number.to_string(),
        other => text_of(other),
    }
}

impl Site {
    pub fn start(program: &str, form: Form, rights: &str, folder: &Folder) -> Result<Site> {
        let mut site = Site { form, nodes: Vec::new(), tool_ports: Vec::new() };
        for _ in 0..form.shards.max(1) + usize::from(form.has_replica) {
            site.add_node(program, rights, folder)?;
        }
        let ports = site.ports();
        if form.shards > 0 {
            for (number, port) in ports.iter().enumerate().take(form.shards) {
                let [first, end] = [number, number + 1].map(|number| 16384 * number / form.shards);
                ask(*port, &format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1))?;
                ask(*port, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
            }
            ports[1..].iter().try_for_each(|port| {
                ask(*port, &format!("CLUSTER MEET 127.0.0.1 {}", ports[0])).map(drop)
            })?;
            site.until_all("CLUSTER INFO", "cluster_state:ok")?;
        }
        if let Some(replica) = ports.last().filter(|_| form.has_replica) {
            let line = match form.shards {
                0 => format!("REPLICAOF 127.0.0.1 {}", ports[0]),
                _ => format!("CLUSTER REPLICATE {}", ask(ports[0], "CLUSTER MYID")?),
            };
            eventually("the replica is accepted", || ask(*replica, &line).map(|_| true))?;
            eventually("the replica is in sync", || {
                Ok(ask(*replica, "INFO replication")?.contains("link_status:up"))
            })?;
        }
        Ok(site)
    }

    fn add_node(&mut self, program: &str, rights: &str, folder: &Folder) -> Result<()> {
        let (port, tls) = (free_port(), folder.path("tls").display().to_string());
        let mut line = format!(
            "--port {port} --enable-debug-command yes --repl-diskless-sync-delay 0 --user mover on >{PASSWORD} {rights}"
        );
        if rights.contains("-client|tracking") {
            line += " --notify-keyspace-events EA";
        }
        if self.form.shards > 0 {
            line += " --cluster-enabled yes --cluster-node-timeout 60000";
        }
        let tool_port = if self.form.has_tls { free_port() } else { port };
        if self.form.has_tls {
            line += &format!(
                " --tls-port {tool_port} --tls-cert-file {tls}/server.crt --tls-key-file {tls}/server.key --tls-ca-cert-file {tls}/ca.crt"
            );
        }
        let mut command = Command::new(program);
        command.args(["--save", ""]).args(line.split_whitespace()).stdout(Stdio::null());
        for name in RENAMED.iter().filter(|_| self.form.is_restricted) {
            command.args(["--rename-command", name, ""]);
        }
        self.nodes.push(Server::start(command, port)?);
        self.tool_ports.push(tool_port);
        Ok(())
    }

    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    pub fn url(&self) -> String {
        format!(
            "{}://mover:{PASSWORD}@127.0.0.1:{}",
            if self.form.has_tls { "rediss" } else { "redis" },
            self.tool_ports[0]
        )
    }

    fn until_all(&self, line: &str, words: &str) -> Result<()> {
        self.ports()
            .into_iter()
            .try_for_each(|port| eventually(words, || Ok(ask(port, line)?.contains(words))))
    }

    pub fn primaries(&self) -> Result<Vec<u16>> {
        let roles: Vec<_> = self
            .ports()
            .into_iter()
            .map(|port| Ok((port, ask(port, "ROLE")?)))
            .collect::<Result<_>>()?;
        Ok(roles
            .into_iter()
            .filter(|(_, role)| role.starts_with("master"))
            .map(|(port, _)| port)
            .collect())
    }

    pub fn ask_primaries(&self, line: &str) -> Result<Vec<String>> {
        self.primaries()?.into_iter().map(|port| ask(port, line)).collect()
    }

    /// Kills the first primary, and promotes its replica. A server without PSYNC can have no replica, so it comes back with a
    /// snapshot that lacks its last writes, as after a failover to a replica that lagged.
    pub fn fail_over(&mut self) -> Result<()> {
        if !self.form.has_replica {
            ask(self.nodes[0].port, "SAVE")?;
            std::thread::sleep(Duration::from_secs(1));
            self.nodes[0].kill()?;
            return Ok(self.nodes[0].start_again()?);
        }
        drop(self.nodes.remove(0));
        self.tool_ports.remove(0);
        let replica = self.nodes[self.nodes.len() - 1].port;
        ask(
            replica,
            if self.form.shards == 0 { "REPLICAOF NO ONE" } else { "CLUSTER FAILOVER TAKEOVER" },
        )
        .map(drop)
    }

    /// Moves a slot to another primary key by key, slowly enough for clients to be redirected.
    pub fn move_slot_of(&self, key: &str) -> Result<()> {
        let primaries = self.primaries()?;
        for port in &primaries {
            eventually("the cluster serves", || {
                Ok(ask(*port, "CLUSTER INFO")?.contains("cluster_state:ok"))
            })?;
        }
        let slot = ask(primaries[0], &format!("CLUSTER KEYSLOT {key}"))?;
        let (owners, others): (Vec<u16>, Vec<u16>) =
            primaries.iter().partition(|port| ask(**port, &format!("EXISTS {key}")).is_ok());
        let (from, to) = (owners[0], others[0]);
        let (from_id, to_id) = (ask(from, "CLUSTER MYID")?, ask(to, "CLUSTER MYID")?);
        eventually("the move is accepted", || {
            ask(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")).map(|_| true)
        })?;
        eventually("the move is accepted", || {
            ask(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")).map(|_| true)
        })?;
        eventually("the slot is empty", || {
            let keys = ask(from, &format!("CLUSTER GETKEYSINSLOT {slot} 2"))?;
            Ok(keys.is_empty()
                || ask(from, &format!("MIGRATE 127.0.0.1 {to}  0 60000 REPLACE KEYS {keys}"))
                    .map(|_| false)?)
        })?;
        [to, from].into_iter().try_for_each(|port| {
            ask(port, &format!("CLUSTER SETSLOT {slot} NODE {to_id}")).map(drop)
        })
    }

    /// For each key a line with its database, the server's digest of its value, its expiry time, and what digests leave out.
    pub fn digests(&self) -> Result<BTreeSet<String>> {
        let mut lines = BTreeSet::new();
        for port in self.primaries()? {
            let mut client = Client::connect(port)?;
            for db in if self.form.shards == 0 { 0..2 } else { 0..1 } {
                client.expect(&["SELECT", &db.to_string()])?;
                let keys: Vec<String> = client
                    .expect(&["KEYS", "*"])?
                    .as_array()
                    .unwrap_or_default()
                    .iter()
                    .cloned()
                    .map(text_of)
                    .collect();
                for keys in keys.chunks(500) {
                    let questions: Vec<_> = keys.iter().flat_map(|key| questions(key)).collect();
                    client.send_all(
                        &questions.iter().map(|line| super::load::words(line)).collect::<Vec<_>>(),
                    )?;
                    for key in keys {
                        let answers: Vec<_> = (0..3)
                            .map(|_| client.read(PATIENCE).map(flat))
                            .collect::<Result<_>>()?;
                        lines.insert(format!("{db} {key}: {}", answers.join(", ")));
                    }
                }
            }
        }
        Ok(lines)
    }
}

fn questions(key: &str) -> [String; 3] {
    let (value, detail) = match key.split(':').next() {
        // The servers' digests of fields with TTLs differ.
        Some("volatile") => {
            (format!("HMGET {key} 0 1 2 3"), format!("HPEXPIRETIME {key} FIELDS 4 0 1 2 3"))
        }
        Some("stream") => (format!("DEBUG DIGEST-VALUE {key}"), format!("XPENDING {key} readers")),
        _ => (format!("DEBUG DIGEST-VALUE {key}"), format!("TYPE {key}")),
    };
    [value, detail, format!("PEXPIRETIME {key}")]
}
