//! INFO as a lone server gives it. Several clients switch to cluster mode, or refuse to write, because of these fields.

use std::collections::BTreeMap;
use std::fmt::Write;

use larder_protocol::{Reply, Version};

use crate::frame::string;

const KEYSPACE: &str = "# Keyspace\r\n";

/// The text of a node's INFO without its part in the cluster.
pub fn as_lone_server(text: &str) -> String {
    const OF_REPLICA: [&str; 6] =
        ["master_host:", "master_port:", "master_link_", "master_last_", "master_sync_", "slave_r"];
    let line = |line| match line {
        "redis_mode:cluster\r\n" => "redis_mode:standalone\r\n",
        "server_mode:cluster\r\n" => "server_mode:standalone\r\n",
        "cluster_enabled:1\r\n" => "cluster_enabled:0\r\n",
        "role:slave\r\n" => "role:master\r\n",
        line if OF_REPLICA.iter().any(|prefix| str::starts_with(line, prefix)) => "",
        line => line,
    };
    text.split_inclusive('\n').map(line).collect()
}

/// Whether a whole reply of INFO has the keyspace section.
pub fn has_keyspace(reply: &[u8]) -> bool {
    text_of(reply).is_some_and(|text| text.contains(KEYSPACE))
}

fn text_of(reply: &[u8]) -> Option<&str> {
    std::str::from_utf8(string(reply)?).ok()
}

/// Replaces the keyspace section of the reply `own` with the sum of those in `replies`.
pub(crate) fn with_keyspace(own: &[u8], replies: &[&[u8]], version: Version) -> Vec<u8> {
    let Some((before, rest)) = text_of(own).and_then(|text| text.split_once(KEYSPACE)) else {
        return own.to_vec();
    };
    let mut databases: BTreeMap<u32, Vec<(&str, u128)>> = BTreeMap::new();
    for line in replies.iter().filter_map(|reply| text_of(reply)).flat_map(str::lines) {
        if let Some((number, fields)) =
            line.strip_prefix("db").and_then(|rest| rest.split_once(':'))
            && let Ok(number) = number.parse()
        {
            add_fields(databases.entry(number).or_default(), fields);
        }
    }
    let mut text = [before, KEYSPACE].concat();
    for (number, sums) in databases {
        let expires = value_of(&sums, "expires").max(1);
        let field = |(name, sum): &(&str, u128)| {
            format!("{name}={}", if *name == "avg_ttl" { sum / expires } else { *sum })
        };
        let fields: Vec<String> = sums.iter().map(field).collect();
        // Writing to a string does not fail.
        let _ = write!(text, "db{number}:{}\r\n", fields.join(","));
    }
    text.extend(rest.split_inclusive('\n').skip_while(|line| line.starts_with("db")));
    let mut out = Vec::new();
    Reply::new(&mut out, version).verbatim(text.as_bytes());
    out
}

/// Adds `keys=1,expires=0,...` to the sums. The average TTL is weighted by the keys that expire.
fn add_fields<'t>(sums: &mut Vec<(&'t str, u128)>, fields: &'t str) {
    let parse = |field: &'t str| {
        let (name, value) = field.split_once('=')?;
        Some((name, u128::from(value.parse::<u64>().ok()?)))
    };
    let fields: Vec<_> = fields.split(',').filter_map(parse).collect();
    for (name, value) in fields.iter().copied() {
        let value = if name == "avg_ttl" { value * value_of(&fields, "expires") } else { value };
        match sums.iter_mut().find(|(other, _)| *other == name) {
            Some((_, sum)) => *sum = sum.saturating_add(value),
            None => sums.push((name, value)),
        }
    }
}

fn value_of(fields: &[(&str, u128)], wanted: &str) -> u128 {
    fields.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, value)| *value)
}
