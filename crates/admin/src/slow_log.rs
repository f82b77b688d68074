//! The reply to SLOWLOG GET, as `larder top` and the status page show it. It must never know connections.

use larder_protocol::response::Value;

use crate::observers;
use crate::replies::items;

/// The commands that an operator may send among those that are no [request](observers::is_request), and that can be slow.
const OF_OPERATORS: [&str; 5] =
    ["acl load", "acl setuser", "config rewrite", "config set", "cluster getkeysinslot"];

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

/// The entries of a reply, the newest first, without the commands of monitoring tools and of other nodes. On a busy machine,
/// those would crowd out the commands of applications.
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
        if !is_listed(&words) || observers::is_named(client_name.as_bytes()?) {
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

fn is_listed(words: &[&[u8]]) -> bool {
    let word = |at: usize| words.get(at).map(|it| String::from_utf8_lossy(it).to_lowercase());
    let (name, subcommand) = (word(0).unwrap_or_default(), word(1).unwrap_or_default());
    // PING is slow only if its thread was interrupted, and replicas send it.
    observers::is_request(&name) && name != "ping"
        || OF_OPERATORS.contains(&format!("{name} {subcommand}").as_str())
}
