//! Lists the selected keys of one node with SCAN. The next page is always requested before the last one is used, so the node and
//! the tool work at the same time. It must never read values.

use larder_admin::Info;

use crate::databases;
use crate::selection::Selection;
use crate::stop::{Result, Stop};
use crate::wire::{self, Wire};

const PAGE_KEYS: u64 = 1000;
/// Keys come and go during a walk, so it may list so many keys fewer than the database holds, and a tenth.
const SHORTFALL_KEYS: u64 = 32;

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
    /// The size of the present database before its first page, and the keys that SCAN has listed since.
    size: Option<u64>,
    listed: u64,
    /// Whether keys may be left out, so that their number says nothing.
    is_filtered: bool,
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
        let is_filtered = selection.only_pattern().is_some();
        Walk {
            wire,
            selection: selection.clone(),
            databases,
            awaited: None,
            options,
            size: None,
            listed: 0,
            is_filtered,
        }
    }

    pub fn only_streams(mut self) -> Walk {
        self.options.extend([b"TYPE".to_vec(), b"stream".to_vec()]);
        self.is_filtered = true;
        self
    }

    /// For a walk that may miss keys, for example because others delete them meanwhile.
    pub fn unchecked(mut self) -> Walk {
        self.is_filtered = true;
        self
    }

    /// `None` after the last page.
    pub fn next_page(&mut self) -> Result<Option<Page>> {
        let db = match self.awaited.take() {
            Some(db) => db,
            None => {
                let Some(db) = self.databases.pop() else { return Ok(None) };
                self.wire.select(db)?;
                (self.size, self.listed) = (databases::size(&mut self.wire.connection)?, 0);
                self.request(b"0")?;
                db
            }
        };
        let page = wire::into_page(self.wire.reply()?);
        let (cursor, mut keys) =
            page.ok_or_else(|| self.wire.unexpected("it is no page of SCAN"))?;
        self.listed += keys.len() as u64;
        if cursor != b"0" {
            self.request(&cursor)?;
            self.awaited = Some(db);
        } else if !self.is_filtered {
            self.require_complete(db)?;
        }
        keys.retain(|key| self.selection.has_key(db, key));
        Ok(Some(Page { db, keys }))
    }

    /// A proxy may answer SCAN from only one of its shards.
    fn require_complete(&mut self, db: u64) -> Result<()> {
        let connection = &mut self.wire.connection;
        let Some(size) = self.size.min(databases::size(connection)?) else { return Ok(()) };
        let missing = (size - size / 10).saturating_sub(self.listed);
        if missing <= SHORTFALL_KEYS && (self.listed > 0 || size <= 1) {
            return Ok(());
        }
        // SCAN hides expired keys that DBSIZE still counts.
        let info = Info::parse(&connection.text(&["INFO"])?);
        if info.part(&format!("db{db}"), "expires").and_then(|it| it.parse().ok()) >= Some(missing)
        {
            return Ok(());
        }
        Err(Stop::Gap(format!(
            "SCAN lists only {} of the {size} keys in database {db} of {}",
            self.listed,
            connection.address()
        )))
    }

    fn request(&mut self, cursor: &[u8]) -> Result<()> {
        let mut words = vec![b"SCAN".as_slice(), cursor];
        words.extend(self.options.iter().map(Vec::as_slice));
        self.wire.queue(&words);
        self.wire.send()
    }
}
