//! A module type for tests: a sequence of pages and a weight. It has no commands, so tests create its values with RESTORE.
//! Release builds do not contain it.

use std::sync::Arc;

use larder_heap::Heap;

use super::{Field, Fields, Invalid, ModuleId, ModuleValue};

/// Its name in TYPE and in files.
pub const NAME: &str = "test-type";

/// Pages that are freed or moved in one step.
const STEP: usize = 16;

/// The value. Version 1 of its saved form has the number of pages and the pages, and version 2 adds the weight.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    pages: Vec<Arc<larder_heap::Vec<u8>>>,
    weight: f64,
}

impl Pages {
    /// Appends a page.
    pub fn push(&mut self, bytes: &[u8]) {
        let mut page = larder_heap::Vec::with_capacity_in(bytes.len(), Heap);
        page.extend_from_slice(bytes);
        self.pages.push(Arc::new(page));
    }

    /// The pages, in their order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.pages.iter().map(|page| page.as_slice())
    }
}

impl ModuleValue for Pages {
    fn id(&self) -> ModuleId {
        ModuleId { name: NAME, version: 2 }
    }

    fn encoding_name(&self) -> &'static str {
        "pages"
    }

    fn memory_owned(&self, owners: usize) -> usize {
        let owned = self.pages.iter().filter(|page| Arc::strong_count(page) <= owners);
        size_of::<Pages>()
            + size_of_val(self.pages.as_slice())
            + owned.map(|page| page.capacity()).sum::<usize>()
    }

    fn free_cost(&self) -> usize {
        self.pages.len()
    }

    fn free_some(&mut self) -> usize {
        self.pages.drain(self.pages.len().saturating_sub(STEP)..).count()
    }

    fn relocate(&mut self, step: usize) -> bool {
        let pages = self.pages.iter_mut().skip(step * STEP).take(STEP);
        pages.filter_map(Arc::get_mut).for_each(larder_heap::relocate);
        (step + 1) * STEP < self.pages.len()
    }

    fn copy(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Field<'_>)) {
        put(Field::Unsigned(self.pages.len() as u64));
        self.iter().for_each(|page| put(Field::String(page)));
        put(Field::Double(self.weight));
    }

    fn load(id: ModuleId, fields: &mut dyn Fields) -> Result<Pages, Invalid> {
        let mut value = Pages::default();
        for _ in 0..fields.unsigned()? {
            value.push(&fields.string()?);
        }
        if id.version >= 2 {
            value.weight = fields.double()?;
        }
        if value.weight.is_nan() { Err(Invalid("a weight that is no number")) } else { Ok(value) }
    }

    fn digest(&self, part: &mut dyn FnMut(&[u8])) {
        self.iter().for_each(&mut *part);
        part(&self.weight.to_le_bytes());
    }
}
