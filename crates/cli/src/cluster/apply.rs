//! The arguments of `larder cluster apply`, its files, and the loop of `--watch`. It must never decide what happens to a cluster.

use std::fs::File;
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use larder_admin::apply::{Applier, Declaration, Events, Start, locate};
use larder_admin::operation::{Consents, Failure, Harm, Outcome, Remedy, Session};
use larder_admin::plan::Shape;
use larder_admin::{Access, Address, Pool};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::console::{self, Conduct};
use crate::login::Login;
use crate::password_file;
use crate::profile::{DECLARATION_FILE, OPERATOR, Profile};

pub const NO_NODES: &str =
    "Name the nodes with --shards and --replicas, or give --file or --profile.";
const FILE_BYTES_MAX: u64 = 4 << 20;
/// How often a watch reads its files.
const FILE_PERIOD: Duration = Duration::from_millis(500);
/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(5);
/// A refused plan has held the lock and measured the slots, so the pause doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(80);

#[derive(clap::Args, Clone)]
pub struct Arguments {
    /// All nodes that the cluster is to have, as HOST:PORT; other members are removed
    #[arg(value_name = "NODE", requires_all = ["shards", "replicas"])]
    addresses: Vec<Address>,
    /// The number of shards
    #[arg(long, value_name = "N", requires = "addresses")]
    shards: Option<u16>,
    /// Replicas per shard
    #[arg(long, value_name = "N", requires = "addresses")]
    replicas: Option<u16>,
    /// A further node with `cluster-witness yes`, which only votes on failovers
    #[arg(long = "witness", value_name = "NODE", requires = "addresses")]
    witnesses: Vec<Address>,
    /// A JSON file with the nodes and the shape, and optionally no-loss mode, options and users [default: the profile's cluster.json]
    #[arg(long, conflicts_with_all = ["addresses", "shards", "replicas"])]
    file: Option<PathBuf>,
    /// A member of the cluster, if all declared nodes are new
    #[arg(long, value_name = "NODE", conflicts_with = "watch")]
    from: Option<Address>,
    /// Accept a shape that would not survive the loss of a zone, or no longer that of a node
    #[arg(long)]
    allow_risk: bool,
    /// Rebuild a shard whose nodes have all returned without their files, or accept that writes become less durable
    #[arg(long)]
    accept_loss: bool,
    /// Accept the eviction of keys that the cluster's present options protect
    #[arg(long)]
    allow_eviction: bool,
    /// Accept that a user loses its password, or that an option no longer keeps strangers out
    #[arg(long)]
    allow_open_access: bool,
    /// Accept a second shard although it would refuse requests that the nodes have seen
    #[arg(long)]
    allow_crossslot: bool,
    /// Accept a new replica that is too small for its primary's maxmemory
    #[arg(long)]
    allow_small_replica: bool,
    /// Retire a password although clients use it, and close their connections
    #[arg(long)]
    close_holders: bool,
    /// Replace the outdated pods of the file's statefulSet, one at a time
    #[arg(long, requires_all = ["watch", "file"])]
    restart_pods: bool,
    /// Keep applying, and follow changes of the files
    #[arg(long, requires = "yes", conflicts_with = "dry_run")]
    watch: bool,
    /// Accept TCP connections here while the cluster is as declared, for a readiness probe
    #[arg(long, value_name = "HOST:PORT", requires = "watch")]
    ready_at: Option<Address>,
    #[command(flatten)]
    conduct: Conduct,
}

impl Arguments {
    pub fn needs_profile(&self) -> bool {
        self.file.is_none() && self.addresses.is_empty()
    }

    pub fn run(&self, access: &Access, login: &Login) -> Result<(), String> {
        if self.needs_profile() {
            let profile = login.profile()?.ok_or(NO_NODES)?;
            let file = Some(profile.folder.join(DECLARATION_FILE));
            return Arguments { file, ..self.clone() }.run(access, login);
        }
        if self.watch {
            return self.keep_applying(access, login);
        }
        let explain = |failure| console::explain(&failure, "The cluster was not changed.");
        let (declaration, mut pool) =
            (self.declaration().map_err(explain)?, pool(access.clone(), login)?);
        let Some(start) = self.start(&mut pool, &declaration).map_err(explain)? else {
            console::say(
                "This was a dry run: nothing was changed. The rest of the plan depends on the new pods.",
            );
            return Ok(());
        };
        self.conduct
            .run_with(pool, &start.seed, |it| Applier::new(false).run(it, &declaration, &start))
    }

    fn declaration(&self) -> Result<Declaration, Failure> {
        let mut declaration = match (&self.file, self.shards.zip(self.replicas)) {
            (Some(path), _) => {
                let text = read(path).map_err(|error| {
                    Failure::new(format!("Can't read {}: {error}.", path.display()))
                        .advise("Check the path and its permissions.")
                })?;
                let folder = path.parent().unwrap_or(path);
                Declaration::parse(text.as_bytes(), &|name| read_password(&folder.join(name)))?
            }
            (None, Some((shards, replicas))) => {
                let shape = Shape { shards: shards.into(), replicas: replicas.into() };
                Declaration::new(self.addresses.clone(), shape)?
                    .with_witnesses(self.witnesses.clone())?
            }
            (None, None) => unreachable!("clap demands a file or a shape"),
        };
        declaration.allows_risk |= self.allow_risk;
        declaration.consents = Consents::default()
            .with(Harm::Loss, self.accept_loss)
            .with(Harm::Eviction, self.allow_eviction)
            .with(Harm::OpenAccess, self.allow_open_access)
            .with(Harm::CrossSlot, self.allow_crossslot)
            .with(Harm::SmallReplica, self.allow_small_replica)
            .with(Harm::CutOff, self.close_holders);
        // The file of a profile may also be named with --file.
        let folder = self
            .file
            .as_ref()
            .filter(|it| it.ends_with(DECLARATION_FILE))
            .and_then(|it| it.parent());
        let profile = folder.map(Profile::open).transpose().map_err(Failure::new)?.flatten();
        declaration.profile_revision = profile.map(|it| it.state.revision);
        declaration.restarts_pods = self.restart_pods;
        Ok(declaration)
    }

    fn start(&self, pool: &mut Pool, declaration: &Declaration) -> Result<Option<Start>, Failure> {
        let (options, mut operator) = self.conduct.operator();
        locate(pool, declaration, self.from.as_ref(), options, operator.as_mut())
    }

    fn keep_applying(&self, access: &Access, login: &Login) -> Result<(), String> {
        if self.file.is_none() {
            self.declaration()
                .map_err(|it| console::explain(&it, "The cluster was not changed."))?;
        }
        exit_on_signals()?;
        let (mut applier, mut listener) = (Applier::new(true), None);
        let (mut reported, mut pause) = (String::new(), PAUSE);
        let (mut applied, mut events) = (None, Events::of_own_pod());
        loop {
            let declaration = self.declaration();
            // A new declaration has not been reached until its round ends.
            listener = listener.filter(|_| declaration.as_ref().ok() == applied.as_ref());
            let result = declaration.clone().and_then(|it| {
                // A watch outlives its certificates.
                let pool =
                    login.read_tls().and_then(|tls| pool(Access { tls, ..access.clone() }, login));
                let pool =
                    pool.map_err(|reason| Failure::new(reason).advise("Check the TLS files."))?;
                self.round(pool, &mut applier, &it)
            });
            listener = match (&result, &self.ready_at) {
                (Ok(_), Some(address)) => Some(listener.map_or_else(|| listen(address), Ok)?),
                _ => None,
            };
            let (report, is_refused) = match &result {
                Ok((_, summary)) => (format!("As declared. {summary}"), false),
                Err(Failure { problem, remedy: Remedy::Repeat | Remedy::Reach(_) }) => {
                    (format!("Waiting. {problem}"), false)
                }
                Err(failure) => (console::explain(failure, "The command keeps trying."), true),
            };
            pause =
                if is_refused && report == reported { (pause * 2).min(PAUSE_MAX) } else { PAUSE };
            if report != reported || matches!(result, Ok((Outcome::Done, _))) {
                console::say(&report);
                reported = report;
            }
            if let (Err(refusal), Some(events), true) = (&result, &mut events, is_refused)
                && let Err(failure) = events.report(refusal)
            {
                console::say(&format!("Warning: {failure} {}", failure.advice()));
            }
            applied = declaration.ok();
            let since = Instant::now();
            while since.elapsed() < pause && self.declaration().ok() == applied {
                // A probe needs no reply, but its connection must leave the backlog.
                listener
                    .iter()
                    .flat_map(|it| it.incoming().map_while(Result::ok).take(128))
                    .for_each(drop);
                std::thread::sleep(FILE_PERIOD);
            }
        }
    }

    /// Returns the state of the cluster too. The connections end with the round, which releases the lock.
    fn round(
        &self,
        mut pool: Pool,
        applier: &mut Applier,
        declaration: &Declaration,
    ) -> Result<(Outcome, String), Failure> {
        let Some(start) = self.start(&mut pool, declaration)? else {
            unreachable!("a watch is no dry run")
        };
        let (options, operator) = self.conduct.operator();
        let mut session = Session::open(pool, &start.seed, options, operator)?;
        session.mark_as_watch();
        let outcome = applier.run(&mut session, declaration, &start)?;
        if session.pool.expected_region.is_some() {
            session.refresh_and_compare()?;
        }
        Ok((outcome, console::summary(session.layout())))
    }
}

/// The first process of a container ignores signals without a handler. Every step is safe to interrupt.
pub(super) fn exit_on_signals() -> Result<(), String> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(
            signal,
            0,
            Arc::new(AtomicBool::new(true)),
        )
        .map_err(|error| format!("Can't handle signals: {error}"))?;
    }
    Ok(())
}

fn pool(access: Access, login: &Login) -> Result<Pool, String> {
    let mut pool = super::pool_for_new_nodes(access, login)?;
    pool.expected_region = crate::geo::expected::expected_region(login)?;
    if let Ok(password) = std::env::var(super::NODE_PASSWORD_VARIABLE) {
        pool.set_second_password(password);
    }
    // A watch outlives a rotation of its own password.
    if let Some(password) = login.profile()?.map(|it| it.password(OPERATOR)).transpose()?.flatten()
        && pool.access().user.as_deref() == Some(OPERATOR)
        && pool.access().password.as_ref() != Some(&password)
    {
        pool.set_second_password(password);
    }
    Ok(pool)
}

fn listen(address: &Address) -> Result<TcpListener, String> {
    TcpListener::bind((address.host.as_str(), address.port))
        .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
        .map_err(|error| format!("Can't listen on {address} for --ready-at: {error}"))
}

fn read(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?.take(FILE_BYTES_MAX), Vec::new());
    file.read_to_end(&mut bytes)?;
    match file.limit() {
        0 => Err(io::ErrorKind::FileTooLarge.into()),
        _ => larder_server::config::text::decode_string(&bytes).map_err(io::Error::other),
    }
}

fn read_password(path: &Path) -> Result<Option<String>, String> {
    Ok(password_file::read(path)?.filter(|password| !password.is_empty()))
}
