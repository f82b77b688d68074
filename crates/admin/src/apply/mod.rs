//! `apply`: brings a cluster from any state to a [`Declaration`]. [`locate`] finds the cluster, and [`Applier::run`] plans until
//! nothing is left to do. It must never rely on what an earlier run has done.

mod declaration;
mod events;
mod pod_watch;
mod rollout;
mod stateful_set;

use std::collections::{BTreeMap, BTreeSet};

use larder_base::Slot;
use larder_cluster::bus::flags;
use larder_cluster::layout::Address;
use larder_config::key_groups;

pub use self::declaration::Declaration;
pub use self::events::Events;
pub use self::pod_watch::PodWatch;
use self::rollout::Rollout;
use self::stateful_set::StatefulSet;
use crate::backup::Place;
use crate::operation::declared::{self, NormalForms};
use crate::operation::{
    Change, Failure, Operator, Options, Outcome, Plan, Session, Task, Wish, reshape,
};
use crate::pool::Pool;
use crate::restore::{Existing, Extent, Wanted, check_files, restore};
use crate::survey::NodeState;

/// A repair, the shape, a mode, a restore and the users may each take a pass, and a failover one more.
const PASSES_MAX: usize = 10;
const APPENDFSYNC: &str = "appendfsync";
/// Nodes in no-loss mode refuse to weaken these options.
const NO_LOSS_OPTIONS: [&str; 5] = [
    APPENDFSYNC,
    "appendonly",
    "no-appendfsync-on-rewrite",
    "replica-ignore-maxmemory",
    "replica-read-only",
];

/// Where a run begins.
pub struct Start {
    /// The node to open the session on.
    pub seed: Address,
    /// The nodes that answer and are not declared.
    others: Vec<Address>,
    /// The StatefulSet, if it has more pods than are declared.
    oversized: Option<StatefulSet>,
    rollout: Option<Rollout>,
}

/// Runs `apply` once or many times.
pub struct Applier {
    is_watching: bool,
    forms: NormalForms,
}

/// Starts the pods that are missing, and finds the cluster among the nodes. `member` is a node of it that need not be declared.
/// Returns `None` for a dry run that cannot plan without those pods.
///
/// # Errors
/// Kubernetes refuses, `member` or all nodes do not answer, or the nodes belong to two clusters.
pub fn locate(
    pool: &mut Pool,
    declaration: &Declaration,
    member: Option<&Address>,
    options: Options,
    operator: &mut dyn Operator,
) -> Result<Option<Start>, Failure> {
    let (mut addresses, mut oversized) = (declaration.nodes.clone(), None);
    let mut rollout = None;
    if declaration.restarts_pods && declaration.stateful_set.is_none() {
        return Err(Failure::new("--restart-pods needs a StatefulSet.")
            .advise("Add statefulSet to the file."));
    }
    if let Some((name, pattern)) = &declaration.stateful_set {
        let scale = StatefulSet::of(name)?;
        let (pods, wanted) = (scale.get()?, addresses.len());
        if pods < wanted {
            operator.show_plan(&[&scale.describe(wanted)], &[]);
            if options.dry_run {
                return Ok(None);
            }
            if !operator.confirm("Go ahead?") {
                return Err(
                    Failure::new("The plan was not confirmed.").advise("Answer yes, or add --yes.")
                );
            }
            scale.set(wanted)?;
        }
        addresses.extend(declaration::numbered(pattern, wanted..pods).map_err(Failure::new)?);
        if declaration.restarts_pods {
            rollout.insert(Rollout::read(scale.clone(), wanted)?).replace_broken(operator)?;
        }
        oversized = (pods > wanted).then_some(scale);
    }
    if let Some(member) = member.filter(|it| !addresses.contains(it)) {
        pool.inspect_alone(member)?;
        addresses.push(member.clone());
    }
    // Connecting in parallel first spares a timeout for each silent node.
    let connected = pool.each(&addresses, |_| Ok(()));
    let (mut nodes, mut first_error) = (Vec::new(), None);
    for (address, result) in addresses.into_iter().zip(connected) {
        match result.and_then(|()| pool.inspect_alone(&address)) {
            Ok((_, state)) => nodes.push((address, state)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    let Some(seed) = choose_seed(&nodes)? else {
        return Err(first_error.map_or_else(|| Failure::new("No node is declared."), Failure::from));
    };
    if first_error.is_none() {
        expect_dead_members(pool, &nodes, &seed, operator);
    }
    let others =
        nodes.into_iter().map(|(address, _)| address).filter(|it| !declaration.nodes.contains(it));
    Ok(Some(Start { seed, others: others.collect(), oversized, rollout }))
}

/// A dead machine refuses no connection, so the first survey would wait for it in silence.
fn expect_dead_members(
    pool: &mut Pool,
    nodes: &[(Address, NodeState)],
    seed: &Address,
    operator: &mut dyn Operator,
) {
    let answering: BTreeSet<_> =
        nodes.iter().filter_map(|(_, state)| Some(state.myself()?.id)).collect();
    let view =
        nodes.iter().filter(|(address, _)| address == seed).flat_map(|(_, state)| &state.view);
    let mut dead = Vec::new();
    for line in view.filter(|it| {
        !answering.contains(&it.id) && it.flags & (flags::NOADDR | flags::HANDSHAKE) == 0
    }) {
        let address = Address::new(&line.host, line.port);
        operator.note(&format!("Contacting {address}, which is a member but is not declared."));
        if line.flags & (flags::FAIL | flags::PFAIL) != 0
            && nodes.iter().all(|(it, _)| *it != address)
        {
            dead.extend([address, Address::new(&line.hostname, line.port)]);
        }
    }
    pool.expect_silence(dead);
}

/// The node that is most surely a member. A removed node still knows the members, but they do not know it.
fn choose_seed(nodes: &[(Address, NodeState)]) -> Result<Option<Address>, Failure> {
    let slots = |state: &NodeState| state.view.iter().map(|line| line.slots.len()).sum::<usize>();
    let rank = |(_, state): &&(Address, NodeState)| {
        let knows_it =
            |other: &NodeState| state.myself().is_some_and(|me| other.line(me.id).is_some());
        (slots(state), nodes.iter().filter(|(_, other)| knows_it(other)).count())
    };
    let Some((seed, state)) = nodes.iter().rev().max_by_key(rank) else { return Ok(None) };
    let members: BTreeSet<_> = state.view.iter().map(|line| line.id).collect();
    let is_foreign = |other: &NodeState| {
        slots(other) == Slot::COUNT && other.view.iter().all(|line| !members.contains(&line.id))
    };
    match nodes.iter().find(|(_, other)| is_foreign(other)) {
        Some((other, _)) => Err(Failure::new(format!("The nodes {seed} and {other} belong to two different clusters."))
            .advise("Name only the nodes of one cluster, and empty ones. `larder import` copies the keys of another cluster.")),
        None => Ok(Some(seed.clone())),
    }
}

impl Applier {
    /// With `is_watching`, a run reports an outage at once, and still changes users and options during it.
    #[must_use]
    pub fn new(is_watching: bool) -> Applier {
        Applier { is_watching, forms: NormalForms::default() }
    }

    /// Brings the cluster to the declaration. The session must have been opened on the seed of `start`.
    ///
    /// # Errors
    /// A declared node does not answer or is unfit, the shape does not fit the zones or the memory, or a step fails.
    pub fn run(
        &mut self,
        session: &mut Session,
        declaration: &Declaration,
        start: &Start,
    ) -> Result<Outcome, Failure> {
        session.require_cluster()?;
        session.options.consents = declaration.consents;
        session.named_consents.clone_from(&declaration.named_consents);
        if let Some(rollout) = &start.rollout {
            rollout.before_plan(session)?;
        }
        // The users are stored after the restore, so they mark it as complete.
        let mut backup = match &declaration.restore_from {
            Some(path) if !declared::holds_users(session)? => {
                Some(Place::parse(path, session.options.timeout).map_err(Failure::new)?)
            }
            _ => None,
        };
        // The next pass would remove whatever the declaration does not name.
        let users: Vec<String> =
            declaration.users.iter().flat_map(BTreeMap::keys).cloned().collect();
        let options: Option<Vec<String>> =
            declaration.options.as_ref().map(|all| all.keys().cloned().collect());
        let wanted = Wanted {
            users: Extent::Declared(&users),
            options: options.as_deref().map_or(Extent::Usual, Extent::Declared),
            adopts_unsharded: declaration.unsharded.is_none(),
            ..Wanted::keys(Existing::Refuse)
        };
        let amend = |failure| declaration.amend_advice(failure);
        for pass in 0..PASSES_MAX {
            match self.pass(session, declaration, start, backup.is_none()).map_err(amend)? {
                Outcome::Done => {}
                Outcome::DryRun => {
                    if let Some(place) = &backup {
                        check_files(session, std::slice::from_ref(place), wanted)?;
                        session
                            .operator
                            .note(&format!("Then {place} is restored, and the users are set."));
                    }
                    return Ok(Outcome::DryRun);
                }
                Outcome::NothingToDo => {
                    let Some(place) = backup.take() else {
                        let outcome = stop_surplus_pods(session, start, declaration.nodes.len())?;
                        if let Some(rollout) = &start.rollout {
                            rollout.advance(session)?;
                        }
                        return Ok(if pass > 0 && !session.options.dry_run {
                            Outcome::Done
                        } else {
                            outcome
                        });
                    };
                    restore(session, &[place], wanted).map_err(amend)?;
                }
            }
        }
        Err(Failure::new(format!("The cluster still differs from the declaration after {PASSES_MAX} plans."))
            .advise("Stop the other program that changes it, or look for repeated failovers in the nodes' logs."))
    }

    fn pass(
        &mut self,
        session: &mut Session,
        declaration: &Declaration,
        start: &Start,
        sets_users: bool,
    ) -> Result<Outcome, Failure> {
        let mut changes = Vec::new();
        if let Some(revision) = &declaration.profile_revision {
            changes.extend(declared::revision_change(session, revision)?);
        }
        let groups = declaration.options.as_ref().and_then(|all| all.get(key_groups::OPTION));
        let removed = &declaration.removed_groups;
        changes.extend(declared::group_change(session, groups.map(String::as_str), removed)?);
        if let Some(mut options) = declaration.options.clone() {
            if let Some(rollout) = &start.rollout {
                rollout.limit_memory(session.survey(), &mut options);
            }
            changes.extend(declared::option_changes(session, &options)?);
        }
        if declaration.no_loss.unwrap_or(session.layout().is_no_loss) {
            // The mode has stored this option, so the declaration need not name it.
            changes.retain(|it| !matches!(it, Change::UnsetOption { name } if name == APPENDFSYNC));
        } else if session.layout().is_no_loss {
            // This pass ends the mode, and the next one changes them.
            changes.retain(|it| match it {
                Change::SetOption { name, .. } | Change::UnsetOption { name } => {
                    !NO_LOSS_OPTIONS.contains(&name.as_str())
                }
                _ => true,
            });
        }
        if let Some(users) = &declaration.users {
            // This also finds a wrong rule before a restore begins.
            let of_users = declared::user_changes(session, users, &mut self.forms)?;
            changes.extend(of_users.into_iter().filter(|_| sets_users));
        }
        let wish = Wish {
            nodes: &declaration.nodes,
            witnesses: &declaration.witnesses,
            others: &start.others,
            shape: declaration.shape,
            no_loss: declaration.no_loss,
            keeps_fsync: declaration
                .options
                .as_ref()
                .is_some_and(|it| it.contains_key(APPENDFSYNC)),
            unsharded: declaration.unsharded,
            allows_risk: declaration.allows_risk,
            data_bytes_max: start.rollout.as_ref().and_then(|it| it.data_bytes_max),
            has_one_size: declaration.stateful_set.is_some(),
            changes: &changes,
            // After its first step, a run waits for its own changes to settle.
            is_watching: self.is_watching && !session.has_begun(),
        };
        reshape(session, &wish)
    }
}

/// Lowers the number of pods, once only the declared nodes are members.
fn stop_surplus_pods(
    session: &mut Session,
    start: &Start,
    wanted: usize,
) -> Result<Outcome, Failure> {
    let Some(scale) = &start.oversized else { return Ok(Outcome::NothingToDo) };
    session.lock()?;
    if session.layout().nodes.len() != wanted {
        return Err(Failure::passing("A node has joined the cluster meanwhile."));
    }
    let task = Task::new(scale.describe(wanted), |_| scale.set(wanted));
    session.execute(&Plan { tasks: vec![task], warnings: Vec::new() })
}
