//! Which options of a backup the target gets. It must never change one that belongs to the target's machines, or do I/O.

use std::collections::{BTreeMap, BTreeSet};

use larder_config::key_groups::{self, KeyGroups};
use larder_config::options::{self, Change as Mutability};
use larder_config::user_limits;

use super::comparison::Choice;
use super::{Existing, Extent, Wanted};
use crate::backup::settings::{Map, is_saved};
use crate::concerns::{Concern, differ, is_chosen};
use crate::memory::mib;
use crate::operation::Change;

/// Why an option that differs from the backup stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Undeclared,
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

/// Compares the `saved` options with those of each node of the target.
pub fn choose(saved: &Map, nodes: &[Map], wanted: Wanted<'_>, is_cluster: bool) -> Choice {
    let (mut choice, mut kept) = (Choice::default(), BTreeMap::<Reason, Vec<String>>::new());
    let is_merge = wanted.data == Some(Existing::Merge);
    for (name, value) in saved {
        if name == user_limits::OPTION || (name.starts_with("cluster-") && !is_cluster) {
            continue;
        }
        let mut value = value.clone();
        if name == key_groups::OPTION && !matches!(wanted.options, Extent::Declared(_)) {
            let present = nodes.iter().filter_map(|node| node.get(name));
            value = combined_groups(&value, present, is_merge, &mut choice.warnings);
        }
        let is_known = nodes.iter().all(|node| node.contains_key(name));
        let is_equal =
            nodes.iter().filter_map(|node| node.get(name)).all(|it| !differ(name, it, &value));
        let is_declared = matches!(wanted.options, Extent::Declared(names) if names.contains(name));
        if is_declared || (is_equal && (is_known || !is_chosen(saved, name))) {
            continue;
        }
        match reason_to_keep(name, saved, nodes, wanted) {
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
fn reason_to_keep(name: &str, saved: &Map, nodes: &[Map], wanted: Wanted<'_>) -> Option<Reason> {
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
        Extent::Usual if is_usual || name == key_groups::OPTION => None,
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

/// The backup's key groups, and those of the target that keep keys. In a merge all of the target's groups stay, because its own keys
/// do, and they win a conflict.
fn combined_groups<'a>(
    saved: &str,
    present: impl Iterator<Item = &'a String>,
    is_merge: bool,
    warnings: &mut Vec<String>,
) -> String {
    let Ok(of_backup) = KeyGroups::parse(saved) else { return saved.to_owned() };
    let present: BTreeSet<&String> = present.collect();
    let of_target = present.iter().filter_map(|text| KeyGroups::parse(text).ok());
    let keeps = |group: &KeyGroups| group.rules().iter().any(|(_, _, keeps)| *keeps);
    let of_target = of_target.flat_map(|it| each_group(&it)).filter(|it| is_merge || keeps(it));
    let (of_target, of_backup): (Vec<_>, _) = (of_target.collect(), each_group(&of_backup));
    let order = if is_merge { [&of_target, &of_backup] } else { [&of_backup, &of_target] };
    let mut all = KeyGroups::default();
    for group in order.into_iter().flatten() {
        let text = group.to_string();
        if let [name, rules @ ..] = text.split(' ').collect::<Vec<_>>().as_slice() {
            all = all.clone().with(name, rules).unwrap_or(all);
        }
    }
    // The change of the option itself warns of the target's keys that are no longer kept.
    let is_included = |group: &KeyGroups| {
        group.rules().iter().all(|rule| all.rules().contains(rule))
            && group.evict_rules().iter().all(|rule| all.evict_rules().contains(rule))
    };
    warnings.extend(of_backup.iter().filter(|group| !is_included(group)).map(|group| {
        format!("The backup's key group '{group}' is left out, because it conflicts with the target's groups.")
    }));
    all.to_string()
}

/// Each of the groups alone.
fn each_group(groups: &KeyGroups) -> Vec<KeyGroups> {
    let text = groups.to_string();
    let names: BTreeSet<&str> = text.split(' ').filter(|word| groups.has(word)).collect();
    let alone = |name: &&str| {
        let mut group = groups.clone();
        for other in names.iter().filter(|other| *other != name) {
            group.remove(other);
        }
        group
    };
    names.iter().map(alone).collect()
}

/// Whether the `new` value of an option must be in force while the keys arrive.
pub fn precedes_keys(name: &str, present: &str, new: &str) -> bool {
    match name {
        key_groups::OPTION | "maxmemory-policy" | "cache-tags" => true,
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

    const RECOMMENDED: &str = "maxmemory=700,maxmemory-policy=volatile-adaptive,cache-tags=yes,\
        key-groups=jobs prefix=bull: keep,appendonly=yes,timeout=0,databases=16";

    fn server(base: &str, more: &str) -> Map {
        let pairs = base.split(',').chain(more.split(',')).filter_map(|it| it.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The changes and the warnings for a backup that differs from the recommended set-up in `more`.
    fn outcome(more: &str, data: Existing, options: Extent<'_>) -> (String, String) {
        let wanted = Wanted { options, ..Wanted::keys(data) };
        let choice = choose(&server(RECOMMENDED, more), &[server(RECOMMENDED, "")], wanted, true);
        let text = |change: &Change| match change {
            Change::SetOption { name, value } => format!("{name}={value}"),
            _ => unreachable!(),
        };
        (choice.changes.iter().map(text).collect::<Vec<_>>().join(","), choice.warnings.join("\n"))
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
            ("cache-tags=no", Replace, Usual, "", "--options: cache-tags 'no'"),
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
    fn key_groups_are_combined() {
        for (saved, present, is_merge, expected, warns) in [
            ("a prefix=a keep", "b prefix=b keep", false, "a prefix=a keep b prefix=b keep", false),
            ("", "b prefix=b keep c db=1 evict", false, "b prefix=b keep", false),
            ("", "b prefix=b keep c db=1 evict", true, "b prefix=b keep c db=1 evict", false),
            ("a prefix=a keep", "a prefix=b keep", false, "a prefix=a prefix=b keep", false),
            ("a prefix=a keep", "b prefix=a keep", true, "b prefix=a keep", false),
            ("a prefix=a keep", "b prefix=a evict", false, "a prefix=a keep", false),
            ("a prefix=a keep", "b prefix=a evict", true, "b prefix=a evict", true),
        ] {
            let (present, mut warnings) = ([present.to_owned()], Vec::new());
            assert_eq!(combined_groups(saved, present.iter(), is_merge, &mut warnings), expected);
            assert_eq!(!warnings.is_empty(), warns, "{saved}: {warnings:?}");
        }
    }
}
