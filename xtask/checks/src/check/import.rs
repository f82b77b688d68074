//! `cargo xtask check import`: `larder import` moves data between real servers under continuous writes, through failovers, slot moves
//! and a kill of the tool. `larder compare` and the servers' own digests must then find both sides equal.

mod items;
mod load;
mod site;
mod speed;
pub mod tool;

use anyhow::{Context, Result, ensure};
use larder_checks::Subject;
use larder_testing::{Folder, Peer};

use crate::foreign;
use crate::stage::features::{TLS, VOTES};
use load::Load;
use site::{Form, Site};
use tool::Tool;

/// The rights that docs/reference/import.md asks for.
const SOURCE_RIGHTS: &str = "~* &* +@read +@connection +@transaction +info +role +time +cluster +function|list +psubscribe +psync +replconf";
const TARGET_RIGHTS: &str =
    "~* +@read +@write +@connection +@transaction +info +time +cluster +function";

/// `None` stands for Larder.
struct Case {
    name: &'static str,
    source: (Option<Peer>, Form),
    target: (Option<Peer>, Form),
    /// Taken from the rights of the source's user.
    denied: &'static str,
    /// What the plan must say.
    method: &'static str,
}

const PAIR: Form = Form { shards: 0, replicas: 1, features: &[], is_restricted: false };
const LONE: Form = Form { replicas: 0, ..PAIR };
const VALKEY: Option<Peer> = Some(Peer::Valkey91);
const REDIS: Option<Peer> = Some(Peer::Redis88);

const CASES: [Case; 7] = [
    Case {
        name: "redis",
        source: (REDIS, PAIR),
        target: (None, Form { shards: 3, ..PAIR }),
        denied: "",
        method: "as a replica, with",
    },
    Case {
        name: "valkey-cluster",
        source: (VALKEY, Form { shards: 3, features: &[TLS, VOTES], ..PAIR }),
        target: (None, Form { shards: 4, features: &[TLS], ..LONE }),
        denied: "",
        method: "as a replica, with",
    },
    Case {
        name: "managed",
        source: (VALKEY, Form { is_restricted: true, ..LONE }),
        target: (None, Form { shards: 3, features: &[VOTES], ..LONE }),
        denied: "",
        method: "client tracking",
    },
    Case {
        name: "back",
        source: (None, Form { shards: 2, ..PAIR }),
        target: (VALKEY, LONE),
        denied: "",
        method: "as a replica, with",
    },
    Case {
        name: "back-with-votes",
        source: (None, Form { shards: 2, features: &[VOTES], ..PAIR }),
        target: (VALKEY, LONE),
        denied: "",
        method: "as a replica, with",
    },
    Case {
        name: "no-dump",
        source: (REDIS, PAIR),
        target: (None, LONE),
        denied: "-psync -dump",
        method: "type by type",
    },
    Case {
        name: "events",
        source: (REDIS, PAIR),
        target: (VALKEY, LONE),
        denied: "-psync -client|tracking +config|get",
        method: "keyspace events",
    },
];

/// The programs and the size of one run.
pub struct Setup {
    /// The program whose `import` is checked, and the one that serves as Larder.
    tool: String,
    server: String,
    keys: usize,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Another build of Larder for the servers.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    server: Option<String>,
    /// The number of keys in the source.
    #[arg(long)]
    keys: Option<usize>,
    /// The cases to run; by default all but `speed`.
    #[arg(value_parser = [&CASES.map(|case| case.name)[..], &["memcached", "speed"]].concat())]
    cases: Vec<String>,
}

/// Plays the cases that the arguments name, or all but `speed`.
pub fn run(args: &Args) -> Result<()> {
    let is_named = |name: &str| args.cases.iter().any(|arg| arg == name);
    let tool = if is_named("speed") { args.subject.measured()? } else { args.subject.tested() };
    let server = args.server.as_ref().unwrap_or(&tool);
    let setup = |default| Setup {
        tool: tool.clone(),
        server: server.clone(),
        keys: args.keys.unwrap_or(default),
    };
    if is_named("speed") {
        speed::run(&setup(5_000_000))?;
    }
    let wants_all = args.cases.is_empty();
    for case in CASES.iter().filter(|case| wants_all || is_named(case.name)) {
        play(case, &setup(200_000)).with_context(|| format!("importing: {}", case.name))?;
    }
    if wants_all || is_named("memcached") {
        println!("memcached: {}", items::run(&setup(200_000)).context("importing: memcached")?);
    }
    Ok(())
}

fn play(case: &Case, setup: &Setup) -> Result<()> {
    let recipe = |name, (peer, form): (Option<Peer>, Form), rights: &str| {
        let server = peer.map_or(Ok(setup.server.clone()), foreign::peer);
        server.map(|server| form.recipe(&setup.tool, name, server, rights))
    };
    let source = recipe("source", case.source, &format!("{SOURCE_RIGHTS} {}", case.denied))?;
    let target = recipe("target", case.target, TARGET_RIGHTS)?;
    crate::stage::play(source, |source| {
        crate::stage::play(target, |target| import(case, setup, Site(source), Site(target)))
    })
}

fn import(case: &Case, setup: &Setup, mut source: Site<'_>, mut target: Site<'_>) -> Result<()> {
    let folder = Folder::new(&format!("import-{}", case.name));
    let has_databases = case.source.1.shards == 0 && case.target.1.shards == 0;
    load::fill(&source, setup.keys, has_databases)?;
    let load = Load::start(source.0, has_databases);
    let line = |source: &Site<'_>, target: &Site<'_>, command: &str| {
        format!("{command} {} {}", source.arguments("source"), target.arguments("target"))
    };
    let import = line(&source, &target, "import --follow --allow-crossslot");

    let mut tool = Tool::start(&setup.tool, &import, &folder)?;
    tool.wait_for(case.method)?;
    tool.wait_for("The copy is complete")?;
    load.wait_for_batches(20)?;
    drop(tool);
    load.wait_for_batches(20)?;
    // Only Larder can prove that no client has written since the kill.
    let (options, step) = match case.target.0 {
        None => ("", "an earlier run was interrupted"),
        Some(_) => ("--replace --yes", "Delete the keys"),
    };
    let mut tool = Tool::start(&setup.tool, &format!("{import} {options}"), &folder)?;
    tool.wait_for(step)?;
    tool.wait_for("The copy is complete")?;
    source.fail_over()?;
    tool.wait_for("again.")?;
    tool.wait_for("The copy is complete")?;
    if case.source.1.shards > 1 {
        source.move_slot_of("{1}")?;
        tool.wait_for("again.")?;
        tool.wait_for("The copy is complete")?;
    }
    if case.target.1.replicas > 0 {
        target.fail_over()?;
        tool.wait_for("again.")?;
        tool.wait_for("The copy is complete")?;
    }
    if case.target.1.shards > 1 {
        target.move_slot_of("{1}")?;
    }
    // These writes reach the target only by following.
    load.wait_for_batches(100)?;
    tool.skip_output()?;
    let commands = load.stop()?;
    tool.wait_for("Safe to switch")?;

    Tool::start(&setup.tool, &line(&source, &target, "compare"), &folder)?.succeed()?;
    let (expected, found) = (source.digests()?, target.digests()?);
    let differing: Vec<_> = expected.symmetric_difference(&found).take(10).collect();
    ensure!(differing.is_empty(), "the digests differ: {differing:#?}");
    for port in target.primaries()? {
        ensure!(target.0.ask(port, "FCALL answer 0")? == 42, "a library is missing");
    }
    let output = tool.interrupt()?;
    ensure!(!output.contains(site::PASSWORD), "a password was printed");
    let (name, keys) = (case.name, found.len());
    println!("{name}: {keys} keys are equal after {commands} commands, a kill and a failover");
    Ok(())
}
