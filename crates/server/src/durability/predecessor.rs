//! Remembers which other server wrote the data files that Larder took over, so that it can start on them again. It must never
//! give up data for that: what the old format cannot hold is written in a newer one, with a warning.

use std::sync::{Once, OnceLock};

use larder_persist::rdb::Version;

use crate::config::REDIS_VERSION;
use crate::system::log::warning;

/// Carries the format over restarts, because a file without field TTLs is written in a version that both products read.
const NOTE: &str = "larder-predecessor";

#[derive(Debug)]
pub(super) struct Predecessor {
    format: OnceLock<Format>,
    warned: Once,
}

#[derive(Clone, Copy, Debug)]
struct Format {
    /// Before version 9, Valkey used the RDB versions of Redis.
    is_valkey: bool,
    version: Version,
}

impl Predecessor {
    pub fn new() -> Predecessor {
        Predecessor { format: OnceLock::new(), warned: Once::new() }
    }

    /// Learns the format from a file of the data folder. `note` looks up its AUX fields.
    pub fn learn<'a>(
        &self,
        version: Version,
        is_aof_base: bool,
        note: impl Fn(&str) -> Option<&'a [u8]>,
    ) {
        let Some(format) = Format::of(version, &note) else { return };
        let is_takeover = self.format.set(format).is_ok() && note(NOTE).is_none();
        // The AOF gets such commands long before a rewrite could notice them.
        if is_takeover && is_aof_base && !format.version.has_field_deadlines() {
            warning(&format!(
                "The {} that wrote this AOF can load it again only while clients use no command that it lacks, such as HEXPIRE",
                format.product()
            ));
        }
    }

    pub fn is_valkey(&self) -> bool {
        self.format.get().is_some_and(|format| format.is_valkey)
    }

    /// The name and text of the note for the next file.
    pub fn note(&self) -> Option<(&'static str, String)> {
        self.format.get().map(|it| (NOTE, format!("{} {}", it.product(), it.version.number())))
    }

    /// Warns of the first file that the old server cannot read.
    pub fn check(&self, written: Version) {
        let Some(format) = self.format.get().filter(|it| !it.reads(written)) else { return };
        let cause = if format.version.number() < Version::DEFAULT.number() {
            "Larder saves no version before that of Redis 7.0, so the way back needs that release or a later one"
        } else if format.version.has_field_deadlines() {
            "Hash fields have TTLs. Before going back, set rdb-field-ttl-format to auto and save again"
        } else {
            "Hash fields have TTLs, which need Redis 7.4 or Valkey 9 with any rdb-field-ttl-format. Before going back, remove them and save twice"
        };
        self.warned.call_once(|| {
            warning(&format!(
                "The {} that used this folder cannot start on it any more: it wrote RDB version {}, and the new file has version {}. {cause}",
                format.product(),
                format.version.number(),
                written.number()
            ));
        });
    }
}

impl Format {
    /// `None` if the folder has always been Larder's.
    fn of<'a>(version: Version, note: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Format> {
        if let Some(note) = note(NOTE) {
            let (product, number) = str::from_utf8(note).ok()?.split_once(' ')?;
            let version = Version::from_number(number.parse().ok()?)?;
            return Some(Format { is_valkey: product == "Valkey", version });
        }
        let is_valkey = matches!(version, Version::Valkey(_)) || note("valkey-ver").is_some();
        // The release of Redis that Larder announces reads the default format anyway.
        let is_foreign = note("redis-ver") != Some(REDIS_VERSION.as_bytes());
        (is_valkey || is_foreign).then_some(Format { is_valkey, version })
    }

    fn product(self) -> &'static str {
        if self.is_valkey { "Valkey" } else { "Redis" }
    }

    fn reads(self, written: Version) -> bool {
        written.number() <= self.version.number()
            && !(self.is_valkey && written == Version::REDIS_FIELD_TTL)
    }
}
