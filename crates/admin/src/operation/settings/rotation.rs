//! `rotate-password`: three rounds of changes, each of which leaves every node able to log in to every other. It must never
//! put a password into a plan or a message.

use larder_cluster::NodeId;

use super::by_node::{self, is_set};
use super::change::{self, Change};
use super::held::Held;
use super::{DEFAULT_USER, Way, answering, choose_way, lock, secret, sentinels, stored};
use crate::operation::cut_off::{self, Among};
use crate::operation::failure::{Failure, Remedy};
use crate::operation::session::{Outcome, Plan, Session, Task};
use crate::replies;

const REPLICATE: &str = "Replicate with the new password (masterauth)";
const RETIRE: &str = "Accept only the new password";

/// A change of password.
#[derive(Clone, Copy)]
pub struct Rotation<'a> {
    /// The user whose password changes.
    pub user: &'a str,
    /// The new password.
    pub password: &'a str,
    /// Leaves the old passwords valid, so that clients can switch at their own pace.
    pub keeps_old: bool,
    /// An earlier run has set this password, so the clients may have it already.
    pub is_second_run: bool,
    /// Closes the connections that have used an old password, instead of waiting for their clients.
    pub closes_holders: bool,
}

/// The nodes that each round concerns.
#[derive(Default)]
struct Nodes {
    all: Vec<NodeId>,
    /// The user has a password there. On the others, adding one would lock out the clients that send none.
    protected: Vec<NodeId>,
    /// They log in as this user to replicate.
    replicating: Vec<NodeId>,
    /// An option shows the user's password already, or there is none yet. Otherwise the nodes hold only its hash, and no option
    /// may get the new password, since CONFIG GET would show it.
    has_plain_password: bool,
    /// The same for `requirepass` alone.
    sets_requirepass: bool,
}

impl Nodes {
    fn read(session: &mut Session, user: &str) -> Result<Nodes, Failure> {
        let mut nodes = Nodes { all: answering(session), ..Nodes::default() };
        for id in nodes.all.iter().copied() {
            let is_protected = needs_password(session, id, user)?;
            nodes.protected.extend(is_protected.then_some(id));
            let is_open = !is_protected && !is_set(session, id, "aclfile")?;
            nodes.sets_requirepass |=
                user == DEFAULT_USER && (is_open || is_set(session, id, "requirepass")?);
            let login = session.option(id, "masteruser")?.filter(|name| !name.is_empty());
            if login.as_deref().unwrap_or(DEFAULT_USER) == user {
                nodes.replicating.push(id);
                nodes.has_plain_password |= !is_protected || is_set(session, id, "masterauth")?;
            }
        }
        nodes.has_plain_password |= nodes.sets_requirepass;
        Ok(nodes)
    }
}

impl Rotation<'_> {
    fn accept_text(&self) -> String {
        format!("Accept the new password of user {} beside the old one", self.user)
    }

    fn accept(&self) -> Change {
        Change::SetUser { name: self.user.to_owned(), rules: vec![format!(">{}", self.password)] }
    }

    fn retire(&self) -> Change {
        let rules = vec!["resetpass".to_owned(), format!(">{}", self.password)];
        Change::SetUser { name: self.user.to_owned(), rules }
    }
}

/// Changes a user's password. The session's pool should know the new password as its second one, because an interrupted run
/// may have retired the old one in places.
///
/// # Errors
/// Too few nodes answer, or a node lacks the user, would lose its replication, or cannot save the change.
pub fn rotate_password(session: &mut Session, rotation: Rotation<'_>) -> Result<Outcome, Failure> {
    let Rotation { user, keeps_old, .. } = rotation;
    lock(session)?;
    let (way, mut plan) = choose_way(session)?;
    let mut nodes = Nodes::read(session, user)?;
    if keeps_old && nodes.protected.len() < nodes.all.len() {
        let failure =
            Failure::new(format!("User {user} has no password, so there is none to keep."));
        return Err(failure
            .advise("Give the clients the new password, and run the command without --keep-old."));
    }
    // The nodes and this tool switch by themselves.
    let own = session.pool.access().user.as_deref().unwrap_or(DEFAULT_USER);
    let is_for_clients = nodes.replicating.is_empty() && user != own;
    let among = if is_for_clients { Among::All } else { Among::Proxied };
    let kept = vec![format!(">{}", rotation.password)];
    if !(keeps_old || rotation.closes_holders)
        && let Some(problem) = cut_off::holders(session, user, &kept, among)?
    {
        let first = match rotation.is_second_run {
            true => "Give them the new password, restart them, and run the command again.",
            false => "Add --keep-old, so that they have time to switch.",
        };
        return Err(Failure::new(problem)
            .advise(format!("{first} If the old password has leaked, add --close-holders.")));
    }
    if !keeps_old {
        plan.warnings.extend(sentinels::warning(session, &[rotation.retire()]));
        plan.warnings.push(match rotation.is_second_run {
            true => format!(
                "This only removes the old password of user {user}. New connections need the one that the earlier run has set."
            ),
            false => format!(
                "This replaces the password of user {user}. Open connections stay logged in, but new ones need the new password. --keep-old gives clients time to switch."
            ),
        });
    }
    match way {
        Way::Stored => extend_stored(session, &mut plan, rotation, &nodes)?,
        Way::ByNode => {
            require_not_stored(session, rotation)?;
            if !nodes.has_plain_password {
                nodes.replicating.clear();
            }
            extend_by_node(&mut plan, rotation, nodes);
        }
    }
    if rotation.closes_holders {
        plan.tasks.push(cut_off::close_holders(user, kept, Among::All));
    }
    session.execute(&plan)
}

fn extend_stored(
    session: &mut Session,
    plan: &mut Plan<'_>,
    rotation: Rotation<'_>,
    nodes: &Nodes,
) -> Result<(), Failure> {
    let option = |name: &str, value: &str| Change::SetOption {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    let (mut accept, mut replicate, mut retire) = (Vec::new(), Vec::new(), Vec::new());
    accept.extend((nodes.protected.len() == nodes.all.len()).then(|| rotation.accept()));
    if nodes.has_plain_password && replicates_as_user(session, rotation.user, nodes)? {
        replicate.push(option("masterauth", rotation.password));
        // A standalone primary may have another masteruser, and so may a replica that is down and thus unknown.
        if session.layout().is_standalone {
            let name = if rotation.user == DEFAULT_USER { "" } else { rotation.user };
            replicate.push(option("masteruser", name));
        }
    }
    if !rotation.keeps_old {
        retire.push(rotation.retire());
        // CONFIG GET should not show the retired password, and forwarding may log in with this option.
        retire.extend(nodes.sets_requirepass.then(|| option("requirepass", rotation.password)));
    }
    let all = [accept.as_slice(), &replicate, &retire].concat();
    let warnings = stored::check(session, &all).map_err(|it| change::without_secrets(it, &all));
    plan.warnings.extend(warnings.map_err(with_own_advice)?);
    plan.tasks.extend(secret::task(session, &[])?);
    for (text, changes) in [(rotation.accept_text(), accept), (REPLICATE.to_owned(), replicate)] {
        plan.tasks.extend((!changes.is_empty()).then(|| stored::task_for_all(text, changes)));
    }
    if !retire.is_empty() {
        let store = stored::task(RETIRE, retire);
        plan.tasks.push(Task::new(RETIRE, move |session| {
            confirm_retirement(session)?;
            store.run(session)
        }));
    }
    Ok(())
}

/// The usual advice for a lock-out is to use this very command.
fn with_own_advice(failure: Failure) -> Failure {
    if failure.remedy != Remedy::Advice(change::LOCKOUT_ADVICE.to_owned()) {
        return failure;
    }
    failure.advise("Add --keep-old, and restart the nodes with masterauth in their files instead of their arguments. Then run the command again.")
}

/// A restart would bring the stored password back, whatever the files and arguments say by then.
fn require_not_stored(session: &mut Session, rotation: Rotation<'_>) -> Result<(), Failure> {
    if !Held::read(session)?.decides(&rotation.accept()) {
        return Ok(());
    }
    let problem = format!(
        "The cluster's settings hold user {}, so a restart would bring the old password back.",
        rotation.user
    );
    Err(Failure::new(problem).advise(match session.options.saves_files {
        true => "Upgrade or remove the members that cannot hold settings first.",
        false => "Leave out --no-save.",
    }))
}

/// The settings hold one `masterauth` for all nodes, so all replicas must log in as the same user.
fn replicates_as_user(session: &Session, user: &str, nodes: &Nodes) -> Result<bool, Failure> {
    let layout = session.layout();
    let mut replicas = nodes.all.clone();
    if layout.is_standalone && replicas.len() > 1 {
        replicas.retain(|id| layout.node(*id).is_some_and(|node| !node.is_primary()));
    }
    let (ours, others): (Vec<NodeId>, Vec<NodeId>) =
        replicas.iter().partition(|id| nodes.replicating.contains(id));
    if ours.is_empty() || others.is_empty() {
        return Ok(others.is_empty());
    }
    let problem =
        format!("Some nodes replicate as user {user}, but not {}.", layout.names(&others));
    Err(Failure::new(problem).advise(
        "Give all nodes one masteruser and masterauth with `larder cluster config set` first.",
    ))
}

fn extend_by_node<'a>(plan: &mut Plan<'a>, rotation: Rotation<'a>, nodes: Nodes) {
    let (
        Rotation { user, password, .. },
        Nodes { all, protected, replicating, sets_requirepass, .. },
    ) = (rotation, nodes);
    if !protected.is_empty() {
        plan.tasks.push(Task::new(rotation.accept_text(), move |session| {
            protected
                .iter()
                .try_for_each(|id| set_user(session, *id, &[user, &format!(">{password}")]))
        }));
    }
    if !replicating.is_empty() {
        plan.tasks.push(Task::new(REPLICATE, move |session| {
            replicating.iter().try_for_each(|id| {
                session.call(*id, &["CONFIG", "SET", "masterauth", password])?;
                by_node::save_config(session, *id)
            })
        }));
    }
    if !rotation.keeps_old {
        plan.tasks.push(Task::new(RETIRE, move |session| {
            retire_by_node(session, &all, rotation, sets_requirepass)
        }));
    }
}

fn needs_password(session: &mut Session, id: NodeId, user: &str) -> Result<bool, Failure> {
    let reply = session.call(id, &["ACL", "GETUSER", user])?;
    let Some(flags) = replies::field(&reply, "flags") else {
        let failure =
            Failure::new(format!("Node {} has no user {user}.", session.layout().name(id)));
        return Err(failure.advise(
            "Create the user with `larder cluster user set`, or name another with --for-user.",
        ));
    };
    Ok(replies::items(flags).iter().all(|flag| replies::text(flag) != "nopass"))
}

fn confirm_retirement(session: &mut Session) -> Result<(), Failure> {
    if session.operator.confirm("Do all clients have the new password?") {
        return Ok(());
    }
    let failure = Failure::new("The old password is still accepted.");
    Err(failure.advise("Run the command again when all clients have the new password."))
}

fn retire_by_node(
    session: &mut Session,
    nodes: &[NodeId],
    rotation: Rotation<'_>,
    sets_requirepass: bool,
) -> Result<(), Failure> {
    let Rotation { user, password, .. } = rotation;
    confirm_retirement(session)?;
    for id in nodes {
        // The option would bring the old password back at the next start.
        if sets_requirepass {
            session.call(*id, &["CONFIG", "SET", "requirepass", password])?;
        }
        set_user(session, *id, &[user, "resetpass", &format!(">{password}")])?;
    }
    Ok(())
}

fn set_user(session: &mut Session, id: NodeId, arguments: &[&str]) -> Result<(), Failure> {
    session.call(id, &[&["ACL", "SETUSER"], arguments].concat())?;
    by_node::save_users(session, id)
}
