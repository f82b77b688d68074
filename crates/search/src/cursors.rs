//! The cursors of FT.AGGREGATE.
//!
//! A cursor holds the finished rows on the node that merged them. It needs nothing of the index or of other nodes afterwards, so
//! each row comes exactly once, even if its reader deletes the keys or slots move meanwhile.

use std::collections::BTreeMap;

use larder_base::modules::Dialect;
use larder_base::time::Millis;
use larder_protocol::Reply;

use crate::error::Error;
use crate::fields::{Fields, size_of_fields};
use crate::limits::{CURSOR_AGE_MS_MAX, CURSORS_MAX};
use crate::options::Paging;
use crate::partial::Partial;
use crate::reply::write_rows;
use crate::request::{Output, Request};

/// The rows of a pipeline that have not been read yet. Only its `Owner` may read them.
pub struct Cursor<Owner> {
    index: Vec<u8>,
    owner: Owner,
    paging: Paging,
    /// The total for the first reply. Later ones have 0, as in Redis.
    total: usize,
    rows: std::vec::IntoIter<Fields>,
    bytes: usize,
    opened: Millis,
    used: Millis,
}

/// The rows of one reply.
pub struct Batch {
    total: usize,
    rows: Vec<Fields>,
    /// The cursor, or 0 after the last row.
    next: i64,
}

/// The open cursors of a node, by their IDs.
pub struct Cursors<Owner> {
    open: BTreeMap<i64, Cursor<Owner>>,
}

impl<Owner> Cursor<Owner> {
    /// Merges the parts of a request that [has a cursor](Request::has_cursor).
    ///
    /// # Errors
    /// As [`Request::reply`].
    pub fn new(
        request: &Request,
        parts: Vec<Partial>,
        index: &[u8],
        owner: Owner,
        now: Millis,
    ) -> Result<Self, Error> {
        let Output::Pipeline(pipeline) = &request.output else {
            unreachable!("only a pipeline has a cursor")
        };
        let Some(paging) = pipeline.paging else { unreachable!("the request has a cursor") };
        let (total, mut rows) = request.run_pipeline(pipeline, parts)?;
        rows.shrink_to_fit();
        rows.iter_mut().for_each(Vec::shrink_to_fit);
        let bytes = size_of::<Self>()
            + index.len()
            + size_of_val(&*rows)
            + rows.iter().map(size_of_fields).sum::<usize>();
        Ok(Cursor {
            index: index.to_vec(),
            owner,
            paging,
            total,
            rows: rows.into_iter(),
            bytes,
            opened: now,
            used: now,
        })
    }

    /// The name of its index.
    pub fn index(&self) -> &[u8] {
        &self.index
    }

    /// Whether it has been idle or open for too long.
    pub fn is_due(&self, now: Millis) -> bool {
        now.since(self.used) > self.paging.idle_ms_max || now.since(self.opened) > CURSOR_AGE_MS_MAX
    }

    fn next_batch(&mut self, id: i64) -> Batch {
        let rows: Vec<Fields> = self.rows.by_ref().take(self.paging.count).collect();
        self.bytes -= rows.iter().map(size_of_fields).sum::<usize>();
        Batch {
            total: std::mem::take(&mut self.total),
            rows,
            next: if self.rows.len() == 0 { 0 } else { id },
        }
    }
}

impl Batch {
    /// Writes the reply of FT.AGGREGATE or FT.CURSOR READ.
    pub fn write(&self, dialect: Dialect, reply: &mut Reply<'_>) {
        reply.array(2);
        write_rows(self.total, &self.rows, dialect, reply);
        reply.integer(self.next);
    }
}

impl<Owner> Default for Cursors<Owner> {
    fn default() -> Self {
        Cursors { open: BTreeMap::new() }
    }
}

impl<Owner: PartialEq> Cursors<Owner> {
    /// The number of open cursors.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// About the memory of their rows.
    pub fn bytes(&self) -> usize {
        self.open.values().map(|cursor| cursor.bytes).sum()
    }

    /// Takes the first rows, and keeps the others under an ID from `draw_id`.
    ///
    /// # Errors
    /// The index has too many cursors, or all cursors together would take more than `bytes_max`.
    pub fn open(
        &mut self,
        mut cursor: Cursor<Owner>,
        bytes_max: usize,
        mut draw_id: impl FnMut() -> i64,
    ) -> Result<Batch, Error> {
        const CURE: &str =
            "Read cursors to their end, close them with FT.CURSOR DEL, or lower MAXIDLE";
        let mut id = 0;
        while id == 0 || self.open.contains_key(&id) {
            id = draw_id();
        }
        let batch = cursor.next_batch(id);
        if batch.next == 0 {
            return Ok(batch);
        }
        if self.open.values().filter(|it| it.index == cursor.index).count() >= CURSORS_MAX {
            return Err(Error::new(format!(
                "Too many cursors allocated for index: the limit is {CURSORS_MAX}. {CURE}"
            )));
        }
        if self.bytes() + cursor.bytes > bytes_max {
            return Err(Error::new(format!(
                "ERR The open cursors would take more than {bytes_max} bytes. {CURE}"
            )));
        }
        self.open.insert(id, cursor);
        Ok(batch)
    }

    /// Takes the next rows, if the owner has such a cursor. A `count` also holds for later reads.
    pub fn read(
        &mut self,
        id: i64,
        owner: &Owner,
        count: Option<usize>,
        now: Millis,
    ) -> Option<Batch> {
        let mut cursor = self.close(id, owner, now)?;
        cursor.paging.count = count.filter(|count| *count > 0).unwrap_or(cursor.paging.count);
        cursor.used = now;
        let batch = cursor.next_batch(id);
        if batch.next != 0 {
            self.open.insert(id, cursor);
        }
        Some(batch)
    }

    /// Removes a cursor, if the owner has it.
    pub fn close(&mut self, id: i64, owner: &Owner, now: Millis) -> Option<Cursor<Owner>> {
        self.open.get(&id).filter(|cursor| cursor.owner == *owner && !cursor.is_due(now))?;
        self.open.remove(&id)
    }

    /// Removes some cursors, for the caller to drop without a lock.
    pub fn close_all(&mut self, is_closed: impl Fn(&Cursor<Owner>) -> bool) -> Vec<Cursor<Owner>> {
        self.open.extract_if(.., |_, cursor| is_closed(cursor)).map(|(_, cursor)| cursor).collect()
    }
}
