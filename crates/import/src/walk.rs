//! Lists the selected keys of one node with SCAN. The next page is always requested before the last one is used, so the node and
//! the tool work at the same time. It must never read values.

use crate::selection::Selection;
use crate::stop::Result;
use crate::wire::{self, Wire};

const PAGE_KEYS: u64 = 1000;

/// Keys of one database. A page may be empty, and a key may come twice.
pub struct Page {
    pub db: u64,
    pub keys: Vec<Vec<u8>>,
}

pub struct Walk {
    wire: Wire,
    selection: Selection,
    /// The databases that are left, the next one last.
    databases: Vec<u64>,
    /// The database whose next page has been requested.
    awaited: Option<u64>,
    options: Vec<Vec<u8>>,
}

impl Walk {
    /// `page_keys_max` keeps the pages of a slow walk short.
    pub fn new(
        wire: Wire,
        mut databases: Vec<u64>,
        selection: &Selection,
        page_keys_max: u64,
    ) -> Walk {
        databases.reverse();
        let count = page_keys_max.clamp(1, PAGE_KEYS).to_string();
        let mut options = vec![b"COUNT".to_vec(), count.into_bytes()];
        if let Some(pattern) = selection.only_pattern() {
            options.extend([b"MATCH".to_vec(), pattern.to_vec()]);
        }
        Walk { wire, selection: selection.clone(), databases, awaited: None, options }
    }

    pub fn only_streams(mut self) -> Walk {
        self.options.extend([b"TYPE".to_vec(), b"stream".to_vec()]);
        self
    }

    /// `None` after the last page.
    pub fn next_page(&mut self) -> Result<Option<Page>> {
        let db = match self.awaited.take() {
            Some(db) => db,
            None => {
                let Some(db) = self.databases.pop() else { return Ok(None) };
                self.wire.select(db)?;
                self.request(b"0")?;
                db
            }
        };
        let page = wire::into_page(self.wire.reply()?);
        let (cursor, mut keys) =
            page.ok_or_else(|| self.wire.unexpected("it is no page of SCAN"))?;
        if cursor != b"0" {
            self.request(&cursor)?;
            self.awaited = Some(db);
        }
        keys.retain(|key| self.selection.has_name(key));
        Ok(Some(Page { db, keys }))
    }

    fn request(&mut self, cursor: &[u8]) -> Result<()> {
        let mut words = vec![b"SCAN".as_slice(), cursor];
        words.extend(self.options.iter().map(Vec::as_slice));
        self.wire.queue(&words);
        self.wire.send()
    }
}
