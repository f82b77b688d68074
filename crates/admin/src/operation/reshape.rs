//! One pass of `apply`: checks the declared nodes, and runs one plan towards the declared shape, mode and settings. It must
//! never take a node that does not answer for an empty one, or hold the lock while there is nothing to do.

use std::collections::BTreeMap;

use larder_base::{DatabaseSet, Slot};
use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Domain, Layout, Node};
use larder_cluster::roster::KEEPERS_MIN;

use super::consent::{Harm, Risk};
use super::database_kinds::KindChange;
use super::failure::{Failure, Remedy};
use super::session::{Outcome, Plan, Session, Task};
use super::settings::joining::{self, NodeLogin};
use super::settings::{Change, declared};
use super::{
    conditions, first_split, keepers, lost_shards, membership, protection, resizing, revival, room,
    small_replicas, steps, weighing,
};
use crate::info::Info;
use crate::plan::{self, Draft, Shape, Step};
use crate::survey::{NodeState, Survey};

/// What a pass aims at.
pub struct Wish<'a> {
    pub nodes: &'a [Address],
    /// Those of `nodes` that hold no data.
    pub witnesses: &'a [Address],
    /// Nodes that are not declared, but may be or have been members.
    pub others: &'a [Address],
    pub shape: Shape,
    /// `None` leaves the mode as it is.
    pub no_loss: Option<bool>,
    /// The options name `appendfsync`, so no-loss mode leaves it alone.
    pub keeps_fsync: bool,
    /// `None` leaves the list as it is.
    pub unsharded: Option<DatabaseSet>,
    pub allows_risk: bool,
    /// The memory for data in the containers that the nodes have, or are about to get.
    pub data_bytes_max: Option<u64>,
    /// The nodes are the pods of one StatefulSet, whose sizes differ only during a rollout.
    pub has_one_size: bool,
    pub changes: &'a [Change],
    /// Another pass will follow, so this one reports what it would otherwise wait for.
    pub is_watching: bool,
}

/// Runs one plan. The wish is fulfilled once a pass has nothing to do.
pub fn reshape(session: &mut Session, wish: &Wish<'_>) -> Result<Outcome, Failure> {
    session.leaving.clear();
    session.inherited.clear();
    session.dismiss_guests();
    session.expect_silence();
    let nodes = match inspect(session, wish.nodes) {
        Ok(nodes) => nodes,
        Err(failure) => return postpone(session, wish, failure),
    };
    check_witnesses(wish, &nodes)?;
    session.refresh()?;
    let ids: Vec<NodeId> = nodes.iter().map(|(node, _)| node.id).collect();
    let is_new = is_uncreated(session.survey());
    if is_new {
        let mut founders = nodes.clone();
        let others = wish.others.iter().filter_map(|it| session.pool.inspect_alone(it).ok());
        founders.extend(others.filter(|(node, _)| !ids.contains(&node.id)));
        membership::require_founders(session, &founders)?;
    } else {
        let forgotten = forgotten(session, &nodes, wish.others);
        if !forgotten.is_empty() {
            session.lock()?;
            let mut plan = Plan::default();
            membership::plan_resets(session, &mut plan, forgotten);
            if session.options.dry_run {
                plan.warnings.push("Any further steps are planned after this one.".to_owned());
            }
            return session.execute(&plan);
        }
        membership::require_newcomers(session, &nodes)?;
    }
    let new: Vec<NodeId> = ids.iter().copied().filter(|id| session.node(*id).is_err()).collect();
    if !new.is_empty() {
        wish.nodes.iter().zip(&ids).for_each(|(address, id)| session.invite(*id, address));
        session.refresh()?;
    }
    if !is_new && lost_shards::have_keepers_lost_folders(session.survey(), &ids) {
        return revival::rescue(session);
    }
    let lost = lost_shards::find(session.survey(), &ids);
    if !is_new && !lost.is_empty() {
        return lost_shards::rebuild(session, &lost, &ids, &new);
    }
    if !is_new
        && wish.is_watching
        && let Some(problem) = conditions::serving(session.survey())
    {
        return postpone(session, wish, Failure::passing(problem));
    }
    let is_shaped = has_shape(session.survey(), wish, &ids);
    if !is_new && let Some(outcome) = change_databases(session, wish, is_shaped)? {
        return Ok(outcome);
    }
    if is_shaped {
        return match wish.changes {
            [] => await_calm(session, wish),
            changes => {
                let layout = session.layout().clone();
                check_protection(session, wish, &layout)?;
                declared::change_alone(session, changes)
            }
        };
    }

    session.leaving = undeclared(session.layout(), &ids);
    let mut draft = if is_new {
        session.lock()?;
        Draft::new(session.layout().clone())
    } else {
        steps::begin(session)?
    };
    draft.is_resizing |= resizing::is_unknown(session.survey());
    draft.regroups = !wish.has_one_size;
    let plan = plan_all(session, wish, &mut draft, &ids, &new)?;
    steps::execute_resize(session, &plan, draft.has_moves())
}

/// Runs the plan for the declared unsharded databases, if that is due. A single shard can change them without emptying any, so this
/// comes before a first split, and after the return to one shard.
fn change_databases(
    session: &mut Session,
    wish: &Wish<'_>,
    is_shaped: bool,
) -> Result<Option<Outcome>, Failure> {
    let change = |session: &Session| Some(KindChange::to(session.layout(), wish.unsharded?));
    let is_due = is_shaped || session.layout().owners().count() == 1 && wish.shape.shards > 1;
    if !is_due || !change(session).is_some_and(KindChange::is_needed) {
        return Ok(None);
    }
    // The new nodes get the list when they join.
    session.dismiss_guests();
    session.lock()?;
    let Some(change) = change(session) else { return Ok(None) };
    change.require_empty(session.survey())?;
    if wish.shape.shards > 1 {
        change.require_unused(session)?;
    }
    let mut plan = change.plan(session, false)?;
    if session.options.dry_run && !is_shaped {
        plan.warnings.push("The new shards are planned after this step.".to_owned());
    }
    session.execute(&plan).map(Some)
}

fn inspect(session: &mut Session, nodes: &[Address]) -> Result<Vec<(Node, NodeState)>, Failure> {
    match membership::inspect(session, nodes) {
        // A new node may still have the password of the members' files.
        Err(Failure { remedy: Remedy::Advice(_), .. }) => {
            joining::log_in(session, nodes, &NodeLogin::default())?;
            membership::inspect(session, nodes)
        }
        result => result,
    }
}

/// A node's own option makes it a witness, because that must also hold when it returns without its files.
fn check_witnesses(wish: &Wish<'_>, nodes: &[(Node, NodeState)]) -> Result<(), Failure> {
    for (address, (_, state)) in wish.nodes.iter().zip(nodes) {
        let Some(info) = &state.info else { continue };
        match (wish.witnesses.contains(address), info.is_witness()) {
            (true, false) => {
                return Err(Failure::new(format!("Node {address} is declared as a witness, but is none."))
                    .advise("Start it without data and with `cluster-witness yes`. If it is a member with data, remove it first."));
            }
            (false, true) => {
                return Err(Failure::new(format!("Node {address} is a witness, but is declared as a node with data."))
                    .advise("Declare it with --witness or under witnesses, or set `cluster-witness no` on it."));
            }
            (true, true) | (false, false) => {}
        }
    }
    Ok(())
}

/// The shape has to wait for a node. A watch still changes the settings, so that an outage does not keep a password valid.
fn postpone(session: &mut Session, wish: &Wish<'_>, cause: Failure) -> Result<Outcome, Failure> {
    let is_outage = matches!(cause.remedy, Remedy::Reach(_) | Remedy::Repeat);
    if wish.is_watching && is_outage && !wish.changes.is_empty() && !is_uncreated(session.survey())
    {
        session.dismiss_guests();
        let (mut changes, _) = declared::split_off_lower_limits(session, wish.changes)?;
        // Otherwise the postponed plan would find no protection left to respect.
        let allows_eviction = session.options.consents.has(Harm::Eviction);
        changes.retain(|change| allows_eviction || !protection::depends_on(change));
        changes.retain(|change| declared::is_consented(session, change));
        if !changes.is_empty() {
            declared::change_alone(session, &changes)?;
        }
    }
    Err(cause)
}

/// A cluster that has keys and lacks the owner of a slot is damaged, not new.
fn is_uncreated(survey: &Survey) -> bool {
    let is_empty = |node: &Node| survey.info(node.id).map(Info::keys) == Some(0);
    !survey.layout.unassigned().is_empty() && survey.layout.owners().all(is_empty)
}

fn undeclared(layout: &Layout, ids: &[NodeId]) -> Vec<NodeId> {
    layout.nodes.iter().map(|node| node.id).filter(|id| !ids.contains(id)).collect()
}

/// The nodes that were removed but not reset, because they were down or a run was interrupted. Their keys are only outdated
/// copies as long as the cluster serves all slots.
fn forgotten(
    session: &mut Session,
    declared: &[(Node, NodeState)],
    others: &[Address],
) -> Vec<Node> {
    let strays = strays(session.survey());
    let others = others.iter().chain(&strays);
    let others: Vec<_> = others.filter_map(|it| session.pool.inspect_alone(it).ok()).collect();
    let survey = session.survey();
    // A declared primary that knows a member may be joining through its seeds at this moment.
    let candidates = declared.iter().filter(|(node, _)| !node.is_primary()).chain(&others);
    let forgotten = candidates.filter(|(node, state)| {
        node.slots.is_empty()
            && survey.states.values().all(|member| member.line(node.id).is_none())
            && state.view.iter().any(|line| survey.layout.node(line.id).is_some())
            && conditions::serving(survey).is_none()
    });
    let by_id: BTreeMap<_, _> = forgotten.map(|(node, _)| (node.id, node.clone())).collect();
    by_id.into_values().collect()
}

/// The replicas of each member that feeds more of them than the cluster knows. A forgotten replica goes on replicating and serving.
fn strays(survey: &Survey) -> Vec<Address> {
    let surplus = survey.layout.owners().filter_map(|owner| {
        let connected = survey.info(owner.id)?.replicas();
        (connected.len() > survey.layout.replicas_of(owner.id).count()).then_some(connected)
    });
    surplus.flatten().collect()
}

/// Whether keepers and no-loss mode are to be on.
fn modes(layout: &Layout, wish: &Wish<'_>) -> (bool, bool) {
    (wish.nodes.len() >= KEEPERS_MIN, wish.no_loss.unwrap_or(layout.is_no_loss))
}

fn has_shape(survey: &Survey, wish: &Wish<'_>, ids: &[NodeId]) -> bool {
    let (layout, mut draft) = (&survey.layout, Draft::new(survey.layout.clone()));
    let is_marked = draft.is_resizing;
    draft.is_resizing = resizing::is_unknown(survey);
    draft.regroups = !wish.has_one_size;
    plan::reshape(&mut draft, wish.shape, &undeclared(layout, ids)).is_ok()
        && !is_marked
        && draft.steps.is_empty()
        && layout.moves.is_empty()
        && steps::strangers(survey).is_empty()
        && modes(layout, wish) == (layout.has_keepers(), layout.is_no_loss)
}

/// What keeps the cluster from being whole, with every copy in sync.
pub fn unrest(survey: &Survey) -> Option<String> {
    conditions::all_answer(survey)
        .or_else(|| conditions::calm(survey, &[]))
        .or_else(|| keepers::all_are_members(survey))
}

/// Refuses a wish that costs protected keys, either while the slots are still in place or in the layout `after`.
fn check_protection(session: &mut Session, wish: &Wish<'_>, after: &Layout) -> Result<(), Failure> {
    if session.options.consents.has(Harm::Eviction) {
        return Ok(());
    }
    protection::check(session, wish.changes, after, wish.data_bytes_max)?;
    let (early, _) = declared::split_off_lower_limits(session, wish.changes)?;
    let before = session.layout().clone();
    protection::check(session, &early, &before, None)
}

fn await_calm(session: &mut Session, wish: &Wish<'_>) -> Result<Outcome, Failure> {
    match unrest(session.survey()) {
        Some(problem) if wish.is_watching => return Err(Failure::passing(problem)),
        Some(_) if !session.options.dry_run => session.wait_until(unrest)?,
        _ => {}
    }
    Ok(Outcome::NothingToDo)
}

/// Completes the draft, makes all checks, and puts the other steps between those of the layout. `new` are the declared nodes
/// that are no members yet.
fn plan_all(
    session: &mut Session,
    wish: &Wish<'_>,
    draft: &mut Draft,
    ids: &[NodeId],
    new: &[NodeId],
) -> Result<Plan<'static>, Failure> {
    let before = session.layout().clone();
    if let Some(problem) = ids.iter().find_map(|id| conditions::silence(session.survey(), *id)) {
        return Err(Failure::passing(problem));
    }
    let leaving = undeclared(&before, ids);
    session.leaving.clone_from(&leaving);
    // New nodes may take their memory limit from the cluster's settings.
    let joining = joining::prepare(session, new)?;
    small_replicas::assume_limits(session, &mut draft.layout, wish.changes)?;
    weighing::plan(session, draft, |draft| Ok(plan::reshape(draft, wish.shape, &leaving)?))?;
    Step::Join(new.to_vec()).apply(&mut draft.layout);
    draft.layout.nodes.iter_mut().for_each(membership::assume_up);
    let (has_keepers, no_loss) = modes(&before, wish);
    keepers::assume(&mut draft.layout, has_keepers, no_loss);
    let (switches_off, switches_on) = plan_modes(session, wish)?;
    check_zones(session, wish, draft)?;
    check_redundancy(session, wish, draft)?;
    check_protection(session, wish, &draft.layout)?;
    let settings = declared::plan(session, wish.changes, draft)?;

    let mut plan = steps::plan_of(&before, draft);
    plan.warnings
        .extend(joining.warnings.into_iter().chain(settings.warnings).chain(switches_on.warnings));
    plan.warnings.extend(first_split::check(session, draft, wish.changes)?);
    // No consent helps against this refusal, so it comes first.
    check_smaller_replicas(session, draft)?;
    plan.warnings.extend(steps::check(session, draft)?);

    let assigned = draft.steps.iter().take_while(|it| matches!(it, Step::Assign { .. })).count();
    let mut rest = plan.tasks.split_off(assigned);
    let removal = rest.pop_if(|_| !leaving.is_empty());
    let last_slots = found_databases(session, wish, draft, &mut plan)?;
    plan.tasks.splice(0..0, joining.before);
    if !steps::strangers(session.survey()).is_empty() {
        // In a new cluster, the node that was asked first is no more a member than the others.
        let joined = if new.is_empty() || assigned > 0 { ids } else { new };
        plan.tasks.push(steps::task(&before, Step::Join(joined.to_vec())));
    }
    plan.tasks.extend(joining.after.into_iter().chain(last_slots));
    // Moves may need a new memory limit, but a new cluster can store settings only once it serves.
    let (early, late) =
        if assigned == 0 { (settings.before_moves, None) } else { (None, settings.before_moves) };
    plan.tasks.extend(early.into_iter().chain(rest).chain(switches_off));
    if let Some((removal, &member)) = removal.zip(ids.first()) {
        plan.tasks.push(Task::new(
            Step::Forget(leaving.clone()).describe(&before),
            move |session| {
                // The surveys may have started from a node that leaves.
                session.reseed(member)?;
                removal.run(session)
            },
        ));
        let old = before.nodes.iter().filter(|node| leaving.contains(&node.id));
        membership::plan_resets(session, &mut plan, old.cloned().collect());
    }
    plan.tasks.extend(switches_on.tasks.into_iter().chain(late).chain(settings.after_moves));
    Ok(plan)
}

/// Lets a new cluster begin with its unsharded databases. `plan` has the steps that assign slots. Returns those of them that have to
/// wait until the nodes have met, because a primary without the list would accept keys in the wrong place.
fn found_databases(
    session: &mut Session,
    wish: &Wish<'_>,
    draft: &Draft,
    plan: &mut Plan<'static>,
) -> Result<Vec<Task<'static>>, Failure> {
    let wanted = wish.unsharded.filter(|it| !it.is_empty() && !plan.tasks.is_empty());
    let founder = draft.layout.owners().find(|node| node.slots.contains(Slot::HOME));
    let Some((wanted, founder)) = wanted.zip(founder) else { return Ok(Vec::new()) };
    let has_owner = session.layout().owners().any(|node| node.slots.contains(Slot::HOME));
    let mut later = plan.tasks.split_off(usize::from(!has_owner));
    let change = KindChange::to(session.layout(), wanted);
    if change.is_needed() {
        plan.tasks.push(change.founding(session, founder.id)?);
    }
    let wait = Task::new("Wait until all nodes know the unsharded databases", move |session| {
        session.wait_until(|survey| {
            let lacks = |node: &&Node| node.databases.map(|it| it.unsharded) != Some(wanted);
            let node = survey.answering().into_iter().find(lacks)?;
            Some(format!("Node {} does not know them yet.", node.address))
        })
    });
    later.insert(0, wait);
    Ok(later)
}

/// The steps that switch modes off, which come before nodes leave, and those that switch modes on, which come afterwards.
fn plan_modes(
    session: &mut Session,
    wish: &Wish<'_>,
) -> Result<(Vec<Task<'static>>, Plan<'static>), Failure> {
    let (mut layout, mut off, mut on) =
        (session.layout().clone(), Plan::default(), Plan::default());
    let (has_keepers, no_loss) = modes(&layout, wish);
    if no_loss {
        let advice = "No-loss mode needs them. Declare more nodes, or switch that mode off.";
        keepers::require_enough_nodes(wish.nodes.len(), advice)?;
    } else {
        let sentence = "No-loss mode is switched off, so a failover may lose acknowledged writes. To prevent that, declare noLoss.";
        let ended = layout.is_no_loss.then(|| Risk::new(Harm::Loss, "noLoss=false", sentence));
        session.require_consent(ended)?;
        keepers::extend(&mut off, &layout, layout.has_keepers(), false);
        layout.is_no_loss = false;
    }
    if !has_keepers {
        keepers::extend(&mut off, &layout, false, false);
    } else if conditions::all_answer(session.survey()).is_none() {
        // Otherwise the next pass switches, when the silent nodes have been removed.
        if no_loss && !wish.keeps_fsync {
            keepers::sync_every_write(session, &mut on)?;
        }
        keepers::extend(&mut on, &layout, true, no_loss);
    }
    if !on.tasks.is_empty() {
        keepers::require_fit(session, no_loss)?;
    }
    Ok((off.tasks, on))
}

/// Only a new size is refused. Replacing a dead node helps even where the zones are too few.
fn check_zones(session: &Session, wish: &Wish<'_>, draft: &Draft) -> Result<(), Failure> {
    let resizes = |step: &Step| match step {
        Step::Assign { .. } | Step::Move { .. } => true,
        Step::Forget(ids) => ids.iter().any(|id| session.survey().info(*id).is_some()),
        _ => false,
    };
    if wish.allows_risk || !draft.steps.iter().any(resizes) {
        return Ok(());
    }
    membership::require_enough_zones(draft).map_err(|failure| {
        failure.advise(
            "Spread the nodes evenly over three or more zones (availability-zone). To go on as they are, add --allow-risk, or \
             allowRisk in the file.",
        )
    })
}

/// Refuses a shape that would not survive the loss of some node, if the cluster survives that of any now.
fn check_redundancy(session: &Session, wish: &Wish<'_>, draft: &Draft) -> Result<(), Failure> {
    let fatal_node = |layout: &Layout| {
        layout.losses().into_iter().find(|loss| matches!(loss.domain, Domain::Node(_)))
    };
    let before = session.layout();
    let is_whole =
        before.unassigned().is_empty() && conditions::all_answer(session.survey()).is_none();
    if wish.allows_risk || !is_whole || fatal_node(before).is_some() {
        return Ok(());
    }
    fatal_node(&draft.layout).map_or(Ok(()), |loss| {
        let problem = format!("This change ends a protection. {}", loss.sentence(&draft.layout));
        Err(Failure::new(problem).advise(
            "Declare a replica for each shard, and at least three nodes. To go on as declared, add --allow-risk, or allowRisk in the file.",
        ))
    })
}

/// Refuses a replica with a lower memory limit than its primary if the keys that it may not evict would not fit once it takes over.
fn check_smaller_replicas(session: &mut Session, draft: &Draft) -> Result<(), Failure> {
    for step in &draft.steps {
        let Step::Replicate { node, primary } = *step else { continue };
        let limit = |id| {
            let limit = session.survey().info(id).and_then(Info::memory_limit);
            limit.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
        };
        if limit(node) < limit(primary) {
            let slots =
                draft.slots(draft.layout.node(node).and_then(Node::primary).unwrap_or(node));
            // Its warning does not apply, because a replica evicts nothing.
            room::check_move(session, node, &slots, false, true)?;
        }
    }
    Ok(())
}
