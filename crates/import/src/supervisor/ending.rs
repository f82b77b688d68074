//! Decides how an import ends, and says what the target lacks. It must never call a target complete on which something may be
//! missing, even if the operator has allowed that.

use std::time::{Duration, Instant};

use larder_admin::operation::Failure;
use larder_admin::saving;

use super::{Supervisor, TICK, stopped_early};
use crate::activity::Verdict;
use crate::fence::Closure;
use crate::plan::{self, Method};
use crate::side::is_memcached;
use crate::stop::{Result, Stop};

/// After Ctrl-C, the workers have so long to confirm that the source has stayed quiet.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);
/// A write can hide behind an expiry only while that is counted and not yet reported. If keys never stop expiring, so many more
/// rounds look for a moment without such an expiry.
const SETTLING_ROUNDS: u32 = 20;

/// How an import has ended without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Only the plan was shown.
    DryRun,
    /// The target has the data.
    Done,
    /// The target has the data, apart from evicted keys or late writes that the request allows.
    DoneAsAllowed,
}

impl Supervisor<'_, '_> {
    /// Ends an import that follows. A success needs a checkpoint from after the signal.
    pub(super) fn conclude(&mut self) -> Result<Ending> {
        // This look also waits for a replica that is read, so the checkpoint has to be later.
        let mut reached = self.round(true)?;
        let method = self.plan.choice.method;
        let is_in_doubt = self.evidence.needs_comparison(method) && !self.evidence.is_unchanged();
        if self.verdict == Verdict::Safe && is_in_doubt && !self.job.fence.is_closed() {
            self.compare()?;
        }
        let (compared, mut settling_rounds) = (Instant::now(), 0..SETTLING_ROUNDS);
        loop {
            let is_early = self.verdict != Verdict::Safe && !self.is_target_in_use;
            if self.plan.allows_stale
                && reached.is_some()
                && (is_early || self.evidence.lost.is_some())
            {
                if reached >= Some(compared) || compared.elapsed() > CONFIRMATION_TIMEOUT {
                    return Ok(self.sum_up(None, true));
                }
            } else if let Some(write) = &self.evidence.lost {
                return Err(Failure::new(format!("The source was written to after the switch, and the target lacks that: {write}.")).into());
            } else if is_early {
                return Err(stopped_early());
            } else if reached.is_none() || compared.elapsed() > CONFIRMATION_TIMEOUT {
                return Err(Failure::passing(
                    "The source does not confirm that it has had no further writes.",
                )
                .into());
            } else if reached >= Some(compared)
                && !(self.evidence.is_unsettled() && settling_rounds.next().is_some())
            {
                break;
            }
            std::thread::sleep(10 * TICK);
            reached = self.round(true)?;
        }
        if self.is_target_in_use && method == Method::Events && !self.plan.are_events_confirmed {
            self.evidence.require_working_events()?;
        }
        Ok(self.sum_up(None, false))
    }

    /// Ends an import that does not follow.
    pub(super) fn conclude_copy(&mut self, begun: Instant) -> Result<Ending> {
        let method = self.plan.choice.method;
        if !self.evidence.has_writes && self.evidence.needs_comparison(method) {
            self.compare()?;
            match self.evidence.is_equal(Instant::now()) {
                Err(_) if self.plan.allows_stale => self.evidence.note_write(None),
                result => drop(result?),
            }
        }
        let copied = format!(
            "Copied {} in {:.1} s.",
            plan::keys(self.copied()),
            begun.elapsed().as_secs_f64()
        );
        if !self.evidence.has_writes || self.plan.allows_stale {
            return Ok(self.sum_up(Some(&copied), self.evidence.has_writes));
        }
        self.operator.note(&copied);
        let example =
            self.evidence.example.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        let can_follow = !matches!(method, Method::Memcached | Method::Scan) && !self.job.merges;
        let cure = if can_follow { "add --follow" } else { "stop the writes first" };
        Err(Failure::new(format!("The source was written to during the copy{example}, so the target may lack its latest writes."))
            .advise(format!("`larder compare` lists the keys that differ. To get every write, {cure}. For a cache that can do without them, --allow-stale accepts such a copy."))
            .into())
    }

    /// Whether clients have taken over a complete copy without waiting for a safe moment, as `--allow-stale` lets them.
    pub(super) fn has_switched_early(&self) -> bool {
        self.plan.allows_stale
            && self.verdict != Verdict::Copying
            && !self.job.fence.is_armed()
            && self.job.fence.closure() == Some(&Closure::ClientWrote)
    }

    /// The source is retired next. The copy is complete without this, so a failure is only reported.
    fn save_target(&mut self) {
        for shard in self.plan.target_shape.shards.iter().filter(|it| !is_memcached(&it.info)) {
            let connection = self.plan.target.connection(shard).map_err(Stop::into_failure);
            if let Err(failure) = connection.and_then(|it| saving::save(it, self.operator)) {
                self.operator.note(&format!("Warning: {failure}"));
            }
        }
    }

    /// Prints the last line of an import that has not failed.
    pub(super) fn sum_up(&mut self, copied: Option<&str>, is_stale: bool) -> Ending {
        self.save_target();
        let mut gaps = Vec::new();
        if is_stale {
            gaps.push("the source's latest writes (--allow-stale)".to_owned());
        }
        let hides_evictions =
            self.plan.target_shape.shards.iter().any(|it| it.info.number("evicted_keys").is_none());
        if self.evictions > 0 {
            gaps.push(format!(
                "up to {} that it has evicted (--allow-eviction)",
                plan::keys(self.evictions)
            ));
        } else if self.job.allows_eviction && hides_evictions {
            gaps.push("evicted keys, which it does not count (--allow-eviction)".to_owned());
        }
        if gaps.is_empty() {
            let summary = copied.unwrap_or("The target has every write of the source.");
            self.operator.note(&format!("Done. {summary}"));
            return Ending::Done;
        }
        let copied = copied.map(|text| format!(" {text}")).unwrap_or_default();
        self.operator.note(&format!(
            "Done.{copied} The target is complete apart from {}.",
            gaps.join(" and ")
        ));
        Ending::DoneAsAllowed
    }
}
