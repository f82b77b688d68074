//! The metrics of INFO that are about memory: one row each.

use std::sync::atomic::Ordering;

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Bytes, Milliseconds, Number, Percentage, Ratio};
use crate::observe::metric::Value::{self, Count, Decimal, Percent, Signed, Size, Word};
use crate::observe::snapshot::{Snapshot, percent, ratio};

const fn of(count: usize) -> Value {
    Count(count as u64)
}

fn difference(a: usize, b: usize) -> Value {
    let signed = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
    Signed(signed(a) - signed(b))
}

fn function_bytes(s: &Snapshot<'_>) -> usize {
    s.server.node.functions.read(|all| all.libraries().map(|library| library.source().len()).sum())
}

fn code_bytes(s: &Snapshot<'_>) -> usize {
    s.server.node.scripts.known.statistics().source_bytes + function_bytes(s)
}

fn script_interpreters(s: &Snapshot<'_>) -> usize {
    s.server.node.scripts.interpreter_bytes.scripts.load(Ordering::Relaxed)
}

fn function_interpreters(s: &Snapshot<'_>) -> usize {
    s.server.node.scripts.interpreter_bytes.functions.load(Ordering::Relaxed)
}

/// Where memory is.
pub const MEMORY: &[Metric] = &[
    Metric::gauge("used_memory", Bytes, "Bytes allocated.", |s| of(s.memory.used)),
    Metric::text("used_memory_human", "used_memory, formatted for people.", |s| {
        Value::size(s.memory.used)
    }),
    Metric::gauge("used_memory_rss", Bytes, "Bytes in physical memory.", |s| {
        of(s.process().resident)
    }),
    Metric::text("used_memory_rss_human", "used_memory_rss, formatted for people.", |s| {
        Value::size(s.process().resident)
    }),
    Metric::gauge("used_memory_peak", Bytes, "The highest value of used_memory.", |s| {
        of(s.memory.peak)
    }),
    Metric::text("used_memory_peak_human", "used_memory_peak, formatted for people.", |s| {
        Value::size(s.memory.peak)
    }),
    Metric::gauge(
        "used_memory_peak_perc",
        Percentage,
        "used_memory as a share of used_memory_peak.",
        |s| Percent(percent(s.memory.used, s.memory.peak)),
    ),
    Metric::gauge(
        "used_memory_overhead",
        Bytes,
        "Bytes that are not data: those of start-up, tables, connections, the backlog and other working memory.",
        |s| of(s.memory.overhead),
    ),
    Metric::gauge(
        "used_memory_startup",
        Bytes,
        "Bytes allocated when the server had just started.",
        |s| of(s.memory.startup),
    ),
    Metric::gauge("used_memory_dataset", Bytes, "Bytes that are data.", |s| of(s.memory.dataset())),
    Metric::gauge(
        "used_memory_dataset_perc",
        Percentage,
        "The share of data in the memory allocated since the start.",
        |s| Percent(s.memory.dataset_percent()),
    ),
    Metric::gauge(
        "allocator_allocated",
        Bytes,
        "Bytes handed out, as the allocator counts.",
        |s| of(s.process().allocator.allocated),
    ),
    Metric::gauge(
        "allocator_active",
        Bytes,
        "Bytes in the allocator's pages that are in use.",
        |s| of(s.process().allocator.active),
    ),
    Metric::gauge("allocator_resident", Bytes, "Bytes of the allocator in physical memory.", |s| {
        of(s.process().allocator.resident)
    }),
    Metric::gauge(
        "allocator_muzzy",
        Bytes,
        "Bytes in unused pages that the system may reclaim.",
        |s| of(s.process().allocator.muzzy),
    ),
    Metric::gauge("total_system_memory", Bytes, "Memory of the machine.", |s| {
        of(s.process().machine)
    }),
    Metric::text("total_system_memory_human", "total_system_memory, formatted for people.", |s| {
        Value::size(s.process().machine)
    }),
    Metric::gauge(
        "usable_system_memory",
        Bytes,
        "Memory of the machine, or the lower limit of the container. A percentage in maxmemory refers to it.",
        |s| of(s.process().usable),
    ),
    Metric::gauge(
        "used_memory_lua",
        Bytes,
        "Bytes of used_memory that interpreters keep for scripts.",
        |s| of(script_interpreters(s)),
    ),
    Metric::gauge(
        "used_memory_vm_eval",
        Bytes,
        "Bytes of used_memory that interpreters keep for scripts.",
        |s| of(script_interpreters(s)),
    ),
    Metric::text("used_memory_lua_human", "used_memory_lua, formatted for people.", |s| {
        Value::size(script_interpreters(s))
    }),
    Metric::gauge("used_memory_scripts_eval", Bytes, "Bytes of scripts that clients sent.", |s| {
        of(s.server.node.scripts.known.statistics().source_bytes)
    }),
    Metric::gauge("number_of_cached_scripts", Number, "Scripts that clients sent.", |s| {
        of(s.server.node.scripts.known.statistics().scripts)
    }),
    Metric::gauge("number_of_functions", Number, "Functions in libraries.", |s| {
        of(s.server.node.functions.read(larder_script::Functions::counts).1)
    }),
    Metric::gauge("number_of_libraries", Number, "Libraries of functions.", |s| {
        of(s.server.node.functions.read(larder_script::Functions::counts).0)
    }),
    Metric::gauge(
        "used_memory_vm_functions",
        Bytes,
        "Bytes of used_memory that interpreters keep for functions.",
        |s| of(function_interpreters(s)),
    ),
    Metric::gauge("used_memory_vm_total", Bytes, "Bytes that interpreters keep in all.", |s| {
        of(script_interpreters(s) + function_interpreters(s))
    }),
    Metric::text(
        "used_memory_vm_total_human",
        "used_memory_vm_total, formatted for people.",
        |s| Value::size(script_interpreters(s) + function_interpreters(s)),
    ),
    Metric::gauge("used_memory_functions", Bytes, "Bytes of functions.", |s| of(function_bytes(s))),
    Metric::gauge("used_memory_scripts", Bytes, "Bytes of scripts and functions.", |s| {
        of(code_bytes(s))
    }),
    Metric::text("used_memory_scripts_human", "used_memory_scripts, formatted for people.", |s| {
        Value::size(code_bytes(s))
    }),
    Metric::gauge("maxmemory", Bytes, "The memory limit; 0 if there is none.", |s| {
        Count(s.options.maxmemory)
    }),
    Metric::text("maxmemory_human", "maxmemory, formatted for people.", |s| {
        Size(s.options.maxmemory)
    }),
    Metric::text("maxmemory_policy", "The eviction policy.", |s| {
        Word(s.options.maxmemory_policy.name())
    }),
    Metric::gauge(
        "allocator_frag_ratio",
        Ratio,
        "allocator_active divided by allocator_allocated.",
        |s| Decimal(ratio(s.process().allocator.active, s.process().allocator.allocated), 2),
    ),
    Metric::gauge(
        "allocator_frag_bytes",
        Bytes,
        "allocator_active minus allocator_allocated.",
        |s| difference(s.process().allocator.active, s.process().allocator.allocated),
    ),
    Metric::gauge(
        "allocator_rss_ratio",
        Ratio,
        "Physical memory of the allocator, by pages that hold something.",
        |s| Decimal(ratio(s.process().allocator.resident, s.process().allocator.active), 2),
    ),
    Metric::gauge(
        "allocator_rss_bytes",
        Bytes,
        "allocator_resident minus allocator_active.",
        |s| difference(s.process().allocator.resident, s.process().allocator.active),
    ),
    Metric::gauge(
        "rss_overhead_ratio",
        Ratio,
        "used_memory_rss divided by allocator_resident.",
        |s| Decimal(ratio(s.process().resident, s.process().allocator.resident), 2),
    ),
    Metric::gauge("rss_overhead_bytes", Bytes, "used_memory_rss minus allocator_resident.", |s| {
        difference(s.process().resident, s.process().allocator.resident)
    }),
    Metric::gauge(
        "mem_fragmentation_ratio",
        Ratio,
        "used_memory_rss divided by used_memory.",
        |s| Decimal(ratio(s.process().resident, s.memory.used), 2),
    ),
    Metric::gauge("mem_fragmentation_bytes", Bytes, "used_memory_rss minus used_memory.", |s| {
        difference(s.process().resident, s.memory.used)
    }),
    Metric::gauge(
        "mem_not_counted_for_evict",
        Bytes,
        "Bytes of working memory that maxmemory does not count.",
        |s| of(s.memory.uncounted),
    ),
    Metric::gauge(
        "snapshot_memory_limit",
        Bytes,
        "The most memory that snapshots and a lagging AOF may add; 0 means no limit.",
        |s| of(s.server.node.budget.limit.load(Ordering::Relaxed)),
    ),
    Metric::gauge(
        "snapshot_memory",
        Bytes,
        "Bytes that count against snapshot-memory-limit.",
        |s| of(s.server.node.budget_used()),
    ),
    Metric::gauge(
        "snapshot_memory_peak",
        Bytes,
        "The most bytes that have counted against snapshot-memory-limit.",
        |s| of(s.server.node.budget.peak.load(Ordering::Relaxed)),
    ),
    Metric::counter(
        "snapshot_write_wait_time",
        Milliseconds,
        "Time for which writes have waited because of snapshot-memory-limit.",
        |s| Count(u64::try_from(s.server.node.budget.waited().as_millis()).unwrap_or(u64::MAX)),
    ),
    Metric::counter(
        "snapshot_transfers_dropped",
        Number,
        "Full syncs, backups and slot moves that were dropped because of snapshot-memory-limit.",
        |s| Count(s.server.node.budget.dropped.load(Ordering::Relaxed)),
    ),
    Metric::gauge("mem_replication_backlog", Bytes, "Bytes of history kept for replicas.", |s| {
        of(s.memory.backlog)
    }),
    Metric::gauge(
        "mem_total_replication_buffers",
        Bytes,
        "Bytes of the backlog and of the data that lagging replicas still need.",
        |s| of(s.memory.backlog + s.memory.for_replicas),
    ),
    Metric::gauge(
        "mem_clients_slaves",
        Bytes,
        "Bytes that are kept only for lagging replicas.",
        |s| of(s.memory.for_replicas),
    ),
    Metric::gauge("mem_clients_normal", Bytes, "Bytes of client connections.", |s| {
        of(s.clients.bytes)
    }),
    Metric::gauge("mem_cluster_links", Bytes, "Bytes of the links of the cluster bus.", |s| {
        of(s.server.cluster.link_bytes())
    }),
    Metric::gauge("mem_aof_buffer", Bytes, "Bytes that wait to be written to the AOF.", |s| {
        Count(super::persistence::unwritten(s))
    }),
    Metric::text("mem_allocator", "The allocator.", |s| Word(s.server.node.memory.allocator)),
    Metric::gauge(
        "mem_overhead_db_hashtable_rehashing",
        Bytes,
        "Bytes of tables that are being replaced; ours grow in place.",
        |_| Count(0),
    ),
    Metric::gauge(
        "active_defrag_running",
        Number,
        "The percentage of a core that defragmentation may use now; 0 while it rests.",
        |s| of(s.server.node.defragmentation.effort.load(Ordering::Relaxed)),
    ),
    Metric::gauge("lazyfree_pending_objects", Number, "Values that wait to be freed.", |s| {
        of(s.server.node.background.waiting())
    }),
    Metric::counter("lazyfreed_objects", Number, "Values freed in the background.", |s| {
        Count(s.server.node.background.freed())
    }),
];
