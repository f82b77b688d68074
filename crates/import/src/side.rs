//! One side of an import or a comparison: how it is reached, and which primaries own its slots now. It must never read keys.

mod successors;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use larder_admin::operation::Failure;
use larder_admin::{Access, Address, Connection, Info, Pool, Survey};
use larder_base::{DatabaseSet, Millis, Slot};
use larder_cluster::SlotSet;

use crate::selection::{DatabasePair, Patterns, Selection};
use crate::sentinel::{Sentinel, SentinelOptions};
use crate::stop::{self, Result, Stop};
use crate::{databases, memcached_stats};
use successors::Successors;

/// A node that is silent for longer while it is surveyed counts as unreachable.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for requests that move data.
pub const DATA_TIMEOUT: Duration = Duration::from_secs(60);

/// A replica that is read must catch up with its primary within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// Used if the address is that of a Sentinel.
    pub sentinel: SentinelOptions,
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
    /// The replica that is read in its place. It had all earlier writes of the primary at the end of the look.
    pub replica: Option<Box<Shard>>,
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
    successors: Successors,
    /// `None` before the first look.
    route: Option<Route>,
    may_read_replica: bool,
}

/// How the given address leads to the data.
enum Route {
    /// The primaries of its cluster or of its group of replicas are used.
    Primaries,
    /// The same, but this replica is read while it is in sync.
    Replica(Address),
    /// Only this server is used: one of KeyDB's active replicas, or a replica whose primary cannot be reached.
    Alone(Address),
    Sentinel(Box<Sentinel>),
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
    Ok(Selection { patterns: patterns.clone(), only_db, ..Selection::default() })
}

impl Shard {
    pub fn standalone(address: Address, info: Info) -> Shard {
        let (slots, term) = (SlotSet::all(), term_of(&info));
        Shard { address, slots, info, term, epoch: 0, is_moving: false, replica: None }
    }

    /// Those of the selected keys that belong to this shard.
    pub fn part_of(&self, selection: &Selection) -> Selection {
        selection.within(&self.slots, self.info.unsharded())
    }

    /// The node whose keys are read.
    pub fn read_from(&self) -> &Shard {
        self.replica.as_deref().unwrap_or(self)
    }

    /// Whether the same process has been the primary of the same slots all the time.
    pub fn continues(&self, earlier: &Shard) -> bool {
        self.term == earlier.term
            && self.read_from().term == earlier.read_from().term
            && self.slots == earlier.slots
            && self.info.unsharded() == earlier.info.unsharded()
            && self.epoch == earlier.epoch
            && !self.is_moving
            && !earlier.is_moving
    }
}

fn term_of(info: &Info) -> String {
    format!("{} {}", info.text("run_id"), info.text("second_repl_offset"))
}

/// ElastiCache Serverless gives every cache the run ID 0.
fn run_id(info: &Info) -> Option<String> {
    Some(info.text("run_id")).filter(|id| id.contains(|digit| digit != '0')).map(str::to_owned)
}

/// Whether it is a KeyDB that takes writes and also replicates another one.
pub fn is_active_replica(info: &Info) -> bool {
    info.text("role") == "active-replica"
}

pub fn is_dragonfly(info: &Info) -> bool {
    !info.text("dragonfly_version").is_empty()
}

/// The major version of Redis that a server is or imitates.
pub fn major_version(info: &Info) -> Option<u32> {
    info.text("redis_version").split('.').next()?.parse().ok()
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
        let nameless = self.shards.iter().filter(|shard| run_id(&shard.info).is_none());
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

    /// The databases whose keys are all on the shard of slot 0.
    pub fn unsharded(&self) -> DatabaseSet {
        self.shards.iter().flat_map(|shard| shard.info.unsharded().iter()).collect()
    }

    /// For each slot, the position of its shard. Every slot of the shape must have one.
    pub fn owners(&self) -> Vec<usize> {
        let mut owners = vec![None; Slot::COUNT];
        for (position, shard) in self.shards.iter().enumerate() {
            for slot in shard.slots.iter() {
                if let Some(owner) = owners.get_mut(slot.index()) {
                    *owner = Some(position);
                }
            }
        }
        owners
            .into_iter()
            .map(|owner| owner.unwrap_or_else(|| unreachable!("only a whole shape is used")))
            .collect()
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
        let successors = Successors::new(&endpoint.access);
        Side {
            endpoint: endpoint.clone(),
            pool,
            standalone: None,
            successors,
            route: None,
            may_read_replica: false,
        }
    }

    /// A side that is only read, and so may be read from the replica that the address names.
    pub fn to_read(endpoint: &Endpoint) -> Side {
        Side { may_read_replica: true, ..Side::new(endpoint) }
    }

    /// A warning if a server's certificate was accepted although it is for another host.
    pub fn certificate_warning(&mut self, shape: &Shape) -> Option<String> {
        let tls = self.endpoint.access.tls.as_ref()?;
        shape.shards.iter().map(|shard| &shard.read_from().address).find_map(|address| {
let names = tls.unchecked_names(&address.host)?;
let stream = self.pool.connection(address).ok()?.stream();
(!names.iter().any(|name| stream.certificate_is_for(name))).then(|| format!(
"The certificate of {address} does not list the name {}, so any server with a certificate of that CA could take its place. --verify-hostname refuses it, and --sni sets the name to expect.", names.join(" or ")))
})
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
        if matches!(self.route, Some(Route::Sentinel(_))) {
            return Ok(());
        }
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
        if self.route.is_none() {
            self.route = Some(self.find_route()?);
        }
        let mut shape = match &mut self.route {
            Some(Route::Sentinel(sentinel)) => {
                let primary = sentinel.primary()?;
                self.look_alone(primary, false)?
            }
            Some(Route::Alone(address)) => {
                let address = address.clone();
                self.look_alone(address, true)?
            }
            _ => {
                let mut shape = self.look_at_primaries()?;
                self.confirm_primary(&mut shape)?;
                self.add_replica(&mut shape);
                shape
            }
        };
        for shard in shape.shards.iter_mut().filter(|shard| shard.info.keys() == 0) {
            for (db, keys) in
                self.connection(shard).and_then(databases::of).map_err(Stop::into_failure)?
            {
                shard.info.assume(&format!("db{db}"), format!("keys={keys}"));
            }
        }
        Ok(shape)
    }

    fn info(&mut self, address: &Address) -> Result<Info, larder_admin::Error> {
        Ok(Info::parse(&self.pool.text(address, &["INFO"])?))
    }

    fn find_route(&mut self) -> Result<Route, Failure> {
        let Endpoint { address, access, sentinel, .. } = self.endpoint.clone();
        let answer = self.info(&address);
        if let Some(sentinel) = Sentinel::at(&address, &access, &sentinel, &answer)? {
            return Ok(Route::Sentinel(sentinel.into()));
        }
        let info = answer.map_err(stop::failure)?;
        if is_active_replica(&info) {
            return Ok(Route::Alone(address));
        } else if !(self.may_read_replica && info.is_replica() && info.is_ready()) {
            return Ok(Route::Primaries);
        }
        // A reader endpoint leads to another replica with each connection.
        let peer = self.pool.connection(&address).map_err(stop::failure)?.peer();
        let survey = self.pool.survey(&address).map_err(stop::failure)?;
        if !survey.layout.is_standalone {
            // A configuration endpoint leads to any node, and does not mean a replica.
            let is_named = peer == address
                || survey.layout.node(survey.seed).is_some_and(|node| node.address == address);
            return Ok(if is_named { Route::Replica(address) } else { Route::Primaries });
        }
        let mut primaries = survey.layout.owners().filter_map(|node| survey.info(node.id));
        let has_primary =
            primaries.any(|it| it.text("master_replid") == info.text("master_replid"));
        Ok(if has_primary { Route::Replica(peer) } else { Route::Alone(peer) })
    }

    fn look_alone(&mut self, address: Address, may_be_replica: bool) -> Result<Shape, Failure> {
        let info = self.info(&address).map_err(stop::failure)?;
        let is_cut_off = ["master_link_status", "master_global_link_status"]
            .iter()
            .any(|field| info.text(field) == "down");
        let trouble = if is_cut_off {
            Some(format!(
                "{address} has no link to the server that it replicates, so it may lack writes"
            ))
        } else {
            (!info.is_ready() || (info.is_replica() && !may_be_replica))
                .then(|| format!("The primary {address} does not serve"))
        };
        let run_ids = run_id(&info).into_iter().collect();
        Ok(Shape {
            is_cluster: false,
            shards: vec![Shard::standalone(address, info)],
            trouble,
            run_ids,
        })
    }

    fn confirm_primary(&mut self, shape: &mut Shape) -> Result<(), Failure> {
        if let ([shard], None, false) = (shape.shards.as_slice(), &shape.trouble, shape.is_cluster)
        {
            let connection = self.pool.connection(&shard.address).map_err(stop::failure)?;
            shape.trouble = self.successors.doubt(&shard.info, connection);
        }
        Ok(())
    }

    /// Waits until the named replica has what its primary had at this look. If it has failed, the primary takes its place for good.
    fn add_replica(&mut self, shape: &mut Shape) {
        let (Some(Route::Replica(address)), None) = (&self.route, &shape.trouble) else { return };
        let (address, begun) = (address.clone(), Instant::now());
        while let Some(info) =
            self.info(&address).ok().filter(|it| it.is_replica() && it.is_ready())
            && let Some(shard) = shape
                .shards
                .iter_mut()
                .find(|it| it.info.text("master_replid") == info.text("master_replid"))
        {
            if info.number("slave_repl_offset") >= shard.info.number("master_repl_offset") {
                shard.replica = Some(Box::new(Shard {
                    slots: shard.slots.clone(),
                    ..Shard::standalone(address, info)
                }));
                return;
            } else if begun.elapsed() > CATCH_UP_TIMEOUT {
                shape.trouble = Some(format!("The replica {address} lags behind its primary"));
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.route = Some(Route::Primaries);
    }

    fn look_at_primaries(&mut self) -> Result<Shape, Failure> {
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
        let run_ids = infos.filter_map(run_id);
        let (is_cluster, run_ids) = (!layout.is_standalone, run_ids.collect());
        let mut shape = Shape { is_cluster, shards: Vec::new(), trouble: None, run_ids };
        let mut missing = SlotSet::all();
        for node in layout.owners() {
            let state = survey.state(node.id);
            let info = survey.info(node.id).filter(|info| info.is_ready() && !info.is_replica());
            // A primary that is cut off from its cluster may have been replaced.
            let Some(info) = info.filter(|_| !is_cluster || state.is_some_and(|it| it.is_serving))
            else {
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
        if let ([shard], false) = (shape.shards.as_slice(), is_cluster) {
            let replicas = layout
                .nodes
                .iter()
                .filter(|node| survey.info(node.id).is_some_and(Info::is_replica));
            self.successors.note(&shard.info, replicas.map(|node| node.address.clone()));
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
