//! The command line of `larder up`: its own options, and those that go to the nodes. No error shows the value of a server
//! option, which may be a password.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

pub const USAGE: &str = "\
Usage: larder up [CONFIG-FILE] [--shards N] [--replicas N] [--zones N] [--port PORT] [--dir FOLDER] [--tls] [--OPTION VALUE ...]

Starts a cluster on this machine: 3 shards with 1 replica each, in 3 zones, on the ports from 7000 on. Its data stays in FOLDER
(larder-cluster) for the next start. With --tls all connections are encrypted, those among the nodes too, by certificates that it
makes in FOLDER/tls. The file and all other options go to each node as `larder server` takes them. Ports count up from node to
node, and each node gets a socket, a pid file and a cluster configuration file of its own.";

/// The options that are not passed on as they are.
pub const OWN_OPTIONS: [&str; 6] = ["shards", "replicas", "zones", "port", "dir", "tls"];

/// What the command line asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    pub shards: Option<u16>,
    pub replicas: Option<u16>,
    pub zones: Option<u16>,
    pub port: Option<u16>,
    pub folder: PathBuf,
    pub tls: bool,
    /// Arguments for `larder server`.
    pub options: Vec<String>,
    /// The names of the options among them, in lower case.
    pub names: Vec<String>,
}

impl Wanted {
    pub fn read(args: &[OsString]) -> Result<Wanted, String> {
        let args: Option<Vec<&str>> = args.iter().map(|arg| arg.to_str()).collect();
        let mut args = args.ok_or("An argument is not valid UTF-8")?.into_iter().peekable();
        let mut wanted = Wanted { folder: PathBuf::from("larder-cluster"), ..Wanted::default() };
        if let Some(file) = args.next_if(|first| Path::new(first).is_file()) {
            // As an include, so that CONFIG REWRITE of one node cannot change the file of all.
            wanted.options.extend(["--include", file].map(str::to_owned));
        }
        let mut previous = None;
        while let Some(argument) = args.next() {
            let Some(option) = argument.strip_prefix("--") else {
                return Err(stray_word(argument, previous));
            };
            let typed = option.split(['=', ' ', '\t']).next().unwrap_or_default();
            let name = typed.to_ascii_lowercase();
            previous = Some(typed);
            let is_own = OWN_OPTIONS.contains(&name.as_str());
            let is_joined = typed != option;
            if is_joined && (is_own || option.starts_with(&format!("{typed}="))) {
                return Err(format!("Write --{typed}, a blank, and the value"));
            }
            if name == "tls" {
                wanted.tls = true;
                continue;
            }
            // As for the server, the first value may begin with `--`, and only `--save` may have none.
            let first = match is_joined || name == "save" {
                true => None,
                false => Some(args.next().ok_or(format!("--{typed} needs a value"))?),
            };
            if is_own {
                wanted.set(&name, first.unwrap_or_default())?;
                continue;
            }
            let more = std::iter::from_fn(|| args.next_if(|word| !word.starts_with("--")));
            wanted
                .options
                .extend([argument].into_iter().chain(first).chain(more).map(str::to_owned));
            wanted.names.push(name);
        }
        Ok(wanted)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let number = |least: u16, most: u16| {
            let number = value.parse().ok().filter(|number| (least..=most).contains(number));
            let wrong = || format!("--{name} takes a number from {least} to {most}, not '{value}'");
            number.map(Some).ok_or_else(wrong)
        };
        match name {
            "shards" => self.shards = number(1, 1000)?,
            "replicas" => self.replicas = number(0, 10)?,
            "zones" => self.zones = number(1, 100)?,
            "port" => self.port = number(0, u16::MAX)?,
            _ => self.folder = PathBuf::from(value),
        }
        Ok(())
    }

    /// Whether a server option is on the command line.
    pub fn has(&self, name: &str) -> bool {
        self.names.iter().any(|given| given == name)
    }
}

fn stray_word(word: &str, previous: Option<&str>) -> String {
    match previous {
        Some(option) => format!("--{option} is followed by a word too many; options begin with --"),
        None => {
            let word = word.split('=').next().unwrap_or_default();
            format!("'{word}' is neither a file nor an option of larder up; options begin with --")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(line: &str) -> Result<Wanted, String> {
        Wanted::read(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_taken_or_passed_on() {
        let wanted =
            given("--save --shards 5 --bind * -::* --requirepass --tls --port 9000").unwrap();
        assert_eq!((wanted.shards, wanted.port, wanted.replicas), (Some(5), Some(9000), None));
        assert_eq!(wanted.options, ["--save", "--bind", "*", "-::*", "--requirepass", "--tls"]);
        assert!(!wanted.tls && wanted.has("bind"));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_cure() {
        for (line, part) in [
            ("--shards 0", "a number from 1 to 1000, not '0'"),
            ("--shards", "--shards needs a value"),
            ("--maxmemory", "--maxmemory needs a value"),
            ("shards 3", "options begin with --"),
            ("--shards=3", "Write --shards, a blank"),
            ("--requirepass=secret", "Write --requirepass, a blank"),
            ("--requirepass a --tls secret", "--tls is followed by a word too many"),
            ("--port 70000", "from 0 to 65535"),
        ] {
            let error = given(line).unwrap_err();
            assert!(error.contains(part) && !error.contains("secret"), "{line}: {error}");
        }
    }
}
