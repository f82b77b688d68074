//! What a command of a replication stream means for the target, by its row in the command table. It must never do I/O.

use std::collections::HashMap;

use larder_base::number;
use larder_commands::rules::{Replay, Route, Touches};
use larder_commands::{Args, Command, Flags, Group, Run};
use larder_persist::rdb::ValueClass;

use crate::signs::Sign;

/// What the rows do not say about a command in a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Special {
    /// It changes no data.
    Ignored,
    /// Its keys are copied, because its parts depend on each other in a way that its row does not tell.
    Copied,
    /// Without options, or with only a time to expire, its result does not depend on the key.
    Overwrites,
    /// It may give TTLs to the fields that follow FIELDS, or depend on them. Each field has so many arguments.
    Fields(usize),
    /// Its result depends on the field in its second argument.
    Field,
    /// It changes no consumer group, or announces that change like any other.
    Entries,
    /// Its third argument is a DUMP payload.
    Payload,
    /// A primary also sends it when a key or a field has expired.
    Removes(Sign),
}

const SPECIALS: &[(&str, Special)] = &[
    ("replconf", Special::Ignored),
    ("script", Special::Ignored),
    ("msetex", Special::Copied),
    ("json.mset", Special::Copied),
    ("set", Special::Overwrites),
    ("del", Special::Removes(Sign::KeyRemoved)),
    ("unlink", Special::Removes(Sign::KeyRemoved)),
    ("hdel", Special::Removes(Sign::FieldsRemoved)),
    ("hexpire", Special::Fields(1)),
    ("hexpireat", Special::Fields(1)),
    ("hpexpire", Special::Fields(1)),
    ("hpexpireat", Special::Fields(1)),
    ("hpersist", Special::Fields(1)),
    ("hgetex", Special::Fields(1)),
    ("hsetex", Special::Fields(2)),
    ("hincrby", Special::Field),
    ("hincrbyfloat", Special::Field),
    ("xadd", Special::Entries),
    ("xdel", Special::Entries),
    ("xtrim", Special::Entries),
    ("restore", Special::Payload),
    ("restore-asking", Special::Payload),
];

/// Frequent writes that leave their keys in existence. Any other write may remove a key, for example with its last element.
const KEEPING: &[&str] = &[
    "append", "decr", "decrby", "hincrby", "hmset", "hset", "incr", "incrby", "lpush", "mset",
    "pfadd", "psetex", "rpush", "sadd", "set", "setbit", "setex", "setnx", "xadd", "zadd",
    "zincrby",
];

/// The commands that Larder has.
#[derive(Clone)]
pub struct CommandTable(HashMap<Vec<u8>, Row>);

#[derive(Clone, Copy)]
struct Row {
    command: &'static Command,
    special: Option<Special>,
}

/// What the worker has to do for one command.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    Nothing,
    Select(u64),
    FlushDatabase,
    FlushAll,
    /// It changes keys without naming them.
    Untraceable,
    /// Only the source can name its keys.
    Unknown,
    Writes(Vec<Step<'a>>),
}

/// One command for the target, or the keys to copy in its place.
#[derive(Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// `None`: it cannot be replayed.
    pub words: Option<Vec<&'a [u8]>>,
    pub keys: Vec<KeyUse<'a>>,
    /// The fields of its hash that it depends on.
    pub fields: Vec<&'a [u8]>,
    pub may_set_field_ttl: bool,
    pub sign: Sign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse<'a> {
    pub db: u64,
    pub name: &'a [u8],
    pub is_written: bool,
    /// Whether the command's result depends on the key's value.
    pub is_input: bool,
}

impl CommandTable {
    /// Takes each command and subcommand with its name in INFO commandstats, such as `xgroup|create`.
    pub fn new(rows: impl Iterator<Item = (String, &'static Command)>) -> CommandTable {
        let special =
            |name: &str| SPECIALS.iter().find(|(it, _)| *it == name).map(|(_, special)| *special);
        CommandTable(
            rows.map(|(name, command)| {
                (name.clone().into_bytes(), Row { command, special: special(&name) })
            })
            .collect(),
        )
    }

    /// The command with this name in INFO commandstats. Modules report theirs in capitals, and the shards of a Redis cluster
    /// put an underscore before the FT commands that they send each other.
    pub(crate) fn find(&self, name: &str) -> Option<&'static Command> {
        let name = name.trim_start_matches('_').to_ascii_lowercase();
        self.0.get(name.as_bytes()).map(|row| row.command)
    }

    /// Whether the command with this name in INFO commandstats may be a write. Of the commands that Larder lacks, only those of
    /// modules count, because managed services and KeyDB run commands of their own all the time.
    pub(crate) fn may_write(&self, name: &str) -> bool {
        self.find(name).map_or(name.contains('.'), |command| command.flags.has(Flags::WRITE))
    }

    /// The same for a request.
    pub(crate) fn is_write_request(&self, words: &[Vec<u8>]) -> bool {
        let mut words = words.iter().map(|word| String::from_utf8_lossy(word));
        let Some(name) = words.next() else { return false };
        match words.next().filter(|_| self.find(&name).is_some_and(|it| !it.subcommands.is_empty()))
        {
            Some(subcommand) => self.may_write(&format!("{name}|{subcommand}")),
            None => self.may_write(&name),
        }
    }

    /// Whether the command with this name in INFO commandstats may remove a key.
    pub(crate) fn may_delete(&self, name: &str) -> bool {
        self.may_write(name) && !KEEPING.contains(&name)
    }

    /// Whether a command may change a consumer group, which neither tracking nor every keyspace event reports.
    pub(crate) fn may_change_groups(&self, name: &str) -> bool {
        self.0.get(name.as_bytes()).is_some_and(|row| {
            row.command.group == Group::Stream
                && row.command.flags.has(Flags::WRITE)
                && row.special.is_none()
        })
    }

    /// `db` is the selected database.
    pub(crate) fn effect<'a>(&self, db: u64, words: &[&'a [u8]]) -> Effect<'a> {
        let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        let Some(row) = self.0.get(&name).filter(|row| row.command.fits(words.len())) else {
            return Effect::Unknown;
        };
        match row.command.rules.replay {
            _ if row.special == Some(Special::Ignored) => Effect::Nothing,
            // The target has no clients yet that could see half of a transaction. Libraries are compared apart from the stream.
            Replay::Begin | Replay::Commit | Replay::Heartbeat | Replay::Functions => {
                Effect::Nothing
            }
            Replay::Publish | Replay::PublishToShard | Replay::Index(_) => Effect::Nothing,
            Replay::Select => words
                .get(1)
                .and_then(|db| number::parse_u64(db))
                .map_or(Effect::Untraceable, Effect::Select),
            Replay::FlushDatabase => Effect::FlushDatabase,
            Replay::FlushAll => Effect::FlushAll,
            Replay::Swap | Replay::Cluster => Effect::Untraceable,
            Replay::Handler
                if matches!(row.command.run, Run::Control)
                    && row.command.subcommands.is_empty() =>
            {
                Effect::Untraceable
            }
            Replay::Handler => row.writes(db, words),
        }
    }
}

impl Row {
    fn writes<'a>(self, db: u64, words: &[&'a [u8]]) -> Effect<'a> {
        let (args, rules) = (Args::new(words), self.command.rules);
        let overwrites = self.special == Some(Special::Overwrites)
            && (words.len() == 3 || (words.len() == 5 && args.is(3, "PXAT")));
        let sign =
            if let Some(Special::Removes(sign)) = self.special { sign } else { Sign::Written };
        let mut keys = Vec::new();
        for spec in self.command.key_specs(args) {
            let is_written = !spec.flags.starts_with("RO");
            let is_input =
                !overwrites && !spec.flags.starts_with("OW") && !spec.flags.starts_with("RM");
            spec.positions(args, |at| {
                keys.extend(words.get(at).map(|name| KeyUse { db, name, is_written, is_input }))
            });
        }
        if keys.is_empty() {
            return Effect::Unknown;
        }
        if let (Route::Split(_), Some((name, rest))) = (rules.route, words.split_first())
            && self.special != Some(Special::Copied)
        {
            let parts = rest.chunks((rest.len() / keys.len()).max(1)).zip(keys);
            return Effect::Writes(
                parts
                    .map(|(part, key)| Step {
                        sign,
                        ..Step::replayed([&[*name], part].concat(), vec![key])
                    })
                    .collect(),
            );
        }
        let other_db = match rules.touches {
            Touches::TargetDatabase => words.get(2),
            Touches::OptionalDatabase => {
                (3..words.len()).rfind(|at| args.is(*at, "DB")).and_then(|at| words.get(at + 1))
            }
            _ => None,
        };
        if let (Some(db), Some(last)) =
            (other_db.and_then(|db| number::parse_u64(db)), keys.last().copied())
        {
            keys.push(KeyUse { db, is_written: true, ..last });
        }
        // The bytes of a HyperLogLog depend on the server's options.
        let is_copied = other_db.is_some()
            || matches!(rules.touches, Touches::KeysByPatterns)
            || self.command.group == Group::HyperLogLog
            || self.special == Some(Special::Copied);
        let step = Step { words: (!is_copied).then(|| words.to_vec()), sign, ..Step::copied(keys) };
        Effect::Writes(vec![self.with_fields(step, words)])
    }

    fn with_fields<'a>(self, step: Step<'a>, words: &[&'a [u8]]) -> Step<'a> {
        match self.special {
            Some(Special::Field) => {
                Step { fields: words.get(2).into_iter().copied().collect(), ..step }
            }
            Some(Special::Fields(width)) => {
                let mut rest = words
                    .iter()
                    .skip(2)
                    .skip_while(|word| !word.eq_ignore_ascii_case(b"FIELDS"))
                    .skip(1);
                let count = rest
                    .next()
                    .and_then(|count| number::parse_u64(count))
                    .and_then(|it| usize::try_from(it).ok());
                let fields = rest.step_by(width).take(count.unwrap_or(0)).copied();
                // A command that sets fields depends on them only to keep their TTLs, or under a condition.
                let is_option = |word: &&[u8]| {
                    word.eq_ignore_ascii_case(b"KEEPTTL") || word.eq_ignore_ascii_case(b"FXX")
                };
                let depends = width == 1 || words.iter().any(is_option);
                Step {
                    fields: fields.filter(|_| depends).collect(),
                    may_set_field_ttl: true,
                    ..step
                }
            }
            Some(Special::Payload) => {
                let class = words.get(3).map(|payload| ValueClass::of(payload));
                Step { may_set_field_ttl: class == Some(ValueClass::HashWithFieldTtl), ..step }
            }
            _ => step,
        }
    }
}

impl<'a> Step<'a> {
    pub fn replayed(words: Vec<&'a [u8]>, keys: Vec<KeyUse<'a>>) -> Step<'a> {
        Step { words: Some(words), ..Step::copied(keys) }
    }

    pub fn copied(keys: Vec<KeyUse<'a>>) -> Step<'a> {
        Step {
            words: None,
            keys,
            fields: Vec::new(),
            may_set_field_ttl: false,
            sign: Sign::Written,
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn table() -> CommandTable {
        CommandTable::new(larder_commands::families().flat_map(|command| {
            let sub = |sub: &'static Command| (format!("{}|{}", command.name, sub.name), sub);
            std::iter::once((command.name.to_owned(), command))
                .chain(command.subcommands.iter().map(sub))
        }))
    }

    /// Each step as `copy` or its number of words, then its keys: `<` marks an input, and `>` a written key.
    fn steps(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let Effect::Writes(steps) = table().effect(1, &words) else { return "other".to_owned() };
        let mark = |is_set, mark| if is_set { mark } else { "" };
        let text = |step: &Step<'_>| {
            let keys = step.keys.iter().map(|key| {
                format!(
                    " {}{}{}{}",
                    mark(key.is_input, "<"),
                    mark(key.is_written, ">"),
                    key.db,
                    key.name.escape_ascii()
                )
            });
            let fields = step.fields.iter().map(|field| format!(" .{}", field.escape_ascii()));
            step.words.as_ref().map_or("copy".to_owned(), |words| words.len().to_string())
                + &keys.chain(fields).collect::<String>()
        };
        steps.iter().map(text).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_rows_tell_inputs_from_overwritten_keys() {
        for (line, expected) in [
            ("SET a 1", "3 >1a"),
            ("SET a 1 PXAT 5", "5 >1a"),
            ("SET a 1 KEEPTTL", "4 <>1a"),
            ("mset a 1 b 2", "3 >1a, 3 >1b"),
            ("DEL a b", "2 >1a, 2 >1b"),
            ("RENAME a b", "3 <>1a >1b"),
            ("SUNIONSTORE d a b", "4 >1d <1a <1b"),
            ("PEXPIREAT a 5", "3 <>1a"),
            ("XGROUP CREATE s g 0", "5 <>1s"),
            ("MOVE a 2", "copy <>1a <>2a"),
            ("COPY a b DB 3", "copy <1a >1b >3b"),
            ("SORT a BY w* STORE d", "copy <1a >1d"),
            ("JSON.MSET a $ 1 b $.c 2", "copy <>1a <>1b"),
            ("PFADD h x", "copy <>1h"),
            ("HINCRBY h f 1", "4 <>1h .f"),
            ("HPEXPIREAT h 5 FIELDS 2 f g", "7 <>1h .f .g"),
            ("HSETEX h KEEPTTL FIELDS 1 f v", "7 <>1h .f"),
            ("HSETEX h PXAT 5 FIELDS 1 f v", "8 <>1h"),
            ("TS.ADD a 1 1", "other"),
        ] {
            assert_eq!(steps(line), expected, "{line}");
        }
    }
}
