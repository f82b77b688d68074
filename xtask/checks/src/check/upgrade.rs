//! `cargo xtask check upgrade`: a cluster, a no-loss cluster, two regions and the recommended set-up of the previous release are upgraded
//! node by node while checking clients write, and then go back.
//! Every handover is planned, so no mode may lose or double an acknowledged write.

mod databases;
mod features;
mod load;
mod recommended;
mod site;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_base::release::Release;
use larder_checks::{Subject, is_chosen, servers};

use crate::foreign;
use features::Features;
use load::Load;
use site::Site;

/// The commit of [`Release::OLDEST_PEER`].
pub const PREVIOUS_COMMIT: &str = "4ae40376fd74045e527ab00e91a39ffacfa429a1";

/// Starts a deployment with a program.
type Start = fn(&str) -> Result<Vec<Site>>;

const DEPLOYMENTS: [(&str, Start); 3] = [
    ("cluster", |old| Ok(vec![Site::cluster(old, 3, false)?])),
    ("no-loss", |old| Ok(vec![Site::cluster(old, 2, true)?])),
    ("regions", regions),
];

/// The deployment on the files of `larder init`.
const PROFILE: &str = "profile";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// A program of the previous release. By default, it is built from the Git history once.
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
    let old = args.from.clone().map_or_else(|| build_release(PREVIOUS_COMMIT), Ok)?;
    let version = Command::new(&old).arg("--version").output().with_context(|| old.clone())?.stdout;
    let (version, wanted) = (String::from_utf8_lossy(&version), Release::OLDEST_PEER);
    ensure!(
        version.split([' ', '=']).any(|word| word.starts_with(&format!("{wanted}."))),
        "{old} is {}, not {wanted}",
        version.trim()
    );
    if args.build_only {
        return Ok(());
    }
    for (name, start) in DEPLOYMENTS.iter().filter(|(name, _)| is_chosen(&args.deployments, name)) {
        let summary = start(&old).and_then(|mut sites| upgrade(&mut sites, &old, &new));
        println!("{name}: {}", summary.with_context(|| format!("upgrading: {name}"))?);
    }
    if is_chosen(&args.deployments, "regions") {
        mixed_groups(&old, &new).context("creating a group of both releases")?;
        println!("regions: new groups of both releases share documents");
    }
    if is_chosen(&args.deployments, PROFILE) {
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

/// Creates a group while one region is on each release, with either tool and with either release in the cluster.
fn mixed_groups(old: &str, new: &str) -> Result<()> {
    for (tool, [first, second]) in [(old, [old, new]), (old, [new, old]), (new, [old, new])] {
        let sites = [Site::cluster(first, 2, false)?, Site::pair(second)?];
        let [eu, us] = sites.each_ref().map(Site::address);
        site::tool(tool, &format!("geo create --shared s: eu={eu} us={us} --yes"))?;
        wait_for_links(tool, &sites)?;
        for node in sites.iter().flat_map(|site| &site.nodes) {
            servers::wait_for(node, "INFO regions", "region_rules:3")?;
        }
        // Only the newer rules share documents.
        for (from, to, key) in [(0, 1, "s:there"), (1, 0, "s:back")] {
            let [from, to] = [from, to].map(|at| sites[at].ports()[1][0]);
            site::tool(new, &format!("cli -e -p {from} JSON.SET {key} $ []"))?;
            servers::eventually(|| {
                site::tool(new, &format!("cli -e -p {to} JSON.ARRAPPEND {key} $ 1"))
            })?;
        }
    }
    Ok(())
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
    let entries: Vec<_> = sites.iter().map(|site| site.ports()[1].clone()).collect();
    let regions = <[Vec<u16>; 2]>::try_from(entries).ok();
    load.run_during(|progress| {
        progress.wait()?;
        for program in [new, old] {
            for (site, features) in sites.iter_mut().zip(&mut features) {
                let mut after_step = |site: &Site| {
                    progress.wait()?;
                    regions.as_ref().map_or(Ok(()), databases::check_apart)?;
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
        wait_for_links(old, sites)?;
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
