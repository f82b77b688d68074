//! The interactive prompt: line editing, history, completion and help, the last two from the server's own table of commands.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::sort::CompactSort;
use larder_protocol::split_words;
use larder_server::config::options;
use larder_server::control::table::table;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::history::{self, History};
use super::session::{Session, word};
use super::{Console, REFUSED};
use crate::{complain, topics};

const HELP: &str = "Type a command, such as: set greeting hello. Tab completes.\n\
    'help getex' explains a command, 'help @string' a category of commands, and 'help maxmemory' an option.\n\
    Ctrl-C stops waiting for a reply or for messages. Ctrl-D or 'quit' leaves.";

/// Reads and runs commands until the user leaves. Returns the exit status.
pub fn run(console: &mut Console) -> u8 {
    if let Err(stop) = console.session.connect() {
        return console.explain(&stop);
    }
    match converse(console) {
        Ok(()) | Err(ReadlineError::Eof) => 0,
        Err(error) => {
            complain(&format!("The terminal cannot be used: {error}"));
            REFUSED
        }
    }
}

fn converse(console: &mut Console) -> Result<(), ReadlineError> {
    signal_hook::flag::register(
        signal_hook::consts::SIGINT,
        Arc::clone(&console.session.interrupted),
    )?;
    let config = Config::builder()
        .max_history_size(history::LINES_MAX)?
        .completion_type(CompletionType::List)
        .build();
    let recent = MemHistory::with_config(&config);
    // The editor turns bracketed paste on while it reads a line.
    crate::broken::restore_terminal("\x1b[?2004l");
    let mut editor = Editor::with_history(config, recent)?;
    editor.set_helper(Some(Commands::new()));
    let history = History::find();
    for line in history.load() {
        editor.add_history_entry(line)?;
    }
    loop {
        let line = match editor.readline(&prompt(&console.session)) {
            Err(ReadlineError::Interrupted) => continue,
            line => line?,
        };
        let Some(words) = split_words(line.as_bytes()) else {
            complain(&"A quote is not closed");
            continue;
        };
        match word(&words, 0).as_str() {
            _ if words.is_empty() => continue,
            "QUIT" | "EXIT" => return Ok(()),
            "HELP" => {
                writeln!(io::stdout(), "{}", help(&words).unwrap_or(HELP.to_owned()))?;
                continue;
            }
            _ => {}
        }
        console.session.interrupted.store(false, Ordering::Release);
        let was_in_transaction = console.session.is_in_transaction();
        if console.execute(&words).is_err()
            && was_in_transaction
            && !console.session.is_in_transaction()
        {
            complain(&"The transaction has ended with its connection");
        }
        if !history::holds_secret(&words) {
            editor.add_history_entry(&line)?;
            // An unknown command may be a misspelled AUTH, or a password that was pasted by mistake.
            let is_known = editor.helper().is_some_and(|commands| commands.knows(&word(&words, 0)));
            if is_known {
                history.append(&line);
            }
        }
    }
}

/// Explains the topic that is named after `help`; `None` if there is no such topic.
pub fn help(words: &[Vec<u8>]) -> Option<String> {
    let topic: Vec<_> = words.iter().skip(1).map(|word| String::from_utf8_lossy(word)).collect();
    topics::explain(&topic.join(" "))
}

fn prompt(session: &Session) -> String {
    let db = session.db().map(|db| format!("[{db}]")).unwrap_or_default();
    format!("{}{db}{}> ", session.address, if session.is_in_transaction() { "(TX)" } else { "" })
}

/// The usage of each command and subcommand, by a name such as `config|get`.
struct Commands(BTreeMap<String, &'static str>);

impl Commands {
    fn new() -> Commands {
        Commands(table().map(|(name, command)| (name, command.usage)).collect())
    }

    fn knows(&self, name: &str) -> bool {
        self.0.contains_key(&name.to_ascii_lowercase())
    }

    /// The words that may follow `before` and begin with `typed`, in the case of `typed`.
    fn candidates(&self, before: &str, typed: &str) -> Vec<String> {
        let before: Vec<&str> =
            before.split_whitespace().skip_while(|it| it.eq_ignore_ascii_case("help")).collect();
        let (first, both) =
            (name_of(before.iter().copied().take(1)), name_of(before.iter().copied().take(2)));
        let below = format!("{first}|");
        let mut words: Vec<&str> = match before.len() {
            0 => self.0.keys().map(String::as_str).filter(|name| !name.contains('|')).collect(),
            1 => self.0.keys().filter_map(|name| name.strip_prefix(&below)).collect(),
            _ if both == "config|get" || both == "config|set" => {
                options::all().filter(|(_, row)| !row.hidden).map(|(_, row)| row.name).collect()
            }
            _ => Vec::new(),
        };
        if let Some(usage) = self.0.get(&both).or(self.0.get(&first)) {
            let parts =
                usage.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
            words.extend(parts.filter(|part| part.starts_with(|it: char| it.is_ascii_uppercase())));
        }
        let is_upper = typed.contains(|letter: char| letter.is_ascii_uppercase());
        let cased = |word: &str| {
            if is_upper { word.to_ascii_uppercase() } else { word.to_ascii_lowercase() }
        };
        let mut words: Vec<String> =
            words.into_iter().map(cased).filter(|word| word.starts_with(&cased(typed))).collect();
        words.compact_sort();
        words.dedup();
        words
    }
}

fn name_of<'w>(words: impl Iterator<Item = &'w str>) -> String {
    words.collect::<Vec<_>>().join("|").to_ascii_lowercase()
}

impl Completer for Commands {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let line = line.get(..at).unwrap_or(line);
        let (before, typed) = line.rsplit_once(' ').unwrap_or(("", line));
        Ok((line.len() - typed.len(), self.candidates(before, typed)))
    }
}

/// The arguments of a command, shown after its name. Unlike a `String`, the arrow key does not insert it.
struct Usage(String);

impl Hint for Usage {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for Commands {
    type Hint = Usage;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<Usage> {
        let usage = self.0.get(&name_of(line.split_whitespace())).filter(|_| at == line.len())?;
        Some(Usage(format!("{}{usage}", if line.ends_with(' ') { "" } else { " " })))
    }
}

impl Highlighter for Commands {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        format!("\x1b[2m{hint}\x1b[0m").into()
    }
}

impl Validator for Commands {}

impl Helper for Commands {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_subcommands_keywords_and_options_are_completed() {
        let commands = Commands::new();
        assert_eq!(commands.candidates("", "hgeta"), ["hgetall"]);
        assert_eq!(commands.candidates("help", "HGETA"), ["HGETALL"]);
        assert_eq!(commands.candidates("CLUSTER", "nod"), ["nodes"]);
        assert_eq!(commands.candidates("set key value", "keep"), ["keepttl"]);
        assert_eq!(commands.candidates("config get", "maxmemory-p"), ["maxmemory-policy"]);
        let help = |line: &str| help(&split_words(line.as_bytes()).unwrap());
        assert!(help("help config get").unwrap().starts_with("CONFIG GET "));
        assert_eq!(help("help"), None);
    }
}
