//! The state of all regions of a group, from the INFO of their primaries.

use larder_cluster::layout::RegionFault;
use larder_regions::{Mode, Settings};
use serde::Serialize;

use super::{Primary, Stray, group_at, known_addresses, member_servers, strays};
use crate::operation::Failure;
use crate::{Address, Info, Pool};

/// The states of a link, the best first.
const STATES: [&str; 3] = ["up", "syncing", "down"];
/// The keys that a status reads in each database outside the group. A cache there has many keys, so a part shows it.
const SAMPLE_KEYS: usize = 20_000;

/// A group of regions.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The prefixes of shared keys, each followed by `*`.
    pub shared: Vec<String>,
    /// The prefixes of keys whose deletions travel.
    pub invalidate: Vec<String>,
    /// The prefixes that take keys out of shorter ones.
    pub local: Vec<String>,
    /// The databases in which the `invalidate` prefixes hold.
    pub invalidate_databases: Vec<u8>,
    /// The databases whose keys may match a prefix without travelling.
    pub local_databases: Vec<u8>,
    /// A change of the prefixes is unfinished.
    pub is_changing: bool,
    /// The regions.
    pub regions: Vec<RegionStatus>,
}

/// One region.
#[derive(Debug, Default, Serialize)]
pub struct RegionStatus {
    /// Its name.
    pub name: String,
    /// The addresses that other regions dial.
    pub addresses: Vec<String>,
    /// Why its state is unknown, or what is wrong with its settings.
    pub error: Option<String>,
    /// The caller has no login for it, so only the links of the other regions tell of it.
    pub is_unasked: bool,
    /// The keys of all its primaries.
    pub keys: u64,
    /// The primaries that refuse writes for lack of memory.
    pub full: Vec<String>,
    /// The keys with tombstones.
    pub tombstones: u64,
    /// The oldest version of the merge rules that one of its primaries uses.
    pub rules: Option<u64>,
    /// Its links to the other regions.
    pub links: Vec<LinkStatus>,
    /// Keys that match a prefix, but lie in a database where it does not hold.
    pub strays: Vec<Stray>,
    /// Why the search for such keys failed.
    pub strays_error: Option<String>,
}

/// The links between the primaries of a region and another region. The worst one counts.
#[derive(Debug, Serialize)]
pub struct LinkStatus {
    /// The other region.
    pub peer: String,
    /// `up`, `syncing` or `down`.
    pub state: &'static str,
    /// How long the writes of the other region take to arrive.
    pub lag_ms: Option<u64>,
    /// The slots that are still to be compared.
    pub slots_to_compare: u64,
    /// Why a link is down.
    pub error: Option<String>,
}

impl Status {
    /// Asks all regions of the group that the server at `seed` belongs to, and reads no keys.
    pub(super) fn of_links(pool: &mut Pool, seed: &Address) -> Result<Status, Failure> {
        Status::gather(pool, seed, |_| true, false)
    }

    /// Asks the regions that the caller has a login for, and looks for keys that do not travel.
    ///
    /// # Errors
    /// The server at `seed` is unreachable, or is not a region.
    pub fn of_some(
        pool: &mut Pool,
        seed: &Address,
        can_ask: impl Fn(&str) -> bool,
    ) -> Result<Status, Failure> {
        Status::gather(pool, seed, can_ask, true)
    }

    fn gather(
        pool: &mut Pool,
        seed: &Address,
        can_ask: impl Fn(&str) -> bool,
        reads_keys: bool,
    ) -> Result<Status, Failure> {
        let group = group_at(pool, seed)?;
        let mut regions = Vec::new();
        for member in &group.members {
            let (name, addresses) = (member.name.clone(), member.addresses.clone());
            let mut region = RegionStatus { name, addresses, ..RegionStatus::default() };
            if !can_ask(&member.name) {
                regions.push(RegionStatus { is_unasked: true, ..region });
                continue;
            }
            let known = known_addresses(pool, &group, &member.name, seed);
            let servers = member_servers(pool, &group, &member.name, seed, &known);
            match servers.and_then(|servers| servers.require(|missing| missing.owns_slots)) {
                Ok(primaries) => {
                    region.read(&primaries);
                    if reads_keys && group.members.len() > 1 {
                        region.find_strays(pool, &primaries, &group);
                    }
                }
                Err(failure) => region.error = Some(failure.problem),
            }
            regions.push(region);
        }
        let [shared, invalidate, local] = Mode::ALL.map(|it| group.patterns(it));
        Ok(Status {
            shared,
            invalidate,
            local,
            invalidate_databases: group.databases.iter().collect(),
            local_databases: group.local_databases.iter().collect(),
            is_changing: group.is_changing(),
            regions,
        })
    }

    /// The state of the worst link. A region that cannot be asked counts as down.
    #[must_use]
    pub fn state(&self) -> &'static str {
        let links = self.regions.iter().flat_map(|region| &region.links).map(|link| link.state);
        let failed = self.regions.iter().filter(|region| region.error.is_some()).map(|_| "down");
        links.chain(failed).max_by_key(|state| rank(state)).unwrap_or("up")
    }

    /// One sentence for each region or link that is not up, and for each database whose keys do not travel.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for RegionStatus { name, error, links, strays, strays_error, .. } in &self.regions {
            problems.extend(error.iter().map(|error| format!("Region {name}: {error}")));
            for link in links.iter().filter(|link| link.state != "up") {
                let comparing = || format!("{} slots to compare", link.slots_to_compare);
                let reason = link.error.clone().unwrap_or_else(comparing);
                problems.push(format!("{name} to {} is {}: {reason}.", link.peer, link.state));
            }
            problems.extend(strays.iter().map(|stray| {
                format!(
                    "{} Run `larder geo change-prefixes`. {}",
                    stray.problem(name),
                    stray.advice
                )
            }));
            problems.extend(strays_error.iter().map(|error| {
                format!("Region {name} may have keys that do not travel, because a database could not be read: {error}")
            }));
        }
        problems
    }
}

impl RegionStatus {
    fn find_strays(&mut self, pool: &mut Pool, primaries: &[Primary], group: &Settings) {
        match strays::find(pool, primaries, group, SAMPLE_KEYS) {
            Ok(strays) => self.strays = strays,
            Err(error) => self.strays_error = Some(error.to_string()),
        }
    }

    fn read(&mut self, primaries: &[Primary]) {
        for Primary { address, info, settings, .. } in primaries {
            self.keys += info.keys();
            self.full.extend(info.is_full().then(|| address.to_string()));
            self.tombstones += info.number("region_tombstones").unwrap_or(0);
            // A new node without slots gets the settings with its first slot.
            let is_spare = info.text("cluster_enabled") == "1" && info.keys() == 0;
            match settings.own() {
                Some(own) if own.name == self.name => {}
                Some(own) => self.error = Some(format!("{address} is region {}.", own.name)),
                None if is_spare && primaries.len() > 1 => {}
                None => {
                    self.error = Some(format!(
                        "{address} is not a region. Link it with `larder geo refresh` or `add-region`."
                    ))
                }
            }
        }
        let members =
            || primaries.iter().filter(|it| it.settings.own().is_some()).map(|it| &it.info);
        self.rules = members().filter_map(|info| info.number("region_rules")).min();
        self.links = links_of(primaries.iter().map(|primary| &primary.info));
    }
}

/// The links of these servers of one region, combined for each other region.
pub fn links_of<'i>(infos: impl Iterator<Item = &'i Info>) -> Vec<LinkStatus> {
    let mut links: Vec<LinkStatus> = Vec::new();
    for link in infos.flat_map(links_in) {
        let Some(known) = links.iter_mut().find(|known| known.peer == link.peer) else {
            links.push(link);
            continue;
        };
        known.lag_ms = known.lag_ms.max(link.lag_ms);
        known.slots_to_compare += link.slots_to_compare;
        if rank(link.state) > rank(known.state) {
            (known.state, known.error) = (link.state, link.error);
        }
    }
    links
}

/// The links of a server that are down or lag.
pub(crate) fn faults_in(info: &Info) -> Vec<RegionFault> {
    let fault = |link: LinkStatus| {
        let error = (link.state == "down").then(|| link.error.unwrap_or_default());
        let lags = link.lag_ms.is_some_and(|ms| ms > RegionFault::LAG_MS_MAX);
        (error.is_some() || lags).then_some(RegionFault {
            region: link.peer,
            error,
            lag_ms: link.lag_ms,
        })
    };
    links_in(info).filter_map(fault).collect()
}

/// The servers of another region that this server has learned of.
pub(super) fn nodes_in(info: &Info, region: &str) -> Vec<Address> {
    let mut lines = (0..larder_regions::REGIONS_MAX).map(|number| format!("region_peer{number}"));
    let line = lines.find(|line| info.part(line, "name") == Some(region)).unwrap_or_default();
    let nodes = info.part(&line, "nodes").unwrap_or_default().split(';');
    nodes.filter(|it| !it.is_empty()).filter_map(|address| address.parse().ok()).collect()
}

fn links_in(info: &Info) -> impl Iterator<Item = LinkStatus> {
    (0..larder_regions::REGIONS_MAX).filter_map(|number| {
        let line = format!("region_peer{number}");
        let figure = |name| info.part(&line, name)?.parse::<u64>().ok();
        Some(LinkStatus {
            peer: info.part(&line, "name")?.to_owned(),
            state: STATES.into_iter().find(|state| info.part(&line, "state") == Some(state))?,
            lag_ms: figure("lag_ms"),
            slots_to_compare: figure("slots_to_compare").unwrap_or(0),
            error: info.part(&line, "error").map(str::to_owned),
        })
    })
}

fn rank(state: &str) -> Option<usize> {
    STATES.iter().position(|known| *known == state)
}
