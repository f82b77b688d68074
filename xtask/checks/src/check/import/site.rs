//! One side of an import: a server or a cluster of any product. The checks use its plain ports as the default user, and the tool
//! gets a user of its own.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_checks::servers;
use larder_testing::{Client, Folder, Reply, Server, Setup, free_port};

use super::RENAMED;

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
    Ok(Client::try_to(port)?.try_ask(line)?.text())
}

impl Site {
    pub fn start(program: &str, form: Form, rights: &str, folder: &Folder) -> Result<Site> {
        let user = format!("--user mover on >{PASSWORD} {rights}");
        let mut setup = servers::setup(program).args(&user.split_whitespace().collect::<Vec<_>>());
        if rights.contains("-client|tracking") {
            setup = setup.option("notify-keyspace-events", "EA");
        }
        for name in RENAMED.iter().filter(|_| form.is_restricted) {
            setup = setup.args(&["--rename-command", name, ""]);
        }
        let mut tool_ports = Vec::new();
        let mut with_ports = |setup: Setup| {
            let (port, file) = (free_port(), |name| folder.path("tls").join(name));
            tool_ports.push(port);
            if !form.has_tls {
                return setup.port(port);
            }
            setup
                .option("tls-port", port)
                .option("tls-cert-file", file("server.crt").display())
                .option("tls-key-file", file("server.key").display())
                .option("tls-ca-cert-file", file("ca.crt").display())
        };
        let nodes = if form.shards > 0 {
            let cluster = setup.cluster(form.shards, 0);
            let cluster = if form.has_replica { cluster.replica_of(0) } else { cluster };
            cluster.each(|_, setup| with_ports(setup)).try_start()?.nodes
        } else {
            let mut nodes = vec![with_ports(setup.clone()).try_start()?];
            if form.has_replica {
                nodes.push(with_ports(setup).try_start_replica_of(&nodes[0])?);
            }
            nodes
        };
        Ok(Site { form, nodes, tool_ports })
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
                || ask(from, &format!("MIGRATE 127.0.0.1 {to} '' 0 60000 REPLACE KEYS {keys}"))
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
            let mut client = Client::try_to(port)?;
            for db in if self.form.shards == 0 { 0..2 } else { 0..1 } {
                client.try_ask(["SELECT", &db.to_string()])?;
                for keys in client.try_ask("KEYS *")?.texts().chunks(500) {
                    // A stream may have no group, which XPENDING reports as an error.
                    let replies =
                        client.try_pipeline_any(keys.iter().flat_map(|key| questions(key)))?;
                    for (key, replies) in keys.iter().zip(replies.chunks(3)) {
                        let error = replies
                            .iter()
                            .filter_map(Reply::as_error)
                            .find(|it| !it.starts_with("NOGROUP"));
                        ensure!(error.is_none(), "{key}: {error:?}");
                        let answers: Vec<String> = replies.iter().map(Reply::text).collect();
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
