//! What a new user probably meant by a first word that is neither a command of the program nor a file.

use std::path::Path;

use larder_server::config::meant;

/// The commands of the program, and what other programs call the same.
const COMMANDS: &[(&str, &str)] = &[
    ("cli", "cli"),
    ("client", "cli"),
    ("shell", "cli"),
    ("top", "top"),
    ("up", "up"),
    ("cluster", "cluster"),
    ("server", "server"),
    ("serve", "server"),
    ("start", "server"),
    ("run", "server"),
    ("check", "check"),
    ("verify", "check"),
    ("fix", "check --fix"),
    ("monitor", "top"),
    ("tls", "tls-init"),
    ("completion", "completions"),
    ("manual", "man"),
    ("help", "--help"),
    ("version", "--version"),
];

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
    if let Some(name) = meant::nearest(word, COMMANDS.iter().map(|(name, _)| *name)) {
        let (_, command) = COMMANDS.iter().find(|(known, _)| *known == name)?;
        return Some(format!("Did you mean 'larder {command}'?"));
    }
    let option = meant::option(word).filter(|_| !word.contains(['.', '/']))?;
    Some(format!("Did you mean 'larder server --{option}'?"))
}
