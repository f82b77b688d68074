//! `larder import` and `larder compare`: their arguments, their signals and their exit statuses. The crate `larder-import` does
//! the work.

mod sides;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use larder_admin::operation::{Consents, Failure, Harm, Operator};
use larder_import::{
    CommandTable, Comparison, Ending, Existing, Finding, Method, Patterns, Request,
};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::cluster::console::{self, Conduct};
use crate::display::plural;
use crate::{complain, finish};
use sides::Logins;

/// The exit status of an import that is complete apart from what its options allow.
const AS_ALLOWED: u8 = 3;
const STATUSES: &str = "Exit status: 0 if the target has every write of the source, 1 if not, 2 for wrong arguments, and 3 if it lacks only what --allow-stale or --allow-eviction allows.";

#[derive(clap::Args)]
#[command(after_help = format!("{}\n\n{STATUSES}", sides::HELP))]
pub struct ImportArguments {
    /// The server, or any node of the cluster, that is read
    source: String,
    /// The server, or any node of the cluster, that is written
    target: String,
    /// After the copy, apply the source's changes until Ctrl-C
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    keys: Keys,
    /// How to read the source [default: the best that it allows]
    #[arg(long, value_enum)]
    method: Option<MethodName>,
    /// Make the target's selected keys equal to the source's, deleting the others
    #[arg(long, conflicts_with = "merge")]
    replace: bool,
    /// Overwrite the target's keys of the same name, and keep its other keys
    #[arg(long)]
    merge: bool,
    /// Also create the users that the target lacks, except default and those without a password
    #[arg(long)]
    users: bool,
    /// Accept that the target, once it is full, could evict keys that the source never evicts
    #[arg(long)]
    allow_evictable: bool,
    /// Also go on if the target has to evict keys during the import
    #[arg(long)]
    allow_eviction: bool,
    /// Delete the target's keys too if the source is flushed
    #[arg(long)]
    allow_flush: bool,
    /// Accept a copy that lacks the source's latest writes, as a cache can
    #[arg(long)]
    allow_stale: bool,
    /// Spread the keys of one shard over several, although requests across slots then get CROSSSLOT
    #[arg(long)]
    allow_crossslot: bool,
    /// Let --replace empty the target if the source has no keys
    #[arg(long, requires = "replace")]
    allow_empty_source: bool,
    #[command(flatten)]
    conduct: Conduct,
    #[command(flatten)]
    logins: Logins,
}

#[derive(clap::Args)]
#[command(after_help = sides::HELP)]
pub struct CompareArguments {
    /// A server or any node of a cluster, such as the source of an import
    a: String,
    /// The other one, such as its target
    b: String,
    #[command(flatten)]
    keys: Keys,
    /// Read a key that differs again for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    wait: u32,
    #[command(flatten)]
    logins: Logins,
}

// No doc comment: clap would show it as the description of each subcommand that includes the group.
#[derive(clap::Args)]
struct Keys {
    /// Only the keys that match this glob pattern; may be repeated
    #[arg(long = "match", value_name = "PATTERN")]
    matching: Vec<OsString>,
    /// Not the keys that match this glob pattern; may be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<OsString>,
    /// Read at most so many keys a second
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum MethodName {
    /// A snapshot, and then every write
    Replica,
    /// SCAN, with client tracking or else keyspace events
    Scan,
    /// SCAN, with keyspace events
    Events,
}

impl Keys {
    fn patterns(&self) -> Patterns {
        let bytes =
            |patterns: &[OsString]| patterns.iter().cloned().map(OsString::into_vec).collect();
        Patterns { matching: bytes(&self.matching), excluded: bytes(&self.exclude) }
    }
}

pub fn import(arguments: &ImportArguments) -> ExitCode {
    let run = || {
        let [source, target] =
            arguments.logins.endpoints([&arguments.source, &arguments.target])?;
        let request = Request {
            source,
            target,
            patterns: arguments.keys.patterns(),
            follows: arguments.follow,
            method: arguments.method.map(|name| match name {
                MethodName::Replica => Method::Replica,
                MethodName::Scan => Method::Scan,
                MethodName::Events => Method::Events,
            }),
            rate: arguments.keys.rate,
            existing: match (arguments.replace, arguments.merge) {
                (true, _) => Existing::Replace,
                (_, true) => Existing::Merge,
                _ => Existing::Refuse,
            },
            allows_eviction: arguments.allow_eviction,
            allows_flush: arguments.allow_flush,
            allows_stale: arguments.allow_stale,
            allows_empty_source: arguments.allow_empty_source,
            copies_users: arguments.users,
            state_folder: state_folder(),
            commands: CommandTable::new(larder_server::control::table::table()),
        };
        let (mut options, mut operator) = arguments.conduct.operator();
        options.consents = Consents::default()
            .with(Harm::CrossSlot, arguments.allow_crossslot)
            .with(Harm::Evictable, arguments.allow_evictable || arguments.allow_eviction);
        let ending = larder_import::import(request, &options, &mut *operator, stop_on_signals)
            .map_err(explain)?;
        if ending == Ending::DryRun {
            operator.note("This was a dry run: nothing was changed.");
        }
        Ok(ending)
    };
    match run() {
        Ok(Ending::DoneAsAllowed) => ExitCode::from(AS_ALLOWED),
        result => finish(result.map(drop)),
    }
}

/// Exits with 0 if nothing differs, with 1 if something does, and with 2 if that is unknown.
pub fn compare(arguments: &CompareArguments) -> ExitCode {
    let run = || -> Result<usize, String> {
        let [a, b] = arguments.logins.endpoints([&arguments.a, &arguments.b])?;
        let (patterns, rate) = (arguments.keys.patterns(), arguments.keys.rate);
        let comparison = Comparison {
            a,
            b,
            patterns,
            rate,
            patience: Duration::from_secs(arguments.wait.into()),
        };
        let (mut console, mut differences) = (console::reporter(), 0);
        let compared = larder_import::compare(&comparison, &mut |finding| match finding {
            Finding::Difference(line) => {
                differences += 1;
                console.note(&line);
            }
            Finding::Progress(keys) => console.progress(&format!("Compared {keys} keys.")),
            Finding::Note(text) => console.note(&text),
        });
        let compared =
            plural(usize::try_from(compared.map_err(explain)?).unwrap_or(usize::MAX), "key");
        console.note(&match differences {
            0 => format!("Equal. Compared {compared}."),
            _ => format!("Not equal: {}. Compared {compared}.", plural(differences, "difference")),
        });
        Ok(differences)
    };
    match run() {
        Ok(differences) => ExitCode::from(u8::from(differences > 0)),
        Err(reason) => {
            complain(&reason);
            ExitCode::from(2)
        }
    }
}

fn explain(failure: Failure) -> String {
    console::printable(&format!("{failure}\n{}", failure.advice()))
}

/// The first signal asks the import to stop, and a second one ends the process.
fn stop_on_signals() -> Arc<AtomicBool> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // Without a handler the signal ends the process, which an import survives.
        let _ =
            signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&is_stopped))
                .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&is_stopped)));
    }
    is_stopped
}

fn state_folder() -> PathBuf {
    let folder = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let home = || folder("HOME").map(|home| home.join(".local/state"));
    let own =
        || std::env::temp_dir().join(format!("larder-{}", rustix::process::getuid().as_raw()));
    folder("XDG_STATE_HOME").or_else(home).map_or_else(own, |state| state.join("larder"))
}
