//! Asks `persist::folder` what becomes of the data files at each event, and has its plan carried out. It logs each step, and keeps
//! what INFO says about the folder. It must never decide about a file by itself.

pub mod diverged;
pub mod restart;
mod siblings;

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::NodesConf;
use larder_persist::aof::set::LogSet;
use larder_persist::folder::{
    AofOption, Contents, Event, Folder, Gap, Lineage, Load, Options, Plan, Refusal, Role, Step,
    decide,
};

use super::aof_files;
use super::files::{FolderDisk, Temporary};
use super::host::DurabilityHost;
use crate::config::Config;
use crate::system::log::{notice, warning};

/// The data folder, once the server has made it its working directory.
fn folder(config: &Config) -> Folder<'_, FolderDisk> {
    folder_at(config, Path::new("."))
}

fn folder_at<'c>(config: &'c Config, path: &Path) -> Folder<'c, FolderDisk> {
    Folder {
        disk: FolderDisk::at(path),
        snapshot: &config.dbfilename,
        aof_folder: &config.appenddirname,
        aof_file: &config.appendfilename,
    }
}

fn options(config: &Config) -> Options {
    let aof = if config.appendonly { AofOption::On } else { AofOption::Off };
    Options { aof, has_save_points: !config.save.is_empty() }
}

/// The nodes.conf of a cluster node. The cluster bus reports a file that cannot be read.
pub(super) fn nodes_conf(config: &Config) -> Option<NodesConf> {
    let path = Some(&config.cluster_config_file).filter(|_| config.cluster_enabled)?;
    NodesConf::parse(&std::fs::read_to_string(path).ok()?).ok()?
}

/// For a server whose configuration does not set `appendonly`, in the place of one whose default may have been `yes`.
///
/// # Errors
/// It would start empty beside an AOF.
pub fn require_choice_of_aof(config: &Config) -> Result<(), String> {
    let folder = folder_at(config, Path::new(&config.dir));
    let options = Options { aof: AofOption::Unset, ..options(config) };
    let role = Role { is_replica: config.replicaof.is_some(), ..Role::default() };
    let plan = decide(Event::Start, folder.look(None), options, role);
    plan.map(drop).map_err(|refusal| explain(refusal, &folder, &config.dir))
}

/// Prepares the folder for the start, and returns what is to be loaded.
///
/// # Errors
/// Only an operator can choose, or a file cannot be renamed.
pub fn start(server: &dyn DurabilityHost) -> Result<Load, String> {
    prepare(server, None)
}

/// Sets an AOF aside whose load has failed, if this node can get the data from its shard. Returns whether it has.
pub(super) fn set_damaged_aof_aside(server: &dyn DurabilityHost) -> bool {
    prepare(server, Some(Gap::Damaged)) == Ok(Load::Nothing)
}

/// `found` is a gap in the AOF that only a load can find.
fn prepare(server: &dyn DurabilityHost, found: Option<Gap>) -> Result<Load, String> {
    let (config, state) = (server.node().config(), &server.durability().folder);
    let folder = folder(&config);
    let nodes = nodes_conf(&config).map(|conf| conf.nodes).unwrap_or_default();
    let own = nodes.iter().find(|node| node.flags & flags::MYSELF != 0);
    let role = Role {
        is_member: config.cluster_enabled,
        is_replica: config.replicaof.is_some() || own.is_some_and(|node| node.primary.is_some()),
        can_sync: false,
    };
    let id = own.map(|node| node.id.to_string());
    let contents = folder.look(id.as_deref());
    let contents = Contents { gap: found.or(contents.gap), ..contents };
    // Looking for the other nodes takes time.
    let can_sync = contents.gap.is_some()
        && config.appendonly
        && siblings::has_one_loaded(server.node(), &nodes);
    let plan = decide(Event::Start, contents, options(&config), Role { can_sync, ..role });
    let plan = plan.map_err(|refusal| explain(refusal, &folder, &config.dir))?;
    carry_out(&config, &plan, None).map_err(|error| error.to_string())?;
    if let Some(aof) = folder.aof_name().filter(|_| plan.ignores_aof) {
        warning(&format!(
            "WARNING: the AOF {}/{aof} is not loaded, because appendonly is off. If it has your data, restart the server with \
             appendonly yes",
            config.dir
        ));
    }
    server.durability().aof.inherit(plan.lineage);
    state.restart.lock().found(id.filter(|_| plan.awaits_write));
    state.needs_sync.store(plan.needs_sync, Relaxed);
    state.ignores_aof.store(plan.ignores_aof, Relaxed);
    look_for_unloaded(server);
    Ok(plan.load)
}

fn explain(refusal: Refusal, folder: &Folder<'_, FolderDisk>, dir: &str) -> String {
    let (snapshot, aof) = (folder.snapshot, folder.aof_name().unwrap_or(folder.aof_folder));
    match refusal {
        Refusal::TwoHistories => format!(
            "{dir}/{snapshot} has writes that the AOF lacks, because they were made while appendonly was off. The server had not \
             loaded the AOF then, so {snapshot} may also lack all of the AOF's data. `larder check` shows what each holds. To start \
             from the AOF, move {snapshot} out of that folder. To start from {snapshot}, move {aof} out instead; the server then \
             writes a new AOF"
        ),
        Refusal::Incomplete(gap) => {
            let manifest = format!("{dir}/{aof}/{}.manifest", folder.aof_file);
            let cause = match (gap, folder.shortened()) {
                (Gap::NoManifest, _) => format!("{manifest} is missing"),
                (_, Some(file)) => file.to_string(),
                (_, None) => "it is damaged".to_owned(),
            };
            format!(
                "The AOF in {dir}/{aof} is incomplete: {cause}. Copy the whole folder again, or restore a backup. To go on with what \
                 is there, run `larder check {manifest} --accept-loss`. If you have edited a file, run `larder check --fix-checksums` \
                 on the manifest"
            )
        }
        Refusal::AofUnchosen => format!(
            "The data in {dir} is only in an AOF, and the configuration does not turn the AOF on, so the server would start empty. Set \
             appendonly yes to load that data, or appendonly no to start without it."
        ),
    }
}

/// The plan of a running server. `owner` is the node ID under which it has last saved or found the snapshot of a planned restart.
fn plan(server: &dyn DurabilityHost, config: &Config, event: Event, owner: Option<&str>) -> Plan {
    let role = Role {
        is_member: config.cluster_enabled,
        is_replica: server.is_replica(),
        can_sync: false,
    };
    match decide(event, folder(config).look(owner), options(config), role) {
        Ok(plan) => plan,
        Err(refusal) => unreachable!("only a start is refused: {refusal:?}"),
    }
}

fn carry_out(config: &Config, plan: &Plan, new: Option<&Temporary>) -> io::Result<()> {
    let new = new.map(Temporary::name);
    plan.steps
        .iter()
        .try_for_each(|step| report(config, *step, folder(config).carry_out(*step, new)))
}

/// Logs a step that has succeeded, and gives the error of one that has failed its reason.
fn report(config: &Config, step: Step, outcome: io::Result<Option<String>>) -> io::Result<()> {
    let dir = &config.dir;
    match (outcome, step.reason()) {
        (Ok(Some(name)), Some(reason)) => {
            warning(&format!("{reason}. It is kept as {name} in {dir} until you delete it"));
        }
        (Ok(_), Some(reason)) => notice(reason),
        (Ok(_), None) => {}
        (Err(error), Some(reason)) if matches!(step, Step::SetAside(_) | Step::SetAsideBroken) => {
            let text =
                format!("{reason}. It cannot be set aside: {error}. Move its data out of {dir}");
            return Err(io::Error::new(error.kind(), text));
        }
        (Err(error), _) => return Err(error),
    }
    Ok(())
}

/// Gives a new snapshot its name, unless `is_unwanted` says no by then. `mark` is this node's ID if it is for a planned restart.
pub(super) fn saved(
    server: &dyn DurabilityHost,
    new: &Temporary,
    mark: Option<&str>,
    is_unwanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let (config, mut restart) = (server.node().config(), server.durability().folder.restart.lock());
    if is_unwanted() {
        return Err(super::pace::given_up());
    }
    let event = Event::Saved { is_for_restart: mark.is_some() };
    carry_out(&config, &plan(server, &config, event, restart.owner()), Some(new))?;
    restart.saved(mark);
    server.durability().folder.has_loaded_keys.store(false, Relaxed);
    Ok(())
}

/// The start has loaded so many keys from the snapshot.
pub(super) fn loaded(server: &dyn DurabilityHost, keys: usize) {
    let (node, config) = (server.node(), server.node().config());
    server.durability().folder.has_loaded_keys.store(keys > 0, Relaxed);
    let evicts = node.engine.settings.eviction.is_some()
        && config.replicaof.is_none()
        && config.storage_provider.folder.is_none();
    // The snapshot of a full cache may exceed its limit a little.
    let is_too_large = evicts && node.memory_excess() > node.maxmemory.load(Relaxed) / 2;
    if is_too_large || has_departed_keys(server, &config) {
        keep_loaded_snapshot(server);
    }
}

/// Whether a primary has loaded keys of slots that have left it. It will delete them, and their new owner may have crashed too,
/// before it had saved them.
fn has_departed_keys(server: &dyn DurabilityHost, config: &Config) -> bool {
    nodes_conf(config).is_some_and(|conf| {
        let is_primary =
            conf.nodes.iter().any(|it| it.flags & flags::MYSELF != 0 && it.primary.is_none());
        is_primary && conf.departed.intersects(&server.engine().keyspace.occupied_anywhere())
    })
}

fn keep_loaded_snapshot(server: &dyn DurabilityHost) {
    let (config, state) = (server.node().config(), &server.durability().folder);
    let restart = state.restart.lock();
    if state.has_loaded_keys.swap(false, Relaxed)
        && let Err(error) =
            carry_out(&config, &plan(server, &config, Event::Dropped, restart.owner()), None)
    {
        warning(&format!(
            "The snapshot has keys that are dropped now, and cannot be kept: {error}"
        ));
    }
    look_for_unloaded(server);
}

/// A sync has loaded other data, with so many `keys`. `received` is its snapshot, if a start could load that. Returns true if the file has become this
/// node's snapshot. Otherwise a save is scheduled, if there are save points.
pub fn synced(server: &dyn DurabilityHost, keys: usize, received: Option<&Temporary>) -> bool {
    let (config, saves) = (server.node().config(), &server.durability().saves);
    if config.save.is_empty() {
        return false;
    }
    // It has the former data.
    saves.give_up();
    if keys == 0 {
        keep_loaded_snapshot(server);
    }
    server.durability().folder.has_loaded_keys.store(false, Relaxed);
    let received = received.filter(|file| file.sync().is_ok());
    let mut restart = server.durability().folder.restart.lock();
    let plan =
        plan(server, &config, Event::Synced { has_file: received.is_some() }, restart.owner());
    let outcome = carry_out(&config, &plan, received);
    if let Err(error) = &outcome {
        warning(&format!("The received snapshot cannot be kept, so another one is saved: {error}"));
    }
    let is_kept = received.is_some() && outcome.is_ok();
    if is_kept {
        restart.saved(None);
    }
    if plan.saves || !is_kept || saves.has_own_format(&config) {
        saves.schedule();
    }
    is_kept
}

/// Opens the folder for a new AOF, which a running server is about to write in the place of any other.
///
/// # Errors
/// The earlier files have data that was never loaded and cannot be set aside, or the folder cannot be opened.
pub(super) fn open_to_replace(server: &dyn DurabilityHost) -> Result<LogSet<FolderDisk>, String> {
    let (config, state) = (server.node().config(), &server.durability().folder);
    let lineage =
        if state.ignores_aof.load(Relaxed) { Lineage::Diverges } else { Lineage::Continues };
    let restart = state.restart.lock();
    let plan = plan(server, &config, Event::NewAof(lineage), restart.owner());
    carry_out(&config, &plan, None).map_err(|error| error.to_string())?;
    drop(restart);
    state.ignores_aof.store(false, Relaxed);
    look_for_unloaded(server);
    match aof_files::open(&config)? {
        (_, Some(set)) => Ok(set),
        (disk, None) => LogSet::fresh(disk, &config.appendfilename, aof_files::notes(&config))
            .map_err(|error| error.to_string()),
    }
}

/// The AUX field for a snapshot with writes that the AOF in the folder lacks, if there is an AOF.
pub(super) fn outdated_aof_note(
    server: &dyn DurabilityHost,
    config: &Config,
) -> Option<(&'static str, String)> {
    let aof = &server.durability().aof;
    // An AOF that is being closed takes no more writes but still grows, which would void the note. One whose closing has not
    // begun will get all writes of this snapshot.
    let _closed = aof.closing.lock();
    folder(config).outdated_aof_note(aof.lineage())
}

/// Lets the next start know whether this replica lacks a write that it could not run.
pub fn note_needs_sync(server: &dyn DurabilityHost, needs_sync: bool) {
    let (state, config) = (&server.durability().folder, server.node().config());
    // Until the new AOF has its base, a start would find the old data.
    if state.needs_sync() == needs_sync || (!needs_sync && server.durability().aof.status().begins)
    {
        return;
    }
    let _names = state.restart.lock();
    let noted = match state.needs_sync.swap(needs_sync, Relaxed) {
        before if before == needs_sync => Ok(()),
        false => folder(&config).note_needs_sync(),
        true => folder(&config).carry_out(Step::ForgetNeedsSync, None).map(drop),
    };
    if let Err(error) = noted {
        warning(&format!(
            "The next start cannot be told whether this replica needs a full sync: {error}"
        ));
    }
}

/// Notices that an operator has deleted data that was not loaded. Call it about once a second.
pub fn tick(server: &dyn DurabilityHost) {
    if !server.durability().folder.unloaded.lock().is_empty() {
        look_for_unloaded(server);
    }
}

/// Notes for INFO what there is, so that no worker has to ask the disk.
fn look_for_unloaded(server: &dyn DurabilityHost) {
    let (config, state) = (server.node().config(), &server.durability().folder);
    let folder = folder(&config);
    let ignored = folder.aof_name().filter(|_| state.ignores_aof.load(Relaxed));
    let found = ignored.map(str::to_owned).into_iter().chain(folder.unloaded()).collect();
    *state.unloaded.lock() = found;
}
