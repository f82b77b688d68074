//! Reads the statistics of a memcached, so that it can be watched like any other server. It must never read an item.

use larder_admin::operation::Failure;
use larder_admin::{Connection, Info};

use crate::stop::Result;
use crate::wire::Wire;

const STATISTICS_MAX: usize = 1000;
/// The statistics that count changes of items.
const WRITES: [&str; 6] =
    ["cmd_set", "cmd_touch", "delete_hits", "incr_hits", "decr_hits", "total_items"];

pub fn ask(wire: &mut Wire, request: &str) -> Result<Vec<u8>> {
    wire.connection.write(format!("{request}\r\n").as_bytes())?;
    Ok(wire.line()?.0.to_vec())
}

/// The server's statistics, under the names that INFO has for them.
pub fn info(connection: Connection) -> Result<Info> {
    let (address, mut wire) = (connection.address().clone(), Wire::new(connection));
    if ask(&mut wire, "mn")? != b"MN" {
        let problem = format!("{} does not answer the meta commands of memcached 1.6.", address);
        return Err(Failure::new(problem)
            .advise("Name a memcached of version 1.6 or later that needs no login.")
            .into());
    }
    let (mut line, mut lines) = (ask(&mut wire, "stats")?, Vec::new());
    while let Some(statistic) = line.strip_prefix(b"STAT ").filter(|_| lines.len() < STATISTICS_MAX)
    {
        lines.push(String::from_utf8_lossy(statistic).replacen(' ', ":", 1));
        line = wire.line()?.0.to_vec();
    }
    let stats = Info::parse(&lines.join("\n"));
    let count = |name: &str| stats.number(name).unwrap_or(0);
    let fields = [
        format!("memcached_version:{}", stats.text("version")),
        format!("run_id:{}/{}", address, count("pid")),
        format!("process_id:{}", count("pid")),
        format!("uptime_in_seconds:{}", count("uptime")),
        format!(
            "used_memory_dataset:{}",
            count("bytes").saturating_add(count("extstore_bytes_used"))
        ),
        format!("evicted_keys:{}", count("evictions")),
        format!("db0:keys={}", count("curr_items")),
        format!("cmdstat_flushall:calls={}", count("cmd_flush")),
        format!("cmdstat_set:calls={}", WRITES.map(count).into_iter().fold(0, u64::wrapping_add)),
    ];
    Ok(Info::parse(&fields.join("\n")))
}
