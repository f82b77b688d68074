//! One set of rights: commands, keys, channels and databases. A user has one of its own, and any number of further ones in
//! parentheses, each of which may allow a request by itself.

use larder_base::glob;

use crate::absent::is_known_elsewhere;
use crate::catalog::{Catalog, CommandId, CommandSet, category};
use crate::error::{PATTERN_BYTES_MAX, RuleError};

/// The only rule that may name an argument of a subcommand; Redis has none. Spring Session does not start unless it can read this option.
const READ_KEYSPACE_EVENTS: &[u8] = b"config|get|notify-keyspace-events";

/// Rules about commands are kept as they were given, less those that a later one of the same name replaces: so they mean the
/// same to a server with more commands, or with other members in a category.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandRule {
    allows: bool,
    target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    Category(usize),
    /// With its subcommands, if it has any.
    Command(CommandId),
    /// The command with this first argument alone.
    Argument(CommandId, Vec<u8>),
    /// A command, subcommand or `@category` that only other servers have.
    Absent(String),
}

/// Keys that may be used, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: Vec<u8>,
}

/// What a new set of rights begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// It allows every channel (`acl-pubsub-default allchannels`).
    pub all_channels: bool,
}

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    commands: CommandSet,
    /// Those among `commands` that no rule names, and that stand for a command which is not allowed.
    withheld: CommandSet,
    /// Every command, those of later versions included.
    all_commands: bool,
    /// The rules begin at `+@all`, not at `-@all`.
    from_all: bool,
    rules: Vec<CommandRule>,
    /// The first arguments that are allowed for commands which are not.
    arguments: Vec<(CommandId, Vec<u8>)>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
    /// `None` = all.
    databases: Option<Vec<u32>>,
}

impl Selector {
    /// One that allows nothing; except, if `all_channels`, every channel.
    pub(crate) fn new(catalog: &Catalog, all_channels: bool) -> Selector {
        Selector {
            commands: catalog.set(false),
            withheld: catalog.set(false),
            all_commands: false,
            from_all: false,
            rules: Vec::new(),
            arguments: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
            databases: None,
        }
    }

    /// Whether it allows everything.
    pub(crate) fn is_unlimited(&self) -> bool {
        self.all_commands && self.all_keys && self.all_channels && self.databases.is_none()
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// If the rule is none, or names what is not there; then nothing has changed.
    pub(crate) fn apply(&mut self, catalog: &Catalog, rule: &[u8]) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => self.reset_keys(true),
            b"resetkeys" => self.reset_keys(false),
            b"allchannels" | b"&*" => self.reset_channels(true),
            b"resetchannels" => self.reset_channels(false),
            b"allcommands" | b"+@all" => self.reset_commands(catalog, true),
            b"nocommands" | b"-@all" => self.reset_commands(catalog, false),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(Vec::new()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Some(databases(list)?),
            [b'~' | b'%', ..] => self.add_key_pattern(rule)?,
            [b'&', ..] => self.add_channel(rule.get(1..).unwrap_or_default())?,
            [sign @ (b'+' | b'-'), ..] => {
                self.add_command_rule(catalog, *sign == b'+', rule.get(1..).unwrap_or_default())?;
            }
            _ => return Err(RuleError::Syntax),
        }
        self.withhold_equivalents(catalog);
        Ok(())
    }

    fn withhold_equivalents(&mut self, catalog: &Catalog) {
        for own in catalog.equivalents() {
            let is_named = |id| {
                self.rules.contains(&CommandRule { allows: true, target: Target::Command(id) })
            };
            let is_allowed = is_named(own.command)
                || own.parent.is_some_and(is_named)
                || own.stands_for.iter().all(|id| self.commands.has(*id));
            self.withheld.set(own.command, !is_allowed);
        }
    }

    fn reset_keys(&mut self, all: bool) {
        self.all_keys = all;
        self.keys.clear();
    }

    fn reset_channels(&mut self, all: bool) {
        self.all_channels = all;
        self.channels.clear();
    }

    fn reset_commands(&mut self, catalog: &Catalog, all: bool) {
        self.commands = catalog.set(all);
        self.all_commands = all;
        self.from_all = all;
        self.rules.clear();
        self.arguments.clear();
    }

    fn add_key_pattern(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        }
        let (reads, writes, pattern) = match rule {
            [b'~', pattern @ ..] => (true, true, pattern),
            // Redis takes `%R` without a `~` for the empty pattern, and so may files that it wrote.
            [_, rest @ ..] => {
                let end = rest.iter().position(|byte| *byte == b'~').unwrap_or(rest.len());
                let (kinds, pattern) = rest.split_at_checked(end).ok_or(RuleError::Syntax)?;
                let (reads, writes) = match kinds.to_ascii_uppercase().as_slice() {
                    b"R" => (true, false),
                    b"W" => (false, true),
                    b"RW" | b"WR" => (true, true),
                    _ => return Err(RuleError::Syntax),
                };
                (reads, writes, pattern.get(1..).unwrap_or_default())
            }
            [] => return Err(RuleError::Syntax),
        };
        check_pattern(pattern)?;
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                known.reads |= reads;
                known.writes |= writes;
            }
            None => self.keys.push(KeyPattern { reads, writes, pattern: pattern.to_vec() }),
        }
        Ok(())
    }

    fn add_channel(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AfterAllChannels);
        }
        check_pattern(pattern)?;
        if !self.channels.iter().any(|known| known == pattern) {
            self.channels.push(pattern.to_vec());
        }
        Ok(())
    }

    fn add_command_rule(
        &mut self,
        catalog: &Catalog,
        allows: bool,
        name: &[u8],
    ) -> Result<(), RuleError> {
        if let Some(category) = name.strip_prefix(b"@").and_then(category) {
            self.set_category(catalog, allows, category);
            return Ok(());
        }
        if let Some(id) = catalog.find(name) {
            self.set_command(catalog, allows, id);
            return Ok(());
        }
        let lower = String::from_utf8_lossy(name).to_ascii_lowercase();
        if is_known_elsewhere(&lower) {
            self.forget_absent(&lower);
            self.note(allows, Target::Absent(lower));
            return Ok(());
        }
        let (id, argument) =
            allows.then(|| split_argument(catalog, name)).ok_or(RuleError::Unknown)??;
        if !self.allows_argument(id, argument) {
            self.arguments.push((id, argument.to_vec()));
        }
        self.note(allows, Target::Argument(id, argument.to_ascii_lowercase()));
        Ok(())
    }

    fn set_category(&mut self, catalog: &Catalog, allows: bool, category: usize) {
        let Some(members) = catalog.set_of(category) else { return };
        self.note(allows, Target::Category(category));
        self.arguments.retain(|(id, _)| !members.has(*id));
        self.commands.set_all(members, allows);
        self.all_commands &= allows;
    }

    fn set_command(&mut self, catalog: &Catalog, allows: bool, id: CommandId) {
        let subcommands = catalog.subcommands(id);
        self.rules.retain(|rule| match &rule.target {
            Target::Category(_) | Target::Absent(_) => true,
            Target::Command(other) | Target::Argument(other, _) => {
                *other != id && !subcommands.contains(other)
            }
        });
        self.forget_absent(catalog.name(id));
        self.note(allows, Target::Command(id));
        self.arguments.retain(|(other, _)| *other != id && !subcommands.contains(other));
        for each in std::iter::once(&id).chain(subcommands) {
            self.commands.set(*each, allows);
        }
        self.all_commands &= allows;
    }

    /// Appends a rule, in place of an earlier one about the same target.
    fn note(&mut self, allows: bool, target: Target) {
        self.rules.retain(|rule| rule.target != target);
        self.rules.push(CommandRule { allows, target });
    }

    /// Drops the rules about what is absent and has this name, or is a subcommand of it.
    fn forget_absent(&mut self, name: &str) {
        self.rules.retain(|rule| {
            let Target::Absent(absent) = &rule.target else { return true };
            !absent.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
    }

    /// Whether the command may run, whatever its arguments.
    #[inline]
    pub(crate) fn allows_command(&self, id: CommandId) -> bool {
        self.all_commands || (self.commands.has(id) && !self.withheld.has(id))
    }

    /// Whether the command may run with this first argument.
    pub(crate) fn allows_argument(&self, id: CommandId, argument: &[u8]) -> bool {
        self.arguments
            .iter()
            .any(|(of, allowed)| *of == id && allowed.eq_ignore_ascii_case(argument))
    }

    /// Whether a rule names the command with this first argument, which is in lower case. A wider rule does not count.
    pub fn names_argument(&self, id: CommandId, argument: &[u8]) -> bool {
        let names = |target: &Target| matches!(target, Target::Argument(of, it) if *of == id && it == argument);
        self.rules.iter().any(|rule| names(&rule.target))
    }

    /// Whether a key may be used so. As in Redis, one pattern must allow all of it.
    pub(crate) fn allows_key(&self, key: &[u8], reads: bool, writes: bool) -> bool {
        let allows = |name: &[u8]| {
            self.keys.iter().any(|known| {
                (known.reads || !reads)
                    && (known.writes || !writes)
                    && glob::matches(&known.pattern, name)
            })
        };
        self.all_keys || allows(key) || Self::name_in_cache(key).is_some_and(|name| allows(&name))
    }

    /// The caching libraries keep the stamp of the tag `SCOPE:NAME` in the key `SCOPE\0tag:NAME`. The right to a tag includes its
    /// stamp, or a user with `~SCOPE:*` could invalidate only some of the tag's entries. Likewise, the right to a cache includes its
    /// write-behind queue, whose keys begin with `NAME\0writes{`.
    #[cold]
    fn name_in_cache(key: &[u8]) -> Option<Vec<u8>> {
        let (scope, rest) = key.split_at_checked(key.iter().position(|byte| *byte == 0)?)?;
        let queue = || rest.strip_prefix(b"\0").filter(|it| it.starts_with(b"writes{"));
        Some([scope, b":", rest.strip_prefix(b"\0tag:").or_else(queue)?].concat())
    }

    /// Whether one pattern allows writing every key that begins with `prefix`.
    pub(crate) fn writes_prefix(&self, prefix: &[u8]) -> bool {
        self.covers_prefix(prefix, true)
    }

    /// Whether every key with this prefix may be written, or else read.
    pub(crate) fn covers_prefix(&self, prefix: &[u8], is_write: bool) -> bool {
        let covers = |pattern: &[u8]| {
            // The longer keys show that the last `*` is neither escaped nor within brackets.
            let fits = |tail: &[u8]| glob::matches(pattern, &[prefix, tail].concat());
            pattern == b"*" || pattern.ends_with(b"*") && fits(b"") && fits(b"\0") && fits(b"*")
        };
        self.all_keys
            || self.keys.iter().any(|known| {
                (if is_write { known.writes } else { known.reads }) && covers(&known.pattern)
            })
    }

    /// Whether every key may be read.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.reads && known.pattern == b"*")
    }

    /// Whether a channel may be used; a pattern only if it is allowed to the letter, since what it matches is endless.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |known: &Vec<u8>| match is_pattern {
            true => known == name,
            false => glob::matches(known, name),
        };
        self.all_channels || self.channels.iter().any(fits)
    }

    /// Whether a database may be used.
    pub(crate) fn allows_database(&self, number: u32) -> bool {
        self.databases.as_ref().is_none_or(|allowed| allowed.contains(&number))
    }

    /// The rules about commands, in the form of ACL GETUSER.
    pub fn describe_commands(&self, catalog: &Catalog) -> Vec<u8> {
        let mut text = if self.from_all { b"+@all".to_vec() } else { b"-@all".to_vec() };
        for rule in &self.rules {
            text.extend_from_slice(if rule.allows { b" +" } else { b" -" });
            match &rule.target {
                Target::Category(at) => {
                    text.push(b'@');
                    text.extend_from_slice(crate::CATEGORIES.get(*at).unwrap_or(&"").as_bytes());
                }
                Target::Command(id) => text.extend_from_slice(catalog.name(*id).as_bytes()),
                Target::Absent(name) => text.extend_from_slice(name.as_bytes()),
                Target::Argument(id, argument) => {
                    text.extend_from_slice(catalog.name(*id).as_bytes());
                    text.push(b'|');
                    text.extend_from_slice(argument);
                }
            }
        }
        text
    }

    /// The key patterns, in the form of ACL GETUSER.
    pub fn describe_keys(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let each = |known: &KeyPattern| {
            let head: &[u8] = match (known.reads, known.writes) {
                (true, false) => b"%R~",
                (false, true) => b"%W~",
                _ => b"~",
            };
            [head, &known.pattern].concat()
        };
        self.keys.iter().map(each).collect::<Vec<_>>().join(&b' ')
    }

    /// The channel patterns, in the form of ACL GETUSER.
    pub fn describe_channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let each = |known: &Vec<u8>| [b"&", known.as_slice()].concat();
        self.channels.iter().map(each).collect::<Vec<_>>().join(&b' ')
    }

    /// The databases in the form of ACL GETUSER; `None` if there is no limit.
    pub fn describe_databases(&self) -> Option<String> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(u32::to_string).collect();
        Some(if numbers.is_empty() { String::new() } else { format!("db={}", numbers.join(",")) })
    }

    /// All of it, as a line of ACL LIST has it.
    pub(crate) fn describe(&self, catalog: &Catalog) -> Vec<u8> {
        let mut parts = Vec::new();
        let keys = self.describe_keys();
        if self.all_keys || !self.keys.is_empty() {
            parts.push(keys);
        }
        if !self.all_channels {
            parts.push(b"resetchannels".to_vec());
        }
        if self.all_channels || !self.channels.is_empty() {
            parts.push(self.describe_channels());
        }
        if let Some(databases) = self.describe_databases() {
            let none = databases.is_empty();
            parts.push(if none { b"resetdbs".to_vec() } else { databases.into_bytes() });
        }
        parts.push(self.describe_commands(catalog));
        parts.join(&b' ')
    }
}

/// The command and the argument of a rule such as `+select|0`.
fn split_argument<'n>(
    catalog: &Catalog,
    name: &'n [u8],
) -> Result<(CommandId, &'n [u8]), RuleError> {
    let split = |from: usize| {
        let bar = from + name.get(from..)?.iter().position(|byte| *byte == b'|')?;
        Some((name.get(..bar)?, name.get(bar + 1..)?))
    };
    let (command, argument) = split(0).ok_or(RuleError::Unknown)?;
    let id = catalog.find(command).ok_or(RuleError::Unknown)?;
    if let Some((subcommand, argument)) = split(command.len() + 1) {
        let id = catalog.find(subcommand).ok_or(RuleError::Unknown)?;
        return match name.eq_ignore_ascii_case(READ_KEYSPACE_EVENTS) {
            true => Ok((id, argument)),
            false => Err(RuleError::ArgumentOfSubcommand),
        };
    }
    if !catalog.subcommands(id).is_empty() {
        return Err(RuleError::Unknown);
    }
    // With a blank in it, the rule would be read back from a file as several rules, or as another user.
    if argument.is_empty() || has_blank(argument) {
        return Err(RuleError::Syntax);
    }
    Ok((id, argument))
}

/// Each command of the user is compared with it.
fn check_pattern(pattern: &[u8]) -> Result<(), RuleError> {
    match pattern.len() {
        ..=PATTERN_BYTES_MAX if has_blank(pattern) => Err(RuleError::Syntax),
        ..=PATTERN_BYTES_MAX => Ok(()),
        _ => Err(RuleError::LongPattern),
    }
}

/// A pattern ends at a blank where users are listed, and at a zero byte in other servers.
pub(crate) fn has_blank(text: &[u8]) -> bool {
    text.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

/// `0,1,2`: sorted, each once.
fn databases(list: &[u8]) -> Result<Vec<u32>, RuleError> {
    let mut numbers = Vec::new();
    for word in list.split(|byte| *byte == b',') {
        let digits = word.strip_prefix(b"-").unwrap_or(word);
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return Err(RuleError::Syntax);
        }
        let number = str::from_utf8(word).ok().and_then(|word| word.parse::<u32>().ok());
        let in_range = number.filter(|number| i32::try_from(*number).is_ok());
        numbers.push(in_range.ok_or(RuleError::DatabaseRange)?);
    }
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}
