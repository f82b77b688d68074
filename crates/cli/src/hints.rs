//! What a new user probably meant by a first word that is neither a command of the program nor a file, or by an unknown
//! topic of `help`.

use std::path::Path;

use larder_server::config::meant;

use crate::endpoint::Endpoint;
use crate::{commands, topics};

/// What other programs call our commands.
const SYNONYMS: &[(&str, &str)] = &[
    ("client", "cli"),
    ("shell", "cli"),
    ("serve", "server"),
    ("start", "server"),
    ("run", "server"),
    ("stop", "down"),
    ("verify", "check"),
    ("fix", "check --fix"),
    ("monitor", "top"),
    ("bigkeys", "keys"),
    ("memkeys", "keys"),
    ("tls", "tls-init"),
    ("completion", "completions"),
    ("manual", "man"),
    ("help", "--help"),
    ("version", "--version"),
];

/// The error for a first argument that is no command, no option and no file. `None` leaves the argument to the server, which
/// also reports a missing file whose name looks like one.
pub fn unknown_command(word: &str) -> Option<String> {
    let is_known = matches!(word, "server" | "help" | "version") || word.ends_with("-server");
    if is_known || word.starts_with('-') || Path::new(word).exists() {
        return None;
    }
    if word.contains("://") || (word.contains(':') && word.parse::<Endpoint>().is_ok()) {
        return Some("An address needs a command before it, such as 'larder cli ADDRESS'.".into());
    }
    if word.contains(['.', '/']) {
        return None;
    }
    let hint = of(word).unwrap_or_else(|| "'larder --help' lists the commands.".to_owned());
    Some(format!("'{word}' is neither a command of larder nor a file.\n{hint}"))
}

/// The error for a topic of `larder help` that does not exist.
pub fn unknown_topic(topic: &str) -> String {
    let (mut subcommands, tree) = (Vec::new(), commands::tree());
    list_subcommands(&tree, "", &mut subcommands);
    let others = topics::names();
    let names = subcommands.iter().chain(&others).map(String::as_str);
    let nearest = meant::nearest(topic.trim_start_matches("--"), names);
    // `status` alone is the exact name of a nested subcommand, which beats a topic that is only similar.
    let nested = subcommands.iter().find(|name| name.ends_with(&format!(" {topic}")));
    let hint = match nested.map(String::as_str).or(nearest) {
        Some(name) if subcommands.iter().any(|it| it == name) => {
            format!("Did you mean 'larder {name} --help'?")
        }
        Some(name) => format!("Did you mean 'larder help {name}'?"),
        None => "'larder --help' lists the subcommands, and says where the manual is.".to_owned(),
    };
    format!("'{topic}' is no subcommand, Redis command or option.\n{hint}")
}

/// Adds the full names of the subcommands at all levels.
fn list_subcommands(outer: &clap::Command, prefix: &str, names: &mut Vec<String>) {
    for inner in outer.get_subcommands() {
        let name = format!("{prefix}{}", inner.get_name());
        list_subcommands(inner, &format!("{name} "), names);
        names.push(name);
    }
}

/// The command that a word is nearest to. The commands of `cluster` and `geo` count too, after the others.
fn nearest_command(word: &str) -> Option<String> {
    let tree = commands::tree();
    let outer = tree.get_subcommands().map(|it| (it.get_name(), it.get_name().to_owned()));
    let synonyms = SYNONYMS.iter().map(|(name, command)| (*name, (*command).to_owned()));
    let inner = tree.get_subcommands().flat_map(|outer| {
        let names = outer.get_subcommands().map(clap::Command::get_name);
        names.map(|name| (name, format!("{} {name}", outer.get_name())))
    });
    let commands: Vec<(&str, String)> = outer.chain(synonyms).chain(inner).collect();
    let nearest = meant::nearest(word, commands.iter().map(|(name, _)| *name))?;
    commands.into_iter().find(|(name, _)| *name == nearest).map(|(_, command)| command)
}

/// What to say besides that the configuration file cannot be opened; `None` if it is there, or looks like one.
pub fn of(word: &str) -> Option<String> {
    if Path::new(word).exists() {
        return None;
    }
    if matches!(word, "-c" | "--config" | "--conf" | "-f") {
        return Some(
            "The configuration file is given without an option: larder server FILE".into(),
        );
    }
    if word.starts_with('-') {
        return Some(match meant::short_option(word) {
            Some(name) => format!("Did you mean 'larder server --{name}'?"),
            None => "Options begin with two dashes: larder server --port 7000".to_owned(),
        });
    }
    if word.bytes().all(|byte| byte.is_ascii_digit()) && !word.is_empty() {
        return Some(format!("Did you mean 'larder server --port {word}'?"));
    }
    if let Some(command) = nearest_command(word) {
        return Some(format!("Did you mean 'larder {command}'?"));
    }
    let option = meant::option(word).filter(|_| !word.contains(['.', '/']))?;
    Some(format!("Did you mean 'larder server --{option}'?"))
}
