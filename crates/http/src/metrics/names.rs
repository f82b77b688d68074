//! The names of metrics in Prometheus. A rule derives most of them; a table has those that redis_exporter names otherwise.

use super::sample::{Sample, Unit, Value};

/// The server's name, and redis_exporter's without its prefix.
const ESTABLISHED: &[(&str, &str)] = &[
    ("active_defrag_hits", "defrag_hits"),
    ("active_defrag_key_hits", "defrag_key_hits"),
    ("active_defrag_key_misses", "defrag_key_misses"),
    ("active_defrag_misses", "defrag_misses"),
    ("aof_buffer_length", "aof_buffer_length"),
    ("aof_current_rewrite_time_sec", "aof_current_rewrite_duration_seconds"),
    ("aof_delayed_fsync", "aof_delayed_fsync"),
    ("aof_last_rewrite_time_sec", "aof_last_rewrite_duration_seconds"),
    ("cluster_stats_messages_received", "cluster_messages_received_total"),
    ("cluster_stats_messages_sent", "cluster_messages_sent_total"),
    ("command_calls", "commands_total"),
    ("command_failed_calls", "commands_failed_calls_total"),
    ("command_latency", "commands_latencies_usec"),
    ("command_rejected_calls", "commands_rejected_calls_total"),
    ("command_time", "commands_duration_seconds_total"),
    ("error_replies", "errors_total"),
    ("eventloop_duration_cmd_sum", "eventloop_duration_cmd_sum_usec_total"),
    ("eventloop_duration_sum", "eventloop_duration_sum_usec_total"),
    ("expired_stale_perc", "expired_stale_percentage"),
    ("expired_time_cap_reached_count", "expired_time_cap_reached_total"),
    ("instantaneous_eventloop_duration_usec", "instantaneous_eventloop_duration_usec"),
    ("io_threaded_reads_processed", "io_threaded_reads_processed"),
    ("io_threaded_writes_processed", "io_threaded_writes_processed"),
    ("lazyfreed_objects", "lazyfreed_objects"),
    ("loading", "loading_dump_file"),
    ("master_last_io_seconds_ago", "master_last_io_seconds_ago"),
    ("master_link_status", "master_link_up"),
    ("master_repl_offset", "master_repl_offset"),
    ("maxclients", "max_clients"),
    ("maxmemory", "memory_max_bytes"),
    ("mem_clients_normal", "mem_clients_normal"),
    ("mem_clients_slaves", "mem_clients_slaves"),
    ("mem_not_counted_for_evict", "mem_not_counted_for_eviction_bytes"),
    ("migrate_cached_sockets", "migrate_cached_sockets_total"),
    ("module_fork_last_cow_size", "module_fork_last_cow_size"),
    ("rdb_current_bgsave_time_sec", "rdb_current_bgsave_duration_seconds"),
    ("rdb_last_bgsave_time_sec", "rdb_last_bgsave_duration_seconds"),
    ("rdb_last_load_keys_expired", "rdb_last_load_expired_keys"),
    ("rdb_last_load_keys_loaded", "rdb_last_load_loaded_keys"),
    ("rdb_last_save_time", "rdb_last_save_timestamp_seconds"),
    ("repl_backlog_active", "repl_backlog_is_active"),
    ("repl_backlog_first_byte_offset", "repl_backlog_first_byte_offset"),
    ("repl_backlog_histlen", "repl_backlog_history_bytes"),
    ("repl_backlog_size", "replication_backlog_bytes"),
    ("replica_lag", "connected_slave_lag_seconds"),
    ("replica_offset", "connected_slave_offset_bytes"),
    ("second_repl_offset", "second_repl_offset"),
    ("slave_repl_offset", "slave_repl_offset"),
    ("sync_full", "replica_resyncs_full"),
    ("sync_partial_err", "replica_partial_resync_denied"),
    ("sync_partial_ok", "replica_partial_resync_accepted"),
    ("total_error_replies", "total_error_replies"),
    ("total_reads_processed", "total_reads_processed"),
    ("total_system_memory", "total_system_memory_bytes"),
    ("total_writes_processed", "total_writes_processed"),
    ("unexpected_error_replies", "unexpected_error_replies"),
    ("uptime_in_seconds", "uptime_in_seconds"),
    ("used_memory_vm_total", "memory_used_vm_total"),
];

/// Beginnings of the server's names, and what redis_exporter has in their place.
const PREFIXES: &[(&str, &str)] = &[("used_memory", "memory_used"), ("used_cpu", "cpu")];

/// Names that are left out, because they are labels of other metrics.
const LEFT_OUT: &[&str] = &["replica_port", "replica_state"];

/// Words of the server's names that state a unit of time, which the rule replaces.
const TIME_WORDS: &[&str] =
    &["s", "sec", "seconds", "ms", "msec", "milliseconds", "us", "usec", "microseconds"];

/// Whether a word means that something works or fails. Such a metric is 1 or 0.
pub fn is_status(name: &str) -> bool {
    name.ends_with("_status") || name == "cluster_state"
}

/// The name of a sample in Prometheus, and the factor for its value; `None` if it is left out.
pub fn of(sample: &Sample) -> Option<(String, f64)> {
    if LEFT_OUT.contains(&sample.name.as_str()) {
        return None;
    }
    let established = ESTABLISHED.iter().find(|(own, _)| *own == sample.name);
    let name = established.map_or_else(|| derived(sample), |(_, name)| (*name).to_owned());
    let factor = match sample.unit {
        _ if name.contains("_usec") => 1.0,
        Unit::Milliseconds => 1e-3,
        Unit::Microseconds => 1e-6,
        Unit::Plain | Unit::Bytes | Unit::Seconds => 1.0,
    };
    Some((format!("redis_{name}"), factor))
}

/// Follows Prometheus's conventions: base units as a suffix, and `_total` at the end of counters.
fn derived(sample: &Sample) -> String {
    let renamed = PREFIXES.iter().find_map(|(own, established)| {
        Some(format!("{established}{}", sample.name.strip_prefix(own)?))
    });
    let name = renamed.as_ref().unwrap_or(&sample.name).replace("_per_sec", "_per_second");
    let mut words: Vec<&str> = name.split(['_', '-']).collect();
    match sample.unit {
        Unit::Seconds | Unit::Milliseconds | Unit::Microseconds => {
            words.retain(|word| !TIME_WORDS.contains(word));
            words.push("seconds");
        }
        Unit::Bytes if !words.contains(&"bytes") => words.push("bytes"),
        Unit::Bytes | Unit::Plain => {}
    }
    match sample.value {
        Value::Counter(_) => {
            words.retain(|word| *word != "total");
            words.push("total");
        }
        Value::Word(_) if !is_status(&sample.name) => words.push("info"),
        // These suffixes belong to histograms.
        Value::Gauge(_) if matches!(words.last(), Some(&("count" | "sum"))) => words.push("now"),
        Value::Gauge(_) | Value::Word(_) | Value::Text(_) | Value::Histogram { .. } => {}
    }
    words.join("_")
}
