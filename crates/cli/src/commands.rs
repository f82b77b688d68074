//! The subcommands of the program. Each one declares its own arguments; help, completions and the man page derive from them.
//! The server's arguments never come here, because it reads them as redis-server does.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use crate::{address, complain};
use crate::{
    check, cli, cluster, discard_aof, finish, follow, geo, import, init, keys, manual, memcached,
    proxy, reset_password, tls_init, top, up, why,
};

const HELP: &str = "{usage-heading} {usage}\n\n{about-with-newline}\n{all-args}{after-help}";

/// A distributed cache that speaks the protocol of Redis
#[derive(Parser)]
#[command(name = "larder", bin_name = "larder", args_override_self = true)]
#[command(disable_help_subcommand = true)]
enum Command {
    /// Run a server in the foreground
    #[command(override_usage = "larder server [CONFIG-FILE | -] [--OPTION VALUE ...]")]
    Server,
    /// Run a whole cluster on this machine
    Up(up::Arguments),
    /// Stop the cluster of larder up
    Down(up::DownArguments),
    /// Write the files of a secured cluster: configuration, certificates, passwords and a profile
    Init(init::Arguments),
    /// Create, inspect and operate a cluster
    Cluster(cluster::Arguments),
    /// Carry the connections of this machine's applications to a cluster
    Proxy(Box<proxy::Arguments>),
    /// Invalidate cached values from PostgreSQL's commit log
    Follow(Box<follow::Arguments>),
    /// Run a cache that takes memcached's flags and speaks its protocols
    Memcached(Box<memcached::Arguments>),
    /// Join servers or clusters into active-active regions, and watch their links
    Geo(geo::Arguments),
    /// Send commands to a server or a cluster, or open a prompt
    Cli(Box<cli::Arguments>),
    /// Show what a server or a whole cluster is doing
    Top(top::Arguments),
    /// Show which key prefixes fill a server or a cluster
    Keys(keys::Arguments),
    /// Say what became of a key: whether it expired, was evicted or was deleted, when, and by whom
    Why(why::Arguments),
    /// Copy the data of a running Redis, Valkey, Larder or memcached, and follow its changes
    Import(Box<import::ImportArguments>),
    /// Name the keys that differ between two servers or clusters
    Compare(Box<import::CompareArguments>),
    /// Verify an RDB file, an append-only file, its manifest, a configuration file or a backup
    Check(check::Arguments),
    /// Delete an append-only file that a node has set aside after a failover
    DiscardAof(discard_aof::Arguments),
    /// Give a user a new password if no administrator can log in
    ResetPassword(reset_password::Arguments),
    /// Create a CA and certificates for trying out TLS
    TlsInit(tls_init::Arguments),
    /// Print completions for a shell
    Completions {
        /// The shell to print them for
        shell: manual::Shell,
    },
    /// Print the man page, for man -l -
    Man,
    /// Print a configuration file that explains each option and shows its default
    SampleConfig,
}

/// The whole tree of subcommands.
pub fn tree() -> clap::Command {
    Command::command()
        .mut_subcommands(|command| address::with_host_and_port(command).help_template(HELP))
}

/// Runs the subcommand that `args` begin with. Returns `None` if the arguments are for the server.
pub fn run(args: &[OsString]) -> Option<ExitCode> {
    let (name, rest) = args.split_first()?;
    let (name, mut rest) = (name.to_str().filter(|name| *name != "server")?, rest.to_vec());
    let tree = tree();
    let subcommand = tree.find_subcommand(name)?;
    if let Some(first) = rest.first_mut().filter(|first| *first == "help")
        && matches!(name, "up" | "down" | "init" | "proxy" | "follow" | "top" | "keys" | "tls-init")
    {
        *first = "--help".into();
    }
    let mut for_nodes = Vec::new();
    if name == "up" {
        match up::split_arguments(subcommand, &rest) {
            Ok(parts) => (rest, for_nodes) = parts,
            Err(reason) => return Some(finish(Err(reason))),
        }
    }
    if name == "memcached" {
        rest = memcached::split_flags(&rest);
    }
    let is_redis_cli = rest.first().is_some_and(|first| first == cli::AS_REDIS_CLI);
    let usage_status = ExitCode::from(if is_redis_cli { 1 } else { usage_status(name) });
    if name == "cli"
        && let Some(words) = cli::as_cluster_create(subcommand, &rest)
    {
        let is_done = run(&words)? == ExitCode::SUCCESS;
        return Some(ExitCode::from(u8::from(!is_done)));
    }
    let rest = match address::normalize(subcommand, rest) {
        Ok(rest) => rest,
        Err(reason) => {
            complain(&reason);
            return Some(usage_status);
        }
    };
    let words = ["larder", name].map(OsString::from).into_iter().chain(rest);
    let parsed = tree.try_get_matches_from(words);
    let command = match parsed.and_then(|found| clap::FromArgMatches::from_arg_matches(&found)) {
        Ok(command) => command,
        Err(error) if error.use_stderr() => {
            let alternative = cli::alternative(&error).filter(|_| name == "cli");
            complain(&alternative.unwrap_or_else(|| error.to_string()).trim_end());
            return Some(usage_status);
        }
        Err(help) => {
            // The reader may have closed the pipe.
            let _ = help.print();
            return Some(ExitCode::SUCCESS);
        }
    };
    Some(match command {
        Command::Server => return None,
        Command::Up(arguments) => finish(up::run(arguments, for_nodes)),
        Command::Down(arguments) => finish(up::down(&arguments)),
        Command::Memcached(arguments) => memcached::run(*arguments, args.get(1..)?),
        Command::Init(arguments) => finish(init::run(&arguments)),
        Command::Proxy(arguments) => finish(proxy::run(&arguments)),
        Command::Follow(arguments) => finish(follow::run(&arguments)),
        Command::Geo(arguments) => geo::run(&arguments),
        Command::Cli(arguments) => cli::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Top(arguments) => finish(top::run(&arguments)),
        Command::Keys(arguments) => finish(keys::run(&arguments)),
        Command::Why(arguments) => finish(why::run(&arguments)),
        Command::Import(arguments) => import::import(&arguments),
        Command::Compare(arguments) => import::compare(&arguments),
        Command::ResetPassword(arguments) => finish(reset_password::run(&arguments)),
        Command::Check(arguments) => check::run(&arguments),
        Command::DiscardAof(arguments) => finish(discard_aof::run(&arguments)),
        Command::TlsInit(arguments) => finish(tls_init::run(&arguments)),
        Command::Completions { shell } => manual::print(&manual::completions(shell, self::tree())),
        Command::Man => manual::print(&manual::man(self::tree())),
        Command::SampleConfig => manual::print(manual::sample_config().as_bytes()),
    })
}

/// The words after a leading `help`, unless they name a subcommand. Those are in lower case, so `help KEYS` means the Redis command.
pub fn other_topic(args: &[OsString]) -> Option<String> {
    let (_, rest) = args.split_first().filter(|(first, _)| *first == "help")?;
    let mut words: Vec<_> = rest.iter().map(|word| word.to_string_lossy()).collect();
    words.retain(|word| !matches!(&**word, "help" | "--help" | "-h"));
    let tree = tree();
    let subcommand = words.iter().try_fold(&tree, |outer, word| outer.find_subcommand(&**word));
    subcommand.is_none().then(|| words.join(" "))
}

/// Turns `help cluster apply` and `cluster help apply` into `cluster apply --help`.
pub fn with_help_as_flag(args: Vec<OsString>) -> Vec<OsString> {
    if args.iter().all(|word| word != "help") {
        return args;
    }
    let tree = tree();
    let mut command = &tree;
    for (at, word) in args.iter().enumerate() {
        if word == "help" && command.has_subcommands() {
            let mut words = args.clone();
            words.remove(at);
            words.push("--help".into());
            return words;
        }
        let Some(inner) = command.find_subcommand(word) else { break };
        command = inner;
    }
    args
}

/// The exit status for wrong arguments.
fn usage_status(subcommand: &str) -> u8 {
    match subcommand {
        "up" | "top" => 1,
        "cluster" | "geo" => cluster::USAGE_STATUS,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_declarations_are_consistent() {
        super::tree().debug_assert();
        crate::manual::with_server_options(super::tree()).debug_assert();
    }
}
