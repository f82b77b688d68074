//! Checks the target for the types, commands and options that the source uses. It must never pass over a check in silence, or show
//! the value of an option that may be a secret.

use std::collections::{BTreeMap, BTreeSet};

use larder_admin::concerns::differ;
use larder_admin::{Value, replies};
use larder_base::modules;
use larder_config::{RawConfig, Support, options};
use larder_store::value::module;

use crate::advice::{self, COMPARED};
use crate::plan::Lacks;
use crate::replay::CommandTable;
use crate::side::{self, Shape, Shard, Side};
use crate::stop::Result;

pub const FIELD_TTLS: &str = "hash with field TTLs";
/// For each type, a command that only servers with that type have.
const TYPE_COMMANDS: [(&str, &str); 10] = [
    (FIELD_TTLS, "hpexpireat"),
    (modules::JSON, "json.get"),
    (modules::REDIS_BLOOM, "bf.scandump"),
    (modules::VALKEY_BLOOM, "bf.load"),
    ("MBbloomCF", "cf.add"),
    ("CMSk-TYPE", "cms.query"),
    ("TopK-TYPE", "topk.add"),
    ("TDIS-TYPE", "tdigest.add"),
    ("TSDB-TYPE", "ts.add"),
    ("vectorset", "vadd"),
];
/// Imports and replicas run these, so they say nothing about the application.
const TOOL_COMMANDS: [&str; 8] = [
    "acl|dryrun",
    "client|import-guard",
    "client|no-touch",
    "ft._definitions",
    "ft._list",
    "hpexpiretime",
    "psync",
    "replconf",
];

/// The options of one node.
struct Settings {
    values: BTreeMap<String, String>,
    /// Otherwise only those are known that INFO shows.
    is_complete: bool,
}

/// Adds to `lacks`, and leaves only those of its types that the target is known to lack.
pub fn check(
    (source, source_shape): (&mut Side, &Shape),
    (target, target_shape): (&mut Side, &Shape),
    table: &CommandTable,
    lacks: &mut Lacks,
) -> Result<()> {
    let (mut served, mut used) = (BTreeSet::new(), Vec::new());
    for shard in &source_shape.shards {
        let statistics = source.statistics(shard)?;
        let mut calls =
            statistics.figures("cmdstat_", "calls").filter(|(_, it)| *it > 0).peekable();
        if calls.peek().is_none() {
            lacks.skip("the commands that the source has served");
        }
        served.extend(calls.map(|(name, _)| name.to_lowercase()));
        used.push(Settings::of(source, shard)?);
    }
    served.retain(|name| !TOOL_COMMANDS.contains(&name.as_str()));
    let types = std::mem::take(&mut lacks.types);
    for shard in &target_shape.shards {
        let is_larder = side::is_larder(&shard.info);
        for (name, key) in &types {
            let is_held = match TYPE_COMMANDS.iter().find(|(it, _)| it == name) {
                _ if is_larder => {
                    Some(name == FIELD_TTLS || module::TYPES.iter().any(|it| it.name == name))
                }
                Some((_, command)) => missing(target, shard, &[command])?.map(|it| it.is_empty()),
                None => None,
            };
            match is_held {
                Some(true) => {}
                Some(false) => drop(lacks.types.insert(name.clone(), key.clone())),
                None => lacks.skip(&format!("the type {name}")),
            }
        }
        let names: Vec<&str> = served.iter().map(String::as_str).collect();
        let absent = match is_larder {
            true => Some(names.into_iter().filter(|it| table.find(it).is_none()).collect()),
            false => missing(target, shard, &names)?,
        };
        match absent {
            Some(names) => {
                lacks.commands.extend(names.iter().map(|it| it.replace('|', " ").to_uppercase()))
            }
            None => lacks.skip("the target's commands"),
        }
        let held = Settings::of(target, shard)?;
        used.iter().for_each(|used| used.compare(&held, is_larder, lacks));
    }
    Ok(())
}

/// Those of the commands that a node does not list. `None` if it lists none at all.
fn missing<'a>(side: &mut Side, shard: &Shard, names: &[&'a str]) -> Result<Option<Vec<&'a str>>> {
    let question = [&["COMMAND", "INFO", "get"], names].concat();
    let reply = side.connection(shard)?.pipeline(&[question])?.pop().unwrap_or(Value::Null);
    let is_absent = |row: &Value| replies::items(row).is_empty();
    Ok(match replies::items(&reply) {
        [get, rows @ ..] if !is_absent(get) && rows.len() == names.len() => Some(
            names.iter().zip(rows).filter(|(_, row)| is_absent(row)).map(|(it, _)| *it).collect(),
        ),
        _ => None,
    })
}

impl Settings {
    fn of(side: &mut Side, shard: &Shard) -> Result<Settings> {
        let reply = side
            .connection(shard)?
            .pipeline(&[vec!["CONFIG", "GET", "*"]])?
            .pop()
            .unwrap_or(Value::Null);
        let pairs = replies::items(&reply).as_chunks::<2>().0.iter();
        let mut values: BTreeMap<_, _> =
            pairs.map(|[name, value]| (replies::lossy(name), replies::lossy(value))).collect();
        let is_complete = COMPARED.iter().all(|name| values.contains_key(*name));
        let policy = shard.info.text("maxmemory_policy");
        if !policy.is_empty() {
            values.insert("maxmemory-policy".to_owned(), policy.to_owned());
        }
        Ok(Settings { values, is_complete })
    }

    fn compare(&self, target: &Settings, is_larder: bool, lacks: &mut Lacks) {
        if !self.is_complete {
            lacks.skip("the source's options");
        }
        if !target.is_complete {
            lacks.skip("the target's options");
        }
        for (name, value) in &self.values {
            let held = target.values.get(name);
            let is_lacking = match is_larder {
                true => is_refused(name, value),
                false => held.is_none() && target.is_complete && is_set(name, value),
            };
            lacks.options.extend(is_lacking.then(|| name.clone()));
        }
        lacks.differences.extend(advice::warnings(&self.values, &target.values));
    }
}

/// Whether an option has another value than Larder's default.
fn is_set(name: &str, value: &str) -> bool {
    options::find(name).is_some_and(|(_, row, _)| differ(name, value, row.default))
}

fn is_refused(name: &str, value: &str) -> bool {
    let is_missing_feature =
        options::find(name).is_some_and(|(_, row, _)| matches!(row.support, Support::Later(_)));
    is_missing_feature
        && !value.is_empty()
        && RawConfig::from_arguments(&[format!("--{name}"), value.to_owned()])
            .and_then(|raw| raw.parse())
            .is_err()
}
