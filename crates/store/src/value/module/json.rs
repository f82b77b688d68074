//! JSON documents as a module type. Every document is loaded as one, but a view stores a small one in its record
//! (`crate::record::json`), so only large documents stay in this form.

use larder_json::{Edits, Node, Tree};

use super::{Field, Fields, Invalid, ModuleId, ModuleValue};
use crate::view::INLINE_TEXT_MAX;

/// Its name in TYPE and in files.
pub const NAME: &str = larder_base::modules::JSON;
/// The form that is written: one string with the text. Every server with JSON reads it.
pub const ID: ModuleId = ModuleId { name: NAME, version: 3 };
/// The version in which Redis 8.8 and later write one string of CBOR.
pub(super) const CBOR_VERSION: u16 = 4;

/// The pieces that are freed in one step, and the bytes of text that are moved in one.
const FREED_PIECES: usize = 32;
const MOVED_BYTES: usize = 128 << 10;

/// A document.
#[derive(Clone, Debug)]
pub struct Document(Tree);

impl Document {
    /// The document with this canonical text.
    pub fn new(text: &[u8]) -> Document {
        Document(if text.len() <= INLINE_TEXT_MAX { Tree::whole(text) } else { Tree::split(text) })
    }

    /// The document, to read.
    pub fn root(&self) -> Node<'_> {
        self.0.root()
    }

    /// Applies edits that were collected for this document.
    pub fn apply(&mut self, edits: Edits<'_>) {
        self.0.apply(edits);
    }
}

impl Default for Document {
    fn default() -> Document {
        Document::new(b"null")
    }
}

impl ModuleValue for Document {
    fn id(&self) -> ModuleId {
        ID
    }

    fn encoding_name(&self) -> &'static str {
        "raw"
    }

    fn memory_owned(&self, owners: usize) -> usize {
        size_of::<Document>() + self.0.memory_owned(owners)
    }

    fn free_cost(&self) -> usize {
        self.0.allocations()
    }

    fn free_some(&mut self) -> usize {
        self.0.free_some(FREED_PIECES)
    }

    fn relocate(&mut self, step: usize) -> bool {
        let end = (step + 1) * MOVED_BYTES;
        self.0.relocate(step * MOVED_BYTES..end);
        end < self.root().size()
    }

    fn copy(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Field<'_>)) {
        put(Field::String(&self.root().text()));
    }

    fn load(id: ModuleId, fields: &mut dyn Fields) -> Result<Document, Invalid> {
        let saved = fields.string()?;
        let document = match id.version {
            CBOR_VERSION => larder_json::from_cbor(&saved).map(|text| Document::new(&text)),
            _ => larder_json::parse_saved(&saved).map(|parsed| Document::new(&parsed.text)),
        };
        document.map_err(|_| Invalid("a JSON document that is damaged or nested too deeply"))
    }

    fn digest(&self, part: &mut dyn FnMut(&[u8])) {
        part(&self.root().text());
    }
}
