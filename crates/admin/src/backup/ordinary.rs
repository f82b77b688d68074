//! Removes a region's settings and stamps from a snapshot. Servers leave them out of a backup by themselves, but those of
//! version 0.1 do not. It must never know servers.

use std::error::Error;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use larder_persist::rdb::{Item, Options, Reader, Writer};
use larder_regions::Settings;
use larder_store::{DbIndex, Payload, Thresholds};

use super::files::BUFFER_BYTES;

/// Enough for the first item of a region's snapshot, which holds its settings.
const HEAD_BYTES: u64 = 1 << 20;

/// Copies a snapshot, and makes it an ordinary one if it is a region's.
pub fn copy(mut source: impl Read, sink: &mut impl Write) -> io::Result<()> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    // The caller reports a snapshot that is unreadable from the start.
    let first = Reader::new(&*head, &Thresholds::default()).ok().map(|mut it| it.next_item());
    let is_region =
        matches!(first, Some(Ok(Some(Item::Aux(name, _)))) if name == Settings::NOTE.as_bytes());
    let mut source = BufReader::with_capacity(BUFFER_BYTES, head.chain(source));
    if is_region {
        rewrite(&mut source, sink).map_err(io::Error::other)
    } else {
        io::copy(&mut source, sink).map(drop)
    }
}

fn rewrite(source: impl BufRead, sink: impl Write) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut reader = Reader::new(source, &Thresholds::default())?;
    let Some(Item::Aux(_, text)) = reader.next_item()? else { return Err("no settings".into()) };
    let settings: Settings = String::from_utf8(text)?.parse()?;
    let options = Options { version: reader.version(), ..Options::default() };
    let mut writer = Writer::new(BufWriter::new(sink), options)?;
    writer.aux(Settings::BACKUP_NOTE.as_bytes(), settings.origin().to_string().as_bytes())?;
    let shadow = u64::from(DbIndex::SHADOW.0);
    while let Some(item) = reader.next_item()? {
        match item {
            // No replica may continue from the file's position, because the stream builds on the stamps.
            Item::Aux(name, _)
                if name == Settings::MARKS_NOTE.as_bytes() || name.starts_with(b"repl-") => {}
            Item::Aux(name, text) => writer.aux(&name, &text)?,
            Item::Function(source) => writer.function(&source)?,
            Item::Select(db) if db != shadow => writer.select(db)?,
            Item::Entry(entry) if entry.db != shadow => {
                entry.note.map(|note| writer.note(note)).transpose()?;
                let value = Payload::Boxed(entry.value.as_ref());
                writer.entry(&entry.key, entry.deadline, entry.eviction, &value)?;
            }
            _ => {}
        }
    }
    Ok(writer.finish()?.flush()?)
}

#[cfg(test)]
mod tests {
    use larder_base::Millis;
    use larder_store::ValueRef;

    use super::*;

    #[test]
    fn the_file_of_a_region_keeps_its_keys_and_functions_and_nothing_else() {
        let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
        let settings = b"larder-regions 1\nself eu\nregion eu 0 1 h:1\nshared *\n";
        writer.aux(Settings::NOTE.as_bytes(), settings).unwrap();
        for name in [Settings::MARKS_NOTE, "redis-ver", "repl-id"] {
            writer.aux(name.as_bytes(), b"text").unwrap();
        }
        writer.function(b"code").unwrap();
        for db in [0, 255, 3] {
            writer.select(db).unwrap();
            let text = std::sync::Arc::new(b"value".to_vec());
            let value = Payload::Boxed(ValueRef::Text(&text));
            writer.entry(b"key", Some(Millis(7)), None, &value).unwrap();
        }
        let mut bytes = Vec::new();
        copy(&*writer.finish().unwrap(), &mut bytes).unwrap();

        let mut reader = Reader::new(&bytes[..], &Thresholds::default()).unwrap();
        let items = std::iter::from_fn(|| reader.next_item().unwrap());
        let shown = items.filter_map(|item| match item {
            Item::Aux(text, _) | Item::Function(text) => String::from_utf8(text).ok(),
            Item::Select(db) => Some(format!("select {db}")),
            Item::Entry(entry) => Some(format!("key until {}", entry.deadline?.0)),
            _ => None,
        });
        assert_eq!(
            shown.collect::<Vec<_>>().join(", "),
            "larder-unstamped, redis-ver, code, select 0, key until 7, select 3, key until 7"
        );
        let mut again = Vec::new();
        copy(&*bytes, &mut again).unwrap();
        assert_eq!(again, bytes, "an ordinary file stays as it is");
    }
}
