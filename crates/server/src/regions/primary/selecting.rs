//! Runs the invalidations by tag or pattern that arrive from other regions.

use larder_base::{Slot, glob};
use larder_regions::link::LinkError;
use larder_regions::{Invalidations, Selector, Slots, key_of};
use larder_store::DbIndex;
use larder_store::key_history::MASS_KEYS_MIN;
use larder_store::keyspace::tags::{GROUP_SLOTS, Position};

use super::Primary;
use crate::regions::host::RegionHost;
use crate::system::clock::now;

/// The keys that are taken from the index of tags at a time.
const FOUND_MAX: usize = 256;

/// Deletes the `invalidate` keys that another region's invalidations select.
pub(super) fn run(
    server: &dyn RegionHost,
    data: &mut Primary<'_>,
    entries: &Invalidations,
) -> Result<(), LinkError> {
    for db in server.engine().regions.settings.linked_databases().iter() {
        let mut patterns = Vec::new();
        for (selector, slots) in entries.iter() {
            let (Selector::Tag(name) | Selector::Pattern(name)) = selector;
            match (selector, key_of(name)) {
                (_, (other, _)) if other != db => {}
                (Selector::Tag(_), (_, tag)) => {
                    delete_tagged(server, data, (DbIndex(db), tag), &slots)?
                }
                (Selector::Pattern(_), (_, pattern)) => patterns.push((pattern, slots)),
            }
        }
        if !patterns.is_empty() {
            delete_matching(server, data, DbIndex(db), &patterns)?;
        }
    }
    Ok(())
}

/// After a cut there may be many patterns, and one pass over the keys serves them all.
fn delete_matching(
    server: &dyn RegionHost,
    data: &mut Primary<'_>,
    db: DbIndex,
    patterns: &[(&[u8], Slots)],
) -> Result<(), LinkError> {
    for slot in server.engine().keyspace.occupied_slots(db).into_iter().filter_map(Slot::new) {
        let here: Vec<_> = patterns.iter().filter(|(_, slots)| slots.get(slot.get())).collect();
        let matches = |pattern: &[u8], key: &[u8]| pattern == b"*" || glob::matches(pattern, key);
        if !here.is_empty() {
            data.drop_cached((db, slot), |key| {
                here.iter().any(|(pattern, _)| matches(pattern, key))
            })?;
        }
    }
    Ok(())
}

fn delete_tagged(
    server: &dyn RegionHost,
    data: &mut Primary<'_>,
    (db, name): (DbIndex, &[u8]),
    slots: &Slots,
) -> Result<(), LinkError> {
    let (engine, index) = (server.engine(), server.engine().keyspace.tags());
    let (tags, mut count) = (index.invalidate(db, &[name], now()), 0);
    for group in (0..).step_by(GROUP_SLOTS.into()).map_while(Slot::new) {
        let mut position = Some(Position::default());
        while let Some(from) = position {
            let found;
            (found, position) = index.find(&tags, group.get(), from, FOUND_MAX);
            for at in found.into_iter().filter(|at| slots.get(at.slot)) {
                let view = engine.keyspace.view_slots(&engine.settings, db, &[at.slot], now());
                let key = view
                    .key_at(at)
                    .filter(|_| index.matching(&tags, at).is_some())
                    .map(<[u8]>::to_vec);
                drop(view);
                count += 1;
                key.map_or(Ok(()), |key| data.delete_cached(db, &key, count > MASS_KEYS_MIN))?;
            }
        }
    }
    Ok(())
}
