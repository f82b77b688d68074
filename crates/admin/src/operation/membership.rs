//! `create`, `add` and `remove`: checks the nodes that the operator names, and runs the plan. It must never delete a key that
//! the cluster does not also hold.

use larder_base::sort::CompactSort;
use larder_cluster::bus::flags;
use larder_cluster::layout::{Address, Domain, Health, Node};
use larder_cluster::{NodeId, SlotSet};

use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::settings::joining::{self, NodeLogin};
use super::settings::secret;
use super::{conditions, first_split, keepers, small_replicas, steps, weighing};
use crate::Cause;
use crate::info::Info;
use crate::plan::{self, Draft, Step};
use crate::regions::region_at;
use crate::survey::NodeState;

const HOW_TO_EMPTY: &str = "Name another node. To reuse this one and delete its data, send it FLUSHALL and CLUSTER RESET HARD.";

/// What `create` makes of the nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateOptions {
    /// Replicas per shard; by default it depends on the number of nodes.
    pub replicas: Option<usize>,
    /// Creates the cluster even if it would not survive the loss of a zone.
    pub allows_risk: bool,
    /// Switches keepers and no-loss mode on.
    pub no_loss: bool,
    /// Makes a cluster that Redis and Valkey can join, even if all its nodes are Larder.
    pub no_keepers: bool,
}

/// What `add` makes of the new nodes.
#[derive(Clone, Default)]
pub struct AddOptions {
    /// Replicas per shard; by default as many as the cluster has.
    pub replicas: Option<usize>,
    /// Makes all new nodes replicas in the shard of this member.
    pub replica_of: Option<String>,
    /// Tried on new nodes that refuse the cluster's login.
    pub login: NodeLogin,
}

/// Forms a cluster of empty nodes. The session's seed must be one of them.
///
/// # Errors
/// A node is unfit, the zones are too few and `allows_risk` is not set, or a step fails.
pub fn create(
    session: &mut Session,
    addresses: &[Address],
    CreateOptions { replicas, allows_risk, no_loss, no_keepers }: CreateOptions,
) -> Result<Outcome, Failure> {
    let nodes = inspect(session, addresses)?;
    let ids: Vec<NodeId> = nodes.iter().map(|(node, _)| node.id).collect();
    require_founders(session, &nodes)?;
    addresses.iter().zip(&ids).for_each(|(address, id)| session.invite(*id, address));
    session.refresh()?;
    session.lock()?;

    let mut draft = Draft::new(session.layout().clone());
    let is_own_kind = !no_keepers && draft.layout.nodes.iter().all(|node| node.is_larder);
    let has_keepers = no_loss || (is_own_kind && draft.layout.suits_keepers());
    // With keepers, a single shard can fail over, so a few nodes are better used as copies.
    let copies =
        is_own_kind.then_some(if ids.len() <= 3 { ids.len().saturating_sub(1) } else { 1 });
    // Repeating the command must not switch the mode off.
    let no_loss = no_loss || draft.layout.is_no_loss;
    if has_keepers {
        keepers::require_fit(session, no_loss)?;
    }
    plan::create(&mut draft, replicas.or(copies))?;
    if has_keepers {
        keepers::assume(&mut draft.layout, true, no_loss);
    }
    if !steps::strangers(session.survey()).is_empty() {
        let at = draft.steps.iter().take_while(|step| matches!(step, Step::Assign { .. })).count();
        draft.steps.insert(at, Step::Join(ids));
    }
    if !allows_risk && draft.steps.iter().any(|step| matches!(step, Step::Assign { .. })) {
        require_enough_zones(&draft)?;
    }
    steps::check(session, &draft)?;
    // The new primaries do not serve yet, which says nothing about the finished cluster.
    draft.layout.nodes.iter_mut().for_each(assume_up);
    let mut plan = steps::plan_of(session.layout(), &draft);
    match secret::task(session, &[]) {
        Ok(task) => drop(plan.tasks.splice(0..0, task)),
        Err(failure) => plan.warnings.push(joining::without_secret(&failure)),
    }
    if no_loss {
        keepers::sync_every_write(session, &mut plan)?;
    }
    if has_keepers {
        keepers::extend(&mut plan, session.layout(), true, no_loss);
    }
    steps::execute_and_settle(session, &plan)
}

/// Refuses nodes that are neither empty nor left by an interrupted creation.
pub(super) fn require_founders(
    session: &mut Session,
    nodes: &[(Node, NodeState)],
) -> Result<(), Failure> {
    let mut owned = SlotSet::new();
    for (node, state) in nodes {
        require_no_strangers(node, state, |id| nodes.iter().any(|(other, _)| other.id == id))?;
        if node.slots.intersects(&owned) {
            return Err(not_empty(node, "it owns slots that another of the nodes owns too"));
        }
        owned = owned.union(&node.slots);
    }
    for (node, state) in nodes {
        // Clients may have begun to write before an interrupted creation is continued.
        if owned != SlotSet::all() || (node.is_primary() && node.slots.is_empty()) {
            require_no_keys(node, state)?;
        }
    }
    // A cluster that has been created may have become a region since.
    let owners = nodes.iter().filter(|(node, _)| owned == SlotSet::all() && node.owns_slots());
    let region = region_of(session, owners.map(|(node, _)| &node.address))?;
    nodes.iter().try_for_each(|(node, _)| require_region(session, node, region))
}

pub(super) fn assume_up(node: &mut Node) {
    if matches!(node.health, Health::Unready | Health::Up) {
        (node.health, node.is_member) = (Health::Up, true);
    }
}

/// Refuses a cluster that would survive the loss of any node, but not that of a zone.
pub(super) fn require_enough_zones(draft: &Draft) -> Result<(), Failure> {
    let mut layout = draft.layout.clone();
    layout.nodes.iter_mut().for_each(assume_up);
    let losses = layout.losses();
    if losses.iter().any(|loss| matches!(loss.domain, Domain::Node(_))) {
        return Ok(());
    }
    let Some(loss) = losses.into_iter().find(|loss| matches!(loss.domain, Domain::Zone(_))) else {
        return Ok(());
    };
    let problem = format!("There are too few zones for these shards. {}", loss.sentence(&layout));
    Err(Failure::new(problem).advise(
        "Spread the nodes evenly over three or more zones (availability-zone), and avoid four shards in three zones. \
         To create the cluster as it is, add --allow-risk.",
    ))
}

/// Adds empty nodes as new shards or replicas, and moves a fair share of the slots to the new shards. A member or a standalone
/// replica that lacks the cluster's secret only gets that.
///
/// # Errors
/// A node is unfit, the cluster is down, or a step fails.
pub fn add(
    session: &mut Session,
    addresses: &[Address],
    options: &AddOptions,
) -> Result<Outcome, Failure> {
    joining::log_in(session, addresses, &options.login)?;
    if session.layout().is_standalone || joining::lack_only_secret(session, addresses) {
        return joining::give_secret(session, addresses);
    }
    let nodes = inspect(session, addresses)?;
    let new: Vec<NodeId> = nodes.iter().map(|(node, _)| node.id).collect();
    require_newcomers(session, &nodes)?;
    addresses.iter().zip(&new).for_each(|(address, id)| session.invite(*id, address));
    session.refresh()?;
    let mut draft = steps::begin(session)?;
    let has_to_meet = !steps::strangers(session.survey()).is_empty();
    if has_to_meet {
        draft.steps.insert(0, Step::Join(new.clone()));
    }
    Step::Join(new.clone()).apply(&mut draft.layout);
    draft.layout.nodes.iter_mut().filter(|node| new.contains(&node.id)).for_each(assume_up);
    let joining = joining::prepare(session, &new)?;
    small_replicas::assume_limits(session, &mut draft.layout, &[])?;
    if let Some(name) = &options.replica_of {
        let member = session.find(name)?;
        let primary = session.primary_of(member)?;
        if let Some(owner) = new.iter().find(|id| **id == primary || !draft.slots(**id).is_empty())
        {
            let problem =
                format!("Node {} is a primary of this cluster.", session.layout().name(*owner));
            return Err(
                Failure::new(problem).advise("Take it out with `larder cluster remove` first.")
            );
        }
        plan::add_replicas(&mut draft, &new, primary);
    } else {
        weighing::plan(session, &mut draft, |draft| {
            plan::add(draft, &new, options.replicas);
            Ok(())
        })?;
    }
    let breaks = first_split::check(session, &draft, &[])?;
    let evictions = steps::check(session, &draft)?;
    let mut plan = steps::plan_of(session.layout(), &draft);
    let met = usize::from(has_to_meet);
    plan.tasks.splice(met..met, joining.after);
    plan.tasks.splice(0..0, joining.before);
    plan.warnings.extend(joining.warnings.into_iter().chain(evictions).chain(breaks));
    match options.replica_of {
        Some(_) => steps::execute_and_settle(session, &plan),
        None => steps::execute_resize(session, &plan, draft.has_moves()),
    }
}

/// Refuses nodes that are neither members nor empty.
pub(super) fn require_newcomers(
    session: &mut Session,
    nodes: &[(Node, NodeState)],
) -> Result<(), Failure> {
    for (node, state) in nodes.iter().filter(|(node, _)| session.layout().node(node.id).is_none()) {
        require_no_strangers(node, state, |id| {
            nodes.iter().any(|(other, _)| other.id == id) || session.layout().node(id).is_some()
        })?;
        require_no_keys(node, state)?;
        if !node.slots.is_empty() {
            return Err(not_empty(node, "it owns slots"));
        }
        let unsharded = session.layout().unsharded();
        if node.databases.is_none() && !unsharded.is_empty() {
            return Err(Failure::new(format!(
                "Node {} does not run Larder, which the unsharded databases ({unsharded}) need.",
                node.address
            ))
            .advise("Upgrade that node, or name another one."));
        }
    }
    let survey = session.survey();
    let owners = survey.layout.owners().filter(|node| survey.info(node.id).is_some());
    let owners: Vec<Address> = owners.map(|node| node.address.clone()).collect();
    let region = region_of(session, owners.iter())?;
    nodes.iter().try_for_each(|(node, _)| require_region(session, node, region))
}

pub(super) fn inspect(
    session: &mut Session,
    addresses: &[Address],
) -> Result<Vec<(Node, NodeState)>, Failure> {
    let mut nodes: Vec<(Node, NodeState)> = Vec::new();
    for address in addresses {
        let (node, state) = session.pool.inspect_alone(address)?;
        if let Some(info) = state.info.as_ref().filter(|info| info.is_forwarding_port()) {
            let own = session.pool.own_address(address, info);
            let failure = Failure::new(format!("{address} is a forwarding port."));
            return Err(failure.advise(format!("Name each node by its own port, such as {own}.")));
        }
        if state.view.is_empty() {
            let failure = Failure::new(format!("Node {address} is not in cluster mode."));
            return Err(failure.advise("Start it with `--cluster-enabled yes`."));
        }
        if state.info.as_ref().is_some_and(|info| info.text("loading") == "1") && node.is_primary()
        {
            return Err(Failure::passing(format!("Node {address} is still loading its data.")));
        }
        if nodes.iter().any(|(other, _)| other.id == node.id) {
            let failure = Failure::new(format!(
                "Node {address} is named twice, or shares its ID with another node."
            ));
            return Err(failure.advise("Name each node once, and give each its own nodes.conf."));
        }
        nodes.push((node, state));
    }
    Ok(nodes)
}

fn require_no_strangers(
    node: &Node,
    state: &NodeState,
    is_ours: impl Fn(NodeId) -> bool,
) -> Result<(), Failure> {
    let mut known = state.view.iter().filter(|line| line.flags & flags::HANDSHAKE == 0);
    let Some(line) = known.find(|line| !is_ours(line.id)) else { return Ok(()) };
    let (address, other) = (&node.address, Address::new(&line.host, line.port));
    let problem = format!("Node {address} belongs to another cluster: it knows the node {other}.");
    Err(Failure::new(problem).advise(format!(
        "Name another node, or free this one with `larder cluster remove {other} {address}`."
    )))
}

/// The identity of the region that one of these nodes is.
fn region_of<'a>(
    session: &mut Session,
    nodes: impl Iterator<Item = &'a Address>,
) -> Result<Option<u64>, Failure> {
    for address in nodes {
        if let Some(settings) = region_at(&mut session.pool, address)? {
            return Ok(Some(settings.identity()));
        }
    }
    Ok(None)
}

/// Refuses a node that is a region, unless the cluster is that `region`. The node would send the cluster's keys to its group.
fn require_region(session: &mut Session, node: &Node, region: Option<u64>) -> Result<(), Failure> {
    let address = &node.address;
    let found = region_at(&mut session.pool, address)?;
    let Some(settings) = found.filter(|it| Some(it.identity()) != region) else { return Ok(()) };
    Err(Failure::new(format!("Node {address} belongs to the region {}.", settings.own_name))
        .advise("Name another node. To reuse this one, send it CLUSTER RESET HARD."))
}

fn require_no_keys(node: &Node, state: &NodeState) -> Result<(), Failure> {
    match state.info.as_ref().map_or(0, Info::keys) {
        0 => Ok(()),
        1 => Err(not_empty(node, "it holds 1 key")),
        keys => Err(not_empty(node, &format!("it holds {keys} keys"))),
    }
}

fn not_empty(node: &Node, reason: &str) -> Failure {
    Failure::new(format!("Node {} is not empty: {reason}.", node.address)).advise(HOW_TO_EMPTY)
}

/// Moves slots and roles away from nodes, makes the cluster forget them, and resets them. `shards` is the number of shards to
/// keep.
///
/// # Errors
/// A name is not that of a member, the cluster is down, the other nodes are too full, or a step fails.
pub fn remove(
    session: &mut Session,
    names: &[String],
    shards: Option<usize>,
) -> Result<Outcome, Failure> {
    session.require_cluster()?;
    let first_seed = session.survey().seed;
    let mut old = identify(session, names)?;
    let ids: Vec<NodeId> = old.iter().map(|node| node.id).collect();
    let survey = session.survey();
    let mut staying = survey.layout.nodes.iter().filter(|node| !ids.contains(&node.id));
    match staying.find(|node| survey.info(node.id).is_some()).map(|node| node.id) {
        Some(id) if ids.contains(&first_seed) => session.reseed(id)?,
        // The seed is reset last, so an earlier run has removed all the nodes.
        None if survey.layout.nodes.len() == 1 && survey.layout.owners().next().is_none() => {
            return Ok(Outcome::NothingToDo);
        }
        _ => {}
    }
    session.leaving.clone_from(&ids);
    let mut draft = steps::begin(session)?;
    weighing::plan(session, &mut draft, |draft| Ok(plan::remove(draft, &ids, shards)?))?;
    if session.layout().has_keepers() {
        let advice = "Add another node first, or switch the keepers off.";
        keepers::require_enough_nodes(draft.layout.nodes.len(), advice)?;
        draft.layout.place_keepers();
    }
    let evictions = steps::check(session, &draft)?;
    let mut plan = steps::plan_of(session.layout(), &draft);
    plan.warnings.extend(evictions);

    old.compact_sort_by_key(|node| node.id == first_seed);
    plan_resets(session, &mut plan, old);
    steps::execute_resize(session, &plan, draft.has_moves())
}

/// Adds the step that resets forgotten nodes, and a warning for each one that does not answer.
pub(super) fn plan_resets(session: &Session, plan: &mut Plan<'_>, old: Vec<Node>) {
    let (running, silent): (Vec<Node>, Vec<Node>) = old.into_iter().partition(|node| {
        session.layout().node(node.id).is_none()
            || conditions::silence(session.survey(), node.id).is_none()
    });
    plan.warnings.extend(silent.iter().map(|node| {
        let name = session.layout().name(node.id);
        format!("Node {name} is unreachable and cannot be reset. Delete its files before you start it again.")
    }));
    if !running.is_empty() {
        let list: Vec<String> = running.iter().map(|node| node.address.to_string()).collect();
        let text = format!("Reset {}, which deletes their copies of the data", list.join(", "));
        plan.tasks.push(Task::new(text, move |session| reset(session, &running)));
    }
}

/// The nodes to remove: members, and nodes that an interrupted run has made the cluster forget but has not reset.
fn identify(session: &mut Session, names: &[String]) -> Result<Vec<Node>, Failure> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in names {
        let failure = match session.find(name) {
            Ok(id) => {
                nodes.push(session.node(id)?.clone());
                continue;
            }
            Err(failure) => failure,
        };
        let outsider =
            name.parse().ok().and_then(|address| session.pool.inspect_alone(&address).ok());
        match outsider {
            Some((node, state)) if node.slots.is_empty() && state.view.len() == 1 => {
                session.operator.note(&format!("Node {name} belongs to no cluster."));
            }
            Some((node, state))
                if node.slots.is_empty()
                    && state.view.iter().any(|line| session.node(line.id).is_ok()) =>
            {
                nodes.push(node);
            }
            _ => return Err(failure),
        }
    }
    nodes.compact_sort_by(|a, b| (&a.address, a.id).cmp(&(&b.address, b.id)));
    nodes.dedup_by_key(|node| node.id);
    Ok(nodes)
}

/// A hard reset gives a node a new ID, so the cluster's ban on the old one does not keep it from being added again.
fn reset(session: &mut Session, nodes: &[Node]) -> Result<(), Failure> {
    let addresses: Vec<Address> = nodes.iter().map(|node| node.address.clone()).collect();
    steps::await_quiet(session, &addresses);
    steps::save(session)?;
    for old in nodes {
        // A node that learns of its removal closes its clients, and so does one that is reset.
        let (node, state) = match session.pool.inspect_alone(&old.address) {
            Err(error) if matches!(error.cause, Cause::Closed) => {
                session.pool.inspect_alone(&old.address)?
            }
            result => result?,
        };
        // An empty node with seeds may have reset itself.
        if node.id != old.id && node.slots.is_empty() && state.view.len() == 1 {
            continue;
        }
        if node.id != old.id || !node.slots.is_empty() {
            return Err(Failure::passing(format!(
                "Node {} has changed its ID or gained slots.",
                old.address
            )));
        }
        // A former owner may still be deleting the keys of its slots.
        let mut send_reset = || {
            let words = ["CLUSTER", "RESET", "HARD"];
            session.insist(&old.address, &words, |it| it.contains("containing keys")).map(drop)
        };
        match send_reset() {
            Err(error) if matches!(error.cause, Cause::Closed) => match send_reset() {
                // The first one has discarded the user that logs in.
                Err(error) if error.has_code("WRONGPASS") => {}
                result => result?,
            },
            result => result?,
        }
        // Quiet clients would otherwise wait here for good. A node that refuses the login by now has closed them itself.
        let kills = ["normal", "pubsub"].map(|kind| vec!["CLIENT", "KILL", "TYPE", kind]);
        for _ in 0..2 {
            if session.pool.connection(&old.address).and_then(|it| it.pipeline(&kills)).is_ok() {
                break;
            }
        }
        // Its next start would load its former keys. A node that refuses the login by now can only wait for its save point.
        if let Ok(connection) = session.pool.connection(&old.address) {
            let _ = crate::saving::save(connection, &mut *session.operator);
        }
    }
    Ok(())
}
