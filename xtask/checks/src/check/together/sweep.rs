//! The sweep: every command and every memcached request goes to every port of a node in every role, as the default user
//! and as a limited one. The reply and the effect must be those of a lone server, or the request must get one of the
//! role's refusals and have no effect. No server may exit. On the forwarding port, the differences from a lone server must be
//! exactly those in the table of docs/reference/forwarding.md.
//!
//! `--role TEXT` plays only the roles whose names contain the text. `--rebuild` builds a role again after each accepted
//! command that can end it, such as CLUSTER RESET. Otherwise those commands follow each other at the end.

mod calibration;
mod case;
mod differences;
mod exchange;
mod judge;
mod layouts;
mod memcached;
mod play;
mod roles;
mod table;
mod written;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::expected::Expected;
use case::Check;
use judge::{Finding, Report, Sweep};
use layouts::Launcher;
use roles::{ROLES, Role};

/// The number of roles that are played at the same time. Much of a role's time is spent waiting for its cluster to form.
const THREADS: usize = 6;

#[derive(clap::Args)]
pub struct Args {
    /// Play only the roles whose names contain this text.
    #[arg(long)]
    role: Option<String>,
    /// Build a role again after each accepted command that can end it.
    #[arg(long)]
    rebuild: bool,
}

/// Runs the sweep.
pub fn run(subject: &str, args: &Args, expected: &Expected) -> Result<()> {
    let began = Instant::now();
    let wanted = args.role.as_deref().unwrap_or_default();
    let roles: Vec<&Role> = ROLES.iter().filter(|role| role.name.contains(wanted)).collect();
    ensure!(!roles.is_empty(), "no role has `{wanted}` in its name");
    let launcher = Launcher::new(subject.to_owned())?;
    let references = calibration::calibrate(&launcher)?;
    println!("{} requests are valid ({:.0?})", references.len(), began.elapsed());

    let sweep = Sweep { launcher: &launcher, references: &references, rebuilds: args.rebuild };
    // Only a role whose keys span slots shows all the refusals that the table lists.
    let is_complete = roles.iter().any(|role| role.spans_slots);
    let (played, probed) = std::thread::scope(|scope| {
        let probes =
            is_complete.then(|| scope.spawn(|| differences::probe(&launcher, &references)));
        (
            play_roles(&sweep, &roles, expected),
            probes.map(|thread| thread.join().ok().context("they panicked")?),
        )
    });
    let (reports, failures) = played?;
    let sent: usize = reports.iter().map(|report| report.served + report.refused).sum();
    println!("{sent} requests to {} roles in {:.0?}", roles.len(), began.elapsed());
    ensure!(failures == 0, "the sweep found {failures} faults");
    let mut seen =
        probed.transpose().context("the probes of the forwarding port")?.unwrap_or_default();
    seen.extend(reports.iter().flat_map(|report| report.differences.iter().cloned()));
    differences::compare(&seen, is_complete)?;
    // A lone server refuses the commands of a cluster, so only the roles can show that their arguments are valid.
    let unproven: BTreeSet<&String> = (references.iter())
        .filter(|reference| reference.case.check == Check::InCluster)
        .map(|reference| &reference.case.command)
        .filter(|command| !reports.iter().any(|report| report.accepted.contains(*command)))
        .collect();
    ensure!(
        unproven.is_empty() || !wanted.is_empty(),
        "no role accepts {unproven:?}: add valid requests to sweep/written.rs"
    );
    Ok(())
}

/// Returns the reports of the roles that could be played, and the number of faults that are not expected.
fn play_roles(
    sweep: &Sweep<'_>,
    roles: &[&Role],
    expected: &Expected,
) -> Result<(Vec<Report>, usize)> {
    let (next, failures) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = || {
        let mut reports = Vec::new();
        while let Some(role) = roles.get(next.fetch_add(1, Ordering::Relaxed)) {
            let played = sweep.play(role);
            let _lines_stay_together = std::io::stdout().lock();
            match played {
                Ok(report) => {
                    println!("{}: {} served, {} refused", role.name, report.served, report.refused);
                    failures
                        .fetch_add(print_findings(&report.findings, expected), Ordering::Relaxed);
                    reports.push(report);
                }
                Err(error) => {
                    println!("FAILED {}: {error:#}", role.name);
                    failures.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        reports
    };
    let reports = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().ok()).collect::<Option<Vec<_>>>()
    });
    let reports = reports.context("a role's thread panicked")?;
    Ok((reports.into_iter().flatten().collect(), failures.into_inner()))
}

/// Prints one example of each fault, and returns the number of those that are not expected. A fault is named
/// `command/port/role`, and the list of expected failures may leave out the role. An exit is never expected.
fn print_findings(findings: &[Finding], expected: &Expected) -> usize {
    let (mut known, mut unknown) = (BTreeMap::new(), BTreeMap::new());
    for finding in findings {
        let in_any_role = format!("{}/{}", finding.command, finding.port.name());
        let name = format!("{in_any_role}/{}", finding.role);
        let listed = [&name, &in_any_role]
            .into_iter()
            .find_map(|name| Some((name.clone(), expected.description(name)?)));
        match listed.filter(|_| !finding.is_exit) {
            Some((name, description)) => drop(known.insert(name, description)),
            None => drop(unknown.entry(name).or_insert(&finding.text)),
        }
    }
    known.iter().for_each(|(name, description)| println!("  expected {name}: {description}"));
    unknown.iter().for_each(|(name, text)| println!("FAILED {name}: {text}"));
    unknown.len()
}
