//! The reply to SLOWLOG GET, as `larder top` and the status page show it. It must never know connections.

use larder_protocol::response::Value;

use crate::replies::items;

/// The commands with which those tools watch a node. On a busy machine, they would crowd out the commands of applications.
const MONITORING: [&str; 4] = ["info", "keystats", "latency", "slowlog"];

/// One slow command.
pub struct Entry<'r> {
    /// The Unix time of its run.
    pub time_s: i64,
    /// Its duration.
    pub micros: i64,
    /// The command and its arguments, which the server has shortened.
    pub words: Vec<&'r [u8]>,
    /// The address of its client.
    pub client: &'r [u8],
    /// The name of its client.
    pub client_name: &'r [u8],
    /// With GROUPED: the number of equal commands, of which this one is the worst. Otherwise 1.
    pub count: i64,
    /// The Unix time of the newest of them.
    pub last_s: i64,
}

/// The entries of a reply, the newest first, without the commands of monitoring tools.
pub fn entries(reply: &Value) -> impl Iterator<Item = Entry<'_>> {
    items(reply).iter().filter_map(|entry| {
        let [_, time, micros, words, client, client_name, rest @ ..] = items(entry) else {
            return None;
        };
        let (count, last) = match rest {
            [Value::Integer(count), last] => (*count, last),
            _ => (1, time),
        };
        let words: Vec<&[u8]> = items(words).iter().filter_map(Value::as_bytes).collect();
        let name = words.first()?;
        if MONITORING.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
            return None;
        }
        Some(Entry {
            time_s: time.as_integer()?,
            micros: micros.as_integer()?,
            words,
            client: client.as_bytes()?,
            client_name: client_name.as_bytes()?,
            count,
            last_s: last.as_integer()?,
        })
    })
}
