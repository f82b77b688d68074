//! Which options of a backup the target gets. It must never change one that belongs to the target's machines, or do I/O.

use std::collections::BTreeMap;

use larder_config::key_groups;
use larder_config::options::{self, Change as Mutability};
use larder_config::user_limits;

use super::comparison::Choice;
use super::groups::{self, Winners};
use super::{Existing, Extent, Wanted};
use crate::backup::settings::{Map, is_saved};
use crate::concerns::{Concern, differ, is_chosen};
use crate::memory::mib;
use crate::operation::{Change, Origin};

/// Why an option that differs from the backup stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Undeclared,
    OfCommandLine,
    Stored,
    NotAsked,
    Unchangeable,
    OfMachines,
}

impl Reason {
    fn warning(self, listed: &str) -> String {
        match self {
            Reason::Undeclared => format!(
                "These options of the backup are left out, because only the declared options count: {listed}. To keep them, declare them."
            ),
            Reason::OfCommandLine => format!(
                "The target keeps the options that its command line sets. To get the backup's, remove those arguments, and restore with --no-data: {listed}."
            ),
            Reason::Stored => format!(
                "The target keeps the options that were set for it, in its stored settings. To get the backup's, add --options: {listed}."
            ),
            Reason::NotAsked => format!(
                "The target keeps its own values of these options. To get the backup's, add --options: {listed}."
            ),
            Reason::Unchangeable => format!(
                "These options of the backup are left out, because the target lacks them or cannot change them while it runs: {listed}."
            ),
            Reason::OfMachines => format!(
                "The target keeps the options that belong to its machines and their connections. The backup has {listed}."
            ),
        }
    }
}

/// The options that an operator has chosen for the target.
pub type Chosen = BTreeMap<String, Origin>;

/// The `saved` options that a restore without --options might set, and that some node has otherwise.
pub fn candidates<'a>(saved: &'a Map, nodes: &[Map]) -> Vec<(&'a str, &'a str)> {
    let is_candidate = |(name, value): &(&String, &String)| {
        matches!(Concern::of(name), Concern::Applications | Concern::Encoding)
            && nodes.iter().filter_map(|node| node.get(*name)).any(|it| differ(name, it, value))
    };
    saved.iter().filter(is_candidate).map(|(name, value)| (&**name, &**value)).collect()
}

/// Removes the `saved` options that a target in no-loss mode would refuse.
pub fn keep_durability(saved: &mut Map, warnings: &mut Vec<String>) {
    for (name, needed) in [("appendonly", "yes"), ("appendfsync", "always")] {
        if let Some(value) = saved.get(name).filter(|value| *value != needed) {
            let option = shown(name, value);
            warnings.push(format!(
                "The backup's {option} is left out, because the target is in no-loss mode."
            ));
            saved.remove(name);
        }
    }
}

/// Compares the `saved` options with those of each node of the target.
pub fn choose(
    saved: &Map,
    nodes: &[Map],
    chosen: &Chosen,
    wanted: Wanted<'_>,
    is_cluster: bool,
) -> Choice {
    let (mut choice, mut kept) = (Choice::default(), BTreeMap::<Reason, Vec<String>>::new());
    let saved_groups = saved.get(key_groups::OPTION);
    let winners = match wanted.options {
        // In a merge the target's own keys stay, and they depend on its groups.
        _ if wanted.data == Some(Existing::Merge) || saved_groups.is_none() => Winners::All,
        Extent::All => Winners::None,
        _ if chosen.contains_key(key_groups::OPTION) => Winners::All,
        // The keys that arrive depend on the backup's groups, and none of the target's keys stays.
        _ if wanted.data.is_some() && !wanted.only_own_keys => Winners::None,
        _ => Winners::Keeping,
    };
    let groups = (!matches!(wanted.options, Extent::Declared(_))).then(|| {
        let present = nodes.iter().filter_map(|node| node.get(key_groups::OPTION));
        let saved = saved_groups.map_or("", String::as_str);
        groups::combined(saved, present, winners, &mut choice.warnings)
    });
    for (name, value) in saved {
        if name == user_limits::OPTION || (name.starts_with("cluster-") && !is_cluster) {
            continue;
        }
        let value = groups.as_ref().filter(|_| name == key_groups::OPTION).unwrap_or(value).clone();
        let is_known = nodes.iter().all(|node| node.contains_key(name));
        let is_equal =
            nodes.iter().filter_map(|node| node.get(name)).all(|it| !differ(name, it, &value));
        let is_declared = matches!(wanted.options, Extent::Declared(names) if names.contains(name));
        if is_declared || (is_equal && (is_known || !is_chosen(saved, name))) {
            continue;
        }
        match reason_to_keep(name, saved, nodes, chosen.get(name).copied(), wanted) {
            None => choice.changes.push(Change::SetOption { name: name.clone(), value }),
            Some(reason) => kept.entry(reason).or_default().push(shown(name, &value)),
        }
    }
    choice.warnings.extend(kept.iter().map(|(reason, names)| reason.warning(&names.join(", "))));
    let has_limit = |server: &Map| server.get("maxmemory").is_some_and(|limit| limit != "0");
    if has_limit(saved) && !nodes.iter().all(has_limit) {
        choice.warnings.push(
            "The target has no maxmemory, so it never evicts. Set one that fits its machines, as in `larder cluster config set ADDRESS maxmemory 70%`."
                .to_owned(),
        );
    }
    choice
}

/// `None` if the target gets the backup's value of an option that differs.
fn reason_to_keep(
    name: &str,
    saved: &Map,
    nodes: &[Map],
    origin: Option<Origin>,
    wanted: Wanted<'_>,
) -> Option<Reason> {
    let is_mutable = options::find(name).is_some_and(|it| it.1.change == Mutability::Mutable);
    let concern = Concern::of(name);
    if concern == Concern::Machines {
        return Some(Reason::OfMachines);
    }
    if !is_mutable || !is_saved(name) || !nodes.iter().all(|node| node.contains_key(name)) {
        return Some(Reason::Unchangeable);
    }
    // The target may be set up better than the source was. In a merge, its own data also depends on its choices.
    let is_merge = wanted.data == Some(Existing::Merge);
    let is_contested = is_merge && nodes.iter().any(|node| is_chosen(node, name));
    let is_usual = concern != Concern::Operation && is_chosen(saved, name) && !is_contested;
    match wanted.options {
        Extent::Declared(_) => Some(Reason::Undeclared),
        Extent::All => None,
        Extent::Usual if origin == Some(Origin::CommandLine) => Some(Reason::OfCommandLine),
        // The combined value holds all groups that were chosen for the target.
        Extent::Usual if name == key_groups::OPTION => None,
        Extent::Usual if origin == Some(Origin::Stored) => Some(Reason::Stored),
        Extent::Usual if is_usual => None,
        Extent::Usual | Extent::Nothing => Some(Reason::NotAsked),
    }
}

fn shown(name: &str, value: &str) -> String {
    match value.parse() {
        Ok(bytes @ 1..) if name == "maxmemory" || name == "maxstorage" => {
            format!("{name} {}", mib(bytes))
        }
        // It holds whole certificates.
        _ if name == "tls-region-ca" => format!("another {name}"),
        _ => format!("{name} '{}'", value.escape_debug()),
    }
}

/// Whether the `new` value of an option must be in force while the keys arrive.
pub fn precedes_keys(name: &str, present: &str, new: &str) -> bool {
    match name {
        _ if crate::eviction_rules::OPTIONS.contains(&name) => true,
        // A value may have grown beyond a limit on requests, so only a higher limit helps.
        "proto-max-bulk-len" | "client-query-buffer-limit" | "bf.bloom-memory-usage-limit" => {
            new.parse::<u64>().ok() > present.parse().ok()
        }
        _ => Concern::of(name) == Concern::Encoding,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECOMMENDED: &str = "maxmemory=700,maxmemory-policy=volatile-adaptive,\
        key-groups=jobs prefix=bull: keep,appendonly=yes,timeout=0,databases=16";

    fn server(base: &str, more: &str) -> Map {
        let pairs = base.split(',').chain(more.split(',')).filter_map(|it| it.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The changes and the warnings for a backup that differs from the recommended set-up in `more`.
    fn outcome(more: &str, data: Existing, options: Extent<'_>) -> (String, String) {
        outcome_beside(&Chosen::new(), more, data, options)
    }

    fn outcome_beside(
        chosen: &Chosen,
        more: &str,
        data: Existing,
        options: Extent<'_>,
    ) -> (String, String) {
        let wanted = Wanted { options, ..Wanted::keys(data) };
        let choice =
            choose(&server(RECOMMENDED, more), &[server(RECOMMENDED, "")], chosen, wanted, true);
        let text = |change: &Change| match change {
            Change::SetOption { name, value } => format!("{name}={value}"),
            _ => unreachable!(),
        };
        (choice.changes.iter().map(text).collect::<Vec<_>>().join(","), choice.warnings.join("\n"))
    }

    #[test]
    fn a_target_in_no_loss_mode_keeps_its_fsync() {
        let options = [("appendonly", "yes"), ("appendfsync", "everysec")];
        let mut saved: Map = options.map(|(name, value)| (name.into(), value.into())).into();
        let mut warnings = Vec::new();
        keep_durability(&mut saved, &mut warnings);
        assert_eq!(saved.keys().collect::<Vec<_>>(), ["appendonly"]);
        assert!(warnings.concat().contains("appendfsync 'everysec' is left out"));
    }

    #[test]
    fn an_option_that_differs_is_set_or_named() {
        use Existing::{Merge, Replace};
        use Extent::{All, Usual};
        for (saved, data, extent, changes, phrase) in [
            ("timeout=9", Replace, Usual, "timeout=9", ""),
            ("timeout=9", Merge, Usual, "timeout=9", ""),
            ("timeout=9", Replace, Extent::Declared(&[]), "", "declare them"),
            ("appendonly=no", Replace, Usual, "", "--options: appendonly 'no'"),
            ("appendonly=no", Replace, All, "appendonly=no", ""),
            ("maxmemory=2097152", Replace, All, "", "The backup has maxmemory 2.0 MiB"),
            ("databases=32", Replace, All, "", "while it runs: databases '32'"),
            ("maxmemory-policy=noeviction", Replace, Usual, "maxmemory-policy=noeviction", ""),
            (
                "maxmemory-policy=noeviction,maxmemory=0",
                Replace,
                Usual,
                "",
                "--options: maxmemory-",
            ),
            ("maxmemory-policy=allkeys-lru", Merge, Usual, "", "--options: maxmemory-policy"),
        ] {
            let (set, warnings) = outcome(saved, data, extent);
            assert_eq!(set, changes, "{saved}");
            assert!(
                warnings.contains(phrase) && warnings.is_empty() == phrase.is_empty(),
                "{warnings}"
            );
        }
    }

    #[test]
    fn what_an_operator_has_chosen_for_the_target_stays_without_the_flag() {
        let groups = "key-groups=jobs prefix=bull: keep web db=1 keep";
        for (saved, origin, is_set, phrase) in [
            ("timeout=9", Origin::Stored, false, "add --options: timeout '9'"),
            ("maxmemory-policy=allkeys-lru", Origin::CommandLine, false, "command line sets"),
            (groups, Origin::Stored, true, ""),
            (groups, Origin::CommandLine, false, "command line sets"),
        ] {
            let chosen = Chosen::from([(saved.split('=').next().unwrap().to_owned(), origin)]);
            let (set, warnings) = outcome_beside(&chosen, saved, Existing::Replace, Extent::Usual);
            assert_eq!(set, if is_set { saved } else { "" });
            assert!(warnings.contains(phrase), "{warnings}");
            assert_eq!(outcome_beside(&chosen, saved, Existing::Replace, Extent::All).0, saved);
        }
    }

    #[test]
    fn a_group_gives_way_to_the_backup_unless_it_was_chosen_or_its_keys_stay() {
        let saved = "key-groups=pages prefix=bull: evict";
        let (set, warnings) = outcome(saved, Existing::Replace, Extent::Usual);
        assert!(set == saved && warnings.contains("The target loses"), "{set} {warnings}");
        let chosen = Chosen::from([("key-groups".to_owned(), Origin::Stored)]);
        for (chosen, data) in [(&chosen, Existing::Replace), (&Chosen::new(), Existing::Merge)] {
            let (set, warnings) = outcome_beside(chosen, saved, data, Extent::Usual);
            assert!(set.is_empty() && warnings.contains("is left out"), "{set} {warnings}");
        }
        assert_eq!(outcome_beside(&chosen, saved, Existing::Replace, Extent::All).0, saved);
    }
}
