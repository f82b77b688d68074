//! Adds white space to canonical text, as the options of JSON.GET ask.

use crate::scan::Entries;
use crate::{Budget, Error};

/// The strings that lay a text out. All are empty by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Format<'a> {
    /// Begins a line, once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
}

impl Format<'_> {
    /// Whether it adds nothing.
    pub fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }

    /// Lays a canonical text out.
    ///
    /// # Errors
    /// The white space exceeds the budget.
    pub fn apply(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, Error> {
        let mut out = Vec::with_capacity(text.len());
        self.write(text, 0, &mut out, budget).map_err(|_| Error::TooMuchSpace)?;
        Ok(out)
    }

    fn write(
        &self,
        text: &[u8],
        level: usize,
        out: &mut Vec<u8>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let entries = Entries::of(text);
        if entries.rest.is_empty() {
            out.extend_from_slice(text);
            return Ok(());
        }
        for (at, entry) in entries.enumerate() {
            out.extend(if at == 0 { text.first() } else { Some(&b',') });
            self.break_line(level + 1, out, budget)?;
            if entries.is_object {
                budget.spend(self.space.len())?;
                [entry.name, b":", self.space].iter().for_each(|it| out.extend_from_slice(it));
            }
            self.write(entry.value, level + 1, out, budget)?;
        }
        self.break_line(level, out, budget)?;
        out.extend(text.last());
        Ok(())
    }

    fn break_line(
        &self,
        level: usize,
        out: &mut Vec<u8>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        budget.spend(self.newline.len() + level * self.indent.len())?;
        out.extend_from_slice(self.newline);
        (0..level).for_each(|_| out.extend_from_slice(self.indent));
        Ok(())
    }
}
