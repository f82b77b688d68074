//! What one server says about itself at one moment, and what two such moments say together: rates, latencies, hit ratio.
//! It must never know connections or the screen.

use std::collections::{BTreeMap, HashSet};
use std::sync::LazyLock;
use std::time::Instant;

use larder_admin::{Info, Value};
use larder_server::control;

/// Commands that `larder top` sends itself, and what a replication link sends: their latency is not that of clients.
const NOT_CLIENTS: &[&str] = &[
    "auth",
    "cluster|getslotmigrations",
    "cluster|info",
    "cluster|nodes",
    "cluster|shards",
    "cluster|getkeysinslot",
    "info",
    "keystats",
    "latency|histogram",
    "memory|usage",
    "object|freq",
    "psync",
    "replconf",
    "scan",
    "select",
    "slowlog|get",
];

/// What a primary repeats to its replicas, which count it as their own. Were it shown there, a write to a primary with two
/// replicas would be three commands.
static REPEATED: LazyLock<HashSet<String>> = LazyLock::new(|| {
    let writes = control::table::table()
        .filter(|(_, command)| command.flags.names().any(|name| name == "write"));
    let others = ["multi", "exec", "publish", "spublish"].map(str::to_owned);
    writes.map(|(name, _)| name).chain(others).collect()
});

/// One moment of a server.
#[derive(Debug, Clone)]
pub struct Sample {
    /// When the reply came.
    pub at: Instant,
    /// INFO.
    pub info: Info,
    /// Clients' calls since the server's start by latency in microseconds, as bounds of the histogram's buckets. `None` if
    /// the server does not track them.
    pub latencies: Option<BTreeMap<u64, u64>>,
    /// The number of those calls by INFO commandstats, which is asked only if there are no latencies.
    pub calls: Option<u64>,
}

fn is_of_clients(name: &str, is_replica: bool) -> bool {
    !(NOT_CLIENTS.contains(&name) || is_replica && REPEATED.contains(name))
}

/// Adds up the calls of the commands that clients send, from the reply to INFO commandstats.
pub fn client_calls(reply: &Value, is_replica: bool) -> Option<u64> {
    let counts = str::from_utf8(reply.as_bytes()?).ok()?.lines().filter_map(|line| {
        let (name, figures) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        figures.split(',').next()?.parse::<u64>().ok().filter(|_| is_of_clients(name, is_replica))
    });
    Some(counts.fold(0, u64::saturating_add))
}

/// Adds up the histograms that LATENCY HISTOGRAM gives for each command that clients send. The counts in a reply are cumulative.
pub fn latencies(reply: &Value, is_replica: bool) -> Option<BTreeMap<u64, u64>> {
    // Where it tracks them at all, the INFO before this command is there.
    let commands = reply.as_array().filter(|commands| !commands.is_empty())?;
    let mut all = BTreeMap::new();
    for pair in commands.chunks_exact(2) {
        let [name, details] = pair else { continue };
        let name = String::from_utf8_lossy(name.as_bytes().unwrap_or_default()).to_lowercase();
        if !is_of_clients(&name, is_replica) {
            continue;
        }
        let buckets = details.as_array().and_then(|details| details.last()?.as_array());
        let mut before = 0;
        for bucket in buckets.unwrap_or_default().chunks_exact(2) {
            let [Some(bound), Some(count)] = [bucket.first(), bucket.get(1)]
                .map(|value| u64::try_from(value.and_then(Value::as_integer)?).ok())
            else {
                continue;
            };
            *all.entry(bound).or_insert(0) += count.saturating_sub(before);
            before = count;
        }
    }
    Some(all)
}

/// What happened between two moments; `None` where nothing can be said.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Activity {
    /// Commands a second, of clients alone if the server counts each command. Of a replica that does not, nothing is known: most
    /// are its primary's writes.
    pub commands: Option<f64>,
    /// Median latency in microseconds: the upper bound of its bucket.
    pub p50: Option<u64>,
    /// The same for the slowest hundredth.
    pub p99: Option<u64>,
    /// Share of the look-ups that found their key, 0 to 1.
    pub hits: Option<f64>,
    /// Share of the hits whose value came from the storage tier, 0 to 1.
    pub disk_hits: Option<f64>,
    /// Share of the requests without a cluster client that it has forwarded, 0 to 1.
    pub second_hops: Option<f64>,
}

impl Activity {
    /// `recent` and `last` give the rate; latency and hit ratio need more calls, and begin at `oldest`.
    pub fn between(oldest: &Sample, recent: &Sample, last: &Sample) -> Activity {
        let seconds = last.at.duration_since(recent.at).as_secs_f64();
        let calls = calls(oldest, last).unwrap_or_default();
        let ran = match self::calls(recent, last) {
            Some(calls) => Some(calls.values().sum()),
            None if last.calls.is_some() => {
                last.calls.zip(recent.calls).and_then(|(now, before)| now.checked_sub(before))
            }
            None if last.info.is_replica() => None,
            None => grown(recent, last, "total_commands_processed"),
        };
        let share = |part, rest| {
            let (part, rest) = grown(oldest, last, part).zip(grown(oldest, last, rest))?;
            (part + rest > 0).then(|| part as f64 / (part + rest) as f64)
        };
        Activity {
            disk_hits: share("storage_disk_hits", "storage_memory_hits"),
            second_hops: share("forwarded_requests", "unforwarded_requests"),
            commands: ran.filter(|_| seconds > 0.0).map(|ran: u64| ran as f64 / seconds),
            p50: percentile(&calls, 50),
            p99: percentile(&calls, 99),
            hits: share("keyspace_hits", "keyspace_misses"),
        }
    }
}

/// Clients' calls between two moments, by latency; `None` if they are not tracked, or the server has started anew.
fn calls(from: &Sample, to: &Sample) -> Option<BTreeMap<u64, u64>> {
    let (from, to) = (from.latencies.as_ref()?, to.latencies.as_ref()?);
    let since = |(bound, count): (&u64, &u64)| {
        Some((*bound, count.checked_sub(from.get(bound).copied().unwrap_or(0))?))
    };
    to.iter().map(since).collect()
}

/// How far a counter has grown; `None` if the server has started anew since, or does not have it.
fn grown(from: &Sample, to: &Sample, name: &str) -> Option<u64> {
    to.info.number(name)?.checked_sub(from.info.number(name)?)
}

fn percentile(calls: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
    let all: u64 = calls.values().sum();
    let wanted = (all * percent).div_ceil(100);
    let mut passed = 0;
    calls.iter().filter(|(_, count)| **count > 0).find_map(|(bound, count)| {
        passed += count;
        (passed >= wanted).then_some(*bound)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample(at: Instant, text: &str, latencies: Option<&[(u64, u64)]>) -> Sample {
        let latencies = latencies.map(|buckets| buckets.iter().copied().collect());
        Sample { at, info: Info::parse(text), latencies, calls: None }
    }

    #[test]
    fn two_moments_give_rates() {
        let start = Instant::now();
        let before = "total_commands_processed:100\nkeyspace_hits:10\nkeyspace_misses:10";
        let after = "total_commands_processed:310\nkeyspace_hits:100\nkeyspace_misses:20";
        let end = start + Duration::from_secs(2);
        let old = sample(start, before, Some(&[(1, 50)]));
        let new = sample(end, after, Some(&[(1, 149), (64, 51), (1024, 50)]));
        let activity = Activity::between(&old, &old, &new);
        assert_eq!(activity.commands, Some(100.0));
        assert_eq!((activity.p50, activity.p99, activity.hits), (Some(64), Some(1024), Some(0.9)));
        // The server was started anew: its counters are lower.
        let activity = Activity::between(&new, &new, &old);
        assert_eq!((activity.p50, activity.hits), (None, None));
        // Without latencies all commands count.
        let (old, new) = (sample(start, before, None), sample(end, after, None));
        let activity = Activity::between(&old, &old, &new);
        assert_eq!((activity.commands, activity.p99), (Some(105.0), None));
        // But not those of a replica: its primary's writes are among them.
        let new = sample(end, &format!("role:slave\n{after}"), None);
        assert_eq!(Activity::between(&old, &old, &new).commands, None);
    }

    #[test]
    fn histograms_are_cumulative_and_ours_do_not_count() {
        let text = |text: &str| Value::Bulk(text.into());
        let command = |name, buckets: &[i64]| {
            let buckets = Value::Array(buckets.iter().copied().map(Value::Integer).collect());
            let parts = vec![text("calls"), Value::Integer(9), text("histogram_usec"), buckets];
            [text(name), Value::Array(parts)]
        };
        let reply =
            [command("get", &[1, 5, 4, 9]), command("info", &[512, 9]), command("set", &[4, 2])];
        assert_eq!(latencies(&Value::Array(reply.concat()), false), Some([(1, 5), (4, 6)].into()));
        assert_eq!(latencies(&Value::Array(Vec::new()), false), None);
    }

    #[test]
    fn a_write_is_counted_at_the_primary_alone() {
        let text = |text: &str| Value::Bulk(text.into());
        let command = |name| {
            let buckets = Value::Array(vec![Value::Integer(1), Value::Integer(1)]);
            [text(name), Value::Array(vec![text("histogram_usec"), buckets])]
        };
        let names = ["SET", "xgroup|create", "exec", "get", "ping", "a.module's"];
        let reply = Value::Array(names.map(command).concat());
        assert_eq!(latencies(&reply, false), Some([(1, 6)].into()));
        assert_eq!(latencies(&reply, true), Some([(1, 3)].into()));
    }
}
