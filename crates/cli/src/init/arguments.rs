//! The arguments of `larder init`, and the state of the profile that they lead to. It must never do I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use larder_base::DatabaseSet;

use crate::profile::{Machine, State};

#[derive(clap::Args)]
#[command(
    after_help = "Example: larder init prod 10.0.0.1=zone-a 10.0.0.2=zone-b 10.0.0.3=zone-c\n\
    Run it again to add machines or to renew certificates. It remembers the machines and the flags that describe them."
)]
pub struct Arguments {
    /// The folder for all files, which the other tools take as --profile
    pub folder: PathBuf,
    /// Machines to add, each as an IP address or a host name, with its zone
    #[arg(value_name = "HOST=ZONE", value_parser = machine)]
    machines: Vec<Machine>,
    /// A small machine to add that holds no data, and only votes on failovers
    #[arg(long = "witness", value_name = "HOST=ZONE", value_parser = witness)]
    witnesses: Vec<Machine>,
    /// A machine to take out
    #[arg(long, value_name = "HOST", value_parser = host)]
    remove: Vec<String>,
    /// The number of shards; the other machines are replicas [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    shards: Option<u16>,
    /// The databases that stay whole on one shard, for job queues and other programs that need that; '' for none
    #[arg(long, value_name = "N,...", value_parser = databases)]
    unsharded_databases: Option<DatabaseSet>,
    /// A name or address at which applications reach the load balancer, besides localhost
    #[arg(long = "name", value_name = "HOST", value_parser = host)]
    names: Vec<String>,
    /// Serve the forwarding, reader and Sentinel ports without TLS
    #[arg(long)]
    plain_clients: bool,
    /// Let each node listen only on its own IP address, so that several can share a machine
    #[arg(long)]
    bind_own_address: bool,
    /// Keep the data in memory only, for a cache that can be refilled; it serves again by itself after any outage
    #[arg(long)]
    no_persistence: bool,
    /// Whether backups run on a schedule, so that an alert reports their absence [default: yes]
    #[arg(long, value_name = "yes|no", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    backups: Option<bool>,
    /// Use your own certificates: ca.crt, and HOST.crt with HOST.key or a shared node.crt with node.key
    #[arg(long, value_name = "FOLDER")]
    pub certificates: Option<PathBuf>,
    /// Replace the certificates and keys of all nodes
    #[arg(long)]
    pub renew: bool,
    /// Take one of the three steps that replace the CA
    #[arg(long, value_name = "STEP", conflicts_with = "certificates")]
    pub rotate_ca: Option<CaStep>,
    /// Also replace the generated files that you have edited
    #[arg(long)]
    pub overwrite: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum CaStep {
    /// Create a new CA, and trust both
    Trust,
    /// Issue the nodes' certificates from the new CA
    Issue,
    /// Stop trusting the old CA
    Finish,
}

impl Arguments {
    /// Whether all nodes get new certificates.
    pub fn renews(&self) -> bool {
        self.renew || self.rotate_ca == Some(CaStep::Issue)
    }

    pub fn next_state(&self, old: Option<&State>) -> Result<State, String> {
        if old.is_none() && (self.machines.is_empty() || self.renew || self.rotate_ca.is_some()) {
            let folder = self.folder.display();
            return Err(format!(
                "{folder} holds no profile yet. Create one with: larder init {folder} HOST=ZONE HOST=ZONE HOST=ZONE"
            ));
        }
        let mut state = old.cloned().unwrap_or_else(|| State {
            plain_clients: self.plain_clients,
            bind_own_address: self.bind_own_address,
            has_no_persistence: self.no_persistence,
            has_no_backups: self.no_persistence,
            has_shares: true,
            issuing_ca: self.certificates.is_none().then_some(1),
            ..State::default()
        });
        for (flag, is_given, was_given) in [
            ("--plain-clients", self.plain_clients, state.plain_clients),
            ("--bind-own-address", self.bind_own_address, state.bind_own_address),
            ("--no-persistence", self.no_persistence, state.has_no_persistence),
            ("--certificates", self.certificates.is_some(), state.issuing_ca.is_none()),
        ] {
            if is_given && !was_given {
                return Err(format!(
                    "This profile was created without {flag}. Leave it out, or name a new folder."
                ));
            }
        }
        for name in &self.names {
            if !state.names.contains(name) {
                if old.is_some() && !self.renews() {
                    return Err(format!("The name {name} needs new certificates. Add --renew."));
                }
                state.names.push(name.clone());
            }
        }
        state.has_no_backups = self.backups.map_or(state.has_no_backups, |it| !it);
        if let Some(databases) = self.unsharded_databases {
            state.unsharded_databases = Some(databases.iter().collect());
        }
        self.change_machines(&mut state)?;
        let machines = |it: &State| serde_json::json!([it.machines, it.shards]).to_string();
        if old.is_some_and(|old| machines(old) != machines(&state)) {
            let count =
                state.revision.split('-').next().and_then(|it| it.parse().ok()).unwrap_or(0_u64);
            let digest = super::changes::sha256(machines(&state).as_bytes());
            state.revision = format!("{}-{digest:.8}", count.saturating_add(1));
        }
        self.rotate_ca.map_or(Ok(()), |step| step.take(&mut state))?;
        Ok(state)
    }

    fn change_machines(&self, state: &mut State) -> Result<(), String> {
        let added = self.machines.iter().chain(&self.witnesses);
        let (mut seen, hosts) = (BTreeSet::new(), added.clone().map(|it| &it.host));
        if let Some(host) = hosts.chain(&self.remove).find(|host| !seen.insert(*host)) {
            return Err(format!("{host} is named twice. Each node needs an address of its own."));
        }
        for host in &self.remove {
            let at = state.machines.iter().position(|it| it.host == *host);
            let at = at.ok_or_else(|| format!("The profile has no machine {host}."))?;
            let removed = state.machines.remove(at);
            state.leaving.extend((!removed.is_witness).then_some(removed.host));
        }
        // A replacement may take several runs, and a run that changes no machine comes after its `apply`.
        let changes_machines = !seen.is_empty() || self.shards.is_some();
        state.leaving.retain(|host| changes_machines && added.clone().all(|it| it.host != *host));
        if state.machines.is_empty() && !self.remove.is_empty() {
            return Err(
                "This would remove all machines of the cluster, so `apply` would form a new, empty one. Keep one of them until the new \
                 machines have joined, or name a new folder for a new cluster."
                    .to_owned(),
            );
        }
        for new in added {
            if state.bind_own_address && new.host.parse::<IpAddr>().is_err() {
                return Err(format!(
                    "--bind-own-address needs IP addresses, and {} is a name.",
                    new.host
                ));
            }
            match state.machines.iter_mut().find(|it| it.host == new.host) {
                Some(known) if known.is_witness != new.is_witness => {
                    return Err(format!(
                        "{} cannot change between witness and node with data. Take it out with --remove and `apply` first.",
                        new.host
                    ));
                }
                Some(known) => known.zone.clone_from(&new.zone),
                None => state.machines.push(new.clone()),
            }
        }
        state.shards = self.shards.unwrap_or(state.shards).max(1);
        let (count, shards) = (state.data_machines().count(), state.shards);
        if count == 0 || !count.is_multiple_of(shards.into()) {
            return Err(format!(
                "{count} machines cannot form {shards} equal shards. Change the machines, or --shards."
            ));
        }
        Ok(())
    }
}

impl CaStep {
    fn take(self, state: &mut State) -> Result<(), String> {
        let issuing = state.issuing_ca.ok_or(
            "This profile uses your own CA. Supply new files with --certificates and --renew.",
        )?;
        let (due, name, next) = match state.other_ca {
            None => (CaStep::Trust, "trust", (issuing, Some(issuing.saturating_add(1)))),
            Some(new) if new > issuing => (CaStep::Issue, "issue", (new, Some(issuing))),
            Some(_) => (CaStep::Finish, "finish", (issuing, None)),
        };
        if self != due {
            return Err(format!("The next step is --rotate-ca {name}."));
        }
        (state.issuing_ca, state.other_ca) = (Some(next.0), next.1);
        Ok(())
    }
}

fn machine(text: &str) -> Result<Machine, String> {
    let (address, zone) =
        text.split_once('=').ok_or("add the machine's zone, as in 10.0.0.1=zone-a")?;
    if !(1..=64).contains(&zone.len())
        || !zone.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    {
        return Err("a zone has 1 to 64 letters, digits, dots, dashes or underscores".to_owned());
    }
    Ok(Machine { host: host(address)?, zone: zone.to_owned(), is_witness: false })
}

fn databases(text: &str) -> Result<DatabaseSet, &'static str> {
    DatabaseSet::parse(text).ok_or("name the numbers of databases, as in 0 or 0,2")
}

fn witness(text: &str) -> Result<Machine, String> {
    Ok(Machine { is_witness: true, ..machine(text)? })
}

/// The normal form of a host, which is also safe as the name of a folder.
fn host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
    };
    let ends_in_number =
        text.rsplit('.').next().is_some_and(|it| it.chars().all(|it| it.is_ascii_digit()));
    match bare.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => Ok(ip.to_string()),
        Err(_) if text.len() < 254 && text.split('.').all(is_label) && !ends_in_number => {
            Ok(text.to_ascii_lowercase())
        }
        _ => {
            Err("a host is the IP address or the DNS name of one machine, without a port"
                .to_owned())
        }
    }
}
