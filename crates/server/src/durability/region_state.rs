//! The settings and marks of a region as a part of the data: two notes in a snapshot, and `REGION.STATE settings marks` in the
//! AOF, the replication stream and slot moves. Either argument may be empty. It knows no link.

use larder_commands::Args;
use larder_engine::journal::Scope;
use larder_engine::restrictions::Restriction;
use larder_protocol::encode::encode_command;
use larder_regions::{Mark, Marks, MarksUpdate, Settings, Slots};
use larder_store::DbIndex;

use super::host::DurabilityHost;
use crate::node::Node;
use crate::system::clock::now;
use crate::system::log::notice;

/// The name of the record in streams.
pub const RECORD: &str = "REGION.STATE";
/// The names of the notes in a snapshot, in the order of the record's arguments.
pub const NOTES: [&str; 2] = [Settings::NOTE, Settings::MARKS_NOTE];

/// The present settings and marks, if the server is a region.
pub fn of(server: &Node) -> Option<[Vec<u8>; 2]> {
    let regions = &server.engine.regions;
    let marks = || regions.export(Slots::filled(true)).encode();
    regions.is_on().then(|| [regions.settings.to_string().into_bytes(), marks()])
}

/// The record with these arguments.
pub fn record([settings, marks]: [&[u8]; 2]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &[RECORD.as_bytes(), settings, marks]);
    bytes
}

/// Whether a stream may select this database.
pub fn can_select(server: &Node, db: u8) -> bool {
    usize::from(db) < server.engine.keyspace.databases()
        || (DbIndex(db) == DbIndex::SHADOW && server.engine.regions.is_on())
}

/// Reads settings.
///
/// # Errors
/// They are malformed, or this server cannot be a region.
pub fn parse_settings(server: &Node, text: &[u8]) -> Result<Settings, String> {
    let settings =
        String::from_utf8_lossy(text).parse::<Settings>().map_err(|it| it.to_string())?;
    check_room(server, &settings).map(|()| settings)
}

/// Checks that the server has the group's databases, and room for the shadow database.
///
/// # Errors
/// One of them is missing.
pub fn check_room(server: &Node, settings: &Settings) -> Result<(), String> {
    let keyspace = &server.engine.keyspace;
    if !keyspace.has_shadow() {
        return Err("regions need 'databases' below 256".to_owned());
    }
    let last = settings.linked_databases().iter().last().filter(|_| settings.own().is_some());
    last.filter(|db| usize::from(*db) >= keyspace.databases()).map_or(Ok(()), |db| {
        Err(format!(
            "the group of regions uses database {db}: raise 'databases' or 'cluster-databases'"
        ))
    })
}

/// Lets settings take effect. Only in the exclusive section, or while data is loading.
pub fn install(server: &Node, settings: &Settings) {
    drop_foreign_stamps(server, settings);
    adopt(server, settings);
}

/// The stamps of one membership mean nothing in another.
fn drop_foreign_stamps(server: &Node, settings: &Settings) {
    if server.engine.regions.is_on()
        && server.engine.regions.settings.identity() != settings.identity()
    {
        flush(server, false);
    }
}

fn adopt(server: &Node, settings: &Settings) {
    let regions = &server.engine.regions;
    if regions.settings.identity() != settings.identity() {
        regions.reset_marks();
        // A region that has left may have used the same id. Its writes are not this server's.
        regions.begin_run(now());
    }
    regions.settings.set(settings);
    server.engine.restrictions.set(Restriction::Region, regions.is_on());
}

/// Replays a record, under the same condition as [`install`].
///
/// # Errors
/// It is malformed.
pub fn replay(server: &Node, args: Args<'_>) -> Result<(), String> {
    if !args.at(1).is_empty() {
        install(server, &parse_settings(server, args.at(1))?);
    }
    apply_marks(server, args.at(2))
}

/// Prepares for the changed keys of a primary with these settings, before the first of them is loaded.
pub fn begin_changes(server: &Node, settings: &[u8]) {
    // `load` reports malformed settings.
    if let Ok(settings) = parse_settings(server, settings) {
        drop_foreign_stamps(server, &settings);
    }
}

/// Takes over the notes of a snapshot that was loaded completely. The shadow database is the snapshot's, so it stays.
///
/// # Errors
/// They are malformed.
pub fn load(server: &Node, notes: [Option<&[u8]>; 2]) -> Result<(), String> {
    match notes[0] {
        Some(settings) => adopt(server, &parse_settings(server, settings)?),
        None => install(server, &Settings::default()),
    }
    apply_marks(server, notes[1].unwrap_or_default())
}

/// Runs `reload`, which reads the files of a running server. Whatever they hold, the server stays the region that it is.
pub fn keeping_settings<R>(server: &Node, reload: impl FnOnce() -> R) -> R {
    let settings = &*server.engine.regions.settings;
    let result = reload();
    install(server, settings);
    result
}

fn apply_marks(server: &Node, marks: &[u8]) -> Result<(), String> {
    if !marks.is_empty() {
        server
            .engine
            .regions
            .update_marks(&MarksUpdate::decode(marks).map_err(|it| it.to_string())?);
    }
    Ok(())
}

/// Installs and journals new settings on a primary. Only in the exclusive section.
pub fn change_settings(server: &Node, settings: &Settings) {
    install(server, settings);
    if server.engine.journal.records_effects() {
        server.engine.journal.append(
            DbIndex(0),
            &record([server.engine.regions.settings.to_string().as_bytes(), b""]),
        );
    }
}

/// Makes a primary an ordinary server. Its region stays in the group. Only in the exclusive section.
pub fn leave(server: &dyn DurabilityHost) {
    if server.engine().regions.is_on() {
        change_settings(server.node(), &server.engine().regions.settings.left());
        server.save_region_settings();
        notice(&format!(
            "This server has left region '{}'",
            server.engine().regions.settings.own_name
        ));
    }
}

/// Sets and journals marks on a primary. The caller holds the applier's state.
pub fn change_marks(server: &Node, update: &MarksUpdate) {
    server.engine.regions.update_marks(update);
    if server.engine.journal.records_effects() {
        // No reply depends on marks, so no reader has to wait until they are on disk.
        let bytes = record([b"", &update.encode()]);
        server.engine.journal.append_marked(DbIndex(0), &bytes, &[], Scope::none);
    }
}

/// Resets the marks of a slot whose keys are about to be deleted. The caller holds the applier's state.
pub fn reset_slot(server: &Node, slot: u16) {
    if server.engine.regions.mark(slot) != Mark::default() {
        let slots = Slots::of_ranges([slot..=slot]);
        change_marks(server, &server.engine.regions.update_of(slots, Marks::default()));
    }
}

/// Drops the shadow database and the marks, before all other data goes. Only in the exclusive section.
pub fn flush(server: &Node, at_once: bool) {
    server.engine.regions.reset_marks();
    server.engine.regions.begin_run(now());
    if server.engine.keyspace.has_shadow() {
        server.background.free_tables(server.engine.keyspace.flush(DbIndex::SHADOW), 0, at_once);
    }
}
