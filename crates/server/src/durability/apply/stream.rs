//! Applies all whole requests of some input, batch by batch. Replicas and the AOF both come here.
//!
//! While the applier is behind, it divides each batch among its crew, and cuts the next one meanwhile. Otherwise it applies the
//! requests itself. The caller's state is free only between batches, so snapshots, promotions and pauses fall there.

use std::sync::Arc;

use super::batch::{Batch, Requests};
use super::crew::Crew;
use super::parallel::Attempt;
use super::serial::Window;
use super::{Applied, Applier, ApplierGuard, ApplyError};

/// Where the input comes from: a link or an AOF.
pub trait Source: Requests {
    /// Whether the bytes of the requests go into the journal.
    fn is_journaled(&self) -> bool;

    /// Called at least once a millisecond, unless a command is long. It may release the state for a moment, and returns
    /// whether more may be applied. `applied` is the position in the input up to which that is done.
    fn may_go_on(&mut self, state: &mut ApplierGuard<'_>, applied: usize) -> bool;

    /// A request has failed, and the stream goes on.
    fn pass_over(&mut self, error: &ApplyError);
}

/// How far some input was applied.
#[derive(Debug, Default)]
pub struct Progress {
    /// The end of the last request that was applied. After an error, the beginning of the request that failed.
    pub position: usize,
    /// The primary has asked for an acknowledgement.
    pub is_asked: bool,
}

impl Applier<'_> {
    /// Applies the requests that the source finds in the input, from `progress.position` on. The caller wakes workers and the
    /// journal's readers afterwards.
    ///
    /// # Errors
    /// As [`Applier::apply`], apart from `PassedOver`. Requests behind the failed one may have been applied too. A replica is then
    /// `Restriction::Inconsistent`.
    pub fn apply_all(
        &mut self,
        (state, crew): (&mut ApplierGuard<'_>, &mut Crew<'_>),
        (input, source): (&Arc<Vec<u8>>, &mut dyn Source),
        progress: &mut Progress,
    ) -> Result<(), ApplyError> {
        let [mut batch, mut next] =
            std::mem::take(&mut crew.batches).map(Option::unwrap_or_default);
        let mut is_next_cut = false;
        let result = loop {
            if std::mem::take(&mut is_next_cut) {
                std::mem::swap(&mut batch, &mut next);
            } else {
                let (start, division) = (
                    (self.db, self.is_in_transaction()),
                    crew.division(input.len() - progress.position),
                );
                self.cut(unshared(&mut batch), (input, source), start, division);
            }
            let Some(last) = batch.requests.last() else { break Ok(()) };
            let (start, waiting) = ((last.db, false), input.len() - last.bytes.end);
            let mut cut_next = |this: &Self, crew: &mut Crew<'_>, source: &mut dyn Source| {
                this.cut(unshared(&mut next), (input, source), start, crew.division(waiting));
                is_next_cut = true;
            };
            match self.apply_batch((state, crew), (input, source), &batch, progress, &mut cut_next)
            {
                Ok(true) => {}
                ended => break ended.map(drop),
            }
        };
        crew.batches = [batch, next].map(|mut batch| {
            unshared(&mut batch).shrink();
            Some(batch)
        });
        result
    }

    /// Applies one batch. Returns false if the source has stopped it.
    fn apply_batch(
        &mut self,
        (state, crew): (&mut ApplierGuard<'_>, &mut Crew<'_>),
        (input, source): (&Arc<Vec<u8>>, &mut dyn Source),
        batch: &Arc<Batch>,
        progress: &mut Progress,
        cut_next: &mut dyn FnMut(&Self, &mut Crew<'_>, &mut dyn Source),
    ) -> Result<bool, ApplyError> {
        let journaled = if source.is_journaled() { input.as_slice() } else { &[] };
        let bytes_of =
            |number: usize| batch.requests.get(number).map_or(0..0, |it| it.bytes.clone());
        let (mut next, mut next_attempt, mut window, mut values) = (0, 0, Window::default(), None);
        while next < batch.requests.len() {
            if !source.may_go_on(state, progress.position) {
                return Ok(false);
            }
            if (next_attempt..batch.divided).contains(&next) && !self.is_in_transaction() {
                let meanwhile = |this: &Self, crew: &mut Crew<'_>| cut_next(this, crew, source);
                let input = (input, journaled);
                match self.apply_in_parallel(
                    (state, crew),
                    (batch, next),
                    input,
                    &mut values,
                    meanwhile,
                )? {
                    Attempt::Declined(from) => next_attempt = from,
                    Attempt::Applied { end, errors, is_asked } => {
                        for (number, error) in errors {
                            progress.position = bytes_of(number).start;
                            pass_over(source, error)?;
                        }
                        (next, progress.position) = (end, bytes_of(end - 1).end);
                        progress.is_asked |= is_asked;
                        // A long command may have ended the attempt.
                        next_attempt = end + 1;
                        continue;
                    }
                }
            }
            if window.requests.start != next || window.requests.is_empty() {
                window = self.open_window(batch, input, next);
            }
            let result = self.apply_serially(state, (batch, &mut window), [input, journaled]);
            next = window.requests.start;
            progress.position = bytes_of(next - 1).start;
            progress.is_asked |= matches!(result, Ok(Applied::GetAck));
            result.map(drop).or_else(|error| pass_over(source, error))?;
            progress.position = bytes_of(next - 1).end;
        }
        Ok(true)
    }
}

fn pass_over(source: &mut dyn Source, error: ApplyError) -> Result<(), ApplyError> {
    match error {
        ApplyError::PassedOver { .. } => source.pass_over(&error),
        _ => return Err(error),
    }
    Ok(())
}

fn unshared(batch: &mut Arc<Batch>) -> &mut Batch {
    Arc::get_mut(batch).unwrap_or_else(|| unreachable!("the crew has finished with this batch"))
}
