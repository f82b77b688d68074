//! The promises of the decision over all its inputs, and of its steps through a crash at every file operation.

use std::io::{Read, Write};

use larder_base::Rng;

use super::*;
use crate::aof::{LogFile, Manifest};
use crate::disk::simulated::{DiskFault, SimulatedDisk};
use crate::disk::{Disk, Tree, replace};
use crate::rdb;

const BOTH: [bool; 2] = [false, true];
const NEW: &str = "temp-1.rdb";
const NODE: &str = "this";

fn all_contents() -> Vec<Contents> {
    let mut snapshots = vec![None];
    for owner in [None, Some(Owner::This), Some(Owner::Other), Some(Owner::Unnamed)] {
        let lineages = [None, Some(Lineage::Continues), Some(Lineage::Diverges)];
        snapshots.extend(lineages.map(|lineage| Some(Snapshot { owner, lineage })));
    }
    let mut all = Vec::new();
    for snapshot in snapshots {
        for aof in [AofFiles::None, AofFiles::Single, AofFiles::Folder] {
            for [has_displaced, needs_sync] in pairs() {
                all.push(Contents { snapshot, has_displaced, aof, gap: None, needs_sync });
            }
        }
    }
    // A snapshot can be later only than an AOF that is there.
    all.retain(|it| it.aof != AofFiles::None || it.snapshot.is_none_or(|it| it.lineage.is_none()));
    all
}

fn pairs() -> impl Iterator<Item = [bool; 2]> {
    BOTH.into_iter().flat_map(|first| BOTH.map(|second| [first, second]))
}

fn all_cases() -> Vec<(Event, Contents, Options, Role)> {
    let mut events = vec![Event::Start, Event::Written, Event::Dropped];
    events.extend(BOTH.map(|is_for_restart| Event::Saved { is_for_restart }));
    events.extend(BOTH.map(|has_file| Event::Synced { has_file }));
    events.extend([Lineage::Continues, Lineage::Diverges].map(Event::NewAof));
    let mut all = Vec::new();
    for (event, contents) in
        events.iter().flat_map(|event| all_contents().into_iter().map(move |it| (*event, it)))
    {
        for aof in [AofOption::On, AofOption::Off, AofOption::Unset] {
            for (has_save_points, [is_member, is_replica]) in
                BOTH.into_iter().flat_map(|it| pairs().map(move |role| (it, role)))
            {
                all.push((
                    event,
                    contents,
                    Options { aof, has_save_points },
                    Role { is_member, is_replica, can_sync: false },
                ));
            }
        }
    }
    all
}

fn is_disposable(contents: Contents, role: Role) -> bool {
    role.is_member
        && contents
            .snapshot
            .is_some_and(|it| matches!(it.owner, Some(Owner::This | Owner::Unnamed)))
}

#[test]
fn an_aof_with_a_gap_is_never_loaded_and_goes_aside_only_for_a_running_shard() {
    for (_, contents, options, role) in all_cases().into_iter().filter(|it| it.0 == Event::Start) {
        for can_sync in BOTH {
            let contents = Contents { gap: Some(Gap::Shortened), ..contents };
            let Ok(plan) = decide(Event::Start, contents, options, Role { can_sync, ..role })
            else {
                continue;
            };
            assert_ne!(plan.load, Load::Aof, "{contents:?} {options:?}");
            assert!(!plan.steps.contains(&Step::SetAsideBroken) || (can_sync && role.is_member));
        }
    }
}

#[test]
fn every_combination_keeps_the_promises() {
    for case @ (event, contents, options, role) in all_cases() {
        let lineage = contents.snapshot.and_then(|it| it.lineage);
        let has_aof = contents.aof != AofFiles::None;
        let plan = match decide(event, contents, options, role) {
            Ok(plan) => plan,
            Err(refusal) => {
                let is_due = match refusal {
                    Refusal::TwoHistories => {
                        options.aof == AofOption::On
                            && lineage == Some(Lineage::Diverges)
                            && !role.is_member
                    }
                    Refusal::Incomplete(_) => false,
                    Refusal::AofUnchosen => {
                        options.aof == AofOption::Unset && contents.snapshot.is_none()
                    }
                };
                assert!(is_due && has_aof && event == Event::Start && !role.is_replica, "{case:?}");
                continue;
            }
        };
        let takes = |step| plan.steps.contains(&step);
        let retires = takes(Step::DeleteRestartSnapshot)
            || (takes(Step::Reinstate) && contents.snapshot.is_some());
        let is_stale =
            event == Event::Written && is_disposable(contents, role) && !options.has_save_points;
        assert_eq!(retires, is_stale, "only stale values of a planned restart go: {case:?}");
        match event {
            Event::Start => {
                let has_snapshot = contents.snapshot.is_some() || contents.has_displaced;
                let prefers_aof =
                    has_aof && options.aof == AofOption::On && lineage != Some(Lineage::Continues);
                let expected = [
                    (prefers_aof, Load::Aof),
                    (has_snapshot, Load::Snapshot),
                    (true, Load::Nothing),
                ];
                assert_eq!(
                    Some(plan.load),
                    expected.iter().find(|it| it.0).map(|it| it.1),
                    "{case:?}"
                );
                let is_reported = plan.ignores_aof || takes(Step::SetAside(Part::Aof));
                assert!(
                    !has_aof
                        || plan.load == Load::Aof
                        || is_reported
                        || lineage == Some(Lineage::Continues),
                    "{case:?}"
                );
                assert_eq!(
                    takes(Step::SetAside(Part::Snapshot)),
                    plan.load == Load::Aof && lineage.is_some(),
                    "{case:?}"
                );
                assert_eq!(plan.needs_sync, contents.needs_sync && role.is_replica, "{case:?}");
                assert!(!plan.awaits_write || is_disposable(contents, role), "{case:?}");
            }
            Event::Saved { is_for_restart } => {
                let is_users = contents.snapshot.is_some() && !is_disposable(contents, role);
                assert_eq!(takes(Step::Displace), is_for_restart && is_users, "{case:?}");
                assert!(
                    takes(Step::Install) && !(is_for_restart && takes(Step::DeleteDisplaced)),
                    "{case:?}"
                );
            }
            Event::Synced { .. } => {
                assert_eq!(takes(Step::Install) || plan.saves, options.has_save_points, "{case:?}")
            }
            Event::NewAof(own) => assert_eq!(
                takes(Step::SetAside(Part::Aof)),
                has_aof && own == Lineage::Diverges,
                "{case:?}"
            ),
            Event::Dropped => assert_eq!(
                plan.steps == [Step::KeepSnapshot],
                options.has_save_points && contents.snapshot.is_some(),
                "{case:?}"
            ),
            Event::Written => assert!(is_stale || plan.steps.is_empty(), "{case:?}"),
        }
    }
}

fn folder(disk: &SimulatedDisk) -> Folder<'static, SimulatedDisk> {
    Folder { disk: disk.clone(), snapshot: "dump.rdb", aof_folder: "aof", aof_file: "log" }
}

/// A snapshot that is known by its label.
fn snapshot(label: &str, notes: impl IntoIterator<Item = (&'static str, String)>) -> Vec<u8> {
    let mut writer =
        rdb::Writer::new(Vec::new(), rdb::Options { compress: false, ..rdb::Options::default() })
            .unwrap();
    for (name, text) in notes.into_iter().chain([("label", format!("<{label}>"))]) {
        writer.aux(name.as_bytes(), text.as_bytes()).unwrap();
    }
    writer.finish().unwrap()
}

/// A disk with these contents, and with a new snapshot under a temporary name.
fn disk_with(contents: Contents) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let (folder, inner) = (folder(&disk), disk.subfolder("aof"));
    match contents.aof {
        AofFiles::None => {}
        AofFiles::Single => replace(&disk, "log", b"<aof>").unwrap(),
        AofFiles::Folder => {
            let manifest =
                Manifest { base: Some(LogFile::base("log", 1, false)), ..Manifest::default() };
            replace(&inner, "log.1.base.aof", b"<aof>").unwrap();
            replace(&inner, "log.manifest", &manifest.render(true)).unwrap();
        }
    }
    if let Some(Snapshot { owner, lineage }) = contents.snapshot {
        let mark = owner.map(|it| restart_mark([NODE, "other", "1"][it as usize]));
        let note = lineage.map(|it| folder.outdated_aof_note(it).unwrap());
        replace(&disk, "dump.rdb", &snapshot("snapshot", mark.into_iter().chain(note))).unwrap();
    }
    if contents.has_displaced {
        replace(&disk, &folder.displaced_name(), &snapshot("displaced", [])).unwrap();
    }
    if contents.needs_sync {
        folder.note_needs_sync().unwrap();
    }
    replace(&disk, NEW, &snapshot("new", [])).unwrap();
    disk
}

fn label_of(disk: &SimulatedDisk, name: &str) -> Option<&'static str> {
    let mut bytes = Vec::new();
    disk.read(name).ok()?.read_to_end(&mut bytes).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    ["aof", "snapshot", "displaced", "new"]
        .into_iter()
        .find(|label| text.contains(&format!("<{label}>")))
}

/// The data in all files but the temporary one.
fn labels(disk: &SimulatedDisk) -> Vec<&'static str> {
    let folders =
        ["aof", "aof.unloaded"].map(|name| disk.subfolder(name)).into_iter().chain([disk.clone()]);
    let files = |it: SimulatedDisk| {
        it.list()
            .unwrap()
            .into_iter()
            .filter(|name| name != NEW)
            .filter_map(move |name| label_of(&it, &name))
    };
    folders.flat_map(files).collect()
}

/// What a start on this disk loads; `None` if it is refused.
fn loaded(disk: &SimulatedDisk, options: Options, role: Role) -> Option<Option<&'static str>> {
    let folder = folder(disk);
    let plan = decide(Event::Start, folder.look(Some(NODE)), options, role).ok()?;
    plan.steps.iter().for_each(|step| _ = folder.carry_out(*step, None).unwrap());
    Some(match plan.load {
        Load::Nothing => None,
        Load::Snapshot => Some(label_of(disk, "dump.rdb").expect("a snapshot")),
        Load::Aof => Some(
            ["log", "log.1.base.aof"]
                .iter()
                .find_map(|name| label_of(&disk.subfolder("aof"), name))
                .expect("an AOF"),
        ),
    })
}

#[test]
fn a_crash_at_any_file_operation_leaves_the_old_or_the_new_data_and_destroys_nothing_else() {
    let (mut rng, mut crashes) = (Rng::new(1), 0);
    for case @ (event, contents, options, role) in all_cases() {
        let Some(plan) =
            decide(event, contents, options, role).ok().filter(|plan| !plan.steps.is_empty())
        else {
            continue;
        };
        if options.aof == AofOption::Unset || contents.needs_sync != role.is_replica {
            continue;
        }
        let play = |disk: &SimulatedDisk| {
            plan.steps
                .iter()
                .try_for_each(|step| folder(disk).carry_out(*step, Some(NEW)).map(drop))
        };
        let (before, after) = (disk_with(contents), disk_with(contents));
        assert_eq!(folder(&before).look(Some(NODE)), contents);
        let first = after.operations();
        play(&after).unwrap();
        let (count, kept) = (after.operations() - first, labels(&after));
        // Only a newer snapshot replaces the user's, and nothing replaces the AOF.
        let is_replaced =
            matches!(event, Event::Saved { is_for_restart: false } | Event::Synced { .. });
        let is_users = |label: &&str| match *label {
            "snapshot" => !is_disposable(contents, role),
            "displaced" => contents.snapshot.is_none() || is_disposable(contents, role),
            _ => false,
        };
        let owed: Vec<_> = labels(&before)
            .into_iter()
            .filter(|it| *it == "aof" || (is_users(it) && !is_replaced))
            .collect();
        assert!(owed.iter().all(|label| kept.contains(label)), "{case:?}");
        let allowed =
            [&before, &after].map(|disk| loaded(&disk.after_power_cut(&mut rng), options, role));
        for (at, fault) in
            (0..count).flat_map(|at| [(at, DiskFault::PowerCut), (at, DiskFault::Error)])
        {
            let disk = disk_with(contents);
            disk.fail_at(disk.operations() + at, fault);
            let _ = play(&disk);
            for _ in 0..3 {
                let left = disk.after_power_cut(&mut rng);
                assert!(
                    owed.iter().all(|label| labels(&left).contains(label)),
                    "{case:?}, {fault:?} at {at}"
                );
                let found = loaded(&left, options, role);
                assert!(
                    allowed.contains(&found),
                    "{case:?}, {fault:?} at {at}: {found:?} is not among {allowed:?}"
                );
                crashes += 1;
            }
        }
    }
    assert!(crashes > 10_000, "{crashes}");
}

#[test]
fn data_that_is_set_aside_again_replaces_no_earlier_copy() {
    let disk = SimulatedDisk::new();
    for _ in 0..3 {
        disk.create("dump.rdb").unwrap().write_all(b"data").unwrap();
        folder(&disk).carry_out(Step::SetAside(Part::Snapshot), None).unwrap();
    }
    disk.remove("dump.rdb.unloaded").unwrap();
    assert_eq!(folder(&disk).unloaded(), ["dump.rdb.unloaded-2", "dump.rdb.unloaded-3"]);
}
