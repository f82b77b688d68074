//! Loading: files with includes, the command line and the standard input become a [`RawConfig`], and that a
//! [`Config`]. It knows the directives that are no options, such as `include` and `user`, but not what options mean.

use std::collections::BTreeSet;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::Read;
use std::path::{Path, PathBuf};

use larder_base::glob;
use larder_base::sort::CompactSort;

use super::load_error::{COMMAND_LINE, LoadError, shown};
use super::options::OptionId;
use super::split::{quote, split_words};
use super::typed::Config;
use super::{lacking, meant, options, text};

/// Most files inside files.
const NESTING_MAX: usize = 16;
/// Most lines of all sources together: an include of itself through many names must end.
const LINES_MAX: usize = 1_000_000;
/// Directives of old files that Redis itself passes over.
const RETIRED: [&str; 3] =
    ["list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"];

/// The packaged service keeps its data apart from its configuration.
const SERVICE_CONFIG_DIR: &str = "/etc/larder";
const SERVICE_DATA_DIR: &str = "/var/lib/larder";

/// One line as it was typed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    source: String,
    number: usize,
    text: String,
    words: Vec<String>,
}

impl Line {
    /// Whether it is about the option of this name.
    fn names(&self, name: &str) -> bool {
        let own = self.words.first().and_then(|own| options::find(own)).map(|(id, ..)| id);
        own.is_some() && own == options::find(name).map(|(id, ..)| id)
    }

    /// Replaces the placeholders with which a folder of files works wherever it is copied.
    fn expand_folders(&mut self) {
        let [name, value] = self.words.as_mut_slice() else { return };
        let Some((placeholder, rest)) = value.split_once('}') else { return };
        let file = std::path::absolute(&self.source).unwrap_or_default();
        let folder = match (placeholder, file.parent()) {
            ("${DATA_DIR", Some(folder)) if folder == Path::new(SERVICE_CONFIG_DIR) => {
                Path::new(SERVICE_DATA_DIR)
            }
            ("${CONFIG_DIR" | "${DATA_DIR", Some(folder)) => folder,
            _ => return,
        };
        *value = format!("{}{rest}", folder.display());
        self.text = format!("{name} {}", quote(value));
    }

    /// Enters it into a configuration. `seen` has the options of the earlier lines.
    fn apply(
        &self,
        config: &mut Config,
        seen: &mut BTreeSet<Option<OptionId>>,
    ) -> Result<(), String> {
        let Some((name, words)) = self.words.split_first() else { return Ok(()) };
        if let Some(reason) = lacking::directive(name) {
            return Err(reason.to_owned());
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match name.to_ascii_lowercase().as_str() {
            "loadmodule" => lacking::module(&words).map(drop),
            "rename-command" => take_rename(config, &words),
            // Parsing the rules needs the command table, so callers do that with `each_user`.
            "user" if !words.is_empty() => Ok(()),
            "user" => Err("Bad directive or wrong number of arguments".to_owned()),
            retired if RETIRED.contains(&retired) && words.len() == 1 => Ok(()),
            _ => {
                let is_first = seen.insert(options::find(name).map(|(id, _, _)| id));
                config.take_line(name, &words, is_first).map_err(|reason| self.advised(&reason))
            }
        }
    }

    /// The reason, and what was probably meant.
    fn advised(&self, reason: &str) -> String {
        match meant::advice(&self.words, self.source == COMMAND_LINE) {
            Some(advice) => format!("{reason}. {advice}"),
            None => reason.to_owned(),
        }
    }

    fn fault(&self, reason: String) -> LoadError {
        LoadError {
            source: self.source.clone(),
            line: self.number,
            text: self.text.clone(),
            reason,
            others: Vec::new(),
        }
    }
}

/// What was typed, and where. Nothing is checked but the quotes and the includes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RawConfig {
    lines: Vec<Line>,
    /// The lines that could not be split into words. Reading goes on after them, so that one error names them all.
    unreadable: Vec<LoadError>,
    /// The main file, for CONFIG REWRITE; `None` without one.
    pub path: Option<PathBuf>,
    /// What came from the standard input, which can be read once only.
    pub input: Vec<u8>,
    /// Patterns of includes that matched no file.
    unmatched: Vec<String>,
    /// What was read, in order, without the files that it includes.
    sources: Vec<Source>,
    /// The working directory when the first source was read. The server leaves it afterwards.
    first_folder: PathBuf,
    /// Where relative includes are looked for; empty for the working directory.
    include_folder: PathBuf,
}

/// One thing that the program was told to read.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    File(PathBuf),
    Text { name: String, text: Vec<u8> },
    Options(Vec<String>),
}

impl RawConfig {
    /// Reads the arguments of the program (without its name): `[file] [-] [--option value ...]`.
    ///
    /// # Errors
    /// If a file cannot be read, or a line has open quotes or a bad include.
    pub fn from_arguments(arguments: &[String]) -> Result<RawConfig, LoadError> {
        RawConfig::default().with_arguments(arguments)
    }

    /// Reads arguments as [`RawConfig::from_arguments`] does, after the lines that are here. A file among them becomes the main file.
    ///
    /// # Errors
    /// As [`RawConfig::from_arguments`].
    pub fn with_arguments(self, arguments: &[String]) -> Result<RawConfig, LoadError> {
        let mut raw = self;
        let mut rest = arguments;
        if let Some((first, tail)) = rest.split_first()
            && first != "-"
            && !first.starts_with("--")
        {
            raw.read_main_file(Path::new(first))?;
            rest = tail;
        }
        let reads_stdin = match rest {
            [first, tail @ ..] if first == "-" => Some(tail),
            [head @ .., last] if last == "-" => Some(head),
            _ => None,
        };
        if let Some(others) = reads_stdin {
            let mut text = Vec::new();
            if let Err(error) = std::io::stdin().read_to_end(&mut text) {
                return Err(LoadError::whole("stdin", format!("Can't read it: {error}")));
            }
            raw.read(Source::Text { name: "stdin".to_owned(), text: text.clone() })?;
            raw.input = text;
            rest = others;
        }
        raw.read(Source::Options(rest.to_vec()))?;
        Ok(raw)
    }

    /// Reads a file, and the files that it includes.
    ///
    /// # Errors
    /// If one of them cannot be read, or a line has open quotes or a bad include.
    pub fn from_file(path: &Path) -> Result<RawConfig, LoadError> {
        let mut raw = RawConfig::default();
        raw.read_main_file(path)?;
        Ok(raw)
    }

    /// Reads text that comes from no file; includes in it are followed.
    ///
    /// # Errors
    /// If a line has open quotes or a bad include.
    pub fn from_text(source: &str, text: &[u8]) -> Result<RawConfig, LoadError> {
        let mut raw = RawConfig::default();
        raw.read(Source::Text { name: source.to_owned(), text: text.to_vec() })?;
        Ok(raw)
    }

    /// Reads the same arguments with the files as they are now, as a restart would.
    ///
    /// # Errors
    /// As [`RawConfig::from_arguments`].
    pub fn read_again(&self) -> Result<RawConfig, LoadError> {
        let include_folder = self.first_folder.clone();
        let mut raw = RawConfig { include_folder, ..RawConfig::default() };
        self.sources.iter().try_for_each(|source| raw.read(source.clone()))?;
        raw.first_folder.clone_from(&self.first_folder);
        Ok(raw)
    }

    /// The folder in which the program was started, to which a relative `dir` refers.
    pub fn starting_folder(&self) -> &Path {
        &self.first_folder
    }

    fn read_main_file(&mut self, path: &Path) -> Result<(), LoadError> {
        self.read(Source::File(std::path::absolute(path).unwrap_or_else(|_| path.to_owned())))
    }

    fn read(&mut self, source: Source) -> Result<(), LoadError> {
        if self.sources.is_empty() {
            self.first_folder = std::env::current_dir().unwrap_or_default();
        }
        match &source {
            Source::File(path) => {
                self.read_file(path)?;
                self.path = Some(path.clone());
            }
            Source::Text { name, text } => self.read_text(name, text, 0)?,
            Source::Options(arguments) => self.read_options(arguments)?,
        }
        self.sources.push(source);
        if self.unreadable.is_empty() {
            return Ok(());
        }
        let mut faults = std::mem::take(&mut self.unreadable);
        faults.extend(self.apply_lines(&mut Config::default()));
        LoadError::join(faults)
    }

    fn read_file(&mut self, path: &Path) -> Result<(), LoadError> {
        let source = path.display().to_string();
        match std::fs::read(path) {
            Ok(text) => self.read_text(&source, &text, 0),
            Err(error) => {
                Err(LoadError::whole(&source, format!("Can't open config file: {error}")))
            }
        }
    }

    fn read_text(&mut self, source: &str, text: &[u8], depth: usize) -> Result<(), LoadError> {
        let text = no_configuration(text).map_or_else(|| text::decode(text), Err);
        let text = text.map_err(|reason| LoadError::whole(source, reason.to_owned()))?;
        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let words = split_words(line).ok_or("Unbalanced quotes in configuration line");
            let words = words.and_then(|words| {
                let words: Result<Vec<_>, _> = words.into_iter().map(String::from_utf8).collect();
                words.map_err(|_| "The line is not valid UTF-8")
            });
            let text = String::from_utf8_lossy(line).into_owned();
            let mut line =
                Line { source: source.to_owned(), number: at + 1, text, words: Vec::new() };
            match words {
                Ok(words) => line.words = words,
                Err(reason) => self.unreadable.push(line.fault(reason.to_owned())),
            }
            line.expand_folders();
            self.take(line, depth)?;
        }
        Ok(())
    }

    /// Keeps a line, or follows it if it is an include.
    fn take(&mut self, line: Line, depth: usize) -> Result<(), LoadError> {
        if self.lines.len() + self.unreadable.len() >= LINES_MAX {
            return Err(line.fault("Too many lines".to_owned()));
        }
        match line.words.as_slice() {
            [] => {}
            [name, pattern] if name.eq_ignore_ascii_case("include") => {
                if depth >= NESTING_MAX {
                    return Err(line.fault("Includes are nested too deeply".to_owned()));
                }
                let paths = included(&self.include_folder.join(pattern));
                let paths = paths.map_err(|reason| line.fault(reason))?;
                if paths.is_empty() {
                    self.unmatched.push(pattern.clone());
                }
                for path in paths {
                    match std::fs::read(&path) {
                        Ok(text) => {
                            self.read_text(&path.display().to_string(), &text, depth + 1)?
                        }
                        Err(error) => {
                            self.unreadable.push(line.fault(format!(
                                "Can't open config file {}: {error}",
                                path.display()
                            )))
                        }
                    }
                }
            }
            _ => self.lines.push(line),
        }
        Ok(())
    }

    /// `--name value ...`: words up to the next `--name` belong to it; the first one may begin with `--` itself. Name
    /// and value may also be one argument. Words before the first name are a line of their own, as in Redis.
    fn read_options(&mut self, arguments: &[String]) -> Result<(), LoadError> {
        let mut number = 0;
        let mut words: Vec<String> = Vec::new();
        let mut wants_value = false;
        let mut rest = arguments.iter().peekable();
        while let Some(argument) = rest.next() {
            let Some(option) = argument.strip_prefix("--").filter(|_| !wants_value) else {
                words.push(argument.clone());
                wants_value = false;
                continue;
            };
            self.take_option(std::mem::take(&mut words), number)?;
            number += 1;
            let parts = split_words(option.as_bytes()).map(|parts| {
                parts.into_iter().map(String::from_utf8).collect::<Result<Vec<_>, _>>()
            });
            let Some(Ok(parts)) =
                parts.filter(|parts| !matches!(parts, Ok(parts) if parts.is_empty()))
            else {
                let option = shown(option.trim_start());
                return Err(LoadError::whole(
                    "command line",
                    format!("Can't read the option '--{option}'"),
                ));
            };
            // `--save --port 1` means no save points; any other name takes the next word, whatever it is.
            let is_bare_save = parts.len() == 1 && option.trim().eq_ignore_ascii_case("save");
            let ends = rest.peek().is_none_or(|next| next.starts_with("--"));
            wants_value = parts.len() == 1 && !(is_bare_save && ends);
            words = parts;
        }
        self.take_option(words, number)
    }

    /// The lines of all sources as the text of one file, with includes resolved. It may hold passwords.
    pub fn text(&self) -> String {
        self.lines.iter().map(|line| format!("{}\n", line.text)).collect()
    }

    /// The arguments of the program that are not for everybody to see.
    pub fn secret_arguments(&self) -> Vec<&str> {
        let typed = self.lines.iter().filter(|line| line.source == COMMAND_LINE);
        let secret =
            typed.filter(|line| line.words.first().is_some_and(|name| meant::is_secret(name)));
        secret.flat_map(|line| line.words.iter().skip(1).map(String::as_str)).collect()
    }

    /// Whether a file or the command line sets this option.
    pub fn sets(&self, name: &str) -> bool {
        self.lines.iter().any(|line| line.names(name))
    }

    /// The words of each option on the command line, its name first.
    pub fn command_line(&self) -> impl Iterator<Item = &[String]> {
        self.lines.iter().filter(|line| line.source == COMMAND_LINE).map(|line| &*line.words)
    }

    fn take_option(&mut self, words: Vec<String>, number: usize) -> Result<(), LoadError> {
        let mut text = words.first().cloned().unwrap_or_default();
        for word in words.iter().skip(1) {
            text.push(' ');
            text.push_str(&quote(word));
        }
        self.take(Line { source: COMMAND_LINE.to_owned(), number, text, words }, 0)
    }

    /// Gives every line its meaning.
    ///
    /// # Errors
    /// For all lines that name no option or have a bad value.
    pub fn parse(&self) -> Result<Config, LoadError> {
        self.parse_with(|_| Ok(()), |_| Ok(())).map(|(config, ())| config)
    }

    /// Also checks the lines that need the command table, so that one error names them all. `rename` gets the two names of each
    /// `rename-command` in lower case, and `users` gets the options that are good.
    ///
    /// # Errors
    /// As [`RawConfig::parse`], and those of both functions.
    pub fn parse_with<T>(
        &self,
        mut rename: impl FnMut([String; 2]) -> Result<(), String>,
        users: impl FnOnce(&Config) -> Result<T, LoadError>,
    ) -> Result<(Config, T), LoadError> {
        let mut config = Config::default();
        let mut faults = self.apply_lines(&mut config);
        // Only what holds in the end is asked for: services start with a file and `--daemonize no` after it.
        for (_, row) in options::all() {
            if let Some(reason) = config.refusal(row.name)
                && let Some(line) = self.lines.iter().rfind(|line| line.names(row.name))
            {
                faults.push(line.fault(reason.into_owned()));
            }
        }
        faults.extend(self.lines.iter().filter_map(|line| match line.words.as_slice() {
            [directive, from, to] if directive.eq_ignore_ascii_case("rename-command") => {
                Some(line.fault(rename([from, to].map(|it| it.to_ascii_lowercase())).err()?))
            }
            _ => None,
        }));
        let config = config.settle();
        let users = users(&config);
        faults.extend(users.as_ref().err().cloned());
        LoadError::join(faults)?;
        if let Some((name, reason)) = config.conflict()
            && let Some(line) = self.lines.iter().rfind(|line| line.names(name))
        {
            return Err(line.fault(reason.to_owned()));
        }
        Ok((config, users?))
    }

    /// Enters all lines into a configuration, and returns the errors of those that it cannot take.
    fn apply_lines(&self, config: &mut Config) -> Vec<LoadError> {
        let mut seen = BTreeSet::new();
        let fault = |line: &Line| Some(line.fault(line.apply(config, &mut seen).err()?));
        self.lines.iter().filter_map(fault).collect()
    }

    /// Hands each line `user` to `take`: the name and the rules.
    ///
    /// # Errors
    /// For all lines that `take` refuses.
    pub fn each_user(
        &self,
        mut take: impl FnMut(&str, &[String]) -> Result<(), String>,
    ) -> Result<(), LoadError> {
        let fault = |line: &Line| match line.words.as_slice() {
            [directive, name, rules @ ..] if directive.eq_ignore_ascii_case("user") => {
                Some(line.fault(take(name, rules).err()?))
            }
            _ => None,
        };
        LoadError::join(self.lines.iter().filter_map(fault).collect())
    }

    /// The users that an included file, the standard input or the command line declares, each with that source.
    pub fn users_outside_main_file(&self) -> impl Iterator<Item = (&str, &str)> {
        let main = self.path.as_ref().map(|path| path.display().to_string());
        let lines = self.lines.iter().filter(move |line| Some(&line.source) != main.as_ref());
        lines.filter_map(|line| match line.words.as_slice() {
            [directive, name, ..] if directive.eq_ignore_ascii_case("user") => {
                Some((name.as_str(), line.source.as_str()))
            }
            _ => None,
        })
    }

    /// Lines for the log about directives that were passed over.
    pub fn notices(&self) -> Vec<String> {
        let names = self.lines.iter().filter_map(|line| line.words.first());
        let retired = names.filter(|name| RETIRED.iter().any(|old| old.eq_ignore_ascii_case(name)));
        let retired =
            retired.map(|name| format!("The option '{name}' has no effect: Redis gave it up"));
        let unmatched = self.unmatched.iter();
        let modules = self.lines.iter().filter_map(|line| match line.words.split_first()? {
            (name, rest) if name.eq_ignore_ascii_case("loadmodule") => lacking::module(rest).ok(),
            _ => None,
        });
        retired
            .chain(modules)
            .chain(unmatched.map(|pattern| format!("'include {pattern}' matches no file")))
            .collect()
    }
}

/// Why a file is no configuration at all, by what it begins with.
fn no_configuration(text: &[u8]) -> Option<&'static str> {
    match text {
        [b'R', b'E', b'D', b'I', b'S', digit, ..] if digit.is_ascii_digit() => Some(
            "This is an RDB file with data: name its folder by --dir, and the file by --dbfilename",
        ),
        _ => None,
    }
}

fn take_rename(config: &mut Config, words: &[&str]) -> Result<(), String> {
    let [command, name] = words else {
        return Err("Bad directive or wrong number of arguments".to_owned());
    };
    if name.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("Target command name must be one word".to_owned());
    }
    config.renamed_commands.push(((*command).to_ascii_lowercase(), (*name).to_ascii_lowercase()));
    Ok(())
}

/// The files that an include names, in order. Any part of the path may hold a pattern, and a pattern may match nothing. A folder
/// that cannot be read is an error: the password may be in it.
fn included(pattern: &Path) -> Result<Vec<PathBuf>, String> {
    let is_literal = |path: &Path| glob::is_literal(path.as_os_str().as_encoded_bytes());
    let (Some(parent), Some(name)) = (pattern.parent(), pattern.file_name()) else {
        return Ok(vec![pattern.to_owned()]);
    };
    if is_literal(pattern) || (is_literal(Path::new(name)) && parent.is_dir()) {
        return Ok(vec![pattern.to_owned()]);
    }
    // A folder may have a name that looks like a pattern.
    let folders = if parent.is_dir() { vec![parent.to_owned()] } else { included(parent)? };
    let mut found = Vec::new();
    for folder in folders {
        let folder = if folder.as_os_str().is_empty() { PathBuf::from(".") } else { folder };
        let unreadable = |error| format!("Can't read the folder {}: {error}", folder.display());
        let entries = match std::fs::read_dir(&folder) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => continue,
            entries => entries.map_err(unreadable)?,
        };
        for entry in entries {
            let path = entry.map_err(unreadable)?.path();
            let (wanted, own) = (name.as_encoded_bytes(), path.file_name().unwrap_or_default());
            let hidden = own.as_encoded_bytes().starts_with(b".") && !wanted.starts_with(b".");
            if !hidden && glob::matches(wanted, own.as_encoded_bytes()) {
                found.push(path);
            }
        }
    }
    found.compact_sort();
    Ok(found)
}
