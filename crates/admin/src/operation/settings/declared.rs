//! Compares declared users and options with the cluster's settings, and plans the changes between them. It must never put a
//! secret into a plan or a message.

use std::collections::BTreeMap;

use larder_base::number::parse_memory;
use larder_cluster::layout::Node;
use larder_config::user_limits::UserLimits;

use super::change::{self, Change};
use super::held::{Held, users_of_files};
use super::{
    DEFAULT_USER, answering, by_node, describe, lock, options_after, plan_consented,
    require_cluster_wide, side_effects, stored, trial,
};
use crate::definitions::{comparable_rules, is_secret_option};
use crate::operation::failure::Failure;
use crate::operation::room;
use crate::operation::session::{Outcome, Session, Task};
use crate::plan::{Draft, Step};

/// How the nodes write each user's declared rules. Asking them leaves lines in their logs, so a watch asks only once.
#[derive(Default)]
pub struct NormalForms(BTreeMap<String, (Vec<String>, String)>);

/// Whether the cluster's settings hold any user.
pub fn holds_users(session: &mut Session) -> Result<bool, Failure> {
    Ok(!Held::read(session)?.users.is_empty())
}

/// The changes after which the settings hold exactly these options, apart from the nodes' logins.
pub fn option_changes(
    session: &mut Session,
    wanted: &BTreeMap<String, String>,
) -> Result<Vec<Change>, Failure> {
    let (held, mut changes) = (Held::read(session)?.options, Vec::new());
    for (name, value) in wanted {
        if !held.get(name).is_some_and(|held| has_value(name, held, value)) {
            changes.push(Change::SetOption { name: name.clone(), value: value.clone() });
        }
    }
    // `larder geo` sets these when it links profiles.
    let of_links = ["tls-region-ca", "tls-regions", "region-user"];
    let is_linked = held.contains_key("tls-region-ca");
    let is_kept = |name: &str| {
        wanted.contains_key(name)
            || is_secret_option(name)
            || name == "masteruser"
            || (is_linked && of_links.contains(&name))
    };
    changes.extend(
        held.into_keys().filter(|it| !is_kept(it)).map(|name| Change::UnsetOption { name }),
    );
    Ok(changes)
}

/// The settings hold a value as it was given, except that they complete the output limits for all classes of clients.
fn has_value(name: &str, held: &str, wanted: &str) -> bool {
    if name != "client-output-buffer-limit" {
        return held == wanted;
    }
    let words = |text: &str| -> Vec<String> {
        let plain = |word: &str| match parse_memory(word.as_bytes()) {
            Some(bytes) => bytes.to_string(),
            None => word.to_ascii_lowercase().replace("slave", "replica"),
        };
        text.split_whitespace().map(plain).collect()
    };
    let held = words(held);
    words(wanted).chunks(4).all(|class| held.chunks(4).any(|it| it == class))
}

/// The changes after which the settings hold exactly these users. The caller and the users of the nodes' files stay if they are not
/// named, also once a new password has put them into the settings.
pub fn user_changes(
    session: &mut Session,
    wanted: &BTreeMap<String, Vec<String>>,
    forms: &mut NormalForms,
) -> Result<Vec<Change>, Failure> {
    let (held, seed, mut changes) = (Held::read(session)?.users, session.survey().seed, Vec::new());
    let limits = by_node::limits_of(session, seed)?.unwrap_or_default();
    let caller = session.pool.access().user.clone().unwrap_or_else(|| DEFAULT_USER.to_owned());
    forms.0.retain(|name, (rules, _)| wanted.get(name) == Some(&*rules));
    for (name, declared) in wanted {
        if *name == caller {
            require_own_password(session, name, declared)?;
        }
        let has_limits =
            limits.get(name.as_bytes()) == change::with_limits(UserLimits::default(), declared)?;
        let start = if has_limits { "reset" } else { "reset max-connections=0 max-rate=0" };
        let rules: Vec<String> =
            start.split(' ').map(str::to_owned).chain(declared.iter().cloned()).collect();
        let set = [Change::SetUser { name: name.clone(), rules: rules.clone() }];
        if !forms.0.contains_key(name) {
            let form = trial::normal_form(session, seed, &rules)
                .map_err(|it| change::without_secrets(it, &set))?;
            forms.0.insert(name.clone(), (declared.clone(), comparable_rules(&form, false)));
        }
        let present = held.get(name).and_then(Option::as_ref).map(|it| comparable_rules(it, false));
        if !has_limits || present.as_ref() != forms.0.get(name).map(|(_, form)| form) {
            changes.extend(set);
        }
    }
    let mut surplus: Vec<String> =
        held.into_iter().filter_map(|(name, rules)| rules.and(Some(name))).collect();
    surplus.retain(|name| !wanted.contains_key(name) && *name != caller && name != DEFAULT_USER);
    if !surplus.is_empty() {
        let kept = users_of_files(session)?;
        surplus.retain(|name| !kept.contains(name));
    }
    let surplus = surplus.into_iter().filter(|name| name != crate::regions::LINK_USER);
    changes.extend(surplus.map(|name| Change::DeleteUser { name }));
    Ok(changes)
}

fn require_own_password(session: &Session, name: &str, rules: &[String]) -> Result<(), Failure> {
    let own = session.pool.access().password.as_ref().map(|password| format!(">{password}"));
    if rules.iter().any(|rule| rule == "nopass" || Some(rule) == own.as_ref()) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "The declared user {name} lacks the password with which this command logs in."
    ))
    .advise("Log in as another user, or keep that password in previousPasswordFile."))
}

/// Divides changes into those that can be made at once, and those that lower a limit on the data. The lower limit may be meant for
/// more shards, and would evict keys if it came before the slots have moved.
pub fn split_off_lower_limits(
    session: &mut Session,
    changes: &[Change],
) -> Result<(Vec<Change>, Vec<Change>), Failure> {
    let (mut at_once, mut lowering) = (Vec::new(), Vec::new());
    for change in changes {
        let mut lowers = false;
        for id in answering(session) {
            let options = options_after(session, id, std::slice::from_ref(change))?;
            let Some(info) = session.survey().info(id) else { continue };
            lowers |= options.iter().any(|(name, value)| room::lowers_limit(info, name, value));
        }
        if lowers { &mut lowering } else { &mut at_once }.push(change.clone());
    }
    Ok((at_once, lowering))
}

/// Whether a change ends no protection, or only those that the session has consent for.
pub fn is_consented(session: &mut Session, change: &Change) -> bool {
    side_effects::check(session, std::slice::from_ref(change), session.options.consents).is_ok()
}

/// Makes declared changes in a plan of their own.
pub fn change_alone(session: &mut Session, changes: &[Change]) -> Result<Outcome, Failure> {
    lock(session)?;
    let mut plan = plan_consented(session, changes)?;
    plan.warnings.extend(side_effects::of_declaration(session, changes)?);
    session.execute(&plan)
}

/// The steps that store changes within a longer plan.
#[derive(Default)]
pub struct Steps {
    pub before_moves: Option<Task<'static>>,
    pub after_moves: Option<Task<'static>>,
    pub warnings: Vec<String>,
}

/// Has all nodes check the changes, and returns the steps that store them. They are for the plan of `draft`, whose earlier steps
/// form the cluster and hand out its secret. From here on the session answers for the options as they will be.
pub fn plan(session: &mut Session, changes: &[Change], draft: &Draft) -> Result<Steps, Failure> {
    let mut steps = Steps::default();
    if changes.is_empty() {
        return Ok(steps);
    }
    changes.iter().try_for_each(require_cluster_wide)?;
    let (early, late) = match draft.steps.iter().any(|step| matches!(step, Step::Move { .. })) {
        true => split_off_lower_limits(session, changes)?,
        false => (changes.to_vec(), Vec::new()),
    };
    if !early.is_empty() {
        steps.before_moves = Some(stored::task_for_all(describe(session, &early)?, early));
    }
    if !late.is_empty() {
        let text = describe(session, &late)?;
        let store = stored::task_for_all(text.clone(), late);
        steps.after_moves = Some(Task::new(text, move |session| {
            room::await_deletion_of_moved_keys(session)?;
            store.run(session)
        }));
    }
    steps.warnings =
        stored::check(session, changes).map_err(|it| change::without_secrets(it, changes))?;
    steps.warnings.extend(side_effects::of_declaration(session, changes)?);
    steps.warnings.extend(side_effects::check(session, changes, session.options.consents)?);
    for id in answering(session) {
        let options = options_after(session, id, changes)?;
        let slots = draft.slots(draft.layout.node(id).and_then(Node::primary).unwrap_or(id));
        steps.warnings.extend(room::check_options(session, id, &options, Some(&slots))?);
        session.inherited.entry(id).or_default().extend(options);
    }
    Ok(steps)
}
