//! Takes Larder and Valkey through the same life of writes, saves, syncs, promotions, restarts and changes of options. After each
//! step it kills both, and compares what a start finds. The kill is a copy of the frozen server's folder, so the life can go on.
//!
//! Every write raises the key `version`. Larder must find at least Valkey's version, with all keys that belong to it. The exceptions
//! are those of architecture/compatibility.md, "Data after a crash".

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use larder_base::Rng;
use larder_checks::Subject;
use larder_testing::{Folder, Peer, Server, Setup, try_until};

const STEPS: usize = 9;
/// The servers mostly wait for each other.
const THREADS: usize = 3;
/// What Larder logs when it leaves the choice between two files to the operator.
const REFUSAL: &str = "may also lack all of the AOF's data";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of lives.
    #[arg(long, default_value_t = 8)]
    lives: u64,
    /// The seed of the first one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Clone, Copy, Debug)]
struct Options {
    aof: bool,
    saves: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Save,
    /// A full sync from another server of the same product.
    Sync,
    Promote,
    Change(Options),
    Crash(Options),
    Stop(Options),
    /// `larder cluster shutdown`, and for Valkey SHUTDOWN SAVE.
    PlannedRestart(Options),
}

/// One product's server.
struct Side {
    setup: Setup,
    folder: Folder,
    server: Server,
    upstream: Server,
    /// The number of keys that belong to each version.
    sizes: BTreeMap<u64, i64>,
}

struct Life<'p> {
    program: &'p Path,
    /// Larder, and Valkey.
    sides: [Side; 2],
    is_member: bool,
    is_replica: bool,
    options: Options,
    version: u64,
    /// The versions that Valkey has saved although there were no save points, and that Larder deliberately does not keep.
    unasked: BTreeSet<u64>,
    /// The version in Larder's snapshot of a planned restart, unless a later save has replaced that.
    planned: Option<u64>,
    /// The version in the last snapshot that the user has asked Larder for, while no other can have replaced it.
    users: Option<u64>,
}

/// Runs it: `--lives N`, `--seed S`.
pub fn run(args: &Args) -> Result<()> {
    let (program, next) = (args.subject.tested(), AtomicU64::new(args.seed));
    let work = || -> Result<()> {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < args.seed + args.lives
        {
            let mut story = Vec::new();
            let lived = live(program.as_ref(), seed, &mut story);
            lived
                .with_context(|| format!("life {seed}: {story:#?}"))
                .inspect_err(|_| next.store(u64::MAX / 2, Ordering::Relaxed))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    println!(
        "{} lives: after each step, a start of Larder finds at least what Valkey's finds",
        args.lives
    );
    Ok(())
}

fn live(program: &Path, seed: u64, story: &mut Vec<String>) -> Result<()> {
    let rng = &mut Rng::new(seed);
    let draw = |rng: &mut Rng| Options { aof: rng.below(3) == 0, saves: rng.below(2) == 0 };
    let (options, is_member) = (draw(rng), rng.below(3) == 0);
    story.push(format!("{options:?}, in a cluster: {is_member}"));
    let sides = [Setup::new(program), Setup::peer(Peer::Valkey91)];
    let [larder, valkey] = sides.map(|setup| Side::start(setup, options, is_member));
    let (unasked, sides) = (BTreeSet::new(), [larder?, valkey?]);
    let mut life = Life {
        program,
        sides,
        is_member,
        is_replica: false,
        options,
        version: 0,
        unasked,
        planned: None,
        users: None,
    };
    for _ in 0..STEPS {
        // Most restarts keep their options.
        let next = if rng.below(3) == 0 { draw(rng) } else { life.options };
        let step = match rng.below(11) {
            0..=2 => Step::Write,
            3 => Step::Save,
            4 | 5 if is_member => Step::PlannedRestart(next),
            4 | 5 => Step::Sync,
            6 if is_member => Step::Write,
            6 => Step::Promote,
            7 | 8 => Step::Change(draw(rng)),
            9 => Step::Crash(next),
            _ => Step::Stop(next),
        };
        story.push(format!("{step:?}"));
        if !life.take(step)? {
            return Ok(());
        }
        let wrong = Options { aof: !life.options.aof, ..life.options };
        for options in [life.options].into_iter().chain((rng.below(3) == 0).then_some(wrong)) {
            life.compare(options).with_context(|| format!("a start with {options:?}"))?;
        }
    }
    Ok(())
}

impl Options {
    fn words(self) -> [(&'static str, &'static str); 2] {
        [
            ("appendonly", if self.aof { "yes" } else { "no" }),
            ("save", if self.saves { "3600 1" } else { "" }),
        ]
    }

    fn apply(self, setup: &Setup, folder: &Folder) -> Setup {
        self.words()
            .into_iter()
            .fold(setup.clone().dir(folder), |setup, (name, value)| setup.option(name, value))
    }
}

/// `None` if Larder refuses to choose between the files.
fn start(setup: &Setup, is_member: bool) -> Result<Option<Server>> {
    let mut server =
        if is_member { setup.clone().cluster_enabled() } else { setup.clone() }.try_launch()?;
    match server.wait_until_serving() {
        Err(_) if server.log().contains(REFUSAL) => Ok(None),
        served => Ok(served.map(|()| Some(server))?),
    }
}

fn wait_for(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let attempt = || holds().and_then(|holds| holds.then_some(()).context("not yet"));
    Ok(try_until(what, || attempt().map_err(std::io::Error::other))?)
}

fn version_of(server: &Server) -> Result<u64> {
    Ok(server.try_ask("GET version")?.as_str().map_or(Ok(0), str::parse)?)
}

impl Side {
    fn start(setup: Setup, options: Options, is_member: bool) -> Result<Side> {
        let setup = setup.option("appendfsync", "always").option("repl-diskless-sync-delay", 0);
        let folder = Folder::new("life");
        let server = start(&options.apply(&setup, &folder), is_member)?.context("refused")?;
        if is_member {
            server.try_ask("CLUSTER ADDSLOTSRANGE 0 16383")?;
        }
        let side = Side {
            upstream: setup.try_start()?,
            setup,
            folder,
            server,
            sizes: BTreeMap::from([(0, 0)]),
        };
        side.settle().map(|()| side)
    }

    fn write(server: &Server, version: u64) -> Result<()> {
        let writes = [format!("SET {{version}}:{version} x"), format!("SET version {version}")];
        Ok(server
            .try_connect()?
            .try_pipeline(["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()]))
            .map(drop)?)
    }

    /// Waits until it serves, and writes no file.
    fn settle(&self) -> Result<()> {
        const BUSY: [&str; 3] =
            ["rdb_bgsave_in_progress:1", "aof_rewrite_in_progress:1", "aof_rewrite_scheduled:1"];
        wait_for("the files are written", || {
            let info = self.server.try_ask("INFO persistence")?;
            Ok(!BUSY.iter().any(|field| info.contains(field)) && version_of(&self.server).is_ok())
        })
    }

    /// The version that a start finds after a kill at this moment; `None` if it is refused.
    fn after_kill(&self, options: Options) -> Result<Option<u64>> {
        let copy = Folder::new("life-copy");
        self.server.signal("-STOP")?;
        let copied = copy_files(self.folder.as_ref(), copy.as_ref());
        self.server.signal("-CONT")?;
        copied?;
        let Some(server) = start(&options.apply(&self.setup, &copy), false)? else {
            return Ok(None);
        };
        let (version, size) = (version_of(&server)?, server.try_ask("DBSIZE")?.integer());
        ensure!(
            self.sizes.get(&version) == Some(&size),
            "version {version} has {size} keys, and not those of {:?}",
            self.sizes
        );
        Ok(Some(version))
    }
}

/// Copies the snapshots and the AOFs.
fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, target) = (entry.file_name(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            copy_files(&entry.path(), &target)?;
        } else if ["dump.rdb", "appendonly"]
            .iter()
            .any(|start| name.to_string_lossy().starts_with(start))
        {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

impl Life<'_> {
    /// Returns false if the life ends, because Larder leaves a choice to the operator.
    fn take(&mut self, step: Step) -> Result<bool> {
        let before = version_of(&self.sides[0].server)?;
        match step {
            Step::Write | Step::Sync => self.version += 1,
            Step::Save => (self.users, self.planned) = (Some(before), None),
            Step::PlannedRestart(_) if !self.options.saves => {
                self.unasked.insert(version_of(&self.sides[1].server)?);
                self.planned = Some(before);
            }
            Step::PlannedRestart(_) | Step::Stop(_) if self.options.saves => {
                (self.users, self.planned) = (Some(before), None)
            }
            _ => {}
        }
        if matches!(step, Step::Sync) {
            self.users = if self.options.saves { Some(self.version) } else { self.users };
            self.unasked.extend((!self.options.saves).then_some(self.version));
        }
        for number in 0..2 {
            if !self.take_on(number, step)? {
                return Ok(false);
            }
            let side = &mut self.sides[number];
            side.settle()?;
            let (version, size) =
                (version_of(&side.server)?, side.server.try_ask("DBSIZE")?.integer());
            ensure!(
                *side.sizes.entry(version).or_insert(size) == size,
                "version {version} has {size} keys"
            );
        }
        match step {
            Step::Sync => self.is_replica = true,
            Step::Promote => self.is_replica = false,
            Step::Change(options) => self.options = options,
            Step::Crash(options) | Step::Stop(options) | Step::PlannedRestart(options) => {
                (self.options, self.is_replica) = (options, false)
            }
            Step::Write | Step::Save => {}
        }
        Ok(true)
    }

    fn take_on(&mut self, number: usize, step: Step) -> Result<bool> {
        let (side, version) = (&mut self.sides[number], self.version);
        let options = match step {
            Step::Write | Step::Sync => {
                let is_sync = matches!(step, Step::Sync);
                if is_sync {
                    side.server.try_ask("REPLICAOF NO ONE")?;
                }
                Side::write(
                    if is_sync || self.is_replica { &side.upstream } else { &side.server },
                    version,
                )?;
                if is_sync {
                    side.server.try_ask(format!("REPLICAOF 127.0.0.1 {}", side.upstream.port))?;
                }
                wait_for("the write arrives", || Ok(version_of(&side.server)? == version))?;
                return Ok(true);
            }
            Step::Save => return Ok(side.server.try_ask("SAVE").map(|_| true)?),
            Step::Promote => return Ok(side.server.try_ask("REPLICAOF NO ONE").map(|_| true)?),
            Step::Change(options) => {
                let [(aof, on), (save, points)] = options.words();
                return Ok(side
                    .server
                    .try_ask(["CONFIG", "SET", aof, on, save, points])
                    .map(|_| true)?);
            }
            Step::Crash(options) => side.server.kill().map(|()| options)?,
            Step::Stop(options) => side.server.signal("-TERM").map(|()| options)?,
            Step::PlannedRestart(options) if number == 0 => {
                let tool = Command::new(self.program)
                    .args(["cluster", "shutdown", &side.server.address(), "--yes"])
                    .output()?;
                ensure!(tool.status.success(), "{}", String::from_utf8_lossy(&tool.stderr));
                options
            }
            Step::PlannedRestart(options) => {
                side.server.try_connect()?.try_send("SHUTDOWN SAVE").map(|()| options)?
            }
        };
        side.server.wait()?;
        let setup = options.apply(&side.setup, &side.folder).port(side.server.port);
        Ok(start(&setup, self.is_member)?.map(|server| side.server = server).is_some())
    }

    fn compare(&mut self, options: Options) -> Result<()> {
        let [larder, valkey] = &self.sides;
        let (Some(found), Some(peers)) = (larder.after_kill(options)?, valkey.after_kill(options)?)
        else {
            return Ok(());
        };
        let live = version_of(&larder.server)?;
        if found < peers && !self.unasked.contains(&peers) {
            bail!("Larder finds version {found}, and Valkey {peers}");
        }
        if let Some(users) =
            self.users.filter(|users| !options.aof && found < *users && self.planned != Some(found))
        {
            bail!("Larder finds version {found}, although the user has saved {users}");
        }
        let has_persistence = self.options.aof || self.options.saves || options.aof;
        if has_persistence {
            // Its files count as persistence from here on.
            self.planned = self.planned.filter(|_| !self.options.saves);
        } else if found > 0
            && found < live
            && self.planned == Some(found)
            && self.users != Some(found)
        {
            bail!("version {found} of the planned restart comes back after version {live}");
        }
        Ok(())
    }
}
