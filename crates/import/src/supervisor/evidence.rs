//! Collects what is known of the writes to the source's selected keys, and says what is still needed before a success may be
//! reported. It must never take the absence of reports for proof, unless the reports are known to work.

use std::time::{Duration, Instant};

use larder_admin::operation::{Failure, Operator};
use larder_admin::replies::shown;
use larder_base::sort::CompactSort;

use super::watch::Look;
use crate::compare::{self, Finding, Pair, Party, Terms};
use crate::plan::{self, Method};
use crate::selection::Key;
use crate::side::{self, Shape};
use crate::signs::Allowances;
use crate::stop::Result;
use crate::worker::{Job, Reports};

/// How long a key that differs is read again.
const PATIENCE: Duration = Duration::from_secs(3);
/// A key of the target that expires so soon is as good as gone. This allows for clocks that differ.
const DUE_MS: i64 = 1000;
const BATCH_KEYS: usize = 500;

pub struct Evidence {
    /// When a look last found that selected keys had been written.
    pub written: Instant,
    /// Whether any look has found that.
    pub has_writes: bool,
    /// The latest key or commands among those writes.
    pub example: Option<String>,
    /// The first write that the target did not get because its clients had taken over.
    pub lost: Option<String>,
    /// The workers' reports from before the next look.
    pub reports: Reports,
    allowances: Allowances,
    /// The source has reported a change, so its reports are not switched off.
    has_reports: bool,
    counts_calls: bool,
    /// When the counters last allowed that any key, selected or not, had been written.
    possibly_written: Instant,
    comparison: Option<Outcome>,
}

/// The result of a comparison of all selected keys.
struct Outcome {
    begun: Instant,
    ended: Instant,
    difference: Option<String>,
}

impl Evidence {
    pub fn new() -> Evidence {
        let now = Instant::now();
        Evidence {
            written: now,
            has_writes: false,
            example: None,
            lost: None,
            reports: Reports::default(),
            allowances: Allowances::default(),
            has_reports: false,
            counts_calls: false,
            possibly_written: now,
            comparison: None,
        }
    }

    /// Judges the reports by the counters of a look. The reports cover all changes up to `reached`. `was_closed` tells whether
    /// the fence was closed at the look before, so that all calls since then came too late.
    pub fn judge(
        &mut self,
        job: &Job,
        method: Method,
        look: &Look,
        reached: Option<Instant>,
        was_closed: bool,
    ) {
        let (now, allowance) = (Instant::now(), look.allowance());
        self.allowances.add(now, allowance);
        self.counts_calls = look.counts_calls;
        if allowance.may_have_writes {
            self.possibly_written = now;
        }
        let Reports { applied, dropped } = std::mem::take(&mut self.reports);
        let is_reported = !self.allowances.explain(&applied);
        if is_reported {
            self.example = applied.example.map(|key| format!("key '{}'", shown(&key)));
            self.note_write(None);
        }
        let may_hide_write = job.selection.is_everything() && self.allowances.has_writes();
        let suspect = dropped.example.as_deref().filter(|_| may_hide_write).map(|key| {
            format!("a write among expiries or evictions, possibly of key '{}'", shown(key))
        });
        if !self.allowances.explain(&dropped) {
            // The counters show that there is a removal too many, but not which one.
            let is_certain = dropped.has_write() || !self.allowances.has_removals();
            let doubt = if is_certain {
                ""
            } else {
                "a deletion among expiries or evictions, possibly of "
            };
            self.note_write(dropped.example.map(|key| format!("{doubt}key '{}'", shown(&key))));
        } else if self.lost.is_none()
            && (!job.selection.is_everything() || !self.counts_calls)
            && self.allowances.may_hide_deletion(&dropped)
        {
            // The counted expiries may be those of other keys or of fields, or one name may stand for an expiry and a write.
            // A removal that cannot be checked counts as a write.
            let are_counts_exact =
                job.selection.is_everything() && !self.allowances.has_field_removals();
            let check = |keys| surviving_key(job, &look.shape, keys, are_counts_exact).ok();
            let checked = dropped.removed().and_then(check);
            if let Some(key) = checked.unwrap_or(dropped.example) {
                let kind = if are_counts_exact { "write" } else { "deletion" };
                self.note_write(Some(format!("possibly a {kind} in key '{}', which cannot be told from an expiry or an eviction", shown(&key))));
            }
        }
        reached.into_iter().for_each(|time| self.allowances.retire(time));
        // The counters do not tell which keys were written.
        let has_no_reports = matches!(method, Method::Scan | Method::Memcached);
        // Reports that work show whether the calls changed anything, unless a change could pass for an expiry.
        let are_reports_enough = job.follows
            && !self.allowances.has_removals()
            && (method == Method::Replica || (method == Method::Tracking && self.has_reports))
            && !look.has_counted_change();
        if look.has_writes()
            && (job.selection.is_everything() || has_no_reports)
            && !are_reports_enough
        {
            self.example = Some(plan::listed(&look.writers()));
            self.note_write(None);
            let is_late = was_closed
                || (job.fence.is_closed() && !is_reported && self.needs_comparison(method));
            self.note_write(is_late.then(|| plan::listed(&look.writers())));
        }
        if suspect.is_some() {
            self.note_write(suspect);
        }
        if look.is_first_of_some {
            self.written = now;
        }
    }

    /// Whether further reports may yet show that a change was no expiry.
    pub fn is_unsettled(&self) -> bool {
        self.allowances.are_unsettled()
    }

    pub fn note_reports(&mut self, count: u64) {
        self.has_reports |= count > 0;
    }

    /// `lost` describes a write that the target did not get.
    pub fn note_write(&mut self, lost: Option<String>) {
        (self.written, self.has_writes) = (Instant::now(), true);
        self.lost = self.lost.take().or(lost);
    }

    /// Whether changes may be missing although none is reported. Keyspace events can be off for some commands or for all.
    pub fn needs_comparison(&self, method: Method) -> bool {
        match method {
            Method::Replica | Method::Memcached => false,
            Method::Tracking => !self.has_reports && (self.has_writes || !self.counts_calls),
            Method::Events => true,
            Method::Scan => !self.counts_calls,
        }
    }

    /// Whether a comparison has begun after the last known write.
    pub fn is_compared(&self) -> bool {
        self.comparison.as_ref().is_some_and(|it| it.begun >= self.written)
    }

    /// Whether the counters prove that nothing was written since the last comparison.
    pub fn is_unchanged(&self) -> bool {
        self.comparison.as_ref().is_some_and(|it| it.begun >= self.possibly_written)
    }

    /// After a switch the sides cannot be compared any more, so keyspace events must have proved themselves before.
    pub fn require_working_events(&self) -> Result<()> {
        let problem = if !(self.is_compared() && self.is_equal(Instant::now())?) {
            "Clients switched before the import had checked the source's last writes, which keyspace events may have missed."
        } else if !self.has_reports && !self.is_unchanged() {
            "The source has never sent a keyspace event, so the import cannot tell whether it was written to after the switch."
        } else {
            return Ok(());
        };
        Err(Failure::new(problem).into())
    }

    pub fn compare(
        &mut self,
        job: &Job,
        [source, target]: [&Shape; 2],
        operator: &mut dyn Operator,
    ) -> Result<()> {
        let parties = [
            Party { endpoint: &job.source, shape: source },
            Party { endpoint: &job.target, shape: target },
        ];
        let rate = job.rate.as_ref().map(|rate| rate.keys_per_second);
        let terms = Terms {
            patience: PATIENCE,
            rate,
            allows_missing: job.allows_eviction,
            allows_extra: job.merges,
        };
        let (begun, mut difference) = (Instant::now(), None);
        compare::compare_keys(terms, parties, &job.selection, &mut |finding| match finding {
            Finding::Difference(line) => drop(difference.get_or_insert(line)),
            Finding::Progress(keys) => {
                operator.progress(&format!("Compared {}.", plan::keys(keys)))
            }
            Finding::Note(text) => operator.note(&text),
        })?;
        self.comparison = Some(Outcome { begun, ended: Instant::now(), difference });
        Ok(())
    }

    /// Whether the last comparison found no difference. A difference is a failure once the reports up to `reached` show that no
    /// write explains it.
    pub fn is_equal(&self, reached: Instant) -> Result<bool> {
        match self.comparison.as_ref().filter(|it| it.ended <= reached).map(|it| &it.difference) {
            Some(Some(line)) => Err(Failure::new(format!("The source (A) has changed without a report, or another client has written to the target (B): {line}."))
                .advise("Keep other writers off the target until the switch. Set the source's notify-keyspace-events to KEA if the method is events, or else stop the writes first. Then run the command again with --replace.")
                .into()),
            outcome => Ok(outcome.is_some()),
        }
    }
}

/// One of the keys in which the target still has what the source has removed. If the counts are exact, they explain the keys that
/// are gone from the source, whatever the target's clients have stored under those names since.
fn surviving_key(
    job: &Job,
    source: &Shape,
    removed: &[Key],
    are_counts_exact: bool,
) -> Result<Option<Vec<u8>>> {
    let target = job.target_view.lock().shape.clone();
    let parties = [
        Party { endpoint: &job.source, shape: source },
        Party { endpoint: &job.target, shape: &target },
    ];
    let mut pair = Pair::open(parties, &job.selection)?;
    let mut removed: Vec<&Key> = removed.iter().collect();
    removed.compact_sort_by_key(|key| key.db);
    for batch in removed.chunk_by(|a, b| a.db == b.db).flat_map(|run| run.chunks(BATCH_KEYS)) {
        let Some(first) = batch.first() else { continue };
        let names: Vec<Vec<u8>> = batch.iter().map(|key| key.name.clone()).collect();
        for ([original, copy], name) in pair.read(first.db, &names)?.into_iter().zip(names) {
            let is_due = original.is_absent()
                && (are_counts_exact
                    || copy.deadline().is_some_and(|it| it.0 <= side::now().0 + DUE_MS));
            if !is_due && original.difference(&copy, pair.tolerance).is_some() {
                return Ok(Some(name));
            }
        }
    }
    Ok(None)
}
