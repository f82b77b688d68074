//! Command lines that were written for the container images of Redis, Valkey, KeyDB and memcached. Larder's image passes its own
//! configuration file first, and the container's command after it:
//! `larder server larder.conf redis-server redis.conf --appendonly yes`.

mod bitnami;
pub mod compat;
mod environment;
pub mod getent;
pub mod orphans;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// Names the image's configuration file, for a container that runs `redis-server` in place of the entry point.
const BASE_CONFIG: &str = "LARDER_BASE_CONFIG";
const SERVERS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];
const CLIENTS: [&str; 2] = ["redis-cli", "valkey-cli"];

/// Leaves only what the user meant for the server in `args`. Returns the file to read before those arguments, if there is one.
pub fn take_base_file(program: &OsStr, args: &mut Vec<OsString>) -> Option<PathBuf> {
    let is_file = |word: &OsString| !word.as_encoded_bytes().starts_with(b"-");
    let is_conf = |word: &OsString| is_file(word) && word.as_encoded_bytes().ends_with(b".conf");
    match args.as_slice() {
        [name, ..] if is_server(name) => drop(args.remove(0)),
        [base, name, ..] if is_file(base) && is_server(name) => {
            args.remove(1);
            return Some(args.remove(0).into());
        }
        [base, file, ..] if is_file(base) && is_conf(file) => return Some(args.remove(0).into()),
        _ if is_server(program) => {}
        _ => return None,
    }
    std::env::var_os(BASE_CONFIG).filter(|file| !file.is_empty()).map(PathBuf::from)
}

/// Makes the arguments those of a subcommand if the program runs as `memcached` or `redis-cli`: by its own name, or as the
/// container's command after the image's entry point.
pub fn choose_subcommand(program: &OsStr, args: &mut Vec<OsString>) {
    let words_for = |name: &OsStr| match Path::new(name).file_name()?.to_str()? {
        "memcached" => Some(&["memcached"][..]),
        name => CLIENTS.contains(&name).then_some(&["cli", crate::cli::AS_REDIS_CLI][..]),
    };
    let (replaced, words) = match (words_for(program), args.as_slice()) {
        (None, [server, base, name, ..])
            if server == "server" && !base.as_encoded_bytes().starts_with(b"-") =>
        {
            (3, words_for(name))
        }
        (words, _) => (0, words),
    };
    if let Some(words) = words {
        args.splice(..replaced, words.iter().map(OsString::from));
    }
}

fn is_server(word: &OsStr) -> bool {
    Path::new(word).file_name().is_some_and(|name| SERVERS.iter().any(|server| name == *server))
}
