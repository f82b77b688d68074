//! Marks a Larder target as incomplete until the first copy is whole.

use std::cell::RefCell;
use std::rc::Rc;

use larder_admin::incomplete::Mark;
use larder_admin::operation::{Failure, Operator, Options, Session};

use crate::side::{self, Endpoint, Shape};
use crate::stop::Result;
use crate::users;

/// The mark that an import has set.
pub struct Marking {
    /// `None` if the target has none, or once it is cleared.
    mark: Option<Mark>,
    options: Options,
}

impl Marking {
    /// Marks the target. It must come before the first write.
    pub fn begin(
        target: &Endpoint,
        shape: &Shape,
        mark: Mark,
        options: &Options,
        operator: &mut dyn Operator,
    ) -> Result<Marking> {
        let is_larder = shape.shards.iter().any(|shard| side::is_larder(&shard.info));
        let marking = Marking { mark: Some(mark).filter(|_| is_larder), options: *options };
        marking.send(target, shape, operator, Mark::set)?;
        Ok(marking)
    }

    /// Takes the mark away, because the target has a whole copy.
    pub fn end(
        &mut self,
        target: &Endpoint,
        shape: &Shape,
        operator: &mut dyn Operator,
    ) -> Result<()> {
        self.send(target, shape, operator, Mark::clear)?;
        self.mark = None;
        Ok(())
    }

    fn send(
        &self,
        target: &Endpoint,
        shape: &Shape,
        operator: &mut dyn Operator,
        step: fn(&Mark, &mut Session) -> Result<(), Failure>,
    ) -> Result<()> {
        let Some(mark) = &self.mark else { return Ok(()) };
        let notes = Rc::new(RefCell::new(Vec::new()));
        step(mark, &mut users::open(target, shape, self.options, &notes)?)?;
        notes.take().iter().for_each(|note| operator.note(note));
        Ok(())
    }
}
