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
use super::{Console, REFUSED, hint, take_count};
use crate::{complain, topics};

const HELP: &str = "Type a command, such as: set greeting hello. Tab completes. '3 ping' repeats a command, and 'clear' clears the screen.\n\
    'help getex' explains a command, 'help @string' a category of commands, and 'help maxmemory' an option.\n\
    Ctrl-C stops waiting for a reply or for messages. Ctrl-D or 'quit' leaves.";

/// Reads and runs commands until the user leaves. Returns the exit status.
pub fn run(console: &mut Console) -> u8 {
    console.session.allow_later_login();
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
        let input = match editor.readline(&prompt(&console.session)) {
            Err(ReadlineError::Interrupted) => continue,
            input => input?,
        };
        let Some(lines) = commands_in(&input) else {
            complain(&"A quote is not closed");
            continue;
        };
        console.session.interrupted.store(false, Ordering::Release);
        for Line { text, mut words } in lines {
            let times = take_count(&mut words);
            match word(&words, 0).as_str() {
                "QUIT" | "EXIT" => return Ok(()),
                "HELP" => {
                    writeln!(io::stdout(), "{}", help(&words).unwrap_or(HELP.to_owned()))?;
                    continue;
                }
                "CLEAR" if words.len() == 1 => {
                    editor.clear_screen()?;
                    continue;
                }
                _ => {}
            }
            let goes_on = (0..times).all(|_| execute(console, &words));
            if !history::holds_secret(&words) {
                editor.add_history_entry(&text)?;
                // An unknown command may be a misspelled AUTH, or a password that was pasted by mistake.
                if editor.helper().is_some_and(|commands| commands.knows(&word(&words, 0))) {
                    history.append(&text);
                }
            }
            if !goes_on {
                break;
            }
        }
    }
}

/// Returns false if the repetitions and the further pasted lines must not run, because of Ctrl-C or a lost connection.
fn execute(console: &mut Console, words: &[Vec<u8>]) -> bool {
    let was_in_transaction = console.session.is_in_transaction();
    let has_reply = console.execute(words).is_ok();
    if !has_reply && was_in_transaction && !console.session.is_in_transaction() {
        complain(&"The transaction has ended with its connection");
    }
    has_reply
}

/// One command as it was typed, and its words.
struct Line {
    text: String,
    words: Vec<Vec<u8>>,
}

/// The commands of one input, which has several lines if it was pasted. A line break within quotes belongs to the argument, and
/// a line that begins with `#` is a comment. Returns `None` if a quote is not closed, so that no part of such an input runs.
fn commands_in(input: &str) -> Option<Vec<Line>> {
    let (mut lines, mut text) = (Vec::new(), String::new());
    for line in input.split_inclusive(['\n', '\r']) {
        if text.is_empty() && line.trim_start().starts_with('#') {
            continue;
        }
        text += line;
        if let Some(words) = split_words(text.as_bytes()) {
            let text = std::mem::take(&mut text).trim_end().to_owned();
            lines.extend((!words.is_empty()).then_some(Line { text, words }));
        }
    }
    text.is_empty().then_some(lines)
}

/// Explains the topic that is named after `help`; `None` if there is no such topic.
pub fn help(words: &[Vec<u8>]) -> Option<String> {
    let topic: Vec<_> = words.iter().skip(1).map(|word| String::from_utf8_lossy(word)).collect();
    topics::explain(&topic.join(" "))
}

fn prompt(session: &Session) -> String {
    let db = session.db().map(|db| format!("[{db}]")).unwrap_or_default();
    format!("{}{db}{}> ", session.address, if session.is_queueing() { "(TX)" } else { "" })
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

/// The arguments of a command that have not been typed yet. Unlike a `String`, the arrow key does not insert it.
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
        let mut words = split_words(line.as_bytes()).filter(|_| at == line.len())?;
        take_count(&mut words);
        let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let rest = [2, 1].into_iter().find_map(|length| {
            let (name, typed) = words.split_at_checked(length)?;
            Some(hint::rest(self.0.get(&name_of(name.iter().copied()))?, typed))
        })?;
        Some(Usage(format!("{}{rest}", if line.ends_with(' ') { "" } else { " " })))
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
    fn pasted_lines_are_separate_commands() {
        let texts =
            |input| Some(commands_in(input)?.into_iter().map(|it| it.text).collect::<Vec<_>>());
        assert_eq!(
            texts("DEL old\nGET keep\r\n\n # it's fine\rPING").unwrap(),
            ["DEL old", "GET keep", "PING"]
        );
        assert_eq!(texts("EVAL \"a\n# b\" 0\nPING\n").unwrap(), ["EVAL \"a\n# b\" 0", "PING"]);
        assert_eq!(texts("DEL old\nSET a 'b\nPING"), None);
    }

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
