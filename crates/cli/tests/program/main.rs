//! Tests of the real `larder` program, one module per topic. They form one test program, because linking one
//! program per topic takes longer than running the tests.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test stops where it is surprised"
)]

mod address_forms;
mod addresses;
mod apply;
mod backup;
mod backup_series;
mod beside;
mod bloom;
mod cache_races;
mod cache_waits;
mod chart;
mod cli;
mod cli_scripts;
mod cluster;
mod cluster_scripts;
mod complete_copies;
mod complete_files;
mod defragmentation;
mod differing_nodes;
mod ending;
mod evictions;
mod failover;
mod first_steps;
mod forwarding;
mod freed_memory;
mod full_cache;
mod harness;
mod held_settings;
mod histories;
mod http;
mod import;
mod in_sync;
mod init;
mod invalidation;
mod io_uring;
mod json;
mod key_groups;
mod key_prefixes;
mod large_values;
mod long_requests;
mod long_work;
mod manual;
mod many_cores;
mod memcached;
mod memcached_copies;
mod memcached_deployed;
mod metrics;
mod migrate;
mod mixed;
#[cfg(debug_assertions)]
mod module_types;
mod no_loss;
mod no_loss_restarts;
mod operating;
mod operating_advice;
mod operating_refusals;
mod order;
mod other_servers;
mod outputs;
mod persistence;
mod pipelines;
mod ports;
mod primary_crash;
mod promises;
mod redis_8_writes;
mod redis_cli;
mod reference;
mod regions;
mod released;
mod removals;
mod renewals;
mod replicas;
mod replies;
mod request_paths;
mod restarts;
mod restored_settings;
mod script_memory;
mod scripts;
mod search;
mod securing;
mod settings_guards;
mod settings_recovery;
mod shards;
mod shared_settings;
mod sick_nodes;
mod slot_failures;
mod small_replicas;
mod snapshot_memory;
mod startup;
mod status_page;
mod storage;
mod storage_faults;
mod storage_pressure;
mod storage_together;
mod storage_tools;
mod streams;
mod tls;
mod tls_links;
mod tls_names;
mod tls_openssl;
mod top;
mod up;
mod upkeep;
mod user_limits;
mod users;
mod value_compression;
mod whole_slots;
mod workers;
mod working_memory;
