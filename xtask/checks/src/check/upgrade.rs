//! `cargo xtask check upgrade`: a cluster, a no-loss cluster, two regions and the recommended set-up of an earlier release are upgraded
//! node by node while checking clients write, and then go back. A release outside the window takes the way in [`together`].
//! Every handover is planned, so no mode may lose or double an acknowledged write.

mod features;
mod load;
mod recommended;
mod site;
mod together;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_base::release;
use larder_checks::{Subject, is_chosen, servers};

use crate::foreign;
use features::Features;
use load::Load;
use site::Site;

/// The earlier releases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Release {
    #[value(name = "0.1")]
    V0_1,
    #[value(name = "0.2")]
    V0_2,
    #[value(name = "0.3")]
    V0_3,
    #[value(name = "0.4")]
    V0_4,
    #[value(name = "0.5")]
    V0_5,
    #[value(name = "0.6")]
    V0_6,
}

impl Release {
    fn version(self) -> &'static str {
        match self {
            Release::V0_1 => "0.1",
            Release::V0_2 => "0.2",
            Release::V0_3 => "0.3",
            Release::V0_4 => "0.4",
            Release::V0_5 => "0.5",
            Release::V0_6 => "0.6",
        }
    }

    fn is_too_old(self) -> bool {
        release::Release::parse(self.version()).is_some_and(release::Release::is_too_old)
    }

    pub fn commit(self) -> &'static str {
        match self {
            Release::V0_1 => "0a3d442bfdd44b55171f23c92733c19ca3e738c8",
            Release::V0_2 => "f8d9da3759609fd3bfdef37269c856c9126e97f6",
            Release::V0_3 => "6ad5efd6660ce935287f2ad9d3a9452fd2eb67be",
            Release::V0_4 => "5a5a4edd75b505d25b0d17334eafd710432db588",
            Release::V0_5 => "f36c3bcf3cdf0129351dbb6e71d90863154b98c3",
            Release::V0_6 => "e5b0adce121500ae2926051f28f03007e172ab28",
        }
    }
}

/// Starts a deployment with a program.
type Start = fn(&str) -> Result<Vec<Site>>;

const DEPLOYMENTS: [(&str, Start); 3] = [
    ("cluster", |old| Ok(vec![Site::cluster(old, 3, false)?])),
    ("no-loss", |old| Ok(vec![Site::cluster(old, 2, true)?])),
    ("regions", regions),
];

/// The deployment on the files of `larder init`, which came with 0.5.
const PROFILE: &str = "profile";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The release to start from, which is built from the Git history once.
    #[arg(long, default_value = "0.6")]
    release: Release,
    /// A program of that release that is already built.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute, env = "LARDER_UPGRADE_FROM")]
    from: Option<String>,
    /// Only builds that release.
    #[arg(long)]
    build_only: bool,
    /// The deployments to upgrade; all by default.
    #[arg(value_parser = [DEPLOYMENTS.map(|(name, _)| name).as_slice(), &[PROFILE]].concat())]
    deployments: Vec<String>,
}

/// Upgrades the deployments that the arguments name, or all.
pub fn run(args: &Args) -> Result<()> {
    let new = args.subject.tested();
    let old = args.from.clone().map_or_else(|| build_release(args.release.commit()), Ok)?;
    let version = Command::new(&old).arg("--version").output().with_context(|| old.clone())?.stdout;
    let (version, wanted) = (String::from_utf8_lossy(&version), args.release.version());
    ensure!(
        version.split([' ', '=']).any(|word| word.starts_with(&format!("{wanted}."))),
        "{old} is {}, not {wanted}: name its release with --release",
        version.trim()
    );
    if args.build_only {
        return Ok(());
    }
    for (name, start) in DEPLOYMENTS.iter().filter(|(name, _)| is_chosen(&args.deployments, name)) {
        let summary = start(&old).and_then(|mut sites| match args.release.is_too_old() {
            true => together::upgrade(&mut sites, args.release, &old, &new),
            false => upgrade(&mut sites, &old, &new),
        });
        println!("{name}: {}", summary.with_context(|| format!("upgrading: {name}"))?);
    }
    if args.release < Release::V0_5 {
        ensure!(!args.deployments.iter().any(|it| it == PROFILE), "{wanted} has no `larder init`");
    } else if is_chosen(&args.deployments, PROFILE) {
        let summary = recommended::upgrade(&old, &new).context("upgrading: profile")?;
        println!("{PROFILE}: {summary}");
    }
    Ok(())
}

/// One region is a cluster, and the other a primary with a replica.
fn regions(old: &str) -> Result<Vec<Site>> {
    let sites = vec![Site::cluster(old, 2, false)?, Site::pair(old)?];
    let [eu, us] = [0, 1].map(|number| sites[number].address());
    site::tool(old, &format!("geo create --shared s: --invalidate i: eu={eu} us={us} --yes"))?;
    wait_for_links(old, &sites)?;
    Ok(sites)
}

fn wait_for_links(program: &str, sites: &[Site]) -> Result<()> {
    let status = format!("geo status {}", sites[0].address());
    servers::eventually(|| site::tool(program, &status))
}

/// Each shard runs under load in all mixes: an old primary with a new replica, then a new primary with an old replica.
/// The sites are upgraded one after the other, so old and new regions meet too.
fn upgrade(sites: &mut [Site], old: &str, new: &str) -> Result<String> {
    let mut load = Load::new(sites)?;
    let features = sites.iter().map(|site| Features::create(site, old));
    let mut features = features.collect::<Result<Vec<_>>>()?;
    // A group of regions starts newer merge rules once all its nodes know them, and then has no way back.
    let programs: &[&str] = if sites.len() == 1 { &[new, old] } else { &[new] };
    let add_prefix = format!("geo change-prefixes {} --local i:lock: --yes", sites[0].address());
    if sites.len() > 1 {
        let refusal = site::tool(new, &add_prefix).err().map(|it| format!("{it:#}"));
        let is_named = refusal.as_ref().is_some_and(|it| it.contains("local prefix i:lock:*"));
        ensure!(is_named, "old regions do not refuse a local prefix by name: {refusal:?}");
    }
    load.run_during(|progress| {
        progress.wait()?;
        for program in programs {
            for (site, features) in sites.iter_mut().zip(&mut features) {
                let mut after_step = |site: &Site| {
                    progress.wait()?;
                    features.exercise(site, program)
                };
                for (primary, replica) in site.shards()? {
                    site.restart(replica, program, primary)?;
                    after_step(site)?;
                    site.hand_over(primary, replica)?;
                    after_step(site)?;
                    site.restart(primary, program, replica)?;
                    after_step(site)?;
                }
            }
        }
        Ok(())
    })?;
    if sites.len() > 1 {
        wait_for_links(new, sites)?;
        site::tool(new, &add_prefix)?;
    }
    // This comes first, because the PFCOUNT that follows caches its count in a shared key on the primary only.
    sites.iter().try_for_each(|site| servers::eventually(|| site.compare_copies()))?;
    servers::eventually(|| load.verify())?;
    Ok(load.summary())
}

/// Builds a release from the repository's history, unless an earlier run has. A commit never changes, so its program is kept in the
/// user's cache folder, where it outlasts `cargo clean` and serves all clones.
pub fn build_release(commit: &str) -> Result<String> {
    let cache = std::env::var_os("XDG_CACHE_HOME").filter(|it| !it.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let folder = cache.context("set XDG_CACHE_HOME or HOME")?.join("larder/releases").join(commit);
    let program = folder.join("larder").display().to_string();
    if folder.join("larder").exists() {
        return Ok(program);
    }
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    std::fs::create_dir_all(&source)?;
    let mut git = Command::new("git");
    git.current_dir(foreign::root()).args(["archive", "--output"]).arg(&archive).arg(commit);
    ensure!(
        git.status().context("git does not start")?.success(),
        "this clone lacks the commit {commit}: run `git fetch --unshallow`, or pass --from PROGRAM"
    );
    foreign::run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    let build = ["build", "--release", "--locked", "--target-dir", "target"];
    foreign::run(Command::new("cargo").current_dir(&source).args(build))?;
    std::fs::rename(source.join("target/release/larder"), &program)?;
    std::fs::remove_dir_all(source)?;
    std::fs::remove_file(archive)?;
    Ok(program)
}
