//! `rebalance`, `failover` and the repairs of `fix`, which change slots and roles among the present members. It must never give
//! up data unless the operator has said so.

use std::collections::BTreeMap;
use std::rc::Rc;

use larder_base::Slot;
use larder_cluster::layout::{Health, Layout, Node};
use larder_cluster::{NodeId, SlotSet};

use super::consent::{Harm, Risk};
use super::failure::Failure;
use super::lost_shards::has_no_copy;
use super::session::{Outcome, Plan, Session};
use super::settings::joining;
use super::{conditions, first_split, keepers, measure, steps, weighing};
use crate::module_types;
use crate::plan::{self, Basis, Draft, FailoverMode, Step, Weights};
use crate::survey::Survey;

/// Which node a failover promotes. Both forms describe a result, so repeating one changes nothing.
#[derive(Clone, Debug)]
pub enum Promotion {
    /// This node becomes the primary of its shard.
    To(String),
    /// This node stops being a primary.
    From(String),
}

/// Moves slots so that the cache misses less, and cures the risks that failovers and moved replicas can cure.
///
/// # Errors
/// The cluster is down, a node is too full, or a step fails.
pub fn rebalance(session: &mut Session) -> Result<Outcome, Failure> {
    let mut draft = steps::begin(session)?;
    let load = measure::load(session)?;
    draft.weights = Rc::new(Weights { load, ..weighing::weights(session)? });
    match plan::rebalance(&mut draft) {
        Basis::Bytes => {}
        Basis::Misses(before, after) if after > before => session.operator.note(&format!(
            "The hit ratio is predicted to rise from {:.0} % to {:.0} %, once the shards have refilled.",
            100.0 * before,
            100.0 * after
        )),
        Basis::Misses(..) => session.operator.note("No move of slots is predicted to raise the hit ratio enough."),
        Basis::Warming => session.operator.note(
            "No slot moves, because some primaries have not yet seen enough reads to estimate their misses. Try again in a few minutes.",
        ),
    }
    let (evictions, breaks) =
        (steps::check(session, &draft)?, first_split::check(session, &draft, &[])?);
    let mut plan = steps::plan_of(session.layout(), &draft);
    plan.warnings.extend(evictions.into_iter().chain(breaks));
    steps::execute_resize(session, &plan, false)
}

/// Promotes a replica.
///
/// # Errors
/// There is no fit replica, the primary is down and `mode` needs it, or the election fails.
pub fn failover(
    session: &mut Session,
    promotion: &Promotion,
    mode: FailoverMode,
) -> Result<Outcome, Failure> {
    session.require_cluster()?;
    session.lock()?;
    let (Promotion::To(name) | Promotion::From(name)) = promotion;
    let id = session.find(name)?;
    let node = session.node(id)?.clone();
    // The other nodes may be out of date about its role. Only a primary that is to be replaced need not answer.
    let is_replaced = matches!(promotion, Promotion::From(_)) && node.is_primary();
    session.require_inspected(|other| other.id == id && !is_replaced)?;
    let heir = match (promotion, node.is_primary()) {
        (Promotion::To(_), true) => {
            if let Some(problem) = conditions::silence(session.survey(), id) {
                keepers::require_majority(session.layout())?;
                let flag = if has_majority(session.layout()) { "--force" } else { "--takeover" };
                let advice =
                    format!("Start it, or promote one of its replicas with --from and {flag}.");
                return Err(Failure::new(problem).advise(advice));
            }
            let note = format!(
                "Node {name} is a primary. To promote one of its replicas, use --from {name}."
            );
            session.operator.note(&note);
            return Ok(Outcome::NothingToDo);
        }
        (Promotion::From(_), false) => return Ok(Outcome::NothingToDo),
        (Promotion::To(_), false) => id,
        (Promotion::From(_), true) => heir_of(session, id)?,
    };
    if let Some(problem) = conditions::silence(session.survey(), heir) {
        return Err(Failure::new(problem).advise("Start that replica, or name another one."));
    }
    joining::require_settings(session, heir)?;
    require_possible(session, session.primary_of(heir)?, mode)?;
    let unreadable = module_types::unreadable(session.survey());
    let unreadable =
        unreadable.iter().filter(|it| it.nodes.contains(&heir)).flat_map(|it| &it.names);
    let risks = unreadable.map(|kind| {
        let problem = format!(
            "Replica {} cannot read {kind}, so it may lack those keys.",
            session.layout().name(heir)
        );
        Risk::of_all(Harm::Loss, Vec::new(), problem).unless("Promote another replica.")
    });
    let dropped = session.require_consent(risks)?;
    let mut draft = Draft::new(session.layout().clone());
    draft.layout.node_mut(heir).into_iter().for_each(|node| node.health = Health::Up);
    draft.push(Step::FailOver(heir, mode));
    let mut plan = steps::plan_of(session.layout(), &draft);
    plan.warnings.extend(dropped);
    if mode != FailoverMode::Coordinated && !session.layout().is_no_loss {
        plan.warnings.insert(0, "Writes that the replica has not received are lost.".to_owned());
    }
    let outcome = session.execute(&plan)?;
    if outcome == Outcome::Done {
        // Other shards may be down, so the closing report is worth only a short wait.
        session.wait_at_most(steps::SETTLE, |survey| conditions::calm(survey, &[]));
        if !session.node(heir)?.is_primary() {
            let problem = format!(
                "Node {} took over, but has been replaced again.",
                session.layout().name(heir)
            );
            return Err(Failure::new(problem)
                .advise("Its log tells why. `larder cluster status` names a slow disk."));
        }
    }
    Ok(outcome)
}

fn heir_of(session: &Session, primary: NodeId) -> Result<NodeId, Failure> {
    let advice = if conditions::silence(session.survey(), primary).is_none() {
        "Give it one with `larder cluster add --replica-of`."
    } else {
        "Start a node of its shard, or give the shard up with `larder cluster fix --accept-loss`."
    };
    let problem =
        format!("Primary {} has no replica that answers.", session.layout().name(primary));
    plan::best_heir(session.layout(), primary, &[])
        .ok_or_else(|| Failure::new(problem).advise(advice))
}

fn require_possible(session: &Session, primary: NodeId, mode: FailoverMode) -> Result<(), Failure> {
    let layout = session.layout();
    keepers::require_majority(layout)?;
    if let Some(finding) = layout.lost_majority().filter(|_| mode != FailoverMode::Takeover) {
        return Err(Failure::new(finding).advise(
            "Start the primaries that are down. If they are gone for good, add --takeover, which needs no election.",
        ));
    }
    match conditions::silence(session.survey(), primary) {
        Some(problem) if mode == FailoverMode::Coordinated => Err(Failure::new(problem)
            .advise("Add --force to promote the replica without the primary's latest writes.")),
        _ => Ok(()),
    }
}

/// Closes open slots, covers slots without an owner, introduces members that do not know each other, and forgets nodes whose
/// address has gone to another. With consent, it also gives up the data of shards that have no node left, and overrides keepers that
/// have lost their majority.
pub(super) fn fix_members(session: &mut Session) -> Result<Outcome, Failure> {
    session.lock()?;
    steps::settle(session)?;
    if session.layout().owners().next().is_none() {
        let failure = Failure::new("No node owns any slot.");
        return Err(failure.advise("Form a cluster with `larder cluster create`."));
    }
    let tasks = Vec::from_iter(joining::supply_members(session)?);
    let supplied = session.execute(&Plan { tasks, warnings: Vec::new() })?;
    if let Err(refusal) = keepers::require_majority(session.layout()) {
        // The refusal has the warning that must come with this flag.
        session.require_consent([Risk::of_all(Harm::Loss, Vec::new(), "")]).map_err(|_| refusal)?;
        return keepers::replace_lost(session, fix_slots);
    }
    fix_slots(session)
        .map(|outcome| if outcome == Outcome::NothingToDo { supplied } else { outcome })
}

fn fix_slots(session: &mut Session) -> Result<Outcome, Failure> {
    let accepts_loss = session.options.consents.has(Harm::Loss);
    if session.layout().has_keepers() && conditions::serving(session.survey()).is_some() {
        return keepers::revive_shards(session);
    }
    let lost = lost_shards(session)?;
    if !accepts_loss {
        steps::require_open_moves_answer(session)?;
    }
    let survey = session.survey();
    let mut draft = Draft::new(survey.layout.clone());
    let mut unmet: Vec<NodeId> =
        steps::strangers(survey).into_iter().map(|(_, other)| other).collect();
    unmet.sort_unstable();
    unmet.dedup();
    if !unmet.is_empty() {
        draft.push(Step::Join(unmet));
    }
    let is_replaced = |node: &Node| !node.address.is_known() && node.slots.is_empty();
    let is_gone = |node: &&Node| {
        lost.contains(&node.primary().unwrap_or(node.id))
            || (is_replaced(node) && survey.layout.replicas_of(node.id).all(is_replaced))
    };
    let gone: Vec<NodeId> =
        survey.layout.nodes.iter().filter(is_gone).map(|node| node.id).collect();
    let mut closing = Draft::new(draft.layout.clone());
    steps::plan_open_slots(survey, &mut closing);
    let (completions, closings): (Vec<Step>, Vec<Step>) =
        closing.steps.into_iter().partition(|step| matches!(step, Step::Complete { .. }));
    if accepts_loss {
        let gone = gone.iter().filter_map(|id| survey.layout.node(*id));
        replace_replicas(
            survey,
            &mut draft,
            gone.filter(|it| !lost.contains(&it.primary().unwrap_or(it.id))),
        );
    }
    if !gone.is_empty() {
        draft.push(Step::Forget(gone));
    }
    let completed = completions.iter().fold(SlotSet::new(), |all, step| match step {
        Step::Complete { slots, .. } => all.union(slots),
        _ => all,
    });
    // Keys move only in a cluster that serves, so all other slots get their owners first.
    cover_slots(session, &mut draft, &completed)?;
    completions.into_iter().chain(closings).for_each(|step| draft.push(step));
    for node in draft
        .layout
        .nodes
        .iter_mut()
        .filter(|node| node.health == Health::Unready && node.is_primary())
    {
        node.health = Health::Up;
    }
    let has_no_shard = draft.layout.owners().next().is_none() && !lost.is_empty();
    let mut plan = steps::plan_of(session.layout(), &draft);
    let loss = |id: &NodeId| {
        format!("The keys of the shard of {} are lost for good.", session.layout().name(*id))
    };
    plan.warnings.extend(lost.iter().map(loss));
    let outcome = session.execute(&plan)?;
    if has_no_shard {
        session.operator.note(
            "No shard is left. Run `larder cluster apply` to form new ones from the empty nodes.",
        );
    } else if !session.options.dry_run {
        session.wait_until(|survey| {
            conditions::serving(survey).or_else(|| conditions::agreed(survey, &[]))
        })?;
        session.require_inspected(|_| true)?;
    }
    Ok(outcome)
}

/// Gives the places of replicas that are about to be forgotten to machines that have returned empty. The primaries could not invite
/// those without their majority, and would not know afterwards that a replica is missing.
fn replace_replicas<'s>(survey: &Survey, draft: &mut Draft, gone: impl Iterator<Item = &'s Node>) {
    let is_empty = |node: &&Node| {
        node.is_primary()
            && node.slots.is_empty()
            && !node.is_witness
            && survey.layout.replicas_of(node.id).next().is_none()
            && survey.info(node.id).is_some_and(|info| info.keys() == 0)
    };
    let mut returned: Vec<&Node> = survey.layout.nodes.iter().filter(is_empty).collect();
    for (old, former) in gone.filter_map(|old| Some((old, old.primary()?))) {
        // A dead replica never learns that its primary has been replaced too.
        let owners = draft.layout.owners();
        let need = |it: &&Node| (it.id != former, draft.layout.replicas_of(it.id).count());
        let Some(primary) = owners.min_by_key(need).map(|it| it.id) else { return };
        let at = returned.iter().position(|new| new.zone == old.zone).unwrap_or(0);
        if at < returned.len() {
            draft.push(Step::Replicate { node: returned.remove(at).id, primary });
        }
    }
}

fn has_majority(layout: &Layout) -> bool {
    layout.lost_majority().is_none()
}

/// The primaries of the shards in which no node has data. Giving them up needs consent.
fn lost_shards(session: &Session) -> Result<Vec<NodeId>, Failure> {
    let (survey, layout) = (session.survey(), session.layout());
    let (mut lost, mut risks) = (Vec::new(), Vec::new());
    for owner in layout.owners() {
        let Some(problem) = conditions::silence(survey, owner.id) else { continue };
        if !layout.replicas_of(owner.id).all(|node| has_no_copy(survey, node)) {
            return Err(Failure::passing(format!("{problem} No replica has taken over yet.")));
        }
        let problem = format!(
            "{problem} It is the primary of a shard, whose slots would go to the other shards, empty."
        );
        risks.push(
            Risk::of_all(Harm::Loss, Vec::new(), problem)
                .unless("Start a node of that shard, unless all are gone for good."),
        );
        lost.push(owner.id);
    }
    session.require_consent(risks).map(|_| lost)
}

/// Plans an owner for each slot that no primary claims, except for the `moving` ones.
fn cover_slots(session: &mut Session, draft: &mut Draft, moving: &SlotSet) -> Result<(), Failure> {
    let primaries =
        draft.layout.nodes.iter().filter(|node| node.is_primary() && !node.health.is_down());
    let primaries: Vec<Node> = primaries.cloned().collect();
    let unassigned = draft.layout.unassigned().difference(moving);
    let unsharded = draft.layout.unsharded();
    // The keys of an unsharded database count before all others.
    let mut holders: BTreeMap<Slot, (bool, u64, NodeId)> = BTreeMap::new();
    for node in &primaries {
        // The others still take it for the owner of slots that it has dropped.
        let own = session.survey().state(node.id).and_then(|state| state.myself());
        let dropped = own.map(|line| node.slots.difference(&line.slots).difference(moving));
        if let Some(slots) = dropped.filter(|slots| !slots.is_empty()) {
            draft.push(Step::Assign { node: node.id, slots });
        }
        measure::in_each_database(session.pool.connection(&node.address)?, |connection, db| {
            let is_unsharded = db.parse().is_ok_and(|db| unsharded.contains(db));
            for (slot, count) in measure::key_counts(connection, &unassigned)? {
                let own = (is_unsharded, count, node.id);
                holders.entry(slot).and_modify(|best| *best = own.max(*best)).or_insert(own);
            }
            Ok(())
        })?;
    }
    let is_found = holders.get(&Slot::HOME).is_some_and(|(is_unsharded, ..)| *is_unsharded);
    if unassigned.contains(Slot::HOME) && !unsharded.is_empty() && !is_found {
        let problem = format!(
            "Slot 0 has no owner, and no primary that answers has keys of the unsharded databases ({unsharded}), which would be empty."
        );
        session
            .require_consent([Risk::of_all(Harm::Loss, Vec::new(), problem)
                .unless("Start the node that has them.")])?;
    }
    plan::assign_unowned(
        draft,
        &unassigned,
        &holders.into_iter().map(|(slot, (.., id))| (slot, id)).collect(),
    );
    Ok(())
}
