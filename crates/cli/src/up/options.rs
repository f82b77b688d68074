//! The configuration of each node, in four layers: defaults of `larder up`, those of the folder, the user's file and options, and the values that
//! must differ from node to node. Everything is checked here, before a node starts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};

use larder_server::cluster::settings::no_loss_conflict;
use larder_server::config::{Config, LoadError, RawConfig, SecretRequirement, meant, options};
use larder_server::control::table::catalog;
use larder_server::node::certificates;
use larder_server::server::held_settings::start::stored_secret;
use larder_server::server::validation;
use larder_server::server::{acl_file, users};
use larder_server::system::arguments;

use super::arguments::{Arguments, declared};
use super::contents::Defaults;
use super::extra_ports::EXTRA_PORTS;
use super::login::NodeLogin;
use super::members;
use super::network::{Network, Ports};
use crate::tls_init;

pub const FIRST_PORT: u16 = 7000;
/// Port 6379 stays a node's, because the proxy would triple the time of a single local request.
const PROXY_PORT: u16 = 6378;

/// The lowest layer. Many nodes share this machine, so each has one worker. Only folders whose file has no node timeout get this one.
const BASE: &str =
    "cluster-enabled yes\nworkers 1\noffload-long-requests yes\ncluster-node-timeout 1000";

/// Names of options with their values.
type Settings = Vec<(&'static str, String)>;

/// What the nodes are started with.
pub struct Options {
    /// The configuration without the values of single nodes.
    pub config: Config,
    pub network: Network,
    /// The absolute path of the cluster's folder.
    pub folder: PathBuf,
    /// Whether clients have to log in.
    pub needs_login: bool,
    pub login: NodeLogin,
    /// 0 stands for no proxy.
    pub proxy_port: u16,
    /// Whether `larder up` provides the certificates.
    pub makes_certificates: bool,
    /// The zone of all nodes, if the user has set one.
    pub zone: Option<String>,
    /// The options that the folder has recorded, or is to record.
    pub of_folder: Defaults,
    /// The value of `cluster-seeds` for the members.
    seeds: Option<String>,
    defaults: Settings,
    given: Vec<String>,
}

impl Options {
    /// Checks the options. Nothing is written.
    pub fn new(wanted: &Arguments) -> Result<Options, String> {
        let folder = absolute(&wanted.folder)?;
        let mut defaults = Settings::new();
        let nodes = u64::from(wanted.new_shape().nodes()) * u64::from(wanted.regions.unwrap_or(1));
        let of_folder = Defaults::of(&folder, nodes)?;
        let mut given = wanted.options.clone();
        let (raw, config) = parse(&of_folder, &defaults, &given)?;
        // If that fails, the nodes warn that `ps` shows the passwords.
        let _ = arguments::blot_out(&raw.secret_arguments());
        refuse_conflicts(wanted, &config)?;
        validation::parse(&raw, &larder_server::control::table::registry(&[]), catalog())?;

        if wanted.no_loss {
            defaults.push(("appendfsync", "always".into()));
        }
        let (plain, tls) = client_ports(wanted, &config);
        let makes_certificates = wanted.tls && config.tls_cert_file.is_empty();
        if wanted.tls || (plain == 0 && tls != 0) {
            defaults.extend(["tls-cluster", "tls-replication"].map(|name| (name, "yes".into())));
        }
        if makes_certificates {
            let file = |name: &str| folder.join("tls").join(name).display().to_string();
            defaults.push(("tls-cert-file", file("server.crt")));
            defaults.push(("tls-key-file", file("server.key")));
            defaults.push(("tls-ca-cert-file", file("ca.crt")));
        }
        let first_port = if plain == 0 { tls } else { plain };
        let shifted = |port: u16| {
            let port = i32::from(port) + i32::from(first_port) - i32::from(FIRST_PORT);
            u16::try_from(port).unwrap_or(0)
        };
        for extra in EXTRA_PORTS.iter().filter(|extra| extra.is_on_by_default(plain == 0)) {
            defaults.push((extra.option, shifted(extra.default).to_string()));
        }
        let first_node = folder.join(first_port.to_string());
        given.extend(words(&input_files(&config, &first_node, &folder)?));
        // The recommended `save ""` needs the AOF. Without one, only snapshots keep the data for the next start.
        if !config.appendonly && config.save.is_empty() {
            defaults
                .extend(options::find("save").map(|(_, row, _)| (row.name, row.default.into())));
        }
        let (raw, config) = parse(&of_folder, &defaults, &given)?;

        let network = Network::new(&config, plain, tls)?;
        defaults.extend(network.defaults(&config));
        let needs_login = needs_login(&raw, &config, &first_node)?;
        if needs_login && !config.requirepass.is_empty() && config.primaryuser.is_none() {
            defaults.push(("masterauth", config.requirepass.reveal().to_owned()));
        }
        let zone = Some(config.availability_zone.clone()).filter(|zone| !zone.is_empty());
        Ok(Options {
            config,
            network,
            folder,
            needs_login,
            login: NodeLogin::default(),
            proxy_port: wanted.proxy_port.unwrap_or(shifted(PROXY_PORT)),
            makes_certificates,
            zone,
            of_folder,
            seeds: None,
            defaults,
            given,
        })
    }

    /// Lets a node that has lost its files find the others again. Seeds need the secret as an option, so it is read from the nodes' files.
    pub fn give_seeds(&mut self, nodes: u16) -> Result<(), String> {
        let (mut seeds, mut secrets) = (Vec::new(), BTreeSet::new());
        for index in 0..nodes {
            let ports = self.network.ports(index)?;
            if !members::is_removed(&self.nodes_conf(ports)) {
                seeds.push(SocketAddr::new(self.network.host, ports.name()).to_string());
                secrets.extend(stored_secret(&self.node_config(index, "zone")?));
            }
        }
        if self.config.cluster_secret.is_empty() {
            // Nodes that differ in their secret need `larder cluster settings keep`, which an option would hinder.
            let Some(secret) = secrets.pop_first().filter(|_| secrets.is_empty()) else {
                return Ok(());
            };
            self.defaults.push(("cluster-secret", secret));
            if self.config.cluster_require_secret == SecretRequirement::Auto {
                self.defaults.push(("cluster-require-secret", "no".to_owned()));
            }
        }
        self.seeds = Some(seeds.join(" ")).filter(|_| self.config.cluster_seeds.is_empty());
        Ok(())
    }

    /// Refuses options with which no replica would link to its primary in no-loss mode.
    pub fn check_no_loss(&self) -> Result<(), String> {
        no_loss_conflict(&self.config).map_or(Ok(()), |option| {
            Err(format!("Can't use {option} no with --no-loss: it lets a replica's data differ from its primary's"))
        })
    }

    /// Makes the certificates if they are due, and checks the TLS options.
    pub fn prepare_tls(&self) -> Result<(), String> {
        let folder = self.folder.join("tls");
        if self.makes_certificates && !folder.join("ca.crt").exists() {
            let host = self.network.host.to_string();
            let more = (!self.network.is_localhost()).then_some(host.as_str());
            tls_init::make(&folder, more.as_slice())?;
        }
        let config = self.node_config(0, "zone")?;
        // A relative path is left only for files that each node has in its own folder.
        if input_paths(&config).all(|(_, path)| Path::new(path).is_absolute()) {
            certificates::read(&config)?;
        }
        Ok(())
    }

    /// The options of the node with this index.
    pub fn node_config(&self, index: u16, zone: &str) -> Result<Config, String> {
        let mut config = parse(&self.of_folder, &self.defaults, &self.arguments(index, zone)?)?.1;
        config.dir = self.node_folder(self.network.ports(index)?).display().to_string();
        Ok(config)
    }

    /// The whole configuration of the node with this index, as a file. `ps` would show arguments to everybody.
    pub fn file_text(&self, index: u16, zone: &str) -> Result<String, String> {
        let raw = read(&self.of_folder, &self.defaults, &self.arguments(index, zone)?)?;
        Ok(format!("# Written by larder up for this run only.\n{}", raw.text()))
    }

    /// The command-line options of the node with this index.
    fn arguments(&self, index: u16, zone: &str) -> Result<Vec<String>, String> {
        let (config, ports) = (&self.config, self.network.ports(index)?);
        let own_file = |path: &str| own_file(path, ports);
        // All nodes stop together, so none can wait for a replica or hand its slots over.
        let on_stop = config.shutdown_on_sigint.iter().copied();
        let on_stop = on_stop.filter(|word| matches!(*word, "save" | "nosave" | "force"));
        let mut own: Settings = vec![
            ("availability-zone", zone.to_owned()),
            ("cluster-config-file", own_file(&config.cluster_config_file)),
            ("daemonize", "no".to_owned()),
            ("supervised", "no".to_owned()),
            ("dir", self.node_folder(ports).display().to_string()),
        ];
        own.extend(config.pidfile.as_deref().map(|path| ("pidfile", own_file(path))));
        own.extend(config.unixsocket.as_deref().map(|path| ("unixsocket", own_file(path))));
        own.extend(config.settings_file.as_deref().map(|path| ("settings-file", own_file(path))));
        let is_member = !members::is_removed(&self.nodes_conf(ports));
        own.extend(self.seeds.clone().filter(|_| is_member).map(|seeds| ("cluster-seeds", seeds)));
        own.extend(self.network.port_options(index)?);
        own.extend(self.network.extra_port_options(index));
        let on_stop = ["--shutdown-on-sigint", "now"].into_iter().chain(on_stop).map(str::to_owned);
        let storage = config.storage_provider.folder.iter().flat_map(|path| {
            ["--storage-provider".to_owned(), "flash".to_owned(), own_folder(path, ports)]
        });
        Ok(self.given.iter().cloned().chain(on_stop).chain(storage).chain(words(&own)).collect())
    }

    /// The folder with the data of a node.
    pub fn node_folder(&self, ports: Ports) -> PathBuf {
        self.folder.join(ports.name().to_string())
    }

    /// The cluster configuration file of a node.
    pub fn nodes_conf(&self, ports: Ports) -> PathBuf {
        self.node_folder(ports).join(own_file(&self.config.cluster_config_file, ports))
    }

    /// The file that a node logs to.
    pub fn log(&self, ports: Ports) -> PathBuf {
        self.node_folder(ports).join(self.config.logfile.as_deref().unwrap_or("log"))
    }
}

fn words(settings: &Settings) -> Vec<String> {
    settings.iter().flat_map(|(name, value)| [format!("--{name}"), value.clone()]).collect()
}

/// The lines of all layers. `defaults` are those that follow from the user's options.
fn read(of_folder: &Defaults, defaults: &Settings, given: &[String]) -> Result<RawConfig, String> {
    let text = format!("port {FIRST_PORT}\n{BASE}\n{}", of_folder.text);
    RawConfig::from_text("larder up", text.as_bytes())
        .and_then(|raw| raw.with_arguments(&[&words(defaults), given].concat()))
        .map_err(|error| describe(&error))
}

fn parse(
    of_folder: &Defaults,
    defaults: &Settings,
    given: &[String],
) -> Result<(RawConfig, Config), String> {
    // A `-` at the end would stand for the standard input.
    let raw = read(of_folder, defaults, &[given, &["--dir", "."].map(str::to_owned)].concat())?;
    let config = raw.parse().map_err(|error| describe(&error))?;
    Ok((raw, config))
}

fn describe(error: &LoadError) -> String {
    error.all().map(describe_line).collect::<Vec<_>>().join("\n")
}

/// Names the wrong option, without its value: a misspelled option may hold a password.
fn describe_line(error: &LoadError) -> String {
    let LoadError { source, line, text, reason, .. } = error;
    let name = text.split([' ', '\t', '=', ':']).next().unwrap_or_default();
    if name.is_empty() {
        return format!("{source}: {reason}");
    }
    if Path::new(source).is_file() {
        return format!("{source}, line {line}: '{name}' cannot be used: {reason}");
    }
    if meant::is_directive(name) {
        return format!("--{name} cannot be used: {reason}");
    }
    let unknown = format!("--{name} is an option neither of larder up nor of the server");
    let up = declared();
    let own = up.get_arguments().filter_map(clap::Arg::get_long);
    match meant::nearest(name, own).or_else(|| meant::option(name)) {
        Some(meant) => format!("{unknown}. Did you mean --{meant}?"),
        None => format!("{unknown}; larder --help lists the options"),
    }
}

fn refuse_conflicts(wanted: &Arguments, config: &Config) -> Result<(), String> {
    let conflict = if !config.cluster_enabled {
        "cluster-enabled no: larder up starts a cluster; use larder server for a single server"
    } else if config.replicaof.is_some() {
        "replicaof: the cluster chooses the primary of each replica; use --replicas"
    } else if config.daemonize && wanted.has("daemonize") {
        "daemonize yes: larder up has to watch the nodes; use --detach to run it in the background"
    } else if wanted.zones.is_some_and(|zones| zones > 1) && !config.availability_zone.is_empty() {
        "availability-zone together with --zones: it puts all nodes into one zone"
    } else {
        return Ok(());
    };
    Err(format!("Can't use {conflict}"))
}

/// The plain port and the TLS port of the first node; 0 stands for none.
fn client_ports(wanted: &Arguments, config: &Config) -> (u16, u16) {
    match (wanted.tls, wanted.port.unwrap_or(config.port), config.tls_port) {
        (false, plain, tls) => (plain, tls),
        (true, 0, 0) => (0, FIRST_PORT),
        (true, port, 0) => (0, port),
        (true, _, tls) => (wanted.port.unwrap_or(0), tls),
    }
}

/// The options that name files which the nodes read.
fn input_paths(config: &Config) -> impl Iterator<Item = (&'static str, &str)> {
    let paths = [
        ("aclfile", config.aclfile.as_ref()),
        ("tls-cert-file", Some(&config.tls_cert_file)),
        ("tls-key-file", Some(&config.tls_key_file)),
        ("tls-client-cert-file", config.tls_client_cert_file.as_ref()),
        ("tls-client-key-file", config.tls_client_key_file.as_ref()),
        ("tls-ca-cert-file", config.tls_ca_cert_file.as_ref()),
        ("tls-ca-cert-dir", config.tls_ca_cert_dir.as_ref()),
    ];
    let paths = paths.into_iter().filter_map(|(name, path)| Some((name, path?.as_str())));
    paths.filter(|(_, path)| !path.is_empty())
}

/// Absolute paths for the input files. A relative path is looked for in a node's folder, in the working directory and in the
/// cluster's folder, in that order.
fn input_files(config: &Config, first_node: &Path, folder: &Path) -> Result<Settings, String> {
    let mut settings = Settings::new();
    for (name, path) in input_paths(config).filter(|(_, path)| !first_node.join(path).exists()) {
        let (here, there) = (absolute(Path::new(path))?, folder.join(path));
        let path = if !here.exists() && there.exists() { there } else { here };
        settings.push((name, path.display().to_string()));
    }
    Ok(settings)
}

fn absolute(path: &Path) -> Result<PathBuf, String> {
    std::path::absolute(path).map_err(|error| format!("Can't use '{}': {error}", path.display()))
}

/// Checks the users, and returns whether the default user is closed to clients without a password.
fn needs_login(raw: &RawConfig, config: &Config, first_node: &Path) -> Result<bool, String> {
    let mut all =
        acl_file::check_lines(catalog(), raw, config).map_err(|error| error.to_string())?;
    if let Some(path) = &config.aclfile {
        let path = first_node.join(path).display().to_string();
        all = acl_file::read(catalog(), config, &path, all.default_user())
            .map_err(|reason| format!("aclfile cannot be used. {reason}"))?;
    }
    Ok(!users::is_open(all.default_user()))
}

/// A file that no two nodes may share. A path that leaves the node's folder gets the node's port into its name.
fn own_file(path: &str, ports: Ports) -> String {
    let file = Path::new(path);
    if stays_in_folder(file) {
        return path.to_owned();
    }
    let ending = file.extension().map(|it| format!(".{}", it.display())).unwrap_or_default();
    format!("{}-{}{ending}", path.strip_suffix(&ending).unwrap_or(path), ports.name())
}

/// A folder that no two nodes may share. Outside the node's folder it may be a mount point, so each node gets one inside it.
fn own_folder(path: &str, ports: Ports) -> String {
    match Path::new(path) {
        folder if stays_in_folder(folder) => path.to_owned(),
        folder => folder.join(ports.name().to_string()).display().to_string(),
    }
}

fn stays_in_folder(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}
