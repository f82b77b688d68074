//! The forms of an address that all subcommands take: `HOST:PORT`, `-h HOST -p PORT`, or a URL. The arguments are rewritten
//! before clap reads them, so a subcommand only declares an argument named `address`, and its `Login` receives the login of a
//! URL. This module must never know what a subcommand does with the address.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};
use larder_admin::Address;
use larder_admin::regions::NamedRegion;
use larder_base::sort::CompactSort;

use crate::endpoint::DEFAULT_PORT;
pub use crate::endpoint::Endpoint;
use crate::profile::Profile;
use crate::{complain, login, up};

/// The hidden flag that tells `larder cli` that the user has named no node.
const WHOLE_CLUSTER: &str = "--whole-cluster";
/// The names of the argument that `-h` and `-p` stand for.
const ADDRESS_IDS: [&str; 2] = ["address", "addresses"];
/// Ignoring the database of a URL would make these subcommands overwrite more than the user expects.
const OVERWRITE_ALL_DATABASES: [&str; 1] = ["restore"];
/// These subcommands act on the very node that they are given, so no other may be chosen for them, unless `--from` names it.
const NEED_NAMED_NODE: [&str; 2] = ["failover", "keep"];

/// Declares `-h` and `-p` for each subcommand that takes an address, for help and completions.
pub fn with_host_and_port(command: Command) -> Command {
    let command = command.mut_subcommands(with_host_and_port);
    if address_of(&command).is_none() {
        return command;
    }
    let option = |name| Arg::new(name).long(name).help_heading("Address");
    command.disable_help_flag(true).args([
        option("host")
            .short('h')
            .value_name("HOST")
            .help("The host, in place of ADDRESS [default: 127.0.0.1]"),
        option("port")
            .short('p')
            .value_name("PORT")
            .help("The port, in place of ADDRESS [default: 6379]"),
        Arg::new("help").long("help").action(ArgAction::Help).help("Print help").help_heading(None),
    ])
}

fn address_of(command: &Command) -> Option<&Arg> {
    command.get_arguments().find(|arg| ADDRESS_IDS.contains(&arg.get_id().as_str()))
}

fn takes_an_address(command: &Command) -> bool {
    address_of(command).is_some() || command.get_subcommands().any(takes_an_address)
}

fn has_type<T: 'static>(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<T>()
}

/// Rewrites the arguments of a subcommand so that each address is `HOST:PORT`, and hides the URLs from `ps`.
///
/// # Errors
/// An address is malformed, or the arguments name it in ways that contradict each other.
pub fn normalize(subcommand: &Command, words: Vec<OsString>) -> Result<Vec<OsString>, String> {
    if !takes_an_address(subcommand) {
        return Ok(words);
    }
    // Only a built command knows its global options, and which options take a value.
    let mut subcommand = subcommand.clone();
    subcommand.build();
    let mut line = Line::split(&subcommand, words);
    line.take_default_address()?;
    line.insert_host_and_port()?;
    if line.takes_rules() {
        line.move_rules_to_end();
    }
    line.finish()
}

/// One argument of the command line.
enum Word<'c> {
    /// A subcommand, an option's name, or something that clap will refuse.
    Other(OsString),
    /// The value of an option, after `prefix` if both are one word.
    Value {
        option: &'c Arg,
        prefix: String,
        text: OsString,
    },
    Positional(OsString),
}

/// The arguments of a subcommand, with `-h` and `-p` taken out.
struct Line<'c> {
    /// The innermost subcommand that the words name.
    command: &'c Command,
    words: Vec<Word<'c>>,
    /// The number of words up to and including the name of `command`.
    start: usize,
    host: Option<String>,
    port: Option<String>,
}

/// A word that begins with a dash, split into an option that takes a value and what follows its name.
struct Named<'w> {
    name: &'w str,
    joined: Option<&'w str>,
}

impl<'c> Line<'c> {
    fn split(command: &'c Command, words: Vec<OsString>) -> Line<'c> {
        let mut line = Line { command, words: Vec::new(), start: 0, host: None, port: None };
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next() {
            let text = word.to_string_lossy().into_owned();
            let is_value = |next: &OsString| {
                !next.as_encoded_bytes().starts_with(b"-")
                    && line.command.find_subcommand(next).is_none()
            };
            if text == "--" {
                line.words.push(Word::Other(word));
                line.words.extend(words.by_ref().map(Word::Positional));
            } else if text == "-h" && !words.peek().is_some_and(is_value) {
                line.words.push(Word::Other("--help".into()));
            } else if let Some(inner) = line.command.find_subcommand(&word) {
                line.words.push(Word::Other(word));
                (line.command, line.start) = (inner, line.words.len());
            } else if line.is_rule(&text) {
                line.words.push(Word::Positional(word));
            } else if text.starts_with('-') && text.len() > 1 {
                line.push_option(word, &text, &mut words);
            } else if let Some(option) = line.address_option().filter(|_| line.is_address(&text)) {
                let prefix = format!("--{}=", option.get_long().unwrap_or_default());
                line.words.push(Word::Value { option, prefix, text: word });
            } else {
                line.words.push(Word::Positional(word));
                if line.positional(line.positionals() - 1).is_some_and(Arg::is_trailing_var_arg_set)
                {
                    line.words.extend(words.by_ref().map(Word::Positional));
                }
            }
        }
        line
    }

    fn push_option(
        &mut self,
        word: OsString,
        text: &str,
        rest: &mut impl Iterator<Item = OsString>,
    ) {
        let Some(Named { name, joined }) = self.named(text) else {
            return self.words.push(Word::Other(word));
        };
        let mut value = || joined.map(OsString::from).or_else(|| rest.next());
        let prefix = text.strip_suffix(joined.unwrap_or_default()).unwrap_or_default();
        let place = match name {
            "h" | "host" => Some(&mut self.host),
            "p" | "port" => Some(&mut self.port),
            _ => None,
        };
        if let Some(place) = place {
            *place = Some(value().unwrap_or_default().to_string_lossy().into_owned());
            // Flags may share the word, as in `-cp 7000`.
            let flags = prefix.trim_end_matches('=').strip_suffix(name).unwrap_or_default();
            self.words.extend((!matches!(flags, "-" | "--")).then(|| Word::Other(flags.into())));
            return;
        }
        match (self.option(name), joined) {
            (Some(option), None) => {
                self.words.push(Word::Other(word));
                let prefix = String::new();
                self.words.extend(value().map(|text| Word::Value { option, prefix, text }));
            }
            (Some(option), Some(text)) if word.to_str().is_some() => {
                self.words.push(Word::Value { option, prefix: prefix.into(), text: text.into() });
            }
            _ => self.words.push(Word::Other(word)),
        }
    }

    /// The option in a word that takes a value, if there is one.
    fn named<'w>(&self, text: &'w str) -> Option<Named<'w>> {
        let takes_value =
            |name| matches!(name, "h" | "host" | "p" | "port") || self.option(name).is_some();
        if let Some(long) = text.strip_prefix("--") {
            let (name, joined) = long.split_once('=').map_or((long, None), |(a, b)| (a, Some(b)));
            return (name.len() > 1 && takes_value(name)).then_some(Named { name, joined });
        }
        for (at, letter) in text.char_indices().skip(1) {
            let (name, rest) = text.get(at..)?.split_at(letter.len_utf8());
            if takes_value(name) {
                let joined = (!rest.is_empty()).then(|| rest.strip_prefix('=').unwrap_or(rest));
                return Some(Named { name, joined });
            }
            let is_flag = |arg: &Arg| {
                arg.get_short() == Some(letter)
                    || arg.get_all_short_aliases().is_some_and(|all| all.contains(&letter))
            };
            self.command.get_arguments().find(|arg| is_flag(arg))?;
        }
        None
    }

    /// The option with this long or short name, if it takes a value.
    fn option(&self, name: &str) -> Option<&'c Arg> {
        self.command.get_arguments().filter(|arg| arg.get_action().takes_values()).find(|arg| {
            arg.get_long() == Some(name)
                || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
                || arg.get_short().is_some_and(|short| name.chars().eq([short]))
        })
    }

    /// Whether the last argument is a list of words such as the ACL rule `-flushall`, with options between and after them.
    fn takes_rules(&self) -> bool {
        self.command.get_positionals().any(|arg| arg.get_id() == "rules")
    }

    /// A short option stands alone among rules, so any longer word with one dash is a rule.
    fn is_rule(&self, text: &str) -> bool {
        let is_dashed = text.len() > 2 && text.starts_with('-') && !text.starts_with("--");
        is_dashed && self.takes_rules() && self.positionals() > 0
    }

    /// Clap takes a word with a dash for an argument only after `--`, so the options go first.
    fn move_rules_to_end(&mut self) {
        self.words.retain(|word| !matches!(word, Word::Other(text) if text == "--"));
        self.words.push(Word::Other("--".into()));
        self.words.compact_sort_by_key(|word| matches!(word, Word::Positional(_)));
    }

    /// The address of a subcommand such as `cli`, whose positional arguments are something else.
    fn address_option(&self) -> Option<&'c Arg> {
        address_of(self.command).filter(|arg| !arg.is_positional())
    }

    /// Whether the first word of a command for the server is an address instead. A renamed command may look like `HOST:PORT`.
    fn is_address(&self, word: &str) -> bool {
        let is_named = self.host.is_some() || self.port.is_some() || self.has_address_option();
        word.contains("://") || (!is_named && word.parse::<Address>().is_ok())
    }

    fn has_address_option(&self) -> bool {
        let is_address = |option| Some(option) == self.address_option();
        self.words.iter().any(|it| matches!(it, Word::Value { option, .. } if is_address(*option)))
    }

    fn positionals(&self) -> usize {
        self.words.iter().filter(|word| matches!(word, Word::Positional(_))).count()
    }

    fn positional(&self, index: usize) -> Option<&'c Arg> {
        let takes_many = |arg: &&Arg| matches!(arg.get_action(), ArgAction::Append);
        let declared = self.command.get_positionals().nth(index);
        declared.or_else(|| self.command.get_positionals().last().filter(takes_many))
    }

    /// Lets a profile or a running `larder up` supply the address, if the arguments name none.
    fn take_default_address(&mut self) -> Result<(), String> {
        let Some(arg) = address_of(self.command).filter(|arg| arg.get_id() == "address") else {
            return Ok(());
        };
        // An argument before the address, such as the key `user:1000`, may look like one.
        let place = self.command.get_positionals().position(|it| it == arg).unwrap_or(0);
        let (mut flag, mut positionals) = (None, Vec::new());
        for word in &self.words {
            match word {
                Word::Value { option, text, .. } if option.get_id() == "profile" => {
                    flag = flag.or(Some(text.as_ref()))
                }
                Word::Positional(text) => positionals.push(text.to_str()),
                Word::Other(text) if text == "--help" => return Ok(()),
                _ => {}
            }
        }
        let first = positionals.get(place).copied().flatten();
        let required = self.command.get_positionals().filter(|it| it.is_required_set()).count();
        let is_positional = arg.is_positional()
            && self.positionals() >= required
            && (first.is_some_and(|it| it.parse::<Endpoint>().is_ok())
                || self.positional(self.positionals()).is_none());
        let is_named = is_positional
            || self.has_address_option()
            || self.host.is_some()
            || self.port.is_some();
        let needs_name =
            NEED_NAMED_NODE.contains(&self.command.get_name()) && !self.has_option("from");
        if is_named || needs_name {
            return Ok(());
        }
        // Under the name redis-cli, the default address is that program's.
        let is_other = self.has_option("as_redis_cli") || self.has_option("socket");
        let mut added = Vec::new();
        if let Some(profile) = Profile::find(flag)? {
            self.host = Some(profile.member()?.to_string());
        } else if let Some(up) = (!is_other).then(up::meant_cluster).flatten() {
            self.host = up.member().as_ref().map(Address::to_string);
            added.extend(up.tls_options.into_iter().filter(|_| !self.has_option("tls")));
        } else if arg.is_required_set() {
            complain(
                &"Note: no larder up runs here and no profile is set, so the first argument must be a node's address.",
            );
        } else if !is_other && !first.is_some_and(|it| it.eq_ignore_ascii_case("help")) {
            up::check_default_port()?;
        }
        if self.host.is_some() && !is_other && self.command.get_name() == "cli" {
            added.push(WHOLE_CLUSTER.to_owned());
        }
        let added = added.into_iter().map(|word| Word::Other(word.into()));
        self.words.splice(self.start..self.start, added);
        Ok(())
    }

    fn has_option(&self, id: &str) -> bool {
        let declared = self.command.get_arguments().find(|arg| arg.get_id() == id);
        let long = declared.and_then(Arg::get_long).map(|long| format!("--{long}"));
        self.words.iter().any(|word| match word {
            Word::Value { option, .. } => option.get_id() == id,
            Word::Other(text) => text.to_str().is_some_and(|text| Some(text) == long.as_deref()),
            Word::Positional(_) => false,
        })
    }

    /// Puts the address that `-h` and `-p` name where the subcommand expects it.
    fn insert_host_and_port(&mut self) -> Result<(), String> {
        if self.host.is_none() && self.port.is_none() {
            return Ok(());
        }
        let Some(arg) = address_of(self.command) else {
            return match self.command.has_subcommands() {
                // Clap says which subcommands there are.
                true => Ok(()),
                false => Err("This command takes its addresses as arguments, not -h or -p.".into()),
            };
        };
        let text = OsString::from(join(self.host.as_deref(), self.port.as_deref())?);
        let twice = || Err("Give the address once: as ADDRESS, or with -h and -p.".to_owned());
        let Some(index) = self.command.get_positionals().position(|it| it == arg) else {
            if self.has_address_option() {
                return twice();
            }
            let prefix = format!("--{}=", arg.get_long().unwrap_or_default());
            self.words.insert(self.start, Word::Value { option: arg, prefix, text });
            return Ok(());
        };
        if self.positional(self.positionals()).is_none() {
            return twice();
        }
        let places = self.words.iter().enumerate();
        let mut places = places.filter(|(_, word)| matches!(word, Word::Positional(_)));
        let before = index.checked_sub(1).and_then(|index| places.nth(index));
        let place = before.map_or(self.start, |(place, _)| place + 1);
        self.words.insert(place, Word::Positional(text));
        Ok(())
    }

    /// Replaces the URLs, and adds the options that carry their login and database.
    fn finish(mut self) -> Result<Vec<OsString>, String> {
        let (mut urls, mut words, mut index) = (Urls::default(), Vec::new(), 0);
        for word in std::mem::take(&mut self.words) {
            let (arg, mut whole, text) = match word {
                Word::Other(text) => (None, OsString::new(), text),
                Word::Value { option, prefix, text } => (Some(option), prefix.into(), text),
                Word::Positional(text) => {
                    index += 1;
                    (self.positional(index - 1), OsString::new(), text)
                }
            };
            match arg.zip(text.to_str()) {
                Some((arg, text)) => whole.push(urls.replace(arg, text)?),
                None => whole.push(text),
            }
            words.push(whole);
        }
        let Some(Url { text, endpoint }) = urls.login else { return Ok(words) };
        // They come first, so that the user's own options override them.
        let mut added = vec![OsString::from(format!("--login-url={text}"))];
        let name = self.command.get_name();
        match endpoint.db {
            Some(db) if self.option("db").is_some() => added.push(format!("--db={db}").into()),
            None | Some(0) => {}
            Some(db) if OVERWRITE_ALL_DATABASES.contains(&name) => {
                return Err(format!("{name} writes to all databases: remove /{db} from the URL."));
            }
            Some(db) => complain(&format!("Note: {name} covers all databases, not only {db}.")),
        }
        words.splice(self.start..self.start, added);
        Ok(words)
    }
}

/// The address that `-h` and `-p` name.
fn join(host: Option<&str>, port: Option<&str>) -> Result<String, String> {
    let host = host.unwrap_or("127.0.0.1");
    if host.contains(['/', '@']) || host.matches(':').count() == 1 || host.contains("]:") {
        return match port {
            None => Ok(host.to_owned()),
            Some(_) => Err("With -p, -h takes only a host name or an IP address.".to_owned()),
        };
    }
    let port = match port.map(|port| (port, port.parse::<u16>())) {
        None => DEFAULT_PORT,
        Some((_, Ok(port @ 1..))) => port,
        Some((text, _)) => {
            // Other programs take a password after -p, so only a number is quoted.
            let quoted = text.parse::<u32>().map(|it| format!(", not '{it}'")).unwrap_or_default();
            return Err(format!("-p or --port takes a number from 1 to 65535{quoted}."));
        }
    };
    Ok(Address::new(host.trim_matches(['[', ']']), port).to_string())
}

struct Url {
    text: String,
    endpoint: Endpoint,
}

/// The URLs among the addresses of one command.
#[derive(Default)]
struct Urls {
    /// The first one that has credentials, or else the first one.
    login: Option<Url>,
}

impl Urls {
    /// The value of an argument, with `HOST:PORT` in place of each URL that stands for an address.
    fn replace(&mut self, arg: &Arg, text: &str) -> Result<String, String> {
        let is_node =
            arg.get_value_names().is_some_and(|names| names.iter().any(|it| it == "NODE"));
        let is_url = text.contains("://") || text.contains('@');
        let is_endpoint = has_type::<Endpoint>(arg);
        let (is_address, is_region) = (has_type::<Address>(arg), has_type::<NamedRegion>(arg));
        if text.contains('@') && (is_endpoint || is_address || is_region || is_node) {
            login::hide_argument(text);
        }
        if is_endpoint {
            // Clap's error would quote the value.
            text.parse::<Endpoint>()?;
        } else if is_url && (is_address || is_node) {
            return self.take(text);
        } else if is_url && is_region {
            let named = text.split_once('=').filter(|(name, _)| !name.contains([':', '@']));
            let (name, list) = named.ok_or("Write a region as NAME=ADDRESS.")?;
            // A comma inside a login separates nothing.
            let (first, others) = list.split_at(list.find('@').unwrap_or(0));
            let mut list: Vec<String> = others.split(',').map(str::to_owned).collect();
            list.iter_mut().take(1).for_each(|text| text.insert_str(0, first));
            let list = list.iter().map(|it| self.take(it)).collect::<Result<Vec<_>, _>>()?;
            return Ok(format!("{name}={}", list.join(",")));
        }
        Ok(text.to_owned())
    }

    fn take(&mut self, text: &str) -> Result<String, String> {
        let endpoint: Endpoint = text.parse()?;
        let address = endpoint.address.to_string();
        match &self.login {
            _ if !text.contains("://") => {}
            Some(first) if !first.endpoint.agrees_with(&endpoint) => {
                return Err("The URLs differ in user, password or TLS, but this command uses one login for all servers.".into());
            }
            Some(first) if first.endpoint.has_credentials() || !endpoint.has_credentials() => {}
            _ => self.login = Some(Url { text: text.to_owned(), endpoint }),
        }
        Ok(address)
    }
}

#[cfg(test)]
mod tests;
