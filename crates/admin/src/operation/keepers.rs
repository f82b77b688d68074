//! `keepers` and `no-loss`: switches them on and off, and revives shards that have lost all their members. The nodes make the
//! switch themselves. It must never give up data unless the operator has said so.

use larder_cluster::NodeId;
use larder_cluster::layout::{Layout, Node};
use larder_cluster::roster::KEEPERS_MIN;

use super::consent::{Harm, Risk};
use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::settings::{Change, joining, plan_changes};
use super::{conditions, steps};
use crate::plan::{Draft, FailoverMode};
use crate::survey::Survey;

/// Options that let a replica's data differ from its primary's unless they are `yes`.
const REQUIRED_OPTIONS: [&str; 2] = ["replica-read-only", "replica-ignore-maxmemory"];

/// Switches keepers on or off.
///
/// # Errors
/// The cluster is unfit for keepers, it is in no-loss mode and `on` is false, or a node refuses.
pub fn keepers(session: &mut Session, on: bool) -> Result<Outcome, Failure> {
    begin(session)?;
    if session.layout().is_no_loss && !on {
        let advice = format!("Run `larder cluster no-loss {} off` first.", session.seed());
        return Err(Failure::new("No-loss mode needs the keepers.").advise(advice));
    }
    switch(session, on, on && session.layout().is_no_loss, false)
}

/// Switches no-loss mode on or off. Switching on includes the keepers; switching off leaves them. `keeps_fsync` declines the
/// `appendfsync always` that comes with the mode.
///
/// # Errors
/// The cluster is unfit for the mode, or a node refuses.
pub fn no_loss(session: &mut Session, on: bool, keeps_fsync: bool) -> Result<Outcome, Failure> {
    begin(session)?;
    switch(session, on || session.layout().has_keepers(), on, keeps_fsync)
}

fn begin(session: &mut Session) -> Result<(), Failure> {
    session.require_cluster()?;
    session.lock()?;
    steps::settle(session)
}

fn switch(
    session: &mut Session,
    keepers: bool,
    no_loss: bool,
    keeps_fsync: bool,
) -> Result<Outcome, Failure> {
    let before = session.layout().clone();
    if keepers && !before.has_keepers() || no_loss && !before.is_no_loss {
        require_fit(session, no_loss)?;
    }
    let mut draft = Draft::new(before.clone());
    assume(&mut draft.layout, keepers, no_loss);
    let mut plan = steps::plan_of(&before, &draft);
    if no_loss && !keeps_fsync {
        sync_every_write(session, &mut plan)?;
    }
    extend(&mut plan, &before, keepers, no_loss);
    let outcome = session.execute(&plan)?;
    if no_loss && !session.options.dry_run {
        session.wait_until(all_are_members)?;
    }
    session.require_inspected(|_| true)?;
    Ok(outcome)
}

/// Makes a drafted layout look as it will after the switch.
pub(super) fn assume(layout: &mut Layout, keepers: bool, no_loss: bool) {
    layout.is_no_loss = no_loss;
    match keepers {
        true => layout.place_keepers(),
        false => layout.nodes.iter_mut().for_each(|node| node.is_keeper = false),
    }
}

/// Adds the steps that lead from `before` to the wanted state.
pub(super) fn extend(plan: &mut Plan<'_>, before: &Layout, keepers: bool, no_loss: bool) {
    if keepers != before.has_keepers() {
        let text = match keepers {
            true => "Switch keepers on: they decide failovers and slot moves",
            false => "Switch keepers off: the primaries vote on failovers again",
        };
        plan.tasks.push(task(text, "KEEPERS", "cluster_is_keeper", keepers));
    }
    if no_loss != before.is_no_loss {
        let text = match no_loss {
            true => "Switch no-loss mode on: replies wait for the in-sync replicas",
            false => "Switch no-loss mode off: a failover may lose acknowledged writes again",
        };
        plan.tasks.push(task(text, "NO-LOSS", "no_loss_in_sync", no_loss));
    }
}

/// Adds the step that lets a cluster which enters no-loss mode recover by itself from a crash of all its nodes.
pub(super) fn sync_every_write(session: &mut Session, plan: &mut Plan<'_>) -> Result<(), Failure> {
    let ids: Vec<NodeId> = session.survey().answering().iter().map(|node| node.id).collect();
    let (mut is_needed, mut micros) = (false, 0);
    for id in ids.into_iter().filter(|_| !session.layout().is_no_loss).collect::<Vec<_>>() {
        let Some(info) = session.survey().info(id).filter(|it| it.text("aof_enabled") == "1")
        else {
            continue;
        };
        micros = micros.max(info.number("aof_last_fsync_usec").unwrap_or(0));
        is_needed |= session.option(id, "appendfsync")?.as_deref() != Some("always");
    }
    if !is_needed {
        return Ok(());
    }
    let measured = match micros {
        0 => String::new(),
        _ => format!(", which last took {:.1} ms on the slowest node", micros as f64 / 1000.0),
    };
    plan.warnings.push(format!(
        "Each write then also waits for an fsync{measured}. Concurrent writes share one. To decline that, use `larder cluster no-loss on \
         --keep-appendfsync`, or name appendfsync in the cluster file's options."
    ));
    let text =
        "Set appendfsync always, so that the cluster recovers by itself from a crash of all nodes";
    plan.tasks.push(Task::new(text, |session| {
        // A new cluster can store settings only once it serves.
        session.wait_until(conditions::serving)?;
        let change = Change::SetOption { name: "appendfsync".into(), value: "always".into() };
        plan_changes(session, &[change])?.tasks.iter().try_for_each(|task| task.run(session))
    }));
    Ok(())
}

/// Sends a switch, and waits for all nodes to follow. A node has the INFO `field` while the switch is on.
fn task<'a>(text: &str, command: &'a str, field: &'a str, on: bool) -> Task<'a> {
    Task::new(text, move |session| {
        if on {
            session.wait_until(|survey| {
                conditions::serving(survey).or_else(|| conditions::agreed(survey, &[]))
            })?;
        }
        let node = session.node(session.survey().seed)?.address.clone();
        let words = ["CLUSTER", command, if on { "ON" } else { "OFF" }];
        // All nodes have answered this command, but the seed may know a new one only from gossip so far.
        let is_early =
            |refusal: &str| refusal.contains("Try again") || refusal.contains("does not answer");
        session.insist(&node, &words, is_early)?;
        session.wait_until(|survey| {
            let is_late = |node: &&Node| {
                survey.info(node.id).is_some_and(|info| info.number(field).is_some() != on)
            };
            let late = survey.layout.nodes.iter().find(is_late)?;
            Some(format!("Node {} has not switched yet.", late.address))
        })
    })
}

pub(super) fn all_are_members(survey: &Survey) -> Option<String> {
    let mut nodes = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_some());
    let owns_slots = |id| survey.layout.node(id).is_some_and(Node::owns_slots);
    let late =
        nodes.find(|node| !node.is_member && owns_slots(node.primary().unwrap_or(node.id)))?;
    Some(format!("Node {} is not in sync yet.", late.address))
}

/// Refuses a cluster that the nodes would refuse, before anything is changed.
pub(super) fn require_fit(session: &mut Session, no_loss: bool) -> Result<(), Failure> {
    require_enough_nodes(
        session.layout().nodes.len(),
        "Add a node: one without slots or data is enough.",
    )?;
    if let Some(problem) = conditions::all_answer(session.survey()) {
        let advice = "Start that node, or take it out with `larder cluster remove`.";
        return Err(Failure::new(problem).advise(advice));
    }
    for node in session.layout().nodes.clone() {
        let address = &node.address;
        let is_unknown =
            |error: crate::Error| error.reply().is_some_and(|it| it.starts_with("ERR"));
        if session.pool.call(address, &["CLUSTER", "ROSTER"]).is_err_and(is_unknown) {
            let problem = format!("Node {address} is Redis or Valkey.");
            let advice = "Replace it, or take it out with `larder cluster remove`.";
            return Err(Failure::new(problem).advise(advice));
        }
        for name in REQUIRED_OPTIONS.iter().filter(|_| no_loss) {
            // A node that refuses CONFIG checks the option itself when it links to its primary.
            if session.option(node.id, name).ok().flatten().as_deref() == Some("no") {
                let problem = format!(
                    "Node {address} has `{name} no`, which lets a replica's data differ from its primary's."
                );
                let seed = session.seed();
                let advice = format!("Run `larder cluster config set {seed} {name} yes` first.");
                return Err(Failure::new(problem).advise(advice));
            }
        }
    }
    Ok(())
}

pub(super) fn require_enough_nodes(count: usize, advice: &str) -> Result<(), Failure> {
    let problem =
        format!("Keepers need at least {KEEPERS_MIN} nodes, and the cluster would have {count}.");
    if count < KEEPERS_MIN { Err(Failure::new(problem).advise(advice)) } else { Ok(()) }
}

/// Only [`replace_lost`] overrides the keepers.
pub(super) fn require_majority(layout: &Layout) -> Result<(), Failure> {
    layout.lost_majority().filter(|_| layout.has_keepers()).map_or(Ok(()), |finding| {
        Err(Failure::new(finding)
            .advise("Start the keepers that are down, with their nodes.conf. Only if the other machines are off, run `larder cluster fix --accept-loss`."))
    })
}

/// `fix` for a cluster with keepers, which has no open slots and none without an owner. With consent, a shard in no-loss mode that
/// does not come back by itself goes on with the data of its most advanced node.
pub(super) fn revive_shards(session: &mut Session) -> Result<Outcome, Failure> {
    let is_hopeless = |layout: &Layout| layout.owners().any(|owner| layout.lacks_members(owner.id));
    if !session.options.dry_run && !is_hopeless(session.layout()) {
        // An election or a comparison of copies may be under way, and that loses nothing.
        session.wait_at_most(steps::SETTLE, conditions::serving);
    }
    let (survey, layout) = (session.survey().clone(), session.layout().clone());
    require_majority(&layout)?;
    let (mut plan, mut risks) = (Plan::default(), Vec::new());
    for owner in layout.owners().filter(|_| layout.is_no_loss) {
        let is_loading =
            |node: &Node| survey.info(node.id).is_some_and(|it| it.text("loading") == "1");
        // A member that has restarted waits for any with more data, which may be gone for good.
        let mut shard = layout.replicas_of(owner.id).chain([owner]);
        let waits_in_vain = !owner.health.is_working()
            && !layout.replicas_of(owner.id).chain([owner]).any(is_loading)
            && shard.any(|node| survey.info(node.id).is_none());
        let best = most_advanced(&survey, owner)
            .filter(|_| layout.lacks_members(owner.id) || waits_in_vain);
        let Some(best) = best else { continue };
        joining::require_settings(session, best.id)?;
        let problem = format!(
            "{} Acknowledged writes that {} lacks are lost for good.",
            layout.shard_state(owner.id),
            best.address
        );
        risks.push(
            Risk::of_all(Harm::Loss, Vec::new(), problem).unless("Start a node that has them."),
        );
        plan.tasks.push(accept_loss(&layout, best.id));
    }
    plan.warnings = session.require_consent(risks)?;
    match (session.execute(&plan)?, conditions::serving(&survey)) {
        (Outcome::Done, _) => session.wait_until(conditions::serving).map(|()| Outcome::Done),
        (Outcome::NothingToDo, Some(problem)) => Err(Failure::new(problem)
            .advise("No repair applies while its nodes load or compare their data. Wait for that; their logs show the progress.")),
        (outcome, _) => Ok(outcome),
    }
}

/// The node of a shard that answers and has the most data.
fn most_advanced<'s>(survey: &'s Survey, owner: &'s Node) -> Option<&'s Node> {
    let shard = survey.layout.replicas_of(owner.id).chain([owner]);
    let offset = |node: &Node| survey.info(node.id)?.number("master_repl_offset");
    shard
        .filter(|node| survey.info(node.id).is_some())
        .max_by_key(|node| (node.is_member, offset(node)))
}

/// `fix --accept-loss` without a majority of the keepers. The primaries vote again, so that `fix_slots` can repair the cluster like
/// any other. The silent nodes stay members: they then learn of the rescue when they return, and form no second cluster.
pub(super) fn replace_lost(
    session: &mut Session,
    fix_slots: fn(&mut Session) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let mut plan = plan_without_keepers(session)?;
    plan.warnings.push(
        "Do this only if the other machines are off. Acknowledged writes that only the silent nodes have are lost. If this command \
         is interrupted, repeat it."
            .to_owned(),
    );
    if session.execute(&plan)? == Outcome::DryRun {
        return Ok(Outcome::DryRun);
    }
    session.refresh()?;
    fix_slots(session)?;
    session.operator.note(
        "Warning: keepers and no-loss mode are off. They return by themselves once all nodes are back. Take a machine that is gone \
         for good out with `larder cluster apply` or `remove`.",
    );
    Ok(Outcome::Done)
}

fn plan_without_keepers(session: &Session) -> Result<Plan<'static>, Failure> {
    let (survey, layout, mut plan) = (session.survey(), session.layout(), Plan::default());
    let roster = |node: &&Node| survey.info(node.id)?.number("cluster_roster_number");
    let newest = survey
        .answering()
        .into_iter()
        .max_by_key(roster)
        .map_or(session.seed(), |it| &it.address)
        .clone();
    plan.tasks.push(Task::new(
        format!("Switch keepers off without their majority, with the roster of {newest}"),
        move |session| {
            session.insist(&newest, &["CLUSTER", "KEEPERS", "ACCEPT-LOSS"], |it| {
                it.contains("Try again")
            })?;
            session.wait_until(|survey| {
                survey.layout.has_keepers().then(|| "Not all nodes have switched yet.".to_owned())
            })
        },
    ));
    let is_silent = |node: &&Node| survey.info(node.id).is_none();
    for owner in layout.owners() {
        match most_advanced(survey, owner).map(|node| node.id) {
            Some(heir) if is_silent(&owner) || (heir != owner.id && !owner.is_member) => {
                joining::require_settings(session, heir)?;
                let text = format!(
                    "Serve the shard of {} with the data of {}",
                    layout.name(owner.id),
                    layout.name(heir)
                );
                plan.tasks.push(Task::new(text, move |session| {
                    steps::fail_over(session, heir, FailoverMode::Takeover)
                }));
            }
            Some(_) => {}
            None => {
                plan.warnings.push(format!(
                    "The keys of the shard of {} are lost for good.",
                    layout.name(owner.id)
                ));
            }
        }
    }
    Ok(plan)
}

fn accept_loss<'a>(layout: &Layout, id: NodeId) -> Task<'a> {
    Task::new(format!("Serve the shard with the data of {}", layout.name(id)), move |session| {
        session.call(id, &["CLUSTER", "FAILOVER", "TAKEOVER", "ACCEPT-LOSS"]).map(drop)
    })
}
