//! The flags of `larder cli`, which include those that scripts give to redis-cli. It must never do I/O.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use larder_admin::Address;

use crate::login::Login;

/// The hidden flag that the program adds when it runs under the name of redis-cli.
pub const AS_REDIS_CLI: &str = "--as-redis-cli";

/// Flags of redis-cli that are not supported, and what does their job.
const ALTERNATIVES: [(&[&str], &str); 5] = [
    (&["--bigkeys", "--memkeys", "--memkeys-samples", "--keystats"], "larder keys"),
    (&["--stat", "--hotkeys", "--latency", "--latency-history", "--latency-dist"], "larder top"),
    (&["--functions-rdb"], "larder cluster backup"),
    (&["--cluster"], "larder cluster"),
    (&["--replica", "--slave"], "MONITOR"),
];

#[derive(clap::Args)]
#[command(
    // Clap drops a requirement that conflicts with a given flag, so the modes name each other's flags too.
    group = clap::ArgGroup::new("request").multiple(true).conflicts_with_all(["pattern", "count", "pipe_timeout"]),
    group = clap::ArgGroup::new("additions").multiple(true).args(["stdin", "stdin_for", "repeat"]),
    after_help = "Without a command it opens a prompt, or reads one command a line from a pipe. It follows the redirects of a cluster.\n\
    Without an address it reaches the whole cluster of the profile or of a running larder up, or else 127.0.0.1:6379.\n\
    Exit status: 0 without errors, 1 after an error reply, 2 for wrong arguments, 3 without a connection or a reply.\n\
    --cluster create NODE... [--cluster-replicas N] [--cluster-yes] runs larder cluster create.\n\
    Under the name redis-cli or valkey-cli, it has the output and the exit status of that program."
)]
pub struct Arguments {
    /// The server, as HOST:PORT or a redis:// URL; it may also be the first argument
    #[arg(short = 'u', long = "url", value_name = "ADDRESS", default_value = "127.0.0.1:6379")]
    pub address: Address,
    /// A Unix socket, in place of the address
    #[arg(short, long, value_name = "PATH")]
    pub socket: Option<String>,
    /// The database to select
    #[arg(short = 'n', long, value_name = "NUMBER")]
    pub db: Option<u32>,
    /// The name of the connection in CLIENT LIST
    #[arg(long)]
    pub name: Option<String>,
    /// Give up if a connection or a reply takes longer; 0 means no limit
    #[arg(short, long, value_name = "SECONDS", value_parser = seconds)]
    pub timeout: Option<Duration>,
    /// Use RESP2; the default without --json
    #[arg(short = '2', long, overrides_with = "resp3")]
    pub resp2: bool,
    /// Use RESP3
    #[arg(short = '3', long)]
    pub resp3: bool,
    /// Read the command's last argument from the standard input
    #[arg(short = 'x', long, requires = "request", conflicts_with = "stdin_for")]
    pub stdin: bool,
    /// Read the argument that equals WORD from the standard input
    #[arg(short = 'X', long, value_name = "WORD", requires = "request")]
    pub stdin_for: Option<String>,
    /// Send the command so many times; -1 means until Ctrl-C
    #[arg(short, long, value_name = "N", requires = "request", allow_negative_numbers = true)]
    pub repeat: Option<i64>,
    /// The pause between two repetitions, or two steps of --scan
    #[arg(short, long, value_name = "SECONDS", value_parser = seconds)]
    pub interval: Option<Duration>,
    /// Print replies as they are; the default unless the output is a terminal
    #[arg(long, overrides_with_all = ["no_raw", "csv", "json"])]
    pub raw: bool,
    /// Print replies with their types and quotes, also into a pipe
    #[arg(long, overrides_with_all = ["csv", "json"])]
    pub no_raw: bool,
    /// Print each reply as one line of comma-separated values
    #[arg(long, overrides_with = "json")]
    pub csv: bool,
    /// Print each reply as one line of JSON
    #[arg(long)]
    pub json: bool,
    /// The text between the values of a raw reply [default: a line break]
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    pub delimiter: Option<String>,
    /// The text after each raw reply [default: a line break]
    #[arg(short = 'D', long, value_name = "TEXT", allow_hyphen_values = true)]
    pub terminator: Option<String>,
    /// List the keys
    #[arg(long, conflicts_with_all = ["request", "additions", "pipe", "pipe_timeout", "csv", "json"])]
    pub scan: bool,
    /// List only the keys that match
    #[arg(long, requires = "scan", allow_hyphen_values = true)]
    pub pattern: Option<OsString>,
    /// The COUNT of each SCAN
    #[arg(long, value_name = "N", requires = "scan")]
    pub count: Option<u32>,
    /// Send the standard input, which holds RESP or one command a line, without waiting for each reply
    #[arg(long, conflicts_with_all = ["request", "additions", "pattern", "count"])]
    pub pipe: bool,
    /// Give up on --pipe if the server is silent for this long; 0 means no limit
    #[arg(long, value_name = "SECONDS", requires = "pipe", default_value = "30", value_parser = seconds)]
    pub pipe_timeout: Duration,
    /// Save the server's snapshot in this file; - is the standard output
    #[arg(long, value_name = "FILE", conflicts_with_all = ["request", "additions", "scan", "pipe"])]
    pub rdb: Option<PathBuf>,
    /// Run a Lua script; the arguments are its keys, a lone comma, and its other arguments
    #[arg(long, value_name = "FILE", group = "request")]
    pub eval: Option<PathBuf>,
    /// Show redirects as errors instead of following them
    #[arg(long)]
    pub no_redirect: bool,
    /// Follow redirects, also under the name redis-cli
    #[arg(short = 'c', hide = true)]
    pub follows_redirects: bool,
    /// Fail after an error reply, also under the name redis-cli
    #[arg(short = 'e', hide = true)]
    pub fails_on_error: bool,
    /// There is no such warning, because the password is hidden from `ps`
    #[arg(long = "no-auth-warning", hide = true)]
    _no_auth_warning: bool,
    #[arg(long, hide = true)]
    pub as_redis_cli: bool,
    /// The address comes from a profile or from `larder up`
    #[arg(long, hide = true)]
    pub whole_cluster: bool,
    /// Print the version
    #[arg(short, long)]
    pub version: bool,
    /// The command and its arguments
    #[arg(trailing_var_arg = true, group = "request")]
    pub command: Vec<OsString>,
    #[command(flatten)]
    pub login: Login,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.ok_or("it must be a number of seconds")
}

/// The message for a flag of redis-cli whose job another command does.
pub fn alternative(error: &clap::Error) -> Option<String> {
    let flag = error.get(clap::error::ContextKind::InvalidArg)?.to_string();
    let (_, other) = ALTERNATIVES.iter().find(|(flags, _)| flags.contains(&flag.as_str()))?;
    let except = if flag == "--cluster" { ", except for --cluster create" } else { "" };
    Some(format!("{flag} is not supported{except}. Use `{other}` instead."))
}
