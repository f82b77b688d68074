//! Lists this node's items step by step, as SCAN does.

use std::cell::{Cell, RefCell};

use larder_memcached::{DumpFormat, DumpedItem, KEY_BYTES_MAX};
use larder_store::{Kind, Note, Readable, RecordRef};

use super::cas_of;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

/// About how many keys one step looks at.
const STEP: usize = 200;

/// Takes a format, a cursor and the most lines that are still wanted. Answers one string: the next cursor and the number of
/// lines as two little-endian words, then the lines.
pub(super) fn list(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let format = DumpFormat::parse(args.at(1)).ok_or(CommandError::SYNTAX)?;
    let (cursor, wanted) =
        (crate::support::cursor(args.at(2))?, crate::support::cursor(args.at(3))?);
    let (keyspace, now) = (ctx.keys.keyspace(), ctx.keys.now());
    let eviction_bits = ctx.settings.eviction_bits;
    let (lines, count) = (RefCell::new(Vec::new()), Cell::new(0u64));
    let failure = Cell::new(None);
    let visit = |record: RecordRef<'_>| {
        let key = record.key();
        let is_live = record.deadline().is_none_or(|when| when > now);
        let is_wanted = is_live && count.get() < wanted && (1..=KEY_BYTES_MAX).contains(&key.len());
        let is_hidden = ctx.listable.as_ref().is_some_and(|shows| !shows(key));
        if !is_wanted || is_hidden || record.kind() != Kind::String {
            return false;
        }
        let note = record.note().unwrap_or_default();
        let wants_cas = format == DumpFormat::Metadata;
        let measure = |plain: Readable<'_>| {
            plain.text_value().map(|text| {
                (text.len(), if wants_cas { cas_of(keyspace.hasher(), text, note) } else { 0 })
            })
        };
        // Only a CAS value that is derived from the string needs the disk.
        let measured = match record.cold_text_len().filter(|_| !wants_cas || note.cas != 0) {
            Some(size) => Ok(Some((size, note.cas))),
            None => record.with_plain(measure),
        };
        let Ok(Some((size, cas))) = measured.inspect_err(|reason| failure.set(Some(*reason)))
        else {
            return false;
        };
        let idle_ms = eviction_bits.idle_ms(record.eviction_bits(), keyspace.moment(now));
        let item = DumpedItem {
            key,
            expires_s: record.deadline().map(|when| when.get() / 1000),
            used_s: now.get().saturating_sub_unsigned(idle_ms) / 1000,
            cas,
            is_fetched: note.has(Note::FETCHED),
            size,
        };
        format.write(&item, &mut lines.borrow_mut());
        count.set(count.get() + 1);
        true
    };
    let next = ctx.keys.scan(cursor, STEP, visit, |_| {});
    failure.get().map_or(Ok(()), Err)?;
    ctx.reply
        .bulk(&[&next.to_le_bytes()[..], &count.get().to_le_bytes(), &lines.borrow()].concat());
    Ok(Outcome::Done)
}
