//! Active-active regions: their state, and the commands that change a group of them. As with clusters, a command keeps no state
//! of its own, so running it again continues it. It must never know the terminal.

mod changes;
mod expected;
mod status;
mod strays;

use std::ops::ControlFlow;
use std::str::FromStr;

use larder_base::DatabaseSet;
use larder_cluster::layout::Health;
use larder_regions::Settings;
use larder_remote::{Cause, Connection, Error};

pub use self::changes::{
    CachesElsewhere, Databases, Joining, Operation, Preparation, SharedKeys, found_group,
};
pub use self::expected::ExpectedRegion;
pub(crate) use self::status::faults_in;
pub use self::status::{LinkStatus, RegionStatus, Status, links_of};
pub use self::strays::Stray;
use crate::operation::window;
use crate::operation::{Failure, Remedy};
use crate::{Address, Info, Pool, Value, replies};

/// The user as which the links between profiles log in.
pub const LINK_USER: &str = "region-link";

/// A region as the operator names it: `NAME=HOST:PORT[,HOST:PORT...]`.
#[derive(Clone, Debug)]
pub struct NamedRegion {
    /// Its name.
    pub name: String,
    /// The addresses that other regions dial.
    pub addresses: Vec<Address>,
}

impl FromStr for NamedRegion {
    type Err = String;

    fn from_str(text: &str) -> Result<NamedRegion, String> {
        let (name, list) = text.split_once('=').ok_or("write a region as NAME=HOST:PORT")?;
        let addresses = list.split(',').map(|address| address.parse::<Address>());
        let addresses = addresses.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        Ok(NamedRegion { name: name.to_owned(), addresses })
    }
}

/// A primary of a region.
struct Primary {
    address: Address,
    info: Info,
    /// The default if it has never been a region.
    settings: Settings,
    owns_slots: bool,
}

impl Primary {
    /// Whether it serves keys without being a region.
    fn is_joining(&self) -> bool {
        self.owns_slots && self.settings.own().is_none()
    }

    /// Whether it may be a copy of the region that its settings name.
    fn is_in_doubt(&self) -> bool {
        self.info.text("region_confirmed") == "0"
    }
}

/// The servers of a region, as far as they could be inspected.
#[derive(Default)]
struct Servers {
    primaries: Vec<Primary>,
    /// The others, apart from replicas that are down: those get the settings from their primaries.
    missing: Vec<Missing>,
    /// False for a cluster node that is on its own.
    has_slots: bool,
}

/// A server that did not answer.
struct Missing {
    failure: Failure,
    owns_slots: bool,
    /// It refuses the login, or the other nodes still reach it.
    is_running: bool,
}

impl Servers {
    /// The primaries, unless one of the missing servers is `needed`.
    fn require(self, needed: impl Fn(&Missing) -> bool) -> Result<Vec<Primary>, Failure> {
        self.missing.into_iter().find(needed).map_or(Ok(self.primaries), |it| Err(it.failure))
    }
}

/// The server or cluster at the first of these addresses that answers. A refusal is a better explanation than a silence.
fn servers(pool: &mut Pool, addresses: &[Address]) -> Result<Servers, Failure> {
    first_found(addresses, |address| servers_at(pool, address))
}

/// The servers of a region that is in the group. A node at a remembered address may have been removed from the region's cluster
/// since, and must not be taken for the region.
fn member_servers(
    pool: &mut Pool,
    group: &Settings,
    name: &str,
    seed: &Address,
    addresses: &[Address],
) -> Result<Servers, Failure> {
    let joined = group.member(name).map_or(0, |member| member.joined);
    let has_left = |it: &Settings| it.group == group.group && it.epoch >= joined;
    first_found(addresses, |address| {
        let servers = servers_at(pool, address)?;
        let settings = || servers.primaries.iter().map(|primary| &primary.settings);
        if settings().any(|it| it.own().is_some())
            || (servers.has_slots && !settings().any(has_left))
        {
            return Ok(servers);
        }
        Err(Failure::new(format!("{address} no longer belongs to region {name}.")).advise(format!(
            "Give the group a present address of that region with `larder geo add-region {seed} {name}=ADDRESS` first."
        )))
    })
}

fn first_found(
    addresses: &[Address],
    mut find: impl FnMut(&Address) -> Result<Servers, Failure>,
) -> Result<Servers, Failure> {
    let mut failures = Vec::new();
    for address in addresses {
        match find(address) {
            Ok(servers) => return Ok(servers),
            Err(failure) => failures.push(failure),
        }
    }
    let best = failures.into_iter().min_by_key(|it| matches!(it.remedy, Remedy::Reach(_)));
    Err(best.unwrap_or_else(|| Failure::new("A region needs an address.")))
}

fn servers_at(pool: &mut Pool, seed: &Address) -> Result<Servers, Failure> {
    let survey = pool.survey_from(seed)?;
    let mut servers =
        Servers { has_slots: survey.layout.owners().next().is_some(), ..Servers::default() };
    for node in &survey.layout.nodes {
        let address = node.address.clone();
        window::require(&address, survey.info(node.id).map_or("", |it| it.text("larder_version")))?;
        match survey.info(node.id) {
            Some(info) if info.text("regions_enabled").is_empty() => {
                let failure =
                    Failure::new(format!("{address} is {}, which has no regions.", info.product()));
                return Err(
                    failure.advise("All servers of a region must run this version of Larder.")
                );
            }
            Some(info) if node.is_primary() => {
                let settings = settings_at(pool, &address)?;
                let owns_slots = node.owns_slots();
                servers.primaries.push(Primary {
                    address,
                    info: info.clone(),
                    settings,
                    owns_slots,
                });
            }
            None if node.is_primary() || node.health == Health::Unknown => {
                let reason = survey.state(node.id).and_then(|state| state.error.as_deref());
                let reason = reason.unwrap_or_default().trim_end_matches('.');
                let failure = Failure::new(format!("Node {address} is unreachable: {reason}."))
                    .advise("Make it reachable from here with the same login, and run the command again.");
                let (owns_slots, is_running) = (node.owns_slots(), node.health == Health::Unknown);
                servers.missing.push(Missing { failure, owns_slots, is_running });
            }
            Some(_) | None => {}
        }
    }
    match servers.primaries.is_empty() && servers.missing.is_empty() {
        true => Err(Failure::new(format!("No primary was found through {seed}."))
            .advise("Name the primary of the region.")),
        false => Ok(servers),
    }
}

/// Calls `visit` with all keys of the selected database, a portion at a time.
pub(crate) fn scan<E: From<Error>>(
    connection: &mut Connection,
    mut visit: impl FnMut(&mut Connection, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    scan_until(connection, |connection, keys| visit(connection, keys).map(ControlFlow::Continue))
}

/// The same, until `visit` breaks off.
fn scan_until<E: From<Error>>(
    connection: &mut Connection,
    mut visit: impl FnMut(&mut Connection, &[&[u8]]) -> Result<ControlFlow<()>, E>,
) -> Result<(), E> {
    let mut cursor = "0".to_owned();
    loop {
        let reply = connection.call(&["SCAN", &cursor, "COUNT", "1000"])?;
        let [next, keys] = replies::items(&reply) else {
            return Err(connection.error(Cause::Unexpected("SCAN".to_owned())).into());
        };
        let keys: Vec<&[u8]> = replies::items(keys).iter().filter_map(Value::as_bytes).collect();
        let flow = visit(connection, &keys)?;
        replies::text(next).clone_into(&mut cursor);
        if cursor == "0" || flow.is_break() {
            return Ok(());
        }
    }
}

/// Runs `work` with each of these databases selected, and leaves the connection in database 0.
fn in_databases<E: From<Error>>(
    connection: &mut Connection,
    databases: DatabaseSet,
    mut work: impl FnMut(&mut Connection, u8) -> Result<(), E>,
) -> Result<(), E> {
    databases.iter().try_for_each(|db| {
        if db == 0 {
            return work(connection, db);
        }
        connection.call(&["SELECT", &db.to_string()])?;
        let result = work(connection, db);
        connection.call(&["SELECT", "0"])?;
        result
    })
}

/// The settings of a server that is a region. The server may be Redis or Valkey.
pub(crate) fn region_at(pool: &mut Pool, address: &Address) -> Result<Option<Settings>, Failure> {
    let is_region = Info::parse(&pool.text(address, &["INFO"])?).is_region();
    is_region.then(|| settings_at(pool, address)).transpose()
}

pub(crate) fn settings_at(pool: &mut Pool, address: &Address) -> Result<Settings, Failure> {
    let reply = pool.call(address, &["REGION", "SETTINGS"])?;
    let Some(text) = Value::as_bytes(&reply) else { return Ok(Settings::default()) };
    let settings = String::from_utf8_lossy(text).parse();
    settings
        .map_err(|error| Failure::new(format!("{address} has unknown region settings: {error}.")))
}

/// The newest settings among the primaries at `seed`, which must be a region.
fn group_at(pool: &mut Pool, seed: &Address) -> Result<Settings, Failure> {
    let Servers { primaries, missing, .. } = servers_at(pool, seed)?;
    let all = primaries.into_iter().map(|primary| primary.settings);
    all.filter(|it| it.own().is_some()).max_by_key(|it| it.epoch).ok_or_else(|| {
        if let Some(missing) = missing.into_iter().find(|it| it.owns_slots) {
            return missing.failure;
        }
        Failure::new(format!("{seed} is not a region."))
            .advise("Name a server of a region, or make regions with `larder geo create`. A profile that was rebuilt joins again with `larder geo refresh`.")
    })
}

/// The addresses at which this program reaches a member. `seed` is known to work for the region that `group` came from.
fn addresses_of(group: &Settings, name: &str, seed: &Address) -> Vec<Address> {
    let listed = group.member(name).into_iter().flat_map(|member| &member.addresses);
    let listed = listed.filter_map(|address| address.parse().ok());
    (group.own_name == name).then(|| seed.clone()).into_iter().chain(listed).collect()
}

/// The same, followed by the nodes that `seed` has learned of, in case the listed ones are gone. A region that stays in a changed
/// group must not be found that way, because a new member can dial only the listed addresses.
fn known_addresses(pool: &mut Pool, group: &Settings, name: &str, seed: &Address) -> Vec<Address> {
    let mut all = addresses_of(group, name, seed);
    let info = Info::parse(&pool.text(seed, &["INFO", "regions"]).unwrap_or_default());
    let learned: Vec<_> =
        status::nodes_in(&info, name).into_iter().filter(|it| !all.contains(it)).collect();
    all.extend(learned);
    all
}
