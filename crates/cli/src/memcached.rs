//! `larder memcached`: takes memcached's flags and Debian's memcached.conf, and runs the server as a pure cache.

mod options;
pub mod user;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgAction, Args, FromArgMatches};
use larder_server::config::text;
use larder_server::startup::memcached::AsMemcached;

#[derive(clap::Args, Clone, Debug)]
#[command(args_override_self = true, infer_long_args = true)]
#[command(
    after_help = "Flags that tune memcached's slabs and LRU queues are accepted, and reported as having no effect."
)]
pub struct Arguments {
    /// A file in the format of Debian's /etc/memcached.conf; flags on the command line override it
    file: Option<PathBuf>,
    /// The TCP port; 0 = none
    #[arg(short, long, default_value_t = 11211)]
    port: u16,
    /// Addresses to listen on, separated by commas, each with an optional port [default: loopback]
    #[arg(short, long, value_name = "ADDRESSES")]
    listen: Vec<String>,
    /// Only 0 is accepted: Larder has no UDP
    #[arg(short = 'U', long, default_value_t = 0, value_name = "PORT")]
    udp_port: u16,
    /// Listen on this Unix socket instead of TCP
    #[arg(short = 's', long, value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// The permissions of that socket, in octal
    #[arg(short = 'a', long, default_value = "700", value_name = "MODE")]
    unix_mask: String,
    /// The memory for items, in MiB
    #[arg(short, long, default_value_t = 64, value_name = "MIB", value_parser = mebibytes)]
    memory_limit: u64,
    /// Refuse new items when memory is full, instead of evicting
    #[arg(short = 'M', long)]
    disable_evictions: bool,
    /// The largest item, such as 512k or 8m
    #[arg(short = 'I', long, default_value = "1m", value_name = "SIZE")]
    max_item_size: String,
    /// The most connections
    #[arg(short, long, default_value_t = 1024, value_name = "COUNT")]
    conn_limit: u32,
    /// The most worker threads [default: one for each core, up to 4]
    #[arg(short, long, value_name = "COUNT")]
    threads: Option<u16>,
    /// The length of the listen queue
    #[arg(short = 'b', long, default_value_t = 1024, value_name = "COUNT")]
    listen_backlog: u32,
    /// The protocol that clients may speak
    #[arg(short = 'B', long, default_value = "auto", value_parser = ["auto", "ascii", "binary"])]
    protocol: String,
    /// Run in the background
    #[arg(short, long)]
    daemon: bool,
    /// Run as this user, when started by root
    #[arg(short, long)]
    user: Option<String>,
    /// Write the process ID to this file
    #[arg(short = 'P', long, value_name = "PATH")]
    pidfile: Option<PathBuf>,
    /// Write the log to this file
    #[arg(long, value_name = "PATH")]
    logfile: Option<PathBuf>,
    /// Log more; may be repeated
    #[arg(short, long, action = ArgAction::Count)]
    verbose: u8,
    /// Require a login by one of the user:password lines of this file, which SIGHUP reloads
    #[arg(short = 'Y', long, value_name = "PATH")]
    auth_file: Option<PathBuf>,
    /// Require a SASL login by one of the users of -Y, or of the file that MEMCACHED_SASL_PWDB names
    #[arg(short = 'S', long)]
    enable_sasl: bool,
    /// Use TLS, with the files that -o ssl_chain_cert and ssl_key name
    #[arg(short = 'Z', long)]
    enable_ssl: bool,
    /// Allow the shutdown command
    #[arg(short = 'A', long)]
    enable_shutdown: bool,
    /// Refuse flush_all
    #[arg(short = 'F', long)]
    disable_flush_all: bool,
    /// Refuse the commands that list items
    #[arg(short = 'X', long)]
    disable_dumping: bool,
    /// Use huge pages
    #[arg(short = 'L', long)]
    enable_largepages: bool,
    /// Further options, separated by commas: ext_path=FILE:SIZE for items on disk, idle_timeout, and those that begin with ssl_
    #[arg(short = 'o', long, value_name = "OPTIONS")]
    extended: Vec<String>,
    /// Print the version of memcached that is served
    #[arg(short = 'V', long)]
    version: bool,
    #[command(flatten)]
    other: Other,
    /// Options of larder server, such as --port 6379 --appendonly yes
    #[arg(last = true, value_name = "SERVER-OPTIONS")]
    server: Vec<String>,
}

// Flags for what Larder does not have.
#[derive(clap::Args, Clone, Debug)]
struct Other {
    #[arg(short = 'e', long, hide = true)]
    memory_file: Option<String>,
    #[arg(short = 'f', long, hide = true)]
    slab_growth_factor: Option<String>,
    #[arg(short = 'n', long, hide = true)]
    slab_min_size: Option<String>,
    #[arg(short = 'R', long, hide = true)]
    max_reqs_per_event: Option<String>,
    #[arg(short = 'D', hide = true)]
    delimiter: Option<String>,
    #[arg(short = 'N', long = "napi_ids", alias = "napi-ids", hide = true)]
    napi_ids: Option<String>,
    #[arg(short = 'r', long, hide = true)]
    enable_coredumps: bool,
    #[arg(short = 'k', long, hide = true)]
    lock_memory: bool,
    #[arg(short = 'C', long, hide = true)]
    disable_cas: bool,
    #[arg(short = 'W', long, hide = true)]
    disable_watch: bool,
}

/// Runs the server. `given` are the words from which `arguments` were parsed.
pub fn run(arguments: Arguments, given: &[OsString]) -> ExitCode {
    if arguments.version {
        return crate::manual::print(
            format!("memcached {}\n", larder_memcached::VERSION).as_bytes(),
        );
    }
    let prepared = with_file(arguments, given).and_then(|arguments| {
        let translation = options::translate(&arguments)?;
        let change_user = match &arguments.user {
            Some(name) => user::prepare(name, arguments.logfile.as_deref())?,
            None => None,
        };
        Ok((translation, change_user, arguments.server.is_empty()))
    });
    match prepared {
        Ok((translation, change_user, is_pure_cache)) => {
            translation.notices.iter().for_each(|notice| crate::complain(notice));
            let words = translation.words.into_iter().map(OsString::from).collect();
            let memcached = AsMemcached::new(change_user, translation.password_file, is_pure_cache);
            crate::serve(None, words, Some(memcached), 1)
        }
        Err(reason) => {
            crate::complain(&reason);
            ExitCode::FAILURE
        }
    }
}

/// Splits each argument that holds a flag and its value, such as `"-m 8192"` in a Helm chart. The server's options stay as they are.
pub fn split_flags(given: &[OsString]) -> Vec<OsString> {
    let (flags, for_server) =
        given.split_at(given.iter().position(|word| word == "--").unwrap_or(given.len()));
    let mut words = Vec::new();
    for word in flags {
        let flag = word.to_str().filter(|word| word.starts_with('-')).map(str::trim_end);
        // A blank further on belongs to a value that is attached to its flag, as in `-P/run/a b.pid`.
        let is_name = |name: &str| name.len() == 2 || name.starts_with("--") && !name.contains('=');
        match flag.and_then(|flag| flag.split_once(char::is_whitespace)) {
            Some((name, value)) if is_name(name) => {
                words.extend([name, value.trim_start()].map(OsString::from));
            }
            _ => words.push(word.clone()),
        }
    }
    words.extend_from_slice(for_server);
    words
}

/// memcached ignores what follows the digits, so `-m 64m` is common. Other units would not mean what they say, and are refused.
fn mebibytes(word: &str) -> Result<u64, String> {
    let word = word.trim().to_ascii_lowercase();
    let digits = ["mib", "mb", "mi", "m"].iter().find_map(|unit| word.strip_suffix(unit));
    digits.unwrap_or(&word).parse().map_err(|_| "give a number of MiB".to_owned())
}

/// Parses the flags again, behind those of the file.
fn with_file(arguments: Arguments, given: &[OsString]) -> Result<Arguments, String> {
    let Some(path) = &arguments.file else { return Ok(arguments) };
    let text =
        std::fs::read(path).map_err(|error| format!("Can't read {}: {error}", path.display()))?;
    let text = text::decode(&text).map_err(|reason| format!("{}: {reason}", path.display()))?;
    // systemd watches the process that it started, and keeps its output.
    let is_service =
        std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    let in_file = flags_in(&String::from_utf8_lossy(&text), is_service);
    parse(path, in_file.into_iter().map(OsString::from).chain(split_flags(given)))
}

fn parse(source: &Path, words: impl Iterator<Item = OsString>) -> Result<Arguments, String> {
    let command =
        Arguments::augment_args(clap::Command::new("larder memcached").no_binary_name(true));
    let parsed =
        command.try_get_matches_from(words).and_then(|found| Arguments::from_arg_matches(&found));
    parsed.map_err(|error| format!("In {}: {error}", source.display()))
}

/// The flags in a file of Debian's format: flags with their values, `logfile PATH`, and comments.
fn flags_in(text: &str, is_service: bool) -> Vec<String> {
    let mut flags = Vec::new();
    for line in text.lines().map(str::trim) {
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        // Debian's scripts pass the lines through a shell.
        let words = words.map(|word| word.trim_matches(['"', '\'']));
        match line.split_once(char::is_whitespace) {
            Some(("logfile", _)) if is_service => {}
            Some(("logfile", path)) => {
                flags.extend(["--logfile".to_owned(), path.trim().to_owned()])
            }
            _ => {
                flags.extend(words.filter(|word| !(is_service && *word == "-d")).map(str::to_owned))
            }
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options_of(line: &str) -> Result<String, String> {
        let arguments = parse(Path::new("test"), line.split_whitespace().map(OsString::from))?;
        Ok(options::translate(&arguments)?.words.join(" "))
    }

    #[test]
    fn debians_file_is_read() {
        let text = "# Run as a daemon.\r\n-d\r\n\r\nlogfile /var/log/a b.log\n-m 64 # MiB\n# -v\n-l '127.0.0.1'\n";
        assert_eq!(
            flags_in(text, false),
            ["-d", "--logfile", "/var/log/a b.log", "-m", "64", "-l", "127.0.0.1"]
        );
        assert_eq!(flags_in(text, true), ["-m", "64", "-l", "127.0.0.1"]);
    }

    #[test]
    fn a_flag_and_its_value_may_be_one_argument() {
        let given =
            ["-m  64 ", "--port 1", "-P/a b", "--pidfile=/a b", "-s /a b", "a b", "--", "--dir /x"];
        assert_eq!(
            split_flags(&given.map(OsString::from)).join("|".as_ref()),
            "-m|64|--port|1|-P/a b|--pidfile=/a b|-s|/a b|a b|--|--dir /x"
        );
    }

    #[test]
    fn flags_become_options() {
        for (line, wanted) in [
            ("", "--memcached-port 11211 --memcached-tls-port 0"),
            ("", "--maxmemory 64mb --maxmemory-policy allkeys-lru"),
            ("-m 8 -m1024 -M", "--maxmemory 1024mb --maxmemory-policy noeviction"),
            ("-m 2 -t 3", "--maxmemory 10mb"),
            ("-I 2M", "--memcached-item-size-max 2Mb"),
            (
                "-l 10.0.0.1:5000,[::1]:5000",
                "--bind 10.0.0.1 ::1 --protected-mode no --memcached-port 5000",
            ),
            (
                "-l ::1 -l localhost -p 7",
                "--bind ::1 127.0.0.1 --protected-mode no --memcached-port 7",
            ),
            ("-s /run/m.sock", "--memcached-unixsocket /run/m.sock --unixsocketperm 700"),
            ("-m 512M --conn 7", "--maxmemory 512mb"),
            ("-Z -o ssl_chain_cert=/c.pem,ssl_verify_mode=1", "--tls-auth-clients no"),
            (
                "-Z -o ssl_chain_cert=/c,ssl_verify_mode=1,ssl_ca_cert=/a",
                "--tls-auth-clients optional",
            ),
            ("-Z -o ssl_chain_cert=/c.pem,ssl_verify_mode=2", "--tls-auth-clients yes"),
            ("-o ext_path=/mnt/x:2G,ext_threads=4", "flash /mnt/x.d --maxstorage 2147483648"),
            ("-o ext_path=/:64m", "--storage-provider flash / --maxstorage 67108864"),
            ("-F -X", "--user default on nopass ~* &* +@all -flushdb -scan"),
        ] {
            let options = options_of(line).unwrap();
            assert!(options.contains(wanted), "{line}: {options}");
        }
        assert!(!options_of("").unwrap().contains("--bind"));
        assert!(!options_of("-s /run/m.sock").unwrap().contains("--memcached-port"));
    }

    #[test]
    fn what_larder_lacks_is_refused_with_its_reason() {
        for (line, reason) in [
            ("-U 11211", "UDP"),
            ("-e /dev/shm/m", "--appendonly"),
            ("-o ext_path=/mnt/x", "FILE:SIZE"),
            ("-o ext_path=/mnt/x:1024", "FILE:SIZE"),
            ("-o ext_path=/mnt/x:1G:compact", "FILE:SIZE"),
            ("-o ext_path=/mnt/x:1G -o ext_path=/mnt/y:1G", "one folder"),
            ("-o ext_path=/dev/null:1G", "raw device"),
            ("-o ext_nonsense=1", "ext_nonsense"),
            ("-m 1g", "MiB"),
            ("-o nonsense", "nonsense"),
            ("-Z", "ssl_chain_cert"),
            ("-l 10.0.0.1:1,10.0.0.2:2", "same ports"),
            ("-Z -o ssl_chain_cert=c -l 10.0.0.1,notls:127.0.0.1:2", "same ports"),
        ] {
            let error = options_of(line).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
