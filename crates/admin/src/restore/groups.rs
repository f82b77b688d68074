//! Combines the key groups of a backup with those of the target. It must never drop a group without a warning, or do I/O.

use std::collections::BTreeSet;

use larder_base::key_rule::KeyRule;
use larder_config::key_groups::KeyGroups;

use crate::kept;

/// Which of the target's groups win a conflict with the backup's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Winners {
    None,
    Keeping,
    All,
}

/// The backup's groups, the target's that keep keys, and its other `winners`.
pub fn combined<'a>(
    saved: &str,
    present: impl Iterator<Item = &'a String>,
    winners: Winners,
    warnings: &mut Vec<String>,
) -> String {
    let Ok(backup) = KeyGroups::parse(saved) else { return saved.to_owned() };
    let present: BTreeSet<&String> = present.collect();
    let of_target = present.iter().filter_map(|text| KeyGroups::parse(text).ok());
    let of_target: Vec<KeyGroups> = of_target.flat_map(|it| each_group(&it)).collect();
    let keeps = |group: &KeyGroups| group.rules().iter().any(KeyRule::keeps);
    let staying = || of_target.iter().filter(|it| winners == Winners::All || keeps(it));

    // A group that both have releases no key, even if it lies inside one that keeps.
    let of_backup = each_group(&backup);
    let common = of_target.iter().filter(|group| of_backup.contains(group));
    let first = staying().chain(common).filter(|_| winners != Winners::None);
    let first = first.fold(KeyGroups::default(), |all, group| with(&all, group).unwrap_or(all));
    let mut all = first.clone();
    for group in of_backup.iter().chain(staying()) {
        // A narrower group can end the protection of keys without selecting the same ones.
        all = with(&all, group)
            .filter(|it| kept::released(&first, it, false).is_empty())
            .unwrap_or(all);
    }

    let cure = match winners {
        Winners::None => "",
        Winners::Keeping | Winners::All => {
            " To let the backup's win, add --options, and leave out --merge."
        }
    };
    warnings.extend(of_backup.iter().filter(|group| !includes(&all, group)).map(|group| {
        format!("The backup's key group '{group}' is left out, because it conflicts with the target's groups.{cure}")
    }));
    for (stays, verb) in [(true, "keeps"), (false, "loses")] {
        let own = of_target.iter().filter(|it| !includes(&backup, it));
        let own: BTreeSet<String> =
            own.filter(|it| includes(&all, it) == stays).map(|it| format!("'{it}'")).collect();
        if !own.is_empty() {
            let listed = Vec::from_iter(own).join(", ");
            warnings.push(format!(
                "The target {verb} these key groups, which the backup lacks: {listed}."
            ));
        }
    }
    all.to_string()
}

/// `None` if the single `group` conflicts with the others.
fn with(all: &KeyGroups, group: &KeyGroups) -> Option<KeyGroups> {
    let text = group.to_string();
    let words: Vec<&str> = text.split(' ').collect();
    let (name, rules) = words.split_first()?;
    all.clone().with(name, rules).ok()
}

fn includes(all: &KeyGroups, group: &KeyGroups) -> bool {
    group.rules().iter().all(|rule| all.rules().contains(rule))
}

/// Each of the groups alone.
fn each_group(groups: &KeyGroups) -> Vec<KeyGroups> {
    let names: Vec<&str> = groups.names().collect();
    let alone = |name: &&str| {
        let mut group = groups.clone();
        for other in names.iter().filter(|other| *other != name) {
            group.remove(other);
        }
        group
    };
    names.iter().map(alone).collect()
}

#[cfg(test)]
mod tests {
    use super::Winners::{All, Keeping};
    use super::*;

    #[test]
    fn key_groups_are_combined_and_each_difference_is_named() {
        let (a, b, both) = ("a prefix=a keep", "b prefix=b keep", "b prefix=b keep c db=1 evict");
        let (cache, counters) = ("cache db=2 evict", "counters db=2 keep");
        let nested = "data db=0 keep pages prefix=page:";
        for (saved, present, winners, expected, phrase) in [
            (a, b, Keeping, "a prefix=a keep b prefix=b keep", "keeps these key groups"),
            (a, b, Winners::None, "a prefix=a keep b prefix=b keep", "lacks: 'b prefix=b keep'."),
            ("", both, Keeping, b, "loses these key groups, which the backup lacks: 'c db=1"),
            ("", both, All, both, "'b prefix=b keep', 'c db=1 evict'"),
            (a, "a prefix=b keep", Keeping, "a prefix=a prefix=b keep", "'a prefix=b keep'"),
            (a, "b prefix=a keep", All, "b prefix=a keep", ""),
            (a, "b prefix=a evict", Keeping, a, "loses these key groups"),
            (a, "b prefix=a evict", All, "b prefix=a evict", "'a prefix=a keep' is left out"),
            (cache, counters, Keeping, counters, "'cache db=2 evict' is left out"),
            (cache, counters, Winners::None, cache, "loses these key groups"),
            (nested, nested, Keeping, nested, ""),
            (nested, nested, All, nested, ""),
            (nested, nested, Winners::None, nested, ""),
            (nested, "data db=0 keep", Keeping, "data db=0 keep", "page:' is left out"),
        ] {
            let (present, mut warnings) = ([present.to_owned()], Vec::new());
            assert_eq!(combined(saved, present.iter(), winners, &mut warnings), expected);
            let said = warnings.join("\n");
            assert!(said.contains(phrase) && said.is_empty() == phrase.is_empty(), "{said}");
        }
    }
}
