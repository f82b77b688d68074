//! The file with the lines that were typed at the prompt, and the rule for what must stay out of it.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use larder_server::config::meant;
use larder_server::control::table::has_secret_arguments;

use super::session::word;

/// The number of lines that are kept.
pub const LINES_MAX: usize = 1000;

/// The history file. The prompt works without one, so all errors are ignored.
pub struct History(Option<PathBuf>);

impl History {
    /// `LARDER_HISTORY`, or `.larder_history` in the home folder. An empty variable means no file.
    pub fn find() -> History {
        let named = std::env::var_os("LARDER_HISTORY").map(PathBuf::from);
        History(named.or_else(|| Some(std::env::home_dir()?.join(".larder_history"))))
    }

    /// Reads the latest lines, and drops the others from a file that has grown long.
    pub fn load(&self) -> Vec<String> {
        let Some(path) = &self.0 else { return Vec::new() };
        let text = fs::read_to_string(path).unwrap_or_default();
        let dropped = text.lines().count().saturating_sub(LINES_MAX);
        let kept: Vec<String> = text.lines().skip(dropped).map(str::to_owned).collect();
        if dropped > LINES_MAX {
            let _ = fs::write(path, kept.join("\n") + "\n");
        }
        kept
    }

    pub fn append(&self, line: &str) {
        if let Some(path) = self.0.as_ref().filter(|_| !line.contains('\n')) {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
            let _ = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        }
    }
}

/// Whether a command may hold a password or another secret.
pub fn holds_secret(words: &[Vec<u8>]) -> bool {
    let mut rest = (1..words.len()).map(|at| word(words, at));
    match word(words, 0).as_str() {
        "AUTH" | "SENTINEL" => true,
        "HELLO" => words.len() > 2,
        "MIGRATE" => rest.any(|word| word.starts_with("AUTH")),
        "ACL" => words.len() > 3,
        "CONFIG" => {
            word(words, 1) != "GET" && rest.any(|word| meant::is_secret(&word.to_ascii_lowercase()))
        }
        name => words.len() > 2 && has_secret_arguments(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_secrets_are_recognised() {
        let holds =
            |line: &str| holds_secret(&larder_protocol::split_words(line.as_bytes()).unwrap());
        for line in [
            "auth x",
            "\"AUTH\" me x",
            "hello 3 auth me x",
            "acl setuser me >x",
            "config set maxmemory 1 masterauth x",
            "config set requirepas x",
            "config set tls-key-file-pass x",
            "migrate host 1 key 0 9 auth2 me x",
            "settings change setuser me >x",
            "SETTINGS SECRET x",
            "settings secrt x",
        ] {
            assert!(holds(line), "{line}");
        }
        for line in [
            "get auth",
            "set a b",
            "settings list",
            "hello 3",
            "acl getuser me",
            "config get requirepass",
            "config set port 1",
        ] {
            assert!(!holds(line), "{line}");
        }
    }
}
