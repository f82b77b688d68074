//! A model of PostgreSQL: two tables with the columns `id` and `shelf`, transactions that take time, and the log of their commits.

use larder_base::Rng;

use crate::catalog::{Catalog, Row};
use crate::pgoutput::tests::encode;
use crate::pgoutput::{Change, Field, Message, Relation};
use crate::{MESSAGE_PREFIX, Snapshot};

pub const SOURCE: &str = "pg/shop";
const ROWS: usize = 6;
const SHELVES: usize = 3;
/// For each table, one query for each row, one for each shelf, and one for all rows.
const QUERIES: usize = ROWS + SHELVES + 1;
pub const KEYS: usize = 2 * QUERIES;
/// The IDs soon wrap around in the stream.
const FIRST_XID: u64 = (1 << 32) - 200;

/// The shelf and the value of each row that exists.
type Rows = [Option<(usize, u64)>; ROWS];

#[derive(Clone, Copy)]
struct Table {
    rows: Rows,
    is_published: bool,
    version: u64,
}

/// A transaction that changes one row.
struct Write {
    xid: u64,
    table: usize,
    id: usize,
    row: Option<(usize, u64)>,
    /// The stream has a change only if its table was published when it was made.
    is_streamed: bool,
    commits_at: u64,
    visible_at: u64,
}

pub struct Commit {
    pub messages: Vec<Vec<u8>>,
    /// The tables as they were before it.
    before: [Table; 2],
}

pub struct Database {
    pub history: u64,
    pub log: Vec<Commit>,
    tables: [Table; 2],
    writes: Vec<Write>,
    next_xid: u64,
    /// The visible rows at each time.
    past: Vec<[Rows; 2]>,
}

/// The tag of a query.
pub fn tag(key: usize) -> String {
    let end = match key % QUERIES {
        id @ 0..ROWS => format!("id={id}"),
        query if query < ROWS + SHELVES => format!("shelf={}", query - ROWS),
        _ => "*".to_owned(),
    };
    format!("{SOURCE}/s.t{}/{end}", key / QUERIES)
}

impl Database {
    pub fn new() -> Database {
        let table = Table { rows: [None; ROWS], is_published: true, version: 0 };
        let log = Vec::new();
        let writes = Vec::new();
        let past = vec![[table.rows; 2]];
        Database { history: 1, log, tables: [table; 2], writes, next_xid: FIRST_XID, past }
    }

    pub fn position(&self) -> u64 {
        self.log.len() as u64
    }

    pub fn take_xid(&mut self) -> u64 {
        self.next_xid += 1;
        self.next_xid - 1
    }

    pub fn snapshot(&self) -> Snapshot {
        let running: Vec<u64> = self.writes.iter().map(|it| it.xid).collect();
        Snapshot {
            xmin: running.iter().copied().min().unwrap_or(self.next_xid),
            xmax: self.next_xid,
            running,
        }
    }

    /// The result of a query at a time.
    pub fn value(&self, key: usize, time: u64) -> Vec<(usize, usize, u64)> {
        let (rows, query) =
            (self.past[usize::try_from(time).unwrap()][key / QUERIES], key % QUERIES);
        let rows = rows
            .into_iter()
            .enumerate()
            .filter_map(|(id, row)| row.map(|(shelf, value)| (id, shelf, value)));
        rows.filter(|(id, shelf, _)| [*id, ROWS + shelf, QUERIES - 1].contains(&query)).collect()
    }

    /// Only the second table has `REPLICA IDENTITY FULL`.
    pub fn catalog(&self) -> Catalog {
        let published = (0..).zip(&self.tables).filter(|(_, it)| it.is_published);
        let rows = published.flat_map(|(relation, table)| {
            ["id", "shelf"].map(|column| Row {
                relation,
                table: ("s".to_owned(), format!("t{relation}")),
                is_complete: true,
                has_old_rows: relation == 1,
                version: table.version.to_string(),
                column: Some((column.to_owned(), false)),
            })
        });
        Catalog::new(SOURCE, rows.collect())
    }

    fn append(&mut self, xid: u64, body: &[Message<'_>]) {
        let ends = [
            Message::Begin(u32::try_from(xid % (1 << 32)).unwrap()),
            Message::Commit(self.position() + 1),
        ];
        let messages = ends[..1].iter().chain(body).chain(&ends[1..]).map(encode).collect();
        self.log.push(Commit { messages, before: self.tables });
    }

    pub fn emit(&mut self, content: &str) {
        let xid = self.take_xid();
        self.append(xid, &[Message::Note(MESSAGE_PREFIX.as_bytes(), content.as_bytes())]);
    }

    pub fn begin_write(&mut self, rng: &mut Rng, now: u64) {
        let (table, id) = (rng.below_usize(2), rng.below_usize(ROWS));
        if self.writes.iter().all(|it| (it.table, it.id) != (table, id)) {
            let mut delay = || if rng.below(6) == 0 { rng.below(30) } else { 0 };
            let commits_at = now + delay();
            let (visible_at, is_streamed) = (commits_at + delay(), self.tables[table].is_published);
            let row = (rng.below(5) > 0).then(|| (rng.below_usize(SHELVES), rng.next_u64()));
            let xid = self.take_xid();
            self.writes.push(Write { xid, table, id, row, is_streamed, commits_at, visible_at });
        }
    }

    /// Publishing a table waits for no writer. A migration does, and changes rows without a word in the stream.
    pub fn migrate(&mut self, rng: &mut Rng) {
        let number = rng.below_usize(2);
        let (is_idle, table) =
            (self.writes.iter().all(|it| it.table != number), &mut self.tables[number]);
        table.version = rng.next_u64();
        if !table.is_published || !is_idle || rng.below(2) == 0 {
            table.is_published = !table.is_published;
        } else {
            table.rows.iter_mut().flatten().for_each(|(_, value)| *value = rng.next_u64());
        }
    }

    /// A standby that lacks the last commits takes over.
    pub fn fail_over(&mut self, rng: &mut Rng) {
        let kept = self.log.len().saturating_sub(rng.below_usize(60));
        self.tables = self.log.get(kept).map_or(self.tables, |it| it.before);
        self.log.truncate(kept);
        self.writes.clear();
        self.history += 1;
    }

    pub fn step(&mut self, now: u64) {
        for write in std::mem::take(&mut self.writes) {
            if write.commits_at == now && write.is_streamed {
                self.stream(&write);
            }
            match write.visible_at == now {
                true => self.tables[write.table].rows[write.id] = write.row,
                false => self.writes.push(write),
            }
        }
        self.past.push(self.tables.map(|it| it.rows));
    }

    fn stream(&mut self, write: &Write) {
        let (relation, is_full) = (u32::try_from(write.table).unwrap(), write.table == 1);
        let digit = |number: usize| Field::Text(&b"0123456789"[number..=number]);
        let old = self.tables[write.table].rows[write.id];
        let told = old.filter(|_| is_full || write.row.is_none());
        let change = Change {
            relation,
            is_insertion: old.is_none(),
            old: told.map(|(shelf, _)| {
                vec![digit(write.id), if is_full { digit(shelf) } else { Field::Null }]
            }),
            new: write.row.map(|(shelf, _)| vec![digit(write.id), digit(shelf)]),
        };
        if old.or(write.row).is_some() {
            let columns = vec![(b"id".to_vec(), true), (b"shelf".to_vec(), is_full)];
            self.append(
                write.xid,
                &[Message::Relation(Relation { id: relation, columns }), Message::Change(change)],
            );
        }
    }
}
