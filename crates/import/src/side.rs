//! One side of an import or a comparison: how it is reached, and which primaries own its slots now. It must never read keys.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use larder_admin::operation::Failure;
use larder_admin::{Access, Address, Connection, Info, Pool, Survey};
use larder_base::{Millis, Slot};
use larder_cluster::SlotSet;

use crate::memcached_stats;
use crate::selection::{DatabasePair, Patterns, Selection};
use crate::stop::{self, Result, Stop};

/// A node that is silent for longer while it is surveyed counts as unreachable.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for requests that move data.
pub const DATA_TIMEOUT: Duration = Duration::from_secs(60);

/// The protocol that a server is spoken to in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// That of Redis, Valkey and Larder.
    Redis,
    /// memcached's text and meta commands.
    Memcached,
}

/// A server, or any node of a cluster, with the way to log in.
#[derive(Clone)]
pub struct Endpoint {
    /// Its protocol.
    pub protocol: Protocol,
    /// Its address.
    pub address: Address,
    /// The login and TLS.
    pub access: Access,
    /// The only database to use.
    pub db: Option<u32>,
}

/// A primary that owns slots.
#[derive(Clone, Debug)]
pub struct Shard {
    pub address: Address,
    pub slots: SlotSet,
    pub info: Info,
    /// Changes when the node restarts or is promoted again.
    pub term: String,
    /// Changes when the node takes slots, even if it has given them back since.
    pub epoch: u64,
    /// Whether a slot is moving to it or from it.
    pub is_moving: bool,
}

/// The primaries of a side at one moment.
#[derive(Clone, Debug)]
pub struct Shape {
    pub is_cluster: bool,
    /// The primaries that answer.
    pub shards: Vec<Shard>,
    /// Why some slots cannot be reached.
    pub trouble: Option<String>,
    /// The run IDs of all nodes that answer, replicas included.
    pub run_ids: Vec<String>,
}

/// Keeps track of a side through failovers.
pub struct Side {
    pub endpoint: Endpoint,
    pool: Pool,
    /// The primary of a standalone server at the last look, and the run IDs of it and its replicas.
    standalone: Option<Shape>,
}

pub fn now() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

impl Endpoint {
    pub(crate) fn open(&self, address: &Address) -> Result<Connection> {
        let mut connection = Connection::open(address, &self.access, SURVEY_TIMEOUT)?;
        connection.stream().set_nodelay(true);
        // Only a courtesy to an operator who lists the clients, so a refusal does not matter.
        connection.pipeline(&[vec!["CLIENT", "SETNAME", "larder-import"]])?;
        connection.set_timeout(DATA_TIMEOUT);
        Ok(connection)
    }
}

/// The keys and databases that two addresses and the patterns select.
pub fn selection(
    source: &Endpoint,
    target: &Endpoint,
    patterns: &Patterns,
) -> Result<Selection, Failure> {
    let source_db = source.db.or((source.protocol == Protocol::Memcached).then_some(0));
    let target_db = target.db.or((target.protocol == Protocol::Memcached).then_some(0));
    let only_db = match (source_db, target_db) {
        (Some(source), target) => {
            Some(DatabasePair { source: source.into(), target: target.unwrap_or(source).into() })
        }
        (None, None | Some(0)) => None,
        (None, Some(db)) => {
            return Err(Failure::new(format!("Only the second address names a database, {db}."))
                .advise(
                    "Name one in the first address too, as in redis://HOST/0, or in neither.",
                ));
        }
    };
    Ok(Selection { patterns: patterns.clone(), only_db, slots: None })
}

impl Shard {
    pub fn standalone(address: Address, info: Info) -> Shard {
        let (slots, term) = (SlotSet::all(), term_of(&info));
        Shard { address, slots, info, term, epoch: 0, is_moving: false }
    }

    /// Whether the same process has been the primary of the same slots all the time.
    pub fn continues(&self, earlier: &Shard) -> bool {
        self.term == earlier.term
            && self.slots == earlier.slots
            && self.epoch == earlier.epoch
            && !self.is_moving
            && !earlier.is_moving
    }
}

fn term_of(info: &Info) -> String {
    format!("{} {}", info.text("run_id"), info.text("second_repl_offset"))
}

/// The databases that hold keys, in ascending order, each with the number of its keys.
pub fn databases(info: &Info) -> Vec<(u64, u64)> {
    let numbered = |(db, keys): (&str, u64)| Some((db.parse().ok()?, keys));
    let mut all: Vec<_> =
        info.figures("db", "keys").filter_map(numbered).filter(|(_, keys)| *keys > 0).collect();
    all.sort_unstable();
    all
}

pub fn is_larder(info: &Info) -> bool {
    !info.text("larder_version").is_empty()
}

pub fn is_memcached(info: &Info) -> bool {
    !info.text("memcached_version").is_empty()
}

impl Shape {
    /// Names for the nodes that last as long as their processes. A service that hides its run IDs is known by its address.
    pub fn identities(&self) -> impl Iterator<Item = String> {
        let nameless = self.shards.iter().filter(|shard| shard.info.text("run_id").is_empty());
        self.run_ids.iter().cloned().chain(nameless.map(|shard| shard.address.to_string()))
    }

    pub fn total(&self, figure: impl Fn(&Info) -> u64) -> u64 {
        self.shards.iter().map(|shard| figure(&shard.info)).sum()
    }

    /// Whether both show all slots at rest, with the same primaries.
    pub fn continues(&self, earlier: &Shape) -> bool {
        let is_kept = |shard: &Shard| earlier.shards.iter().any(|it| shard.continues(it));
        self.trouble.is_none() && earlier.trouble.is_none() && self.shards.iter().all(is_kept)
    }

    /// For each slot, the position of its shard.
    pub fn owners(&self) -> Vec<usize> {
        let mut owners = vec![0; Slot::COUNT];
        for (position, shard) in self.shards.iter().enumerate().skip(1) {
            for slot in shard.slots.iter() {
                if let Some(owner) = owners.get_mut(slot.index()) {
                    *owner = position;
                }
            }
        }
        owners
    }

    /// The product and the form, such as `Valkey 9.1.0, a cluster of 3 shards`.
    pub fn description(&self) -> String {
        let product = match self.shards.first().map(|shard| &shard.info) {
            Some(info) if is_memcached(info) => {
                return format!("memcached {}", info.text("memcached_version"));
            }
            info => info.map(Info::product).unwrap_or_default(),
        };
        match (self.is_cluster, self.shards.len()) {
            (false, _) => format!("{product}, standalone"),
            (true, 1) => format!("{product}, a cluster of 1 shard"),
            (true, count) => format!("{product}, a cluster of {count} shards"),
        }
    }
}

impl Side {
    pub fn new(endpoint: &Endpoint) -> Side {
        let pool = Pool::new(endpoint.access.clone(), SURVEY_TIMEOUT);
        Side { endpoint: endpoint.clone(), pool, standalone: None }
    }

    pub fn connection(&mut self, shard: &Shard) -> Result<&mut Connection> {
        Ok(self.pool.connection(&shard.address)?)
    }

    /// A primary's INFO commandstats, which is empty if the node does not show it.
    pub fn statistics(&mut self, shard: &Shard) -> Result<Info> {
        if self.endpoint.protocol == Protocol::Memcached {
            return Ok(shard.info.clone());
        }
        match self.connection(shard)?.text(&["INFO", "commandstats"]).map_err(Stop::from) {
            Err(Stop::Failed(_)) => Ok(Info::default()),
            text => Ok(Info::parse(&text?)),
        }
    }

    /// Refuses the address of a standalone server's replica, because the operator may not mean its primary.
    pub fn require_primary(&mut self, shape: &Shape) -> Result<(), Failure> {
        let address = &self.endpoint.address;
        let info = Info::parse(&self.pool.text(address, &["INFO"]).map_err(stop::failure)?);
        match info.primary().filter(|_| !shape.is_cluster && info.is_replica()) {
            Some(primary) => {
                Err(Failure::new(format!("The target {address} is a replica of {primary}."))
                    .advise("Name the primary, or promote the replica with REPLICAOF NO ONE."))
            }
            None => Ok(()),
        }
    }

    /// The present shape, in which every slot can be reached.
    pub fn whole(&mut self) -> Result<Shape, Failure> {
        let shape = self.look()?;
        match &shape.trouble {
            Some(trouble) => Err(Failure::passing(format!("{trouble}."))),
            None => Ok(shape),
        }
    }

    /// The present shape.
    pub fn look(&mut self) -> Result<Shape, Failure> {
        if self.endpoint.protocol == Protocol::Memcached {
            let Endpoint { address, access, .. } = &self.endpoint;
            let connection =
                Connection::open(address, access, DATA_TIMEOUT).map_err(stop::failure)?;
            let info = memcached_stats::info(connection).map_err(Stop::into_failure)?;
            let shards = vec![Shard::standalone(self.endpoint.address.clone(), info)];
            return Ok(Shape { is_cluster: false, shards, trouble: None, run_ids: Vec::new() });
        }
        if let Some(shape) = self.look_at_primary() {
            return Ok(shape);
        }
        // After a failover, the old primary may be back at the given address without any data.
        let known = self.standalone.as_ref().and_then(|shape| shape.shards.first());
        let seed = known.map_or(&self.endpoint.address, |shard| &shard.address).clone();
        let surveyed =
            self.pool.survey(&seed).or_else(|error| match seed == self.endpoint.address {
                true => Err(error),
                false => self.pool.survey(&self.endpoint.address),
            });
        let shape = self.shape_of(&surveyed.map_err(stop::failure)?);
        if shape.trouble.is_some() {
            // The name of a managed service leads to its new primary only on a new connection.
            self.pool.retain(|address| *address != self.endpoint.address);
        } else if !shape.is_cluster {
            self.standalone = Some(shape.clone());
        }
        Ok(shape)
    }

    /// Spares a standalone server's replicas the survey while nothing changes. A managed service lists replicas that cannot be
    /// reached, and each survey would wait for them.
    fn look_at_primary(&mut self) -> Option<Shape> {
        let known = self.standalone.as_ref()?;
        let before = known.shards.first()?;
        let info = Info::parse(&self.pool.text(&before.address, &["INFO"]).ok()?);
        let is_same = !info.is_replica()
            && term_of(&info) == before.term
            && info.replicas() == before.info.replicas();
        let shards = vec![Shard::standalone(before.address.clone(), info)];
        is_same.then(|| Shape { shards, ..known.clone() })
    }

    fn shape_of(&mut self, survey: &Survey) -> Shape {
        let layout = &survey.layout;
        let infos = survey.states.values().filter_map(|state| state.info.as_ref());
        let run_ids = infos.map(|info| info.text("run_id").to_owned()).filter(|id| !id.is_empty());
        let (is_cluster, run_ids) = (!layout.is_standalone, run_ids.collect());
        let mut shape = Shape { is_cluster, shards: Vec::new(), trouble: None, run_ids };
        let mut missing = SlotSet::all();
        for node in layout.owners() {
            let state = survey.state(node.id);
            let info = survey.info(node.id).filter(|info| info.is_ready() && !info.is_replica());
            let Some(info) = info else {
                let reason = state.and_then(|it| it.error.as_deref()).unwrap_or("it is not ready");
                shape.trouble =
                    Some(format!("The primary {} does not serve: {reason}", node.address));
                continue;
            };
            missing = missing.difference(&node.slots);
            // The pool knows another way to a node whose announced address cannot be reached.
            let reached = self.pool.connection(&node.address).map(|it| it.address().clone());
            shape.shards.push(Shard {
                slots: node.slots.clone(),
                epoch: state.and_then(|it| it.myself()).map_or(0, |line| line.config_epoch),
                is_moving: layout.moves.iter().any(|it| it.from == node.id || it.to == node.id),
                ..Shard::standalone(reached.unwrap_or_else(|_| node.address.clone()), info.clone())
            });
        }
        let seed = &self.endpoint.address;
        if !is_cluster && !shape.shards.is_empty() {
            // Its other replicas may still name the primary that has failed.
            shape.trouble =
                (shape.shards.len() > 1).then(|| format!("{seed} leads to two primaries"));
        } else if !missing.is_empty() && shape.trouble.is_none() {
            shape.trouble = Some(format!("Some slots of {seed} have no primary"));
        }
        shape
    }
}
