//! Finds valid requests by trying guesses on a lone server, and records that server's replies and effects.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::case::{Batch, Case, Check, Port, USERS};
use super::layouts::Launcher;
use super::play::{Caller, Observation, Stage, batches};
use super::roles::LONE;
use super::{memcached, table, written};

/// A valid request, and what a lone server makes of it.
pub struct Reference {
    pub case: Case,
    /// For each of [`USERS`]. It is empty for a case that disrupts.
    pub lone: Vec<Observation>,
    /// Whether the effect depends neither on the clock nor on chance.
    pub has_fixed_effect: bool,
}

/// Returns the references in the order in which they are played. Those that disrupt come last.
pub fn calibrate(launcher: &Launcher) -> Result<Vec<Reference>> {
    let mut stage = Stage::build(launcher, &LONE)?;
    let rows = table::read(stage.operator())?;
    let (disrupting, mut cases): (Vec<Case>, Vec<Case>) =
        written::cases(&rows)?.into_iter().partition(|case| case.check == Check::Disrupts);
    let is_derived = |row: &&table::Row| {
        !written::EXEMPT.contains(&row.name.as_str())
            && !cases.iter().chain(&disrupting).any(|case| case.command == row.name)
    };
    let derived: Vec<&table::Row> = rows.iter().filter(is_derived).collect();
    let guesses = derived.iter().flat_map(|row| row.guesses()).chain(memcached::guesses());
    cases.extend(first_valid(&mut stage, guesses.collect())?);
    let mut lacking: BTreeSet<String> =
        derived.iter().map(|row| row.name.clone()).chain(memcached::required()).collect();
    lacking.retain(|command| !cases.iter().any(|case| case.command == *command));
    ensure!(
        lacking.is_empty(),
        "a lone server accepts no guess for {lacking:?}: add requests to sweep/written.rs, or values to sweep/table.rs"
    );
    cases.sort_by_key(order);

    let all: Vec<&Case> = cases.iter().collect();
    let by_user = (0..USERS.len()).map(|user| observe(&mut stage, &all, user));
    let by_user: Vec<Vec<Observation>> = by_user.collect::<Result<_>>()?;
    // Whatever differs on another server and in another second depends on chance or on the clock.
    std::thread::sleep(Duration::from_millis(1100));
    let again = observe(&mut Stage::build(launcher, &LONE)?, &all, 0)?;

    let mut references = Vec::new();
    for (number, mut case) in cases.into_iter().enumerate() {
        let (first, again) = (&by_user[0][number], &again[number]);
        if let (Check::Exact | Check::Success, Some(error)) = (case.check, &first.answer.error) {
            anyhow::bail!("a lone server refuses {}: {error}", case.shown());
        }
        let is_compared = matches!(case.check, Check::Exact | Check::Unordered);
        if is_compared && first.answer != again.answer {
            case.check = Check::Success;
        }
        let lone = by_user.iter().map(|seen| seen[number].clone()).collect();
        references.push(Reference {
            case,
            lone,
            has_fixed_effect: is_compared && first.after == again.after,
        });
    }
    let unplayed = |case| Reference { case, lone: Vec::new(), has_fixed_effect: false };
    references.extend(disrupting.into_iter().map(unplayed));
    Ok(references)
}

/// Sorting by this makes the batches large.
fn order(case: &Case) -> (Batch, u8) {
    use super::case::Request::{Binary, Resp, Text};
    let protocol = match case.request {
        Resp(_) => 0,
        Text(_) => 1,
        Binary { .. } => 2,
    };
    (case.batch, protocol)
}

/// Picks from each list the first guess that gets no error. A lone server cannot judge the commands of a cluster.
fn first_valid(stage: &mut Stage<'_>, mut lists: Vec<Vec<Case>>) -> Result<Vec<Case>> {
    let mut valid = Vec::new();
    for round in 0.. {
        lists.retain(|list| list.len() > round);
        if lists.is_empty() {
            break;
        }
        lists.sort_by_key(|list| order(&list[round]));
        let guesses: Vec<&Case> = lists.iter().map(|list| &list[round]).collect();
        let observations = observe(stage, &guesses, 0)?;
        for (list, seen) in lists.iter_mut().zip(observations) {
            if seen.answer.error.is_none() || list[round].check == Check::InCluster {
                valid.push(std::mem::take(list).swap_remove(round));
            }
        }
    }
    Ok(valid)
}

fn observe(stage: &mut Stage<'_>, cases: &[&Case], user: usize) -> Result<Vec<Observation>> {
    let mut seen = Vec::new();
    for batch in batches(cases, |case| case) {
        let port = if batch[0].fits(Port::Usual) { Port::Usual } else { Port::Memcached };
        let played = stage.play(batch, Caller { port, user });
        seen.extend(played.with_context(|| {
            let exit = stage.exit().unwrap_or_default();
            format!("a lone server fails in the batch that begins with {} {exit}", batch[0].shown())
        })?);
    }
    Ok(seen)
}
