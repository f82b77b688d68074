//! Plays all cases in one role, and compares what it observes with the lone server and with the role's refusals.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};

use super::calibration::Reference;
use super::case::{Batch, Case, Check, Port, USERS};
use super::differences::Difference;
use super::exchange::Answer;
use super::layouts::Launcher;
use super::play::{Caller, Observation, Stage, batches};
use super::roles::Role;

/// A role is given up after so many exits and broken connections, because each one costs new servers.
const BREAKDOWNS_MAX: usize = 20;

/// What all roles share.
pub struct Sweep<'s> {
    pub launcher: &'s Launcher,
    pub references: &'s [Reference],
    /// Whether a role is built again after it has accepted a case that disrupts.
    pub rebuilds: bool,
}

/// A fault.
pub struct Finding {
    pub command: String,
    pub port: Port,
    pub role: &'static str,
    pub text: String,
    /// Whether a server exited.
    pub is_exit: bool,
}

/// The result of a role.
#[derive(Default)]
pub struct Report {
    pub served: usize,
    pub refused: usize,
    pub findings: Vec<Finding>,
    /// The commands that got a reply without an error.
    pub accepted: BTreeSet<String>,
    /// How the forwarding port differed from a lone server.
    pub differences: BTreeSet<Difference>,
}

/// The two right outcomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Served,
    Refused,
}

/// A role that is being played.
struct Run<'s> {
    sweep: &'s Sweep<'s>,
    role: &'s Role,
    stage: Stage<'s>,
    report: Report,
    breakdowns: usize,
}

impl Sweep<'_> {
    /// Plays a role.
    pub fn play(&self, role: &Role) -> Result<Report> {
        let stage = Stage::build(self.launcher, role)?;
        let mut run = Run { sweep: self, role, stage, report: Report::default(), breakdowns: 0 };
        let (mut disrupting, others): (Vec<&Reference>, Vec<&Reference>) =
            self.references.iter().partition(|reference| reference.case.check == Check::Disrupts);
        let (plain, special): (Vec<&Reference>, Vec<&Reference>) =
            others.into_iter().partition(|reference| reference.case.batch == Batch::Plain);
        // A node that is reset closes the ports that forward, so that request comes last, and on the usual port last.
        let resets = |reference: &&Reference| reference.case.command == "cluster|reset";
        disrupting.sort_by_key(resets);
        for references in [&special[..], &plain].into_iter().chain(disrupting.chunks(1)) {
            let mut ports = role.ports.to_vec();
            ports.sort_by_key(|port| *port == Port::Usual && references.iter().any(resets));
            for port in ports {
                let fitting = references.iter().filter(|Reference { case, .. }| {
                    case.fits(port)
                        && !(port == Port::Forwarding && (role.is_never_forwarded)(case))
                });
                run.play_port(&fitting.copied().collect::<Vec<_>>(), port)?;
            }
        }
        if let Some(exit) = run.stage.exit() {
            bail!("{exit} after the reply to some request");
        }
        Ok(run.report)
    }
}

impl Run<'_> {
    /// Plays cases as each user. The limited user's requests take other paths through the server, but must end alike.
    fn play_port(&mut self, references: &[&Reference], port: Port) -> Result<()> {
        let mut verdicts = [const { Vec::new() }; USERS.len()];
        for (user, verdicts) in verdicts.iter_mut().enumerate() {
            for batch in batches(references, |reference| &reference.case) {
                verdicts.extend(self.play_batch(batch, Caller { port, user })?);
            }
        }
        for (number, Reference { case, lone, .. }) in references.iter().enumerate() {
            if let [Some(default), Some(limited)] = verdicts.each_ref().map(|all| all[number])
                && default != limited
                && case.batch == Batch::Plain
                && lone.iter().all(|seen| seen.answer.error.is_none())
            {
                let text =
                    format!("{default:?} for the default user, but {limited:?} for this one");
                self.add_finding(case, Caller { port, user: 1 }, &text, false);
            }
        }
        Ok(())
    }

    /// Returns `None` for each case that has a finding.
    fn play_batch(&mut self, batch: &[&Reference], caller: Caller) -> Result<Vec<Option<Verdict>>> {
        let cases: Vec<&Case> = batch.iter().map(|reference| &reference.case).collect();
        let observations = match self.stage.play(&cases, caller) {
            Ok(observations) => observations,
            Err(error) => return self.recover(batch, caller, &error),
        };
        let mut verdicts = Vec::new();
        for (reference, seen) in batch.iter().zip(observations) {
            let (case, is_accepted) = (&reference.case, seen.answer.error.is_none());
            let verdict = judge(self.role, reference, caller, &seen);
            match &verdict {
                Ok(Verdict::Served) => self.report.served += 1,
                Ok(Verdict::Refused) => self.report.refused += 1,
                Err(fault) => self.add_finding(case, caller, &fault.to_string(), false),
            }
            verdicts.push(verdict.ok());
            if caller.port == Port::Forwarding {
                let error = seen.answer.error.as_deref();
                self.report.differences.extend(Difference::of_case(self.role, case, error));
            }
            self.report.accepted.extend(is_accepted.then(|| case.command.clone()));
            if is_accepted && case.check == Check::Disrupts && self.sweep.rebuilds {
                self.rebuild()?;
            }
        }
        Ok(verdicts)
    }

    /// Goes on with new servers after a batch got no replies. Its cases are repeated one by one to find the cause.
    fn recover(
        &mut self,
        batch: &[&Reference],
        caller: Caller,
        error: &anyhow::Error,
    ) -> Result<Vec<Option<Verdict>>> {
        let exit = self.stage.exit();
        let (is_exit, text) = (exit.is_some(), exit.unwrap_or_else(|| format!("{error:#}")));
        let text =
            format!("{text}, in a batch of {}\n    {}", batch.len(), self.stage.end_of_log());
        self.breakdowns += 1;
        ensure!(self.breakdowns <= BREAKDOWNS_MAX, "{}: {text}", batch[0].case.shown());
        self.stage = Stage::build(self.sweep.launcher, self.role)?;
        let (mut verdicts, breakdowns) = (Vec::new(), self.breakdowns);
        for alone in batch.chunks(1).filter(|_| batch.len() > 1) {
            verdicts.extend(self.play_batch(alone, caller)?);
        }
        if self.breakdowns == breakdowns {
            self.add_finding(&batch[0].case, caller, &text, is_exit);
        }
        verdicts.resize(batch.len(), None);
        Ok(verdicts)
    }

    fn rebuild(&mut self) -> Result<()> {
        if let Some(exit) = self.stage.exit() {
            bail!("{exit} after the reply to some request");
        }
        self.stage = Stage::build(self.sweep.launcher, self.role)?;
        Ok(())
    }

    fn add_finding(&mut self, case: &Case, caller: Caller, text: &str, is_exit: bool) {
        self.report.findings.push(Finding {
            command: case.command.clone(),
            port: caller.port,
            role: self.role.name,
            text: format!("{}, user {}: {text}", case.shown(), USERS[caller.user]),
            is_exit,
        });
    }
}

/// Compares one observation. The error describes a fault.
fn judge(
    role: &Role,
    reference: &Reference,
    caller: Caller,
    seen: &Observation,
) -> Result<Verdict> {
    let Reference { case, has_fixed_effect, .. } = reference;
    ensure!(seen.held.as_ref().is_none_or(|held| *held == seen.before), "it wrote during a pause");
    let may_write = !matches!(caller.port, Port::Reader | Port::Sentinel);
    ensure!(may_write || seen.after == seen.before, "it changed a key");
    let refusal = seen.answer.error.as_ref();
    ensure!(caller.port != Port::Sentinel || case.keys == 0 || refusal.is_some(), "it used a key");
    let is_refused = refusal.is_some_and(|error| role.may_refuse(case, caller.port, error));
    if matches!(case.check, Check::InCluster | Check::Answered | Check::Disrupts) {
        return Ok(if refusal.is_some() { Verdict::Refused } else { Verdict::Served });
    }
    let lone = &reference.lone[caller.user];
    if is_refused {
        // As in memcached, a `set` that finds no memory deletes the old value, which it has outdated.
        let has_dropped_value = caller.port == Port::Memcached
            && seen.answer.text.to_lowercase().contains("out of memory")
            && seen.after.iter().flat_map(|digest| digest.bytes()).all(|digit| digit == b'0');
        let is_unchanged = seen.after == seen.before || has_dropped_value;
        ensure!(is_unchanged, "it changed a key, but got {}", seen.answer.text);
        return Ok(Verdict::Refused);
    }
    if let Some(error) = &seen.fixture_error {
        // The request has met other data than on the lone server, so any reply can be right.
        let fixture = Case { writes: true, ..case.clone() };
        ensure!(role.may_refuse(&fixture, Port::Usual, error), "its fixture got {error}");
        return Ok(Verdict::Refused);
    }
    let is_inexact = case.check == Check::Success
        || lone.answer.error.is_some()
        || role.estimates.contains(&case.command.as_str());
    let is_same = match is_inexact {
        true => error_code(&seen.answer) == error_code(&lone.answer),
        false => seen.answer == lone.answer,
    };
    ensure!(is_same, "got {:.200} in place of {:.200}", seen.answer.text, lone.answer.text);
    ensure!(
        !has_fixed_effect || !role.has_data || seen.after == lone.after,
        "its keys differ afterwards from those of a lone server"
    );
    Ok(Verdict::Served)
}

fn error_code(answer: &Answer) -> Option<&str> {
    answer.error.as_ref()?.split(' ').next()
}
