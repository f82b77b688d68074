//! All commands by name: the data commands' rows and those of the server around them, found in one look-up.

use std::sync::OnceLock;

use larder_commands::cost::Cost;
use larder_commands::rules::{Commit, Route, Special};
use larder_commands::sharing::Shared;
use larder_commands::{Access, Args, Command, Flags, Group, KeySpec, Run};

/// Places of the hash table of names, a power of two: several times the names, so that most look-ups
/// find theirs at the first place.
const PLACES: usize = 2048;

/// A command as the server runs it: a row that lives as long as the program, and is handed on as one word.
pub type Entry = &'static RegisteredCommand;

/// See [`Entry`].
pub struct RegisteredCommand {
    /// Its row.
    pub command: &'static Command,
    /// For an internal command, the public one whose rights it needs.
    pub rights_of: Option<&'static str>,
    /// The name that it is found by.
    called: &'static str,
    /// That name as one word, by which alone it is told from others; 0 if it is not short, or not of letters alone.
    word: u64,
    /// Which of the server's own commands it is, by their order; `None` for data commands.
    pub control: Option<usize>,
    /// A data command whose only key is its first argument.
    pub one_key: bool,
    /// Such a command that also never blocks and needs no other slot, so that dispatch may take its short path.
    pub is_simple: bool,
    /// EVAL, FCALL and their like, whose keys follow their number.
    pub runs_scripts: bool,
    /// What it does with its first key.
    pub access: Access,
    /// GET or CACHE.GET, which may be answered on the fast path.
    pub has_fast_path: bool,
    /// EXEC, which is judged by what it would run.
    pub is_exec: bool,
    /// Its value is a collection, which lies apart from its record.
    pub collection: bool,
    /// How its time grows.
    pub cost: Cost,
    /// Position in per-command statistics; those of its subcommands follow.
    number: usize,
}

impl RegisteredCommand {
    /// Position of the command itself in per-command statistics.
    #[inline]
    pub fn own_number(&self) -> usize {
        self.number
    }

    /// Position of a request in per-command statistics: its subcommand's, if it names one.
    #[inline]
    pub fn number(&self, args: Args<'_>) -> usize {
        if self.command.subcommands.is_empty() {
            return self.number;
        }
        self.command.subcommand(args).map_or(self.number, |(at, _)| self.number + 1 + at)
    }
}

/// Finds commands by their names.
pub struct Registry {
    entries: Vec<Entry>,
    /// Those as well that the configuration gives no name.
    all: Vec<Entry>,
    /// The same, by open addressing.
    places: Box<[Option<Entry>]>,
    numbers: usize,
    /// The reply to COMMAND in RESP2 and RESP3, once it was asked for. Many cluster clients ask whenever they start.
    pub descriptions: [OnceLock<Box<[u8]>>; 2],
    rows: OnceLock<Vec<(String, usize)>>,
    /// The commands that `rename-command` names.
    renamed: Vec<String>,
}

impl Registry {
    /// All data commands and the server's own, some under other names, or under none where that is empty (`rename-command`).
    pub fn new(
        own: impl Iterator<Item = &'static Command>,
        renamed: &[(String, String)],
    ) -> Registry {
        let mut registry = Registry {
            entries: Vec::new(),
            all: Vec::new(),
            places: vec![None; PLACES].into(),
            numbers: 0,
            rows: OnceLock::new(),
            descriptions: Default::default(),
            renamed: renamed.iter().map(|(from, _)| from.clone()).collect(),
        };
        let data = larder_commands::families().map(|command| (command, None));
        let own = own.enumerate().map(|(at, command)| (command, Some(at)));
        for (command, control) in data.chain(own) {
            registry.add_command(command, control, renamed);
        }
        // Only streams may use it, so it has no name by which a client could call it.
        let apply = &crate::regions::APPLY;
        registry.add_command(apply, None, &[(apply.name.to_owned(), String::new())]);
        registry
    }

    /// Adds a command under the name that it is to have.
    fn add_command(
        &mut self,
        command: &'static Command,
        control: Option<usize>,
        renamed: &[(String, String)],
    ) {
        let called = match called(renamed, command.name) {
            _ if self.renamed_original(command, command).is_some() => "",
            name if name == command.name => command.name,
            // Rows live as long as the program; so must the names that they are found by.
            name => &*name.to_owned().leak(),
        };
        let one_key = control.is_none() && has_one_key(command);
        let collection = matches!(
            command.group,
            Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::Geo
        );
        let number = self.numbers;
        let word =
            match called.len() <= WORD && called.bytes().all(|byte| byte.is_ascii_lowercase()) {
                true => word_of(called.as_bytes()),
                false => 0,
            };
        self.add(Box::leak(Box::new(RegisteredCommand {
            command,
            rights_of: None,
            called,
            word,
            control,
            one_key,
            is_simple: one_key && is_simple(command),
            runs_scripts: command.rules.script.is_some(),
            access: command.keys.first().map(KeySpec::access).unwrap_or_default(),
            has_fast_path: command.rules.has(Special::FastPath),
            is_exec: command.rules.commit == Commit::Transaction,
            collection,
            cost: Cost::of(command.cost, command.flags.has(Flags::FAST) || control.is_some()),
            number,
        })));
        self.numbers += 1 + command.subcommands.len();
    }

    /// The renamed command that `row` stands for, which switches `row` off. A `rename-command` line for `command`, to which the row
    /// belongs, shows that the operator knows of it, and keeps it on.
    pub fn renamed_original(&self, command: &Command, row: &Command) -> Option<&'static str> {
        let is_renamed = |name: &str| self.renamed.iter().any(|from| from == name);
        let mut originals = row.rules.stands_for.iter().filter_map(|name| name.split('|').next());
        originals.find(|name| is_renamed(name) && !is_renamed(command.name))
    }

    /// Adds an internal command, which is found by its name but not listed. It shares the rights and the statistics of the
    /// command that it stands for, and is left out if that command is renamed.
    pub fn add_internal(
        &mut self,
        command: &'static Command,
        control: Option<usize>,
        stands_for: &str,
    ) {
        let found = self.find(stands_for.as_bytes());
        let Some(public) = found.filter(|entry| entry.command.name == stands_for) else { return };
        self.add(Box::leak(Box::new(RegisteredCommand {
            command,
            rights_of: Some(public.command.name),
            called: command.name,
            word: 0,
            control,
            one_key: control.is_none() && has_one_key(command),
            access: command.keys.first().map(KeySpec::access).unwrap_or_default(),
            has_fast_path: false,
            is_simple: false,
            cost: Cost::ARGUMENTS,
            ..*public
        })));
        self.entries.pop();
    }

    /// Adds a data command that is in no family, as tests do.
    pub fn add_data(&mut self, command: &'static Command) {
        self.add_command(command, None, &[]);
    }

    fn add(&mut self, entry: Entry) {
        assert_consistent(entry.command);
        self.all.push(entry);
        if entry.called.is_empty() {
            return;
        }
        let mut at = place_of(word_of(entry.called.as_bytes()), entry.called.len());
        while self.places.get(at).is_some_and(Option::is_some) {
            at = (at + 1) % PLACES;
        }
        if let Some(place) = self.places.get_mut(at) {
            *place = Some(entry);
        }
        self.entries.push(entry);
    }

    /// The command of this name, in any case.
    #[inline(always)]
    pub fn find(&self, name: &[u8]) -> Option<Entry> {
        let word = word_of(name);
        let mut at = place_of(word, name.len());
        loop {
            // An empty place ends the search, and most places are empty.
            let entry = (*self.places.get(at)?)?;
            let same = entry.called.len() == name.len()
                && match entry.word {
                    0 => entry.called.as_bytes().eq_ignore_ascii_case(name),
                    own => own == word,
                };
            if same {
                return Some(entry);
            }
            at = (at + 1) % PLACES;
        }
    }

    /// The command that a log or a stream names: what servers record of themselves (keys that expired, say) goes by the names that
    /// commands have everywhere, whatever this one calls them.
    pub fn find_recorded(&self, name: &[u8]) -> Option<Entry> {
        let is = |entry: &&Entry| entry.command.name.as_bytes().eq_ignore_ascii_case(name);
        self.find(name).or_else(|| self.all.iter().rev().find(is).copied())
    }

    /// A command, or a subcommand by its full name (`config|get`); before it the name of its parent, if any.
    pub fn find_row(&self, name: &[u8]) -> Option<(&'static str, &'static Command)> {
        let Some(at) = name.iter().position(|byte| *byte == b'|') else {
            return Some(("", self.find(name)?.command));
        };
        let (parent, sub) = name.split_at_checked(at)?;
        let parent = self.find(parent)?.command;
        let wanted = sub.get(1..)?;
        let is = |row: &&'static Command| wanted.eq_ignore_ascii_case(row.name.as_bytes());
        Some((parent.name, parent.subcommands.iter().find(is)?))
    }

    /// All commands, in no order.
    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.entries.iter().copied()
    }

    /// The names that the commands have without `rename-command`.
    pub fn original_names(&self) -> impl Iterator<Item = &'static str> {
        self.all.iter().map(|entry| entry.command.name)
    }

    /// Positions in per-command statistics.
    pub fn numbers(&self) -> usize {
        self.numbers
    }

    /// Every command and subcommand that can run, with its full name (`config|get`) and its position in
    /// per-command statistics; by name.
    pub fn rows(&self) -> &[(String, usize)] {
        self.rows.get_or_init(|| self.sorted_rows())
    }

    fn sorted_rows(&self) -> Vec<(String, usize)> {
        let mut rows = Vec::with_capacity(self.numbers);
        for entry in &self.entries {
            rows.push((entry.command.name.to_owned(), entry.number));
            for (at, sub) in entry.command.subcommands.iter().enumerate() {
                rows.push((format!("{}|{}", entry.command.name, sub.name), entry.number + 1 + at));
            }
        }
        rows.sort();
        rows
    }
}

/// Stops the server at its start if the rules of a row contradict its keys. Such a command would write on a node that does not own
/// the key, or be refused in a region for no reason.
fn assert_consistent(command: &Command) {
    for row in std::iter::once(command).chain(command.subcommands) {
        let mut keys = row.keys.iter().filter(|spec| !spec.flags.contains("not_key")).peekable();
        // EXEC is routed by its own keys and those of its queue.
        let is_routed_by_keys = matches!(row.rules.route, Route::Owner | Route::Split(_))
            || row.rules.commit == Commit::Transaction;
        assert!(
            keys.peek().is_none() || is_routed_by_keys,
            "{} is not routed by its keys",
            row.name
        );
        let writes =
            matches!(row.run, Run::Data(_)) && keys.any(|spec| spec.access().has(Access::WRITE));
        let has_rule = !matches!(command.rules.shared, Shared::NoWrite);
        assert!(!writes || has_rule, "{} writes keys but has no rule across regions", row.name);
    }
}

/// Whether the only key of a command is its first argument.
#[inline]
fn has_one_key(command: &Command) -> bool {
    use larder_commands::{Begin, Find};
    match command.keys {
        [only] => only.begin == Begin::Index(1) && matches!(only.find, Find::Range { last: 0, .. }),
        _ => false,
    }
}

fn is_simple(command: &Command) -> bool {
    let special =
        [Flags::BLOCKING, Flags::WHOLE_KEYSPACE, Flags::LOCKS_INCREMENTALLY, Flags::MAY_REPLICATE];
    !command.rules.has(Special::LogsBadPayload)
        && command.subcommands.is_empty()
        && !special.iter().any(|flag| command.flags.has(*flag))
}

/// What a command is called after these lines, each of which goes by the names that the lines before it left.
fn called<'n>(renamed: &'n [(String, String)], name: &'n str) -> &'n str {
    renamed.iter().fold(name, |name, (from, to)| if name == from { to } else { name })
}

/// Bytes of a name that a word holds.
const WORD: usize = 8;

/// The letters of a name of up to eight bytes in lower case, or the ends of a longer one. Two names as long as each
/// other, one of them of letters alone, have the same word only if they are the same in any case.
#[inline]
fn word_of(name: &[u8]) -> u64 {
    // Of all bytes, only the upper and the lower case of a letter become that letter.
    const FOLD: u64 = 0x2020_2020_2020_2020;
    let ends = match (name.first_chunk::<4>(), name.last_chunk::<4>()) {
        (Some(first), Some(last)) => {
            u64::from(u32::from_le_bytes(*first)) | u64::from(u32::from_le_bytes(*last)) << 32
        }
        _ => match *name {
            [a, b, c] => u64::from(a) | u64::from(b) << 8 | u64::from(c) << 16,
            _ => name.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        },
    };
    ends | FOLD
}

/// Where the search for a name begins. Names are ours and few, and no attacker chooses them: length, first
/// and last bytes tell nearly all apart.
#[inline]
fn place_of(word: u64, len: usize) -> usize {
    let mixed = (word ^ len as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // The highest bits are the best mixed.
    usize::try_from(mixed >> (64 - PLACES.trailing_zeros())).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use larder_commands::rules::Rules;

    use super::*;

    fn add_set_with(rules: Rules) {
        let set = larder_commands::families().find(|row| row.name == "set").unwrap();
        let row = Box::leak(Box::new(Command { name: "other", rules, ..*set }));
        Registry::new(std::iter::empty(), &[]).add_data(row);
    }

    #[test]
    #[should_panic(expected = "other writes keys but has no rule across regions")]
    fn a_write_needs_a_rule_across_regions() {
        add_set_with(Rules::READ);
    }

    #[test]
    #[should_panic(expected = "other is not routed by its keys")]
    fn a_command_with_keys_is_routed_by_them() {
        add_set_with(Rules::REPLACE.route(Route::Entry));
    }

    #[test]
    fn every_name_is_found_in_any_case_and_nearly_at_once() {
        let registry = Registry::new(std::iter::empty(), &[]);
        let mut steps = 0;
        for entry in registry.iter() {
            let name = entry.command.name;
            for name in [name.to_owned(), name.to_uppercase()] {
                let found = registry.find(name.as_bytes()).map(|entry| entry.command.name);
                assert_eq!(found, Some(entry.command.name));
            }
            let mut at = place_of(word_of(name.as_bytes()), name.len());
            while registry.places[at].unwrap().command.name != name {
                at = (at + 1) % PLACES;
                steps += 1;
            }
        }
        assert!(steps < registry.entries.len() / 4, "{steps} extra steps");
        for stranger in ["", "g", "gets", "get\0", "config|get", &"x".repeat(500)] {
            assert!(registry.find(stranger.as_bytes()).is_none(), "{stranger}");
        }
        // Nor is any other byte taken for a letter.
        for (at, byte) in (0..3).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut name = *b"get";
            name[at] = byte;
            let known = name.eq_ignore_ascii_case(b"get") || name.eq_ignore_ascii_case(b"set");
            assert_eq!(registry.find(&name).is_some(), known, "{name:?}");
        }
    }
}
