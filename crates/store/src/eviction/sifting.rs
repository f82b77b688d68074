//! The search for victims that are too rare among kept keys for samples to find. No count tells where they are, so it walks
//! through all keys in bounded steps.

use std::sync::Arc;

use larder_base::time::Millis;

use super::Choice;
use super::draw::Draw;
use super::walk::Walk;

const STEP_BUCKETS: usize = 2048;
/// The pause between two steps once a whole pass has found nothing.
const REST_MS: i64 = 50;

#[derive(Debug, Default)]
pub(super) struct Sifting {
    walk: Walk,
    /// How often the walk has reached its end since the last find. Two ends enclose a whole pass.
    ends: u8,
    /// The pass has left out a locked slot.
    pub has_skipped: bool,
    /// When a step last failed after a whole pass, and the [`conditions`] then.
    failed: Option<(Millis, (u64, [usize; 2]))>,
}

/// Changes when a key is added or the rules change, after which a search may succeed again.
fn conditions(choice: &Choice<'_>) -> (u64, [usize; 2]) {
    // Where all keys are sampled, a key also becomes evictable by getting a deadline.
    let added = |(db, _)| {
        let scopes = [choice.eviction.volatile_only, choice.needs_deadline(db)];
        scopes.into_iter().map(|scope| choice.keyspace.turnover(db, scope).0).sum::<u64>()
    };
    let kept = choice.settings.kept.as_ref().map_or(0, |it| Arc::as_ptr(it).addr());
    let expendable = choice.settings.expendable.as_ref().map_or(0, |it| Arc::as_ptr(it).addr());
    (choice.databases().map(added).sum(), [kept, expendable])
}

impl Sifting {
    /// Forgets that earlier steps have found nothing.
    pub fn reset(&mut self) {
        (self.ends, self.has_skipped, self.failed) = (0, false, None);
    }

    pub fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Whether a search has failed a moment ago, and nothing has changed since.
    pub fn rests(&mut self, choice: &Choice<'_>) -> bool {
        if self.failed.is_some_and(|(_, then)| then != conditions(choice)) {
            self.reset();
        }
        self.failed.is_some_and(|(at, _)| (0..REST_MS).contains(&choice.now.since(at)))
    }

    /// Continues the walk until the draw has `goal` candidates, or for one step.
    pub fn step(&mut self, draw: &mut Draw<'_>, goal: usize) {
        let (choice, mut read) = (draw.choice, 0);
        let is_wanted = |db| choice.may_have_victims(db);
        while read < STEP_BUCKETS && draw.found.len() < goal {
            let Some((db, slot)) = self.walk.slot(choice.keyspace, is_wanted) else {
                self.ends = self.ends.saturating_add(1);
                break;
            };
            draw.db = db;
            read += 1;
            match draw.lock(slot).filter(|data| data.in_scope(choice.needs_deadline(db)) > 0) {
                Some(mut data) => {
                    let buckets = self.walk.buckets(&data.table);
                    read += buckets.len();
                    draw.read_locked(slot, buckets, &mut data.table);
                }
                None => self.walk.skip_slot(),
            }
        }
        self.has_skipped |= draw.patience.has_skipped;
        if self.ends >= 2 {
            self.failed = Some((choice.now, conditions(choice)));
        }
    }
}
