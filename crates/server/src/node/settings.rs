//! The part of the configuration that the store reads.

use std::sync::Arc;

use larder_base::hash::KeyHasher;
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_store::compression::Method;
use larder_store::eviction::Eviction;
use larder_store::expendable::Expendable;
use larder_store::kept::Kept;
use larder_store::settings::{Compression, EvictionBits, Lazily};
use larder_store::value::{HASH_PACKED_BYTES, SHARDED_ENTRIES};
use larder_store::{Settings, Thresholds};

use super::evictions::eviction_of;
use crate::config::{Config, EvictionPolicy, FieldTtlFormat, ValueCompression};

/// Shorter strings gain too little from compression.
const COMPRESSION_BYTES_MIN: usize = 128;

/// The part of the configuration that the data depends on.
pub(crate) fn settings_of(config: &Config, hasher: KeyHasher) -> Settings {
    let eviction = eviction_of(config.maxmemory_policy, config.maxmemory_samples);
    // What is longer could not be read back from a file.
    let longest = usize::try_from(TEXT_BYTES_MAX).unwrap_or(usize::MAX);
    let rules = config.key_groups.rules();
    let keeps_known = config.keep_sessions_and_jobs
        && config.maxmemory_policy == EvictionPolicy::VolatileAdaptive;
    let evicts_items = config.memcached_evict_items && eviction.is_some_and(|it| it.volatile_only);
    Settings {
        thresholds: Thresholds {
            hash_entries: config.hash_max_listpack_entries,
            hash_value: config.hash_max_listpack_value,
            hash_packed_bytes: HASH_PACKED_BYTES,
            sharded_entries: SHARDED_ENTRIES,
            set_intset: config.set_max_intset_entries,
            set_entries: config.set_max_listpack_entries,
            set_value: config.set_max_listpack_value,
            zset_entries: config.zset_max_listpack_entries,
            zset_value: config.zset_max_listpack_value,
            list_size: config.list_max_listpack_size,
            stream_bytes: config.stream_node_max_bytes,
            stream_entries: config.stream_node_max_entries,
            stream_retention: larder_store::value::stream::Retention {
                seconds: config.stream_idmp_duration,
                messages: config.stream_idmp_maxsize,
            },
            hasher,
        },
        eviction,
        kept: Kept::new(&rules, keeps_known).map(Arc::new),
        expendable: Expendable::new(&rules, evicts_items).map(Arc::new),
        eviction_bits: eviction.map_or(EvictionBits::LastAccess, Eviction::bits),
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_minutes: config.lfu_decay_time,
        text_max: config.proto_max_bulk_len.min(longest),
        hll_sparse_max: config.hll_sparse_max_bytes,
        bloom: larder_store::value::module::bloom::Options {
            error: config.bf_error_rate,
            capacity: config.bf_initial_size,
            expansion: config.bf_expansion_factor,
            bytes_max: config.bf_memory_limit,
            memory_max: config.maxmemory,
        },
        compression: match config.value_compression {
            ValueCompression::No => None,
            ValueCompression::Zstd => Some(Method::Zstd),
            ValueCompression::Lz4 => Some(Method::Lz4),
        }
        .map(|method| Compression { method, min_bytes: COMPRESSION_BYTES_MIN }),
        lazily: Lazily {
            expired: config.lazyfree_lazy_expire,
            evicted: config.lazyfree_lazy_eviction,
            aside: config.lazyfree_lazy_server_del,
        },
        field_ttl_as_valkey: config.rdb_field_ttl_format == FieldTtlFormat::Valkey,
        skip_checksums: false,
        in_cluster: config.cluster_enabled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_may_be_longer_than_a_file_can_tell() {
        let text_max = |set: &[u8]| {
            let (config, _) = Config::default().set(&[(b"proto-max-bulk-len", set)]).unwrap();
            settings_of(&config, KeyHasher::new(1, 2)).text_max
        };
        assert_eq!((text_max(b"1gb"), text_max(b"6gb")), (1 << 30, 1 << 31));
    }
}
