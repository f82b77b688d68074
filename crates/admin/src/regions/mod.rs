//! Active-active regions: their state, and the commands that change a group of them. As with clusters, a command keeps no state
//! of its own, so running it again continues it. It must never know the terminal.

mod changes;
mod status;

use std::str::FromStr;

use larder_regions::Settings;

pub use self::changes::{Operation, found_group};
pub use self::status::{LinkStatus, RegionStatus, Status, links_of};
use crate::operation::Failure;
use crate::{Address, Info, Pool, Value};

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
}

/// The primaries of the server or cluster at the first of these addresses that answers.
fn primaries(pool: &mut Pool, addresses: &[Address]) -> Result<Vec<Primary>, Failure> {
    let mut failure = Failure::new("A region needs an address.");
    for address in addresses {
        match primaries_at(pool, address) {
            Ok(primaries) => return Ok(primaries),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn primaries_at(pool: &mut Pool, seed: &Address) -> Result<Vec<Primary>, Failure> {
    let survey = pool.survey_from(seed)?;
    let mut primaries = Vec::new();
    for node in &survey.layout.nodes {
        let (address, info) = (node.address.clone(), survey.info(node.id));
        if let Some(info) = info.filter(|info| info.text("regions_enabled").is_empty()) {
            let failure =
                Failure::new(format!("{address} is {}, which has no regions.", info.product()));
            return Err(failure.advise("All servers of a region must run this version of Larder."));
        }
        // A failed primary that has been replaced gets the settings from its successor.
        if node.is_primary() && (info.is_some() || node.owns_slots()) {
            let settings = settings_at(pool, &address)?;
            primaries.push(Primary { address, info: info.cloned().unwrap_or_default(), settings });
        }
    }
    match primaries.is_empty() {
        true => Err(Failure::new(format!("No primary was found through {seed}."))),
        false => Ok(primaries),
    }
}

fn settings_at(pool: &mut Pool, address: &Address) -> Result<Settings, Failure> {
    let reply = pool.call(address, &["REGION", "SETTINGS"])?;
    let Some(text) = Value::as_bytes(&reply) else { return Ok(Settings::default()) };
    let settings = String::from_utf8_lossy(text).parse();
    settings
        .map_err(|error| Failure::new(format!("{address} has unknown region settings: {error}.")))
}

/// The newest settings among the primaries at `seed`, which must be a region.
fn group_at(pool: &mut Pool, seed: &Address) -> Result<Settings, Failure> {
    let all = primaries_at(pool, seed)?.into_iter().map(|primary| primary.settings);
    all.filter(|it| it.own().is_some()).max_by_key(|it| it.epoch).ok_or_else(|| {
        Failure::new(format!("{seed} is not a region."))
            .advise("Name a server of a region, or make regions with `larder geo create`.")
    })
}

/// The addresses at which this program reaches a member. `seed` is known to work for the region that `group` came from.
fn addresses_of(group: &Settings, name: &str, seed: &Address) -> Vec<Address> {
    let listed = group.member(name).into_iter().flat_map(|member| &member.addresses);
    let listed = listed.filter_map(|address| address.parse().ok());
    (group.own_name == name).then(|| seed.clone()).into_iter().chain(listed).collect()
}
