//! Carries out the steps of a layout plan. Each step looks at the present state first, and does only what is missing. It must
//! never decide which steps to take.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use larder_base::sort::CompactSort;
use larder_cluster::layout::{Address, Layout, Verdict};
use larder_cluster::{NodeId, SlotSet};
use larder_remote::Cause;

use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::{
    conditions, cut_off, dead_links, key_moves, resizing, room, slot_moves, small_replicas,
};
use crate::info::Info;
use crate::plan::{Draft, FailoverMode, Step, close_open_slots};
use crate::survey::Survey;

/// Time for what an interrupted run has set in motion, such as a failover, to come to its end.
pub(super) const SETTLE: Duration = Duration::from_secs(10);
/// A manual failover that has not succeeded by then has timed out.
const FAILOVER_ATTEMPT: Duration = Duration::from_secs(12);
/// Writes pause until the replica has caught up, so a failover begins only below this lag.
const FAILOVER_LAG_MAX: u64 = 8 << 20;
/// Each node is introduced to at most so many others at a time; gossip does the rest.
const MEETINGS_MAX: usize = 16;
/// Clients count as gone from a node that has redirected none for this long.
const QUIET: Duration = Duration::from_millis(1500);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(15);

/// Locks a cluster that must be serving, and starts a plan with the steps that close its open slots.
pub(super) fn begin(session: &mut Session) -> Result<Draft, Failure> {
    session.require_cluster()?;
    session.lock()?;
    settle(session)?;
    let seed = session.seed().clone();
    if let Some(problem) = conditions::serving(session.survey()) {
        let advice = match session.layout().owners().next() {
            None => "Form a cluster with `larder cluster create` first.".to_owned(),
            Some(_) => {
                format!("Start the nodes that are down, or run `larder cluster fix {seed}`.")
            }
        };
        return Err(Failure::new(problem).advise(advice));
    }
    require_open_moves_answer(session)?;
    let mut draft = Draft::new(session.layout().clone());
    plan_open_slots(session.survey(), &mut draft);
    Ok(draft)
}

/// Waits for atomic moves to end and, for a short time, for the nodes to agree. Refuses nodes that run but cannot be inspected.
pub(super) fn settle(session: &mut Session) -> Result<(), Failure> {
    if !session.options.dry_run {
        session.wait_until(conditions::no_migration)?;
        let members = session.survey().state(session.survey().seed).cloned().unwrap_or_default();
        let strangers =
            session.layout().nodes.iter().filter(|node| members.line(node.id).is_none());
        let ignored: Vec<NodeId> =
            strangers.map(|node| node.id).chain(session.leaving.clone()).collect();
        session.wait_at_most(SETTLE, |survey| conditions::agreed(survey, &ignored));
    }
    session.require_inspected(|_| true)
}

/// A target that is down may hold the only copy of some keys of its open slots.
pub(super) fn require_open_moves_answer(session: &Session) -> Result<(), Failure> {
    let layout = session.layout();
    for open in layout.moves.iter().filter(|open| !open.is_atomic) {
        if let Ok(target) = session.primary_of(open.to)
            && let Some(problem) = conditions::silence(session.survey(), target)
        {
            let problem = format!("{problem} It may hold keys of slots that were moving to it.");
            return Err(Failure::new(problem).advise(format!(
                "Start it and run the command again, or give those keys up with `larder cluster fix {} --accept-loss`.",
                session.seed()
            )));
        }
    }
    Ok(())
}

pub(super) fn plan_open_slots(survey: &Survey, draft: &mut Draft) {
    let primaries = survey.layout.nodes.iter().filter(|node| node.is_primary());
    let lines: Vec<_> = primaries.filter_map(|node| survey.state(node.id)?.myself()).collect();
    close_open_slots(draft, &lines);
}

/// Turns a draft into a plan, with a warning for each risk that will remain.
pub(super) fn plan_of<'a>(before: &Layout, draft: &Draft) -> Plan<'a> {
    let mut after = draft.layout.clone();
    for node in &mut after.nodes {
        // A plan ends only when the replicas that stay are in sync.
        (node.disagrees, node.lagging_replicas) = (false, None);
        node.traffic.refuses_cross_slot = false;
        node.region_faults.clear();
        // The code describes the node as it is now. A failing disk outlasts the plan, but READONLY and NOREPLICAS depend on roles.
        node.write_refusal.take_if(|code| code != "MISCONF" && code != "DISKHANG");
    }
    small_replicas::assume_synced(before, &mut after);
    let risks = after.findings().into_iter().filter(|it| it.verdict != Verdict::Healthy);
    Plan {
        tasks: draft.steps.iter().map(|step| task(before, step.clone())).collect(),
        warnings: risks
            .map(|risk| format!("Afterwards: {}", risk.sentence))
            .chain(small_replicas::warnings(before, draft))
            .collect(),
    }
}

pub(super) fn task<'a>(layout: &Layout, step: Step) -> Task<'a> {
    Task::new(step.describe(layout), move |session| take(session, &step))
}

/// Runs a plan, and returns once the cluster is calm. An interrupted run may have left nothing but that wait.
pub(super) fn execute_and_settle(
    session: &mut Session,
    plan: &Plan<'_>,
) -> Result<Outcome, Failure> {
    let outcome = session.execute(plan)?;
    if !session.options.dry_run {
        session.wait_until(|survey| conditions::calm(survey, &[]))?;
        // Only the nodes that answered count as calm.
        session.require_inspected(|_| true)?;
        if session.has_unsaved_moves {
            save(session)?;
        }
    }
    Ok(outcome)
}

/// Saves the nodes that rely on snapshots, so that no file lacks the keys of its shard or has those of another.
pub(super) fn save(session: &mut Session) -> Result<(), Failure> {
    session.has_unsaved_moves = false;
    crate::saving::save_shards(session)
}

/// Runs a plan that may change the set of shards. With `marks`, the nodes get the mark before the first slot changes its owner.
pub(super) fn execute_resize(
    session: &mut Session,
    plan: &Plan<'_>,
    marks: bool,
) -> Result<Outcome, Failure> {
    // A node that is down has no connection to lose, so its replacement is never held up.
    let ends_connections = session.leaving.iter().any(|id| session.survey().info(*id).is_some());
    if ends_connections && let Some(problem) = cut_off::stranded_proxies(session)? {
        return Err(Failure::new(problem).advise(
            "Their logs say why. Give them the present folder `proxy` of the profile, or stop them.",
        ));
    }
    session.must_mark_resize = marks;
    let outcome = execute_and_settle(session, plan);
    session.must_mark_resize = false;
    if outcome.is_ok() && !session.options.dry_run {
        resizing::mark(session, false)?;
        session.refresh()?;
    }
    outcome
}

/// Refuses a plan that would fill a node, that adds a replica which is too small, or whose nodes could not log in to each other. Returns a warning for
/// each node that will evict keys, and for slots that cannot move whole.
pub(super) fn check(session: &mut Session, draft: &Draft) -> Result<Vec<String>, Failure> {
    if let Some(reason) =
        slot_moves::whole_slots_only(session.survey()).filter(|_| session.options.key_by_key)
    {
        return Err(Failure::new(reason).advise("Leave out --key-by-key."));
    }
    small_replicas::require_consent(session, draft)?;
    let mut incoming: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
    for step in &draft.steps {
        if let Step::Move { to, slots, .. } = step {
            let all = incoming.entry(*to).or_default();
            *all = all.union(slots);
        } else if let Step::Replicate { node, primary } = step {
            super::readers::check_pair(session, *node, *primary)?;
            check_replication_login(session, *node, *primary)?;
            let slots = draft.layout.node(*primary).map(|it| it.slots.clone());
            super::readers::check(session, *node, &slots.unwrap_or_default())?;
        }
    }
    for (to, slots) in &incoming {
        let replicas = draft.layout.replicas_of(*to).map(|replica| replica.id);
        for reader in replicas.chain([*to]) {
            super::readers::check(session, reader, slots)?;
        }
    }
    let missing_right = super::node_login::check_moves(session, &incoming)?;
    let allows_key_by_key = slot_moves::whole_slots_only(session.survey()).is_none();
    incoming
        .iter()
        .filter_map(|(to, slots)| {
            let is_emptied = draft.steps.contains(&Step::Detach(*to));
            room::check_move(session, *to, slots, allows_key_by_key, is_emptied).transpose()
        })
        .chain(missing_right.map(Ok))
        .collect()
}

fn check_replication_login(
    session: &mut Session,
    node: NodeId,
    primary: NodeId,
) -> Result<(), Failure> {
    // A node that refuses CONFIG gets the benefit of the doubt.
    let mut is_set =
        |id, name| session.option(id, name).ok().flatten().map(|value| !value.is_empty());
    if is_set(primary, "requirepass") == Some(true) && is_set(node, "masterauth") == Some(false) {
        let name = session.layout().name(node);
        let problem =
            format!("Node {name} has no masterauth, so it could not log in to its primary.");
        let advice = "Set masterauth to the password on every node, and run the command again.";
        return Err(Failure::new(problem).advise(advice));
    }
    Ok(())
}

fn take(session: &mut Session, step: &Step) -> Result<(), Failure> {
    if matches!(step, Step::Assign { .. } | Step::Move { .. })
        && std::mem::take(&mut session.must_mark_resize)
    {
        resizing::mark(session, true)?;
    }
    session.has_unsaved_moves |= matches!(step, Step::Move { .. } | Step::Complete { .. });
    match step {
        Step::Assign { node, slots } => assign(session, *node, slots),
        Step::Join(_) => join(session),
        Step::Replicate { node, primary } => replicate(session, *node, *primary),
        Step::Detach(node) => detach(session, *node),
        Step::Move { to, slots, .. } => {
            slot_moves::move_slots(session, *to, slots)?;
            save_target(session, *to)
        }
        Step::Complete { from, to, slots } => {
            slot_moves::copy_functions(session, *from, *to)?;
            key_moves::move_slots(session, *from, *to, slots)?;
            save_target(session, *to)
        }
        Step::Close { node, slots } => key_moves::close(session, *node, slots),
        Step::FailOver(replica, mode) => fail_over(session, *replica, *mode),
        Step::Forget(ids) => forget(session, ids),
    }
}

/// The moved keys are in no current snapshot now, and the remaining steps may take hours.
fn save_target(session: &mut Session, target: NodeId) -> Result<(), Failure> {
    let primary = session.primary_of(target)?;
    let has_aof = session.survey().info(primary).is_some_and(|it| it.text("aof_enabled") == "1");
    if has_aof { Ok(()) } else { crate::saving::save_node(session, primary) }
}

fn assign(session: &mut Session, id: NodeId, slots: &SlotSet) -> Result<(), Failure> {
    let state = session.survey().state(id);
    // Distinct epochs spare a new cluster the collisions that would follow its first meetings.
    if state.is_some_and(|state| {
        state.view.len() == 1 && state.view.iter().all(|it| it.config_epoch == 0)
    }) {
        let epoch = session.layout().nodes.iter().take_while(|node| node.id != id).count() + 1;
        session.call(id, &["CLUSTER", "SET-CONFIG-EPOCH", &epoch.to_string()])?;
    }
    let mut words = vec!["CLUSTER".to_owned(), "ADDSLOTSRANGE".to_owned()];
    words.extend(
        slots.ranges().flat_map(|range| [range.start().to_string(), range.end().to_string()]),
    );
    session.call(id, &words).map(drop)
}

/// The pairs of nodes that answer and of which the first does not know the second.
pub(super) fn strangers(survey: &Survey) -> Vec<(NodeId, NodeId)> {
    let answering = survey.states.iter().filter(|(_, state)| state.info.is_some());
    let pairs = answering.clone().flat_map(|(id, state)| {
        let unknown = answering.clone().filter(|(other, _)| state.line(**other).is_none());
        unknown.take(MEETINGS_MAX).map(|(other, _)| (*id, *other))
    });
    pairs.collect()
}

fn join(session: &mut Session) -> Result<(), Failure> {
    let unmet = |survey: &Survey| {
        let (node, other) = strangers(survey).into_iter().next()?;
        Some(format!(
            "Node {} has not met {}.",
            survey.layout.name(node),
            survey.layout.name(other)
        ))
    };
    let (begun, before) = (Instant::now(), session.layout().clone());
    loop {
        for (id, other) in strangers(session.survey()) {
            let address = session.node(other)?.address.clone();
            let line = session.survey().state(other).and_then(|state| state.myself());
            let bus_port = line.map_or(0, |line| line.bus_port).to_string();
            // MEET takes no host names.
            let host = match address.host.parse::<IpAddr>() {
                Ok(_) => address.host,
                Err(_) => session.pool.connection(&address)?.peer().host,
            };
            let (own, port) = (session.node(id)?.address.clone(), address.port.to_string());
            match session.pool.call(&own, &["CLUSTER", "MEET", &host, &port, &bus_port]) {
                // A node that takes over the cluster's users closes connections, and holds logins back for a moment.
                Err(error) if matches!(error.cause, Cause::Closed) || error.has_code("LOADING") => {
                }
                result => drop(result?),
            }
        }
        match session.wait_at_most(Duration::from_secs(3), unmet) {
            None => return require_same_addresses(session, &before),
            Some(problem) if begun.elapsed() > session.options.timeout => {
                return Err(Failure::new(problem).advise(
                    "Check that the nodes reach each other's bus ports (the port plus 10000) and agree on tls-cluster and \
                     cluster-secret. Then run the command again.",
                ));
            }
            Some(_) => {}
        }
    }
}

/// Nodes learn each other's addresses from their connections. On a host with several addresses, that may be the wrong one.
fn require_same_addresses(session: &Session, before: &Layout) -> Result<(), Failure> {
    for old in before.nodes.iter().filter(|node| !node.health.is_down()) {
        let now = &session.node(old.id)?.address;
        if *now != old.address && session.survey().info(old.id).is_none() {
            let problem = format!(
                "The cluster knows node {} as {now}, where it does not answer.",
                old.address
            );
            return Err(Failure::new(problem).advise(
                "Set cluster-announce-ip on each node to the address that the others reach it at, and run the command again.",
            ));
        }
    }
    Ok(())
}

/// A shard gives up a replica only when its other replicas are ready.
fn await_siblings(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    let leaving = session.leaving.clone();
    session.wait_until(|survey| {
        let present = survey.layout.node(id)?.primary()?;
        // The replica of a primary that has just failed may hold the last copy.
        let has_slots = survey.layout.node(present).is_some_and(|node| node.owns_slots());
        conditions::silence(survey, present).filter(|_| has_slots).or_else(|| {
            conditions::in_sync(survey, &leaving, |node| {
                node.id != id && node.primary() == Some(present)
            })
        })
    })
}

fn detach(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    await_siblings(session, id)?;
    let node = session.node(id)?.clone();
    if node.owns_slots() {
        return Err(promoted_meanwhile(&node.address));
    }
    if !node.is_primary() {
        session.call(id, &["CLUSTER", "REPLICATE", "NO", "ONE"])?;
    }
    let leaving = session.leaving.clone();
    session.wait_until(|survey| conditions::agreed(survey, &leaving))
}

fn promoted_meanwhile(node: &Address) -> Failure {
    Failure::passing(format!("Node {node} has become a primary meanwhile."))
}

fn replicate(session: &mut Session, id: NodeId, primary: NodeId) -> Result<(), Failure> {
    await_siblings(session, id)?;
    let (node, primary) = (session.node(id)?.clone(), session.primary_of(primary)?);
    if node.primary() == Some(primary) || node.id == primary {
        return Ok(());
    }
    if node.owns_slots() {
        return Err(promoted_meanwhile(&node.address));
    }
    // The node may not have heard of the primary's role yet, or may still be deleting the keys of its former slots.
    session.insist(&node.address, &["CLUSTER", "REPLICATE", primary.as_str()], |refusal| {
        ["Unknown node", "only replicate", "must be empty"].iter().any(|it| refusal.contains(it))
    })?;
    Ok(())
}

pub(super) fn fail_over(
    session: &mut Session,
    id: NodeId,
    mode: FailoverMode,
) -> Result<(), Failure> {
    let leaving: Vec<NodeId> =
        session.leaving.iter().copied().filter(|other| *other != id).collect();
    let name = session.layout().name(id);
    let not_primary = |survey: &Survey| {
        let is_primary = survey.layout.node(id).is_some_and(|node| node.is_primary());
        (!is_primary).then(|| format!("Replica {name} has not been elected."))
    };
    let not_ready = |survey: &Survey| {
        not_primary(survey)?;
        let lags = survey.lag(id).is_some_and(|lag| lag > FAILOVER_LAG_MAX);
        conditions::silence(survey, id)
            .or_else(|| conditions::agreed(survey, &leaving))
            .or_else(|| conditions::in_sync(survey, &[], |node| node.id == id))
            .or_else(|| conditions::sound_disks(survey, |node| node.id == id))
            .or_else(|| conditions::complete_aof(survey, id))
            .or_else(|| lags.then(|| format!("Replica {name} is far behind its primary.")))
    };
    let words: &[&str] = match mode {
        FailoverMode::Coordinated => &["CLUSTER", "FAILOVER"],
        FailoverMode::Force => &["CLUSTER", "FAILOVER", "FORCE"],
        FailoverMode::Takeover => &["CLUSTER", "FAILOVER", "TAKEOVER"],
    };
    let mut first_attempt = None;
    loop {
        match mode {
            FailoverMode::Coordinated => session.wait_until(not_ready)?,
            FailoverMode::Force | FailoverMode::Takeover => session.refresh()?,
        }
        // The wait for a sync has its own timeout.
        let begun = *first_attempt.get_or_insert_with(Instant::now);
        // The request of an interrupted run may succeed at any moment, so a refusal is judged by its outcome.
        let refusal = not_primary(session.survey()).and_then(|_| session.call(id, words).err());
        let limit = if refusal.is_some() { Duration::from_secs(1) } else { FAILOVER_ATTEMPT };
        match session.wait_at_most(limit, not_primary) {
            None => return session.wait_until(|survey| conditions::slots_agreed(survey, &leaving)),
            Some(problem) if begun.elapsed() > session.options.timeout => {
                return Err(refusal
                    .unwrap_or_else(|| Failure::new(problem))
                    .or_advise("The replica's log tells why."));
            }
            Some(_) => {}
        }
    }
}

/// The seed forgets last: as long as it lists a node, running the command again finds that node.
pub(super) fn forget(session: &mut Session, ids: &[NodeId]) -> Result<(), Failure> {
    session.wait_until(|survey| {
        let mut answering = survey.layout.owners().filter(|node| survey.info(node.id).is_some());
        let owner = answering.find(|node| ids.contains(&node.id));
        owner.map(|node| format!("Node {} owns slots.", node.address)).or_else(|| {
            let is_served = |primary: NodeId| survey.info(primary).is_some();
            conditions::in_sync(survey, ids, |node| node.primary().is_some_and(is_served))
        })
    })?;
    release_proxies(session, ids);
    let survey = session.survey();
    let silent_hosts = dead_links::silent_hosts(survey, ids);
    let staying = survey.layout.nodes.iter().filter(|node| !ids.contains(&node.id));
    let mut staying: Vec<_> =
        staying.filter(|node| survey.info(node.id).is_some()).cloned().collect();
    staying.compact_sort_by_key(|node| node.id == survey.seed);
    // A node that has just joined can replace a keeper only once the others have heard that it has the roster.
    let has_spare = staying.iter().any(|node| !node.is_keeper);
    let is_early = |refusal: &str| has_spare && refusal.contains("no other node can replace it");
    for node in staying {
        for id in ids {
            match session.insist(&node.address, &["CLUSTER", "FORGET", id.as_str()], is_early) {
                Err(error) if error.reply().is_some_and(|text| text.contains("Unknown node")) => {}
                result => drop(result?),
            }
        }
    }
    dead_links::close(session, &silent_hosts);
    Ok(())
}

/// Lets proxies move their clients away from these nodes. Only a member can hand a session over.
fn release_proxies(session: &mut Session, ids: &[NodeId]) {
    /// A client in a transaction, or one that tracks keys, keeps its proxy there.
    const WAIT_MAX: Duration = Duration::from_secs(3);
    let has_proxies = |info: &Info| info.number("proxy_trunks") > Some(0);
    let survey = session.survey();
    let leaving = survey.layout.nodes.iter().filter(|node| ids.contains(&node.id));
    let used = leaving.filter(|node| survey.info(node.id).is_some_and(has_proxies));
    let nodes: Vec<Address> = used.map(|node| node.address.clone()).collect();
    // A node that refuses this closes those clients at its reset.
    let replies = session.pool.each(&nodes, |node| node.text(&["CLUSTER", "LEAVING"]));
    let begun = Instant::now();
    while replies.iter().any(Result::is_ok) && begun.elapsed() < WAIT_MAX {
        let infos = session.pool.each(&nodes, |node| node.text(&["INFO", "clients"]));
        if !infos.iter().flatten().any(|text| has_proxies(&Info::parse(text))) {
            return;
        }
        session.operator.progress("Waiting for the proxies to move their clients.");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until clients have stopped asking these nodes for slots. A node that is stopped or reset redirects nobody.
pub(super) fn await_quiet(session: &mut Session, nodes: &[Address]) {
    let (begun, mut since, mut last) = (Instant::now(), Instant::now(), None);
    while since.elapsed() < QUIET && begun.elapsed() < QUIET_WAIT_MAX {
        let replies = session.pool.each(nodes, |node| node.text(&["INFO", "errorstats"]));
        let counts = replies
            .iter()
            .flatten()
            .map(|text| Info::parse(text).text("errorstat_MOVED").to_owned());
        let counts = Some(counts.collect::<Vec<_>>());
        if counts != last {
            (since, last) = (Instant::now(), counts);
        }
        session.operator.progress("Waiting for clients to follow the redirects.");
        std::thread::sleep(Duration::from_millis(100));
    }
}
