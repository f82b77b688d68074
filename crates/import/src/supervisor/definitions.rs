//! Keeps the target's function libraries and search indexes in step with the source's. After a switch was called safe, it must
//! never undo what a client has changed among them.

use larder_admin::indexes::Definition;

use crate::fence::{Closure, Fence};
use crate::functions::{Librarian, Libraries};
use crate::indexes::{self, Indexer};
use crate::side::{Shape, Side};
use crate::stop::{Result, Stop};

pub struct Definitions {
    /// `None` if the source's libraries cannot be read.
    librarian: Option<Librarian>,
    /// `None` if search indexes are not copied.
    indexer: Option<Indexer>,
    /// What each side had after the last copy.
    of_source: Option<Held>,
    of_target: Option<Held>,
}

#[derive(PartialEq)]
struct Held {
    libraries: Option<Libraries>,
    indexes: Option<Vec<Definition>>,
}

impl Definitions {
    pub fn new(librarian: Option<Librarian>, indexer: Option<Indexer>) -> Definitions {
        Definitions { librarian, indexer, of_source: None, of_target: None }
    }

    /// Returns whether those of the source have changed since the last call.
    pub fn copy(
        &mut self,
        source: (&mut Side, &Shape),
        (target, shape): (&mut Side, &Shape),
        fence: &Fence,
    ) -> Result<bool> {
        let wanted = self.read(source.0, source.1)?;
        if wanted.libraries.is_some() != self.librarian.is_some()
            || wanted.indexes.is_some() != self.indexer.is_some()
        {
            return Err(Stop::Gap(
                "The source no longer lists its function libraries or search indexes".to_owned(),
            ));
        }
        let has_changed = self.of_source.as_ref().is_some_and(|before| *before != wanted);
        if fence.is_armed() && !has_changed {
            return Ok(false);
        } else if fence.is_armed()
            && !fence.is_closed()
            && self.of_target.is_some()
            && Some(self.read(target, shape)?) != self.of_target
        {
            fence.close(Closure::ClientWrote);
        }
        if !fence.is_closed() {
            self.of_target = None;
            if let Some((librarian, libraries)) =
                self.librarian.as_mut().zip(wanted.libraries.as_ref())
            {
                librarian.copy(libraries, target, shape, fence)?;
            }
            if let Some((indexer, definitions)) = self.indexer.as_mut().zip(wanted.indexes.clone())
            {
                indexer.copy(definitions, target, shape, fence)?;
            }
            self.of_target = Some(self.read(target, shape)?);
        }
        self.of_source = Some(wanted);
        Ok(has_changed)
    }

    fn read(&self, side: &mut Side, shape: &Shape) -> Result<Held> {
        let libraries = if self.librarian.is_some() { Libraries::of(side, shape)? } else { None };
        let indexes = if self.indexer.is_some() { indexes::of(side, shape)? } else { None };
        Ok(Held { libraries, indexes: indexes.map(|it| it.definitions) })
    }
}
