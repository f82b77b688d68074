//! `larder up --regions`: several clusters in subfolders, joined as active-active regions. Each new node finds its
//! regions.conf in place, so this process never has to connect to one.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_admin::regions::{NamedRegion, found_group};
use larder_base::sort::CompactSort;
use larder_regions::{Mode, Prefix, Settings};
use larder_server::system::supervisor::Supervisor;

use super::arguments::Arguments;
use super::extra_ports::EXTRA_PORTS;
use super::layout::Layout;
use super::options::Options;
use super::process::{self, Process, say};
use super::record::Claim;
use super::{background, memory, proxy, watch};

/// The distance between the ports of two regions.
const PORT_DISTANCE: u16 = 100;

struct Region {
    name: String,
    wanted: Arguments,
    options: Options,
    layout: Layout,
    nodes: Vec<Process>,
}

/// The number of regions that are asked for or that the folder holds; `None` for a single cluster.
pub fn count(wanted: &Arguments) -> Result<Option<u16>, String> {
    let stored =
        (0..).take_while(|index| folder(wanted, *index).is_dir()).last().map(|last| last + 1);
    let place = wanted.folder.display();
    let has_cluster = || {
        super::folder::ports_in(&wanted.folder)
            .iter()
            .any(|port| wanted.folder.join(port.to_string()).is_dir())
    };
    let databases = wanted.region_databases.choice();
    match (wanted.regions, stored) {
        (Some(_), None) if has_cluster() => {
            Err(format!("{place} holds a single cluster. Choose another folder with --dir."))
        }
        (Some(count), Some(stored)) if count != stored => Err(format!(
            "{place} holds {stored} regions. Leave out --regions, or choose another folder with --dir."
        )),
        (None, None) if !wanted.prefixes.list().is_empty() => {
            Err("--shared and --invalidate need --regions".to_owned())
        }
        (None, None) if databases.invalidate.or(databases.local).is_some() => {
            Err("--invalidate-databases and --local-databases need --regions".to_owned())
        }
        (count, stored) => Ok(count.or(stored)),
    }
}

/// Runs the regions until `ended` is set.
pub fn run(wanted: &Arguments, count: u16, ended: &Arc<AtomicBool>) -> Result<(), String> {
    if !folder(wanted, 0).is_dir() {
        check_unsharded(wanted)?;
    }
    let mut regions: Vec<Region> = Vec::new();
    for index in 0..count {
        regions.push(prepare(wanted, index, regions.first().map(|first| &first.options))?);
    }
    let group = write_settings(wanted, &regions)?;
    let claim = Claim::take(&wanted.folder, ended)?;
    let mut result = serve(&mut regions, wanted, &group, &claim, ended);
    for region in &mut regions {
        result = result.and(process::stop_all(&mut region.nodes, &claim));
        process::remove_configs(&region.nodes);
    }
    claim.release(result)
}

/// The prefixes of a new group.
fn new_prefixes(wanted: &Arguments) -> Vec<Prefix> {
    let given = Some(wanted.prefixes.list()).filter(|it| !it.is_empty());
    given
        .unwrap_or_else(|| vec![(Vec::new(), Mode::Shared), (b"cache:".to_vec(), Mode::Invalidate)])
}

/// Refuses to unshard a database of a new group, before any folder is made.
fn check_unsharded(wanted: &Arguments) -> Result<(), String> {
    let group = Settings { prefixes: new_prefixes(wanted), ..Settings::default() };
    let linked = wanted.region_databases.choice().applied_to(group).linked_databases();
    wanted.unsharded_databases.iter().find(|db| linked.contains(**db)).map_or(Ok(()), |db| {
        Err(format!("The keys of database {db} travel between the regions. Name another in --unsharded-databases."))
    })
}

fn name(index: u16) -> String {
    format!("region-{}", index + 1)
}

fn folder(wanted: &Arguments, index: u16) -> PathBuf {
    wanted.folder.join(name(index))
}

/// Creates or checks the folder of one region. Its ports and certificates follow from those of the `first`.
fn prepare(wanted: &Arguments, index: u16, first: Option<&Options>) -> Result<Region, String> {
    let mut own = Arguments { folder: folder(wanted, index), ..wanted.clone() };
    let mut set = |option: &str, value: String| own.options.extend([format!("--{option}"), value]);
    if wanted.tls {
        set("tls-regions", "yes".to_owned());
    }
    if let Some(first) = first {
        let shifted =
            |port: u16| if port == 0 { 0 } else { port.saturating_add(index * PORT_DISTANCE) };
        let (config, ports) = (&first.config, first.network.ports(0)?);
        set("tls-port", shifted(ports.tls).to_string());
        set("cluster-port", shifted(config.cluster_port).to_string());
        for extra in EXTRA_PORTS {
            set(extra.option, shifted((extra.value)(config)).to_string());
        }
        if first.makes_certificates {
            set("tls-cert-file", config.tls_cert_file.clone());
            set("tls-key-file", config.tls_key_file.clone());
            set("tls-ca-cert-file", config.tls_ca_cert_file.clone().unwrap_or_default());
        }
        own.port = Some(shifted(ports.plain));
        own.proxy_port = Some(shifted(first.proxy_port));
    }
    let mut options = Options::new(&own)?;
    if own.new_shape().nodes() > PORT_DISTANCE {
        return Err(format!("A region of larder up has at most {PORT_DISTANCE} nodes"));
    }
    let layout = super::prepare(&own, &mut options)?;
    Ok(Region { name: name(index), wanted: own, options, layout, nodes: Vec::new() })
}

/// Gives the nodes of a new group their settings. Returns those of the first node.
fn write_settings(wanted: &Arguments, regions: &[Region]) -> Result<Settings, String> {
    let paths = |region: &Region| -> Vec<PathBuf> {
        let file = &region.options.config.region_config_file;
        region
            .layout
            .nodes
            .iter()
            .map(|node| region.options.node_folder(node.ports).join(file))
            .collect()
    };
    let (mut prefixes, databases) = (wanted.prefixes.list(), wanted.region_databases.choice());
    prefixes.compact_sort();
    if let Some(text) = regions.iter().flat_map(paths).find_map(|it| fs::read_to_string(it).ok()) {
        let stored =
            Settings::from_file(&text).map_err(|error| format!("regions.conf: {error}"))?;
        let has_prefixes = prefixes.is_empty() || prefixes == stored.prefixes;
        return match has_prefixes && databases.applied_to(stored.clone()) == stored {
            true => Ok(stored),
            false => Err(format!(
                "The regions in {} have other prefixes or databases.",
                wanted.folder.display()
            )),
        };
    }
    let named = |region: &Region| {
        let ports = region.options.network.ports(0)?;
        let port = if region.options.config.tls_regions { ports.tls } else { ports.name() };
        let addresses = vec![SocketAddr::new(region.options.network.host, port).into()];
        Ok(NamedRegion { name: region.name.clone(), addresses })
    };
    let named = regions.iter().map(named).collect::<Result<Vec<_>, String>>()?;
    let group =
        found_group(&named, new_prefixes(wanted), databases).map_err(|failure| failure.problem)?;
    let count = regions.first().map_or(0, |first| first.options.config.cluster_databases);
    if let Some(db) = group.databases.iter().find(|db| u16::from(*db) >= count) {
        return Err(format!(
            "The nodes have no database {db}, because cluster-databases is {count}. Raise that, or change --invalidate-databases."
        ));
    }
    for region in regions {
        let text = Settings { own_name: region.name.clone(), ..group.clone() }.to_string();
        for path in paths(region) {
            fs::write(&path, &text)
                .map_err(|error| format!("Can't write {}: {error}", path.display()))?;
        }
    }
    Ok(group)
}

fn serve(
    regions: &mut [Region],
    wanted: &Arguments,
    group: &Settings,
    claim: &Claim,
    ended: &AtomicBool,
) -> Result<(), String> {
    let count: usize = regions.iter().map(|region| region.layout.nodes.len()).sum();
    let _ = larder_net::raise_descriptor_limit(count as u64 + 64);
    for Region { options, layout, nodes, .. } in regions.iter_mut() {
        for (index, node) in (0..).zip(&layout.nodes) {
            nodes.push(Process::start(index, node, options)?);
        }
    }
    let mut outages = String::new();
    for Region { options, nodes, .. } in regions.iter_mut() {
        if !watch::until_ready(nodes, options, ended)? {
            outages += &watch::about_outage(nodes, options)?;
        }
    }
    let [first, second, ..] = &*regions else { return Ok(()) };
    let supervisor = Supervisor::find(first.options.config.supervised);
    if !ended.load(Ordering::Acquire) {
        let mut proxies = Vec::new();
        for Region { name, options, nodes, .. } in regions.iter() {
            say(&format!("{name}:"));
            watch::show(nodes, options);
            let (proxy, about) = proxy::start(nodes, options);
            about.lines().for_each(say);
            proxies.push(proxy);
        }
        say(&memory::describe(regions.iter().flat_map(|region| &region.nodes)));
        say(&format!(
            "{}\n{}",
            super::describe_ports(
                &first.layout,
                &first.options,
                super::first_member(&first.nodes),
                ""
            ),
            if outages.is_empty() { advice(first, second, group)? } else { outages.clone() }
        ));
        say(&background::how_to_stop(&wanted.folder, wanted.detach));
        super::publish(claim, &first.nodes, &first.options, outages.is_empty())?;
        if outages.is_empty() {
            supervisor.ready();
        }
        let mut results = vec![Ok(()); regions.len()];
        std::thread::scope(|scope| {
            for (Region { options, nodes, .. }, result) in regions.iter_mut().zip(&mut results) {
                scope.spawn(|| {
                    *result = watch::supervise(nodes, options, !wanted.no_restart, ended)
                });
            }
        });
        results.into_iter().collect::<Result<(), String>>()?;
    }
    supervisor.stopping();
    say("Stopping all nodes");
    Ok(())
}

/// The prefixes, and commands that show a change travel from one region to another.
fn advice(first: &Region, second: &Region, group: &Settings) -> Result<String, String> {
    let client = |Region { wanted, layout, options, nodes, .. }: &Region| {
        super::client_command(wanted, layout, options, super::first_member(nodes))
    };
    let (mut here, mut there) = (client(first)?, client(second)?);
    let modes = Mode::ALL.map(|mode| (mode, group.patterns(mode)));
    let modes: Vec<_> = modes.iter().filter(|(_, patterns)| !patterns.is_empty()).collect();
    let listed: Vec<_> =
        modes.iter().map(|(mode, all)| format!("{} {}", mode.name(), all.join(" "))).collect();
    let example = modes.first().and_then(|(mode, patterns)| Some((*mode, patterns.first()?)));
    let (mode, key) = example
        .map_or((Mode::Shared, String::new()), |(mode, it)| (mode, it.replace('*', "hello")));
    if let Some(db) = group.databases.iter().next().filter(|db| *db > 0 && mode != Mode::Shared) {
        [here, there] = [here, there].map(|client| format!("{client} -n {db}"));
    }
    let steps = match mode {
        Mode::Shared => format!("{here} set {key} world"),
        Mode::Invalidate | Mode::Local => format!("{there} set {key} world\n    {here} del {key}"),
    };
    Ok(format!(
        "Ready, with the prefixes: {}. Try it in another terminal:\n\n    {steps}\n    {there} get {key}\n{}",
        listed.join("; "),
        super::profile_notice()
    ))
}
