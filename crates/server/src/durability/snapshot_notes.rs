//! Reads the AUX fields at the beginning of the RDB file without loading its data.

use std::fs::File;
use std::io::BufReader;

use larder_persist::rdb::{Item, Reader};

use super::host::DurabilityHost;
use crate::config::Config;

/// The text of one field. `None` also if the file cannot be read, because such a file proves nothing.
pub(super) fn read(server: &dyn DurabilityHost, config: &Config, field: &str) -> Option<String> {
    let source = BufReader::new(File::open(&config.dbfilename).ok()?);
    let mut reader = Reader::new(source, &server.engine().settings.thresholds).ok()?;
    while let Ok(Some(Item::Aux(name, text))) = reader.next_item() {
        if name == field.as_bytes() {
            return String::from_utf8(text).ok();
        }
    }
    None
}
