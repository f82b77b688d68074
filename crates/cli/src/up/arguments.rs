//! The command line of `larder up`: its own options, and those that go to the nodes. No error shows the value of a server
//! option, which may be a password.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::value_parser;

use super::layout::Shape;

pub const DEFAULT_FOLDER: &str = "larder-cluster";

#[derive(clap::Args, Clone, Debug)]
#[command(override_usage = "larder up [CONFIG-FILE] [OPTIONS] [--SERVER-OPTION VALUE ...]")]
#[command(
    after_help = "The file and all other options go to each node as `larder server` takes them. Ports count up from node \
    to node,\nand each node gets a socket, a pid file and a cluster configuration file of its own.\n\n\
    The first node takes these ports, and --port shifts them all: 7000 for cluster clients, 17000 for the bus, 6379\n\
    for other clients, 5379 for reads, 26379 for Sentinel clients, 11211 for memcached's, and 8379 for the status page.\n\
    The proxy takes 6378."
)]
pub struct Arguments {
    /// The number of shards [default: 1]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1000))]
    pub shards: Option<u16>,
    /// The replicas of each shard [default: 2 with one shard, otherwise 1]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(0..=10))]
    pub replicas: Option<u16>,
    /// The zones that the nodes are spread over [default: 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=100))]
    pub zones: Option<u16>,
    /// The port of the first node [default: 7000]
    #[arg(long)]
    pub port: Option<u16>,
    /// The port of the proxy; 0 = none [default: 6378]
    #[arg(long, value_name = "PORT")]
    pub proxy_port: Option<u16>,
    /// The folder that keeps the data for the next start
    #[arg(long = "dir", default_value = DEFAULT_FOLDER)]
    pub folder: PathBuf,
    /// Run in the background, and return when the cluster serves; larder down stops it
    #[arg(short, long)]
    pub detach: bool,
    /// Encrypt all connections, with certificates that are created in FOLDER/tls
    #[arg(long)]
    pub tls: bool,
    /// Lose no acknowledged write in a failover; needs three nodes
    #[arg(long)]
    pub no_loss: bool,
    /// Keep these databases whole on one shard, for job queues and other programs that need that
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    pub unsharded_databases: Vec<u8>,
    /// Also run larder follow for this PostgreSQL database; with --regions, run one yourself for each region
    #[arg(long, value_name = "URL", conflicts_with = "regions")]
    pub follow: Option<String>,
    /// Leave a node down after it has exited
    #[arg(long)]
    pub no_restart: bool,
    /// Run this many clusters as active-active regions, 100 ports apart [default prefixes: --shared '' --invalidate cache:]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(2..=5))]
    pub regions: Option<u16>,
    #[command(flatten)]
    pub prefixes: crate::geo::Prefixes,
    #[command(flatten)]
    pub region_databases: crate::geo::DatabaseLists,
    /// Arguments for `larder server`.
    #[arg(skip)]
    pub options: Vec<String>,
}

impl Arguments {
    /// The shape of a cluster in a new folder. A single shard gets the three nodes of the recommended set-up.
    pub(super) fn new_shape(&self) -> Shape {
        let shards = self.shards.unwrap_or(1);
        Shape::new(shards, self.replicas.unwrap_or(if shards == 1 { 2 } else { 1 }))
    }

    /// Whether a server option is on the command line.
    pub fn has(&self, name: &str) -> bool {
        let mut names = self.options.iter().filter_map(|word| word.strip_prefix("--"));
        names.any(|given| name_of(given).eq_ignore_ascii_case(name))
    }
}

/// Separates the options that `up` declares from those for the nodes, which have the syntax of redis-server.
pub fn split(
    up: &clap::Command,
    args: &[OsString],
) -> Result<(Vec<OsString>, Vec<String>), String> {
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        return Ok((vec!["--help".into()], Vec::new()));
    }
    let args: Option<Vec<&str>> = args.iter().map(|arg| arg.to_str()).collect();
    let mut args = args.ok_or("An argument is not valid UTF-8")?.into_iter().peekable();
    let (mut own, mut for_nodes) = (Vec::new(), Vec::new());
    if let Some(file) = args.next_if(|first| Path::new(first).is_file()) {
        // As an include, so that CONFIG REWRITE of one node cannot change the file of all.
        for_nodes.extend(["--include", file].map(str::to_owned));
    }
    let mut previous = None;
    while let Some(argument) = args.next() {
        let argument = if argument == "-d" { "--detach" } else { argument };
        let Some(option) = argument.strip_prefix("--") else {
            if argument == "help" {
                return Ok((vec!["--help".into()], Vec::new()));
            }
            return Err(stray_word(argument, previous));
        };
        let typed = name_of(option);
        let (name, joined) = (typed.to_ascii_lowercase(), option.get(typed.len()..).unwrap_or(""));
        previous = Some(typed);
        let declared = up.get_arguments().find(|it| it.get_long() == Some(&name));
        if !joined.is_empty() && declared.is_some() != joined.starts_with('=') {
            return Err(format!("Write --{typed}, a blank, and the value"));
        }
        // As for the server, the first value may begin with `--`, and only `--save` may have none.
        let takes_value = declared.map_or(name != "save", |it| it.get_action().takes_values());
        let first = match takes_value && joined.is_empty() {
            true => Some(args.next().ok_or(format!("--{typed} needs a value"))?),
            false => None,
        };
        if declared.is_some() {
            let value = first.map_or(joined.to_owned(), |value| format!("={value}"));
            own.push(format!("--{name}{value}").into());
        } else {
            let more = std::iter::from_fn(|| {
                args.next_if(|word| !word.starts_with("--") && *word != "-d")
            });
            for_nodes.extend([argument].into_iter().chain(first).chain(more).map(str::to_owned));
        }
    }
    Ok((own, for_nodes))
}

/// The declarations of the options that are not passed on to the nodes.
pub fn declared() -> clap::Command {
    <Arguments as clap::Args>::augment_args(clap::Command::new("up"))
}

fn name_of(option: &str) -> &str {
    option.split(['=', ' ', '\t']).next().unwrap_or_default()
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

    fn given(line: &str) -> Result<(Vec<OsString>, Vec<String>), String> {
        split(&declared(), &line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_taken_or_passed_on() {
        let line = "--save --Shards 5 --bind * -::* --requirepass --tls --port=9000 --tls";
        let (own, for_nodes) = given(line).unwrap();
        assert_eq!(own, ["--shards=5", "--port=9000", "--tls"]);
        assert_eq!(for_nodes, ["--save", "--bind", "*", "-::*", "--requirepass", "--tls"]);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_cure() {
        for (line, part) in [
            ("--shards", "--shards needs a value"),
            ("--maxmemory", "--maxmemory needs a value"),
            ("shards 3", "options begin with --"),
            ("--requirepass=secret", "Write --requirepass, a blank"),
            ("--requirepass a --tls secret", "--tls is followed by a word too many"),
        ] {
            let error = given(line).unwrap_err();
            assert!(error.contains(part) && !error.contains("secret"), "{line}: {error}");
        }
    }
}
