//! The part of the configuration that the data itself depends on. Who reads configuration files, and
//! how the values got here, is not known here.

use std::sync::Arc;

use larder_compression::Method;

use crate::eviction::Eviction;
use crate::expendable::Expendable;
use crate::kept::{Keeping, Kept};
use crate::keyspace::DbIndex;
use crate::record::RecordRef;
use crate::value::module::bloom;
use crate::value::{Kind, Thresholds};

/// How the 24 eviction bits of a record are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum EvictionBits {
    /// Time of the last access, in units of 128 ms (wraps after 24 days).
    #[default]
    LastAccess,
    /// Minutes of the last decrement (16 bits) and a logarithmic counter (8 bits), as Redis's LFU.
    Frequency,
    /// Three bits of uses and 21 bits of logical time, for the adaptive policy.
    Usage,
}

/// Which values copies of the data are to free off the hot path, as it is always done here: they hear of the end of
/// such a key by UNLINK, of the others by DEL (`lazyfree-lazy-*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lazily {
    /// Of keys that are due.
    pub expired: bool,
    /// Of keys that make room.
    pub evicted: bool,
    /// Of keys that a command deletes on its way.
    pub aside: bool,
}

/// How strings are compressed in memory: see [`crate::compression`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// `value-compression`
    pub method: Method,
    /// Shorter strings are not compressed.
    pub min_bytes: usize,
}

/// Data-relevant settings of one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// When collections leave their small forms.
    pub thresholds: Thresholds,
    /// Which keys go when memory is full; `None` = none.
    pub eviction: Option<Eviction>,
    /// The keys that no policy may evict (`key-groups`).
    pub kept: Option<Arc<Kept>>,
    /// The strings that a volatile policy may evict even without a deadline (`key-groups`).
    pub expendable: Option<Arc<Expendable>>,
    /// What the eviction bits mean.
    pub eviction_bits: EvictionBits,
    /// Larger grows the frequency counter more slowly (`lfu-log-factor`).
    pub lfu_log_factor: u32,
    /// Minutes after which the frequency counter loses one (`lfu-decay-time`); 0 = never.
    pub lfu_decay_minutes: u32,
    /// The longest string, in bytes (`proto-max-bulk-len`).
    pub text_max: usize,
    /// Bytes above which a sparse HyperLogLog becomes dense (`hll-sparse-max-bytes`).
    pub hll_sparse_max: usize,
    /// The defaults and limits of Bloom filters.
    pub bloom: bloom::Options,
    /// How strings are compressed; `None` = not at all.
    pub compression: Option<Compression>,
    /// How copies free what goes.
    pub lazily: Lazily,
    /// Payloads hold TTLs of hash fields in the form of Valkey 9 instead of Redis 7.4's (`rdb-field-ttl-format`).
    pub field_ttl_as_valkey: bool,
    /// Payloads are judged by what they say alone, not by their checksum (DEBUG, for tests).
    pub skip_checksums: bool,
    /// Keys of other slots may be on other nodes (`cluster-enabled`).
    pub in_cluster: bool,
}

impl Settings {
    #[inline]
    pub(crate) fn keeps(&self, db: DbIndex, record: RecordRef<'_>) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.has(db.0, record.key()))
    }

    /// The position among [`Kept::shares`] of the group whose share a record counts towards.
    #[inline]
    pub(crate) fn share_of(&self, db: DbIndex, record: RecordRef<'_>) -> Option<usize> {
        match self.kept.as_ref()?.keeping(db.0, record.key())? {
            Keeping::InShare(group) => record.deadline().map(|_| group),
            Keeping::Always => None,
        }
    }

    /// Whether memcached items need their notes to be evicted without a deadline.
    #[inline]
    pub fn evicts_items(&self) -> bool {
        self.expendable.as_ref().is_some_and(|rules| rules.has_items())
    }

    #[inline]
    pub(crate) fn is_expendable(&self, db: DbIndex, record: RecordRef<'_>) -> bool {
        self.expendable.as_ref().is_some_and(|rules| rules.has(db.0, record))
    }

    pub(crate) fn keeps_all_of(&self, db: DbIndex) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.has_all_of(db.0))
    }
}

impl Expendable {
    /// Only strings qualify, because a queue has no deadline either.
    #[inline]
    pub(crate) fn has(&self, db: u8, record: RecordRef<'_>) -> bool {
        (self.has_items() && db == 0 && record.note().is_some())
            || (self.has_groups() && self.is_in_group(db, record))
    }

    #[inline(never)]
    fn is_in_group(&self, db: u8, record: RecordRef<'_>) -> bool {
        self.has_string(db, record.key()) && record.kind() == Kind::String
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            thresholds: Thresholds::default(),
            eviction: None,
            kept: None,
            expendable: None,
            eviction_bits: EvictionBits::LastAccess,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            text_max: 512 << 20,
            hll_sparse_max: 3000,
            bloom: bloom::Options::default(),
            compression: None,
            lazily: Lazily { expired: true, evicted: true, aside: true },
            field_ttl_as_valkey: false,
            skip_checksums: false,
            in_cluster: false,
        }
    }
}
