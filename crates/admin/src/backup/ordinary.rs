//! Removes a region's settings and stamps from a snapshot. Servers leave them out of a backup by themselves, but those of
//! version 0.1 do not. It must never know servers.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::Path;

use larder_persist::rdb::{Item, Options, Reader, Writer};
use larder_regions::Settings;
use larder_store::{DbIndex, Payload, Thresholds};

/// Rewrites the file as an ordinary one if it is a region's.
pub fn strip_region(path: &Path) -> io::Result<()> {
    let draft = path.with_extension("new");
    let result = rewrite(path, &draft).map_err(io::Error::other);
    if result.is_err() {
        // It may not exist.
        let _ = fs::remove_file(&draft);
    }
    result
}

fn rewrite(path: &Path, draft: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let source = BufReader::new(File::open(path)?);
    // A region's file begins with its settings. The caller reports a file that is unreadable from the start.
    let Ok(mut reader) = Reader::new(source, &Thresholds::default()) else { return Ok(()) };
    let settings: Settings = match reader.next_item() {
        Ok(Some(Item::Aux(name, text))) if name == Settings::NOTE.as_bytes() => {
            String::from_utf8(text)?.parse()?
        }
        _ => return Ok(()),
    };
    let options = Options { version: reader.version(), ..Options::default() };
    let mut writer = Writer::new(BufWriter::new(super::create(draft)?), options)?;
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
    writer.finish()?.into_inner()?.sync_all()?;
    Ok(fs::rename(draft, path)?)
}

#[cfg(test)]
mod tests {
    use larder_base::Millis;
    use larder_store::ValueRef;

    use super::*;

    #[test]
    fn the_file_of_a_region_keeps_its_keys_and_functions_and_nothing_else() {
        let path = std::env::temp_dir().join(format!("larder-region-{}.rdb", std::process::id()));
        let mut writer = Writer::new(File::create(&path).unwrap(), Options::default()).unwrap();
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
        writer.finish().unwrap();
        strip_region(&path).unwrap();

        let bytes = fs::read(&path).unwrap();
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
        strip_region(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), bytes, "an ordinary file stays as it is");
        fs::remove_file(path).unwrap();
    }
}
