//! Turns the users and options of a backup into steps that change the target's settings. It must never leave something out without a
//! warning, or stop a restore of keys for a setting that no flag has asked for.

use std::collections::BTreeMap;

use super::comparison::{Choice, limits_in, on_each_node};
use super::source::{Backup, Source};
use super::{Extent, Wanted, options, users};
use crate::backup::settings::{self, Map};
use crate::operation::{self, Change, Failure, Plan, Remedy, Session};

/// What a restore does to the settings.
#[derive(Default)]
pub struct Steps {
    /// Sets the options that decide how the keys are stored and evicted.
    pub before_keys: Plan<'static>,
    /// Sets the rest, which could hinder the restore or let clients in too early. It has all warnings.
    pub after_keys: Plan<'static>,
    /// The options that `before_keys` sets.
    pub early_options: Map,
}

/// The steps that set what is wanted and differs on the target. The session must be locked.
pub fn plan(session: &mut Session, source: &Source, wanted: Wanted<'_>) -> Result<Steps, Failure> {
    let mut steps = Steps::default();
    if !wanted.compares_users() && wanted.options == Extent::Nothing {
        return Ok(steps);
    }
    let [backup] = source.backups.as_slice() else {
        if wanted.insists_on_users() || wanted.options == Extent::All || wanted.data.is_none() {
            return Err(Failure::new(
                "Users and options come from exactly one backup, and plain RDB files have none.",
            )
            .advise("Name one backup, or leave out --users, --options, --logins and --no-data."));
        }
        steps.after_keys.warnings.extend((source.backups.len() > 1).then(|| {
            "The users, key groups and options of several backups are left out. To restore those of one, name it alone with --no-data."
                .to_owned()
        }));
        return Ok(steps);
    };
    let Choice { changes, mut warnings } = choose(session, backup, wanted)?;
    if backup.manifest.no_loss && !session.layout().is_no_loss && wanted.options != Extent::Nothing
    {
        warnings.push(
            "The backup is of a cluster in no-loss mode, which is off on the target. `larder cluster no-loss on` switches it on."
                .to_owned(),
        );
    }
    let (mut early, mut late) = (Vec::new(), Vec::new());
    for change in changes {
        let is_early = match &change {
            Change::SetOption { name, value } if wanted.data.is_some() => {
                let present = session.option(session.survey().seed, name)?.unwrap_or_default();
                options::precedes_keys(name, &present, value)
            }
            _ => false,
        };
        if is_early { &mut early } else { &mut late }.push(change);
    }
    let is_required = |change: &Change| match change {
        Change::SetOption { .. } => wanted.options == Extent::All || wanted.data.is_none(),
        _ => wanted.insists_on_users() || wanted.data.is_none(),
    };
    steps.before_keys =
        plan_accepted(session, &mut early, operation::plan_changes, &is_required, &mut warnings)?;
    let planner = if early.is_empty() { operation::plan_changes } else { operation::plan_further };
    steps.after_keys = plan_accepted(session, &mut late, planner, &is_required, &mut warnings)?;
    warnings.extend(undone_by_apply(early.iter().chain(&late), wanted));
    for change in early {
        if let Change::SetOption { name, value } = change {
            steps.early_options.insert(name, value);
        }
    }
    let of_early = std::mem::take(&mut steps.before_keys.warnings);
    let all = &mut steps.after_keys.warnings;
    for warning in of_early.into_iter().chain(warnings) {
        if !all.contains(&warning) {
            all.push(warning);
        }
    }
    Ok(steps)
}

/// Warns of the changes that the next `apply` takes back, because it keeps only what the profile's cluster file declares.
fn undone_by_apply<'a>(
    changes: impl Iterator<Item = &'a Change>,
    wanted: Wanted<'_>,
) -> Vec<String> {
    let (mut of_users, mut of_options) = (Vec::new(), Vec::new());
    for change in changes {
        match change {
            Change::SetUser { name, .. } if !users::is_built_in(name) => of_users.push(&**name),
            Change::SetOption { name, .. } => of_options.push(&**name),
            _ => {}
        }
    }
    let all = [("users", of_users), ("options", of_options)].into_iter();
    all.filter(|(part, names)| !names.is_empty() && (wanted.is_declared_in_profile)(part))
        .map(|(part, names)| {
            format!(
                "The profile's cluster.json declares `{part}`, so the next `larder cluster apply` removes or resets these {part}: {}. To keep \
                 them, declare them there as the restore sets them.",
                names.join(", ")
            )
        })
        .collect()
}

/// Compares the backup with the target.
fn choose(session: &mut Session, backup: &Backup, wanted: Wanted<'_>) -> Result<Choice, Failure> {
    let (saved, mut choice) = (&backup.manifest.settings, Choice::default());
    let insists_on_options = wanted.options == Extent::All;
    for (what, is_compared, insists, is_saved) in [
        ("users", wanted.compares_users(), wanted.insists_on_users(), saved.users.is_some()),
        ("options", wanted.options != Extent::Nothing, insists_on_options, saved.options.is_some()),
    ] {
        if !is_compared || is_saved {
            continue;
        }
        let problem = format!("The backup in {} holds no {what}.", backup.folder);
        let cause =
            "A backup has none if its login could not read them, or if it is of an early format.";
        if insists {
            let flags = if what == "users" { "--users and --logins" } else { "--options" };
            return Err(Failure::new(problem).advise(format!("Leave out {flags}. {cause}")));
        }
        choice.warnings.push(format!("{problem} {cause} The target keeps its own."));
    }
    if saved.users.is_none() && saved.options.is_none() {
        return Ok(choice);
    }
    let present = match on_each_node(session, settings::options) {
        Ok(present) => present,
        Err(failure) => {
            let insists = insists_on_options || wanted.insists_on_users() || wanted.data.is_none();
            choice.warnings.push(left_out("The backup's users and options", failure, insists)?);
            return Ok(choice);
        }
    };
    if let Some(saved) = saved.options.as_ref().filter(|_| wanted.options != Extent::Nothing) {
        let chosen = match wanted.options {
            Extent::Usual => {
                operation::chosen_options(session, &options::candidates(saved, &present))
            }
            _ => Ok(options::Chosen::new()),
        };
        let is_cluster = !session.layout().is_standalone;
        match chosen {
            Ok(chosen) => {
                let mut saved = saved.clone();
                if session.layout().is_no_loss {
                    options::keep_durability(&mut saved, &mut choice.warnings);
                }
                choice.add(options::choose(&saved, &present, &chosen, wanted, is_cluster));
            }
            Err(failure) => {
                let insists = wanted.data.is_none();
                choice.warnings.push(left_out("The backup's options", failure, insists)?);
            }
        }
    }
    if let Some(rules) = saved.users.as_ref().filter(|_| wanted.compares_users()) {
        let limits = saved.options.as_ref().map(limits_in).transpose()?.unwrap_or_default();
        match users::Target::read(session, &present) {
            Ok(target) => choice.add(target.choose(rules, &limits, wanted)),
            Err(failure) => {
                let insists = wanted.insists_on_users() || wanted.data.is_none();
                choice.warnings.push(left_out("The backup's users", failure, insists)?);
            }
        }
    }
    Ok(choice)
}

/// Whether repeating the command would meet the same failure.
fn is_lasting(failure: &Failure) -> bool {
    matches!(failure.remedy, Remedy::Advice(_) | Remedy::Unknown)
}

/// Turns a lasting refusal of the target into a warning, unless the operator insists.
fn left_out(what: &str, failure: Failure, insists: bool) -> Result<String, Failure> {
    match insists || !is_lasting(&failure) {
        true => Err(failure),
        false => Ok(format!("{what} are left out. {failure}")),
    }
}

type Planner = fn(&mut Session, &[Change]) -> Result<Plan<'static>, Failure>;

/// Plans a batch. A change that the target refuses is taken out of it with a warning, unless it is required.
fn plan_accepted(
    session: &mut Session,
    changes: &mut Vec<Change>,
    planner: Planner,
    is_required: &dyn Fn(&Change) -> bool,
    warnings: &mut Vec<String>,
) -> Result<Plan<'static>, Failure> {
    let plan = |session: &mut Session, changes: &[Change]| match changes {
        [] => Ok(Plan::default()),
        _ => planner(session, changes),
    };
    match plan(session, changes) {
        Err(failure) if is_lasting(&failure) => {}
        result => return result,
    }
    let mut refused: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for change in std::mem::take(changes) {
        let label = match &change {
            Change::SetOption { name, .. } | Change::UnsetOption { name } => name.clone(),
            Change::SetUser { name, .. }
            | Change::DeleteUser { name }
            | Change::UnsetUser { name } => format!("user {name}"),
        };
        match (!is_required(&change)).then(|| plan(session, std::slice::from_ref(&change))) {
            Some(Err(failure)) if is_lasting(&failure) => {
                refused.entry(failure.problem).or_default().push(label);
            }
            _ => changes.push(change),
        }
    }
    warnings.extend(refused.iter().map(|(problem, labels)| {
        format!(
            "These settings are left out, because the target refuses them: {}. Once that is cured, restore them with --no-data. {problem}",
            labels.join(", ")
        )
    }));
    plan(session, changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::Existing;

    #[test]
    fn what_the_next_apply_would_take_back_is_named() {
        let user = |name: &str| Change::SetUser { name: name.into(), rules: Vec::new() };
        let option = Change::SetOption { name: "timeout".into(), value: "9".into() };
        let changes = [user("default"), user("team"), option];
        let plain = Wanted::keys(Existing::Replace);
        assert!(undone_by_apply(changes.iter(), plain).is_empty());
        let said =
            undone_by_apply(changes.iter(), Wanted { is_declared_in_profile: &|_| true, ..plain });
        assert!(
            said[0].contains("users: team.") && said[1].contains("options: timeout."),
            "{said:?}"
        );
    }
}
