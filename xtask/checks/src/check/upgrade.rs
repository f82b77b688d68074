//! `cargo xtask upgrade`: a cluster, a no-loss cluster and two regions of the last release are upgraded node by node while
//! checking clients write. Every handover is planned, so no mode may lose or double an acknowledged write.

mod load;
mod site;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::foreign;
use load::Load;
use site::Site;

/// The commit of the last release.
const RELEASE: &str = "0a3d442bfdd44b55171f23c92733c19ca3e738c8";

/// Starts a deployment with a program.
type Start = fn(&str) -> Result<Vec<Site>>;

const DEPLOYMENTS: [(&str, Start); 3] = [
    ("cluster", |old| Ok(vec![Site::cluster(old, 3, false)?])),
    ("no-loss", |old| Ok(vec![Site::cluster(old, 2, true)?])),
    ("regions", regions),
];

/// Upgrades the deployments that the arguments name, or all.
pub fn run(args: &[String]) -> Result<()> {
    let new = foreign::subject(args)?;
    let old = match args.iter().position(|arg| arg == "--from") {
        Some(at) => foreign::absolute(args.get(at + 1).context("--from wants a program")?)?,
        None => build_release()?,
    };
    let is_named = |name: &str| args.iter().any(|arg| arg == name);
    let wants_all = !DEPLOYMENTS.iter().any(|(name, _)| is_named(name));
    for (name, start) in DEPLOYMENTS.iter().filter(|(name, _)| wants_all || is_named(name)) {
        let summary = start(&old).and_then(|mut sites| upgrade(&mut sites, &new));
        println!("{name}: {}", summary.with_context(|| format!("upgrading: {name}"))?);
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
    site::eventually(|| site::tool(program, &status))
}

/// Each shard runs under load in all mixes: an old primary with a new replica, then a new primary with an old replica.
/// The sites are upgraded one after the other, so old and new regions meet too.
fn upgrade(sites: &mut [Site], new: &str) -> Result<String> {
    let mut load = Load::new(sites)?;
    load.run_during(|progress| {
        progress.wait()?;
        for site in sites.iter_mut() {
            for (primary, replica) in site.shards()? {
                site.restart(replica, new, primary)?;
                progress.wait()?;
                site.hand_over(primary, replica)?;
                progress.wait()?;
                site.restart(primary, new, replica)?;
                progress.wait()?;
            }
        }
        Ok(())
    })?;
    if sites.len() > 1 {
        wait_for_links(new, sites)?;
    }
    // This comes first, because the PFCOUNT that follows caches its count in a shared key on the primary only.
    sites.iter().try_for_each(|site| site::eventually(|| site.compare_copies()))?;
    site::eventually(|| load.verify())?;
    Ok(load.summary())
}

/// Builds the last release from the repository's history, unless an earlier run has.
fn build_release() -> Result<String> {
    let folder = foreign::built(&format!("upgrade/{RELEASE}"));
    let (folder, program) = (Path::new(&folder), format!("{folder}/larder"));
    if Path::new(&program).exists() {
        return Ok(program);
    }
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    std::fs::create_dir_all(&source)?;
    let mut git = Command::new("git");
    git.current_dir(foreign::root()).args(["archive", "--output"]).arg(&archive).arg(RELEASE);
    ensure!(
        git.status().context("git does not start")?.success(),
        "this clone lacks the commit {RELEASE}: run `git fetch --unshallow`, or pass --from PROGRAM"
    );
    foreign::run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    let build = ["build", "--release", "--locked", "--target-dir", "target"];
    foreign::run(Command::new("cargo").current_dir(&source).args(build))?;
    std::fs::rename(source.join("target/release/larder"), &program)?;
    std::fs::remove_dir_all(source)?;
    std::fs::remove_file(archive)?;
    Ok(program)
}
