//! One index: the documents with their dense, reused numbers, and a column for each field of the schema.
//!
//! The index holds no original value except what it sorts by. It frees what a document took as soon as the document is removed.

mod column;
pub(crate) mod entry;
pub(crate) mod terms;

use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::HashTable;
use larder_base::hash::KeyHasher;
use larder_base::slot::Slot;
use larder_base::time::Millis;
use roaring::RoaringBitmap;

pub(crate) use self::column::{Column, Values};
use self::entry::{Entry, Parts};
use crate::document::{Document, Extracted, extract};
use crate::error::shown;
use crate::schema::Schema;
use crate::summary::Summary;
use crate::value::{Value, number_of};

/// The strings of one field of one document may have this many bytes. Its terms then fit the length of a part.
const FIELD_BYTES_MAX: usize = 512 << 20;

/// The documents that share an element of [`Index::rewritten`].
pub(crate) const BLOCK: u32 = 64;

/// What a key contributes to an index. Reading it needs no lock on the index.
pub struct Prepared {
    fields: Result<Vec<Extracted>, String>,
    deadline: Millis,
    field_deadline: Millis,
}

impl Prepared {
    /// Reads the fields of a document whose key expires at `deadline`.
    pub fn new(schema: &Schema, document: &dyn Document, deadline: Option<Millis>) -> Prepared {
        let read = |field| match extract(document, field) {
            Ok(Extracted::Strings(all))
                if all.iter().map(|it| it.len() + 1).sum::<usize>() > FIELD_BYTES_MAX =>
            {
                Err("the value is too long".to_owned())
            }
            other => other,
        };
        let fields = schema.fields.iter().map(|field| {
            read(field).map_err(|reason| format!("{reason} (field '{}')", shown(&field.name)))
        });
        let deadlines =
            schema.fields.iter().filter_map(|it| document.field_deadline(&it.identifier));
        Prepared {
            fields: fields.collect(),
            deadline: deadline.unwrap_or(Millis::MAX),
            field_deadline: deadlines.min().unwrap_or(Millis::MAX),
        }
    }

    /// An estimate of the work of putting it into an index. The unit is about 15 ns.
    pub fn weight(&self) -> usize {
        const EACH: usize = 40;
        let of_field = |field: &Extracted| match field {
            Extracted::Missing => 1,
            Extracted::Strings(all) => all.iter().map(|text| EACH + 4 * text.len()).sum(),
            Extracted::Codes(codes) => EACH * codes.len(),
            Extracted::Vector(_) => 100 * EACH,
        };
        EACH + self.fields.iter().flatten().map(of_field).sum::<usize>()
    }
}

/// The place of one vector in its graph.
pub struct Link {
    field: usize,
    link: larder_vector::Link,
}

/// The data of one index.
pub struct Index {
    pub(crate) schema: Arc<Schema>,
    hasher: KeyHasher,
    /// The number of each key's document.
    numbers: HashTable<u32>,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    pub(crate) live: RoaringBitmap,
    pub(crate) columns: Vec<Column>,
    /// The documents with an indexed hash field that expires.
    field_deadlines: BTreeSet<(Millis, u32)>,
    /// Counts the changes of documents.
    pub(crate) clock: u64,
    /// The clock when a document was last removed.
    pub(crate) removed: u64,
    /// For each block of documents, the clock when one of them was last replaced.
    pub(crate) rewritten: Vec<u64>,
    /// The greatest of these.
    pub(crate) last_rewritten: u64,
    /// The words of all documents.
    pub(crate) length: u64,
    entry_bytes: usize,
    failures: u64,
    /// The last key that could not be indexed, and why.
    last_failure: Option<(Vec<u8>, String)>,
}

impl Index {
    /// An empty index. The hasher's key must be secret.
    pub fn new(schema: Arc<Schema>, hasher: KeyHasher) -> Index {
        Index {
            columns: schema.fields.iter().map(Column::new).collect(),
            schema,
            hasher,
            numbers: HashTable::new(),
            entries: Vec::new(),
            free: Vec::new(),
            live: RoaringBitmap::new(),
            field_deadlines: BTreeSet::new(),
            clock: 0,
            removed: 0,
            rewritten: Vec::new(),
            last_rewritten: 0,
            length: 0,
            entry_bytes: 0,
            failures: 0,
            last_failure: None,
        }
    }

    /// Empties the index, and returns what it held, for the caller to drop without a lock.
    pub fn take(&mut self) -> Index {
        let clock = self.clock + 1;
        let empty =
            Index { clock, removed: clock, ..Index::new(Arc::clone(&self.schema), self.hasher) };
        std::mem::replace(self, empty)
    }

    /// Takes on a schema that [extends](Schema::extends) its own. The new fields are empty until each key is put again.
    pub fn extend(&mut self, schema: Arc<Schema>) {
        assert!(schema.extends(&self.schema), "the old fields stay as they are");
        self.columns.extend(schema.fields.iter().skip(self.columns.len()).map(Column::new));
        self.schema = schema;
    }

    /// Whether a key has a document.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.number_of(key).is_some()
    }

    pub(crate) fn number_of(&self, key: &[u8]) -> Option<u32> {
        let is_it = |doc: &u32| self.entry(*doc).is_some_and(|entry| *entry.key == *key);
        self.numbers.find(self.hasher.hash(key), is_it).copied()
    }

    pub(crate) fn entry(&self, doc: u32) -> Option<&Entry> {
        self.entries.get(doc as usize)?.as_ref()
    }

    pub(crate) fn column(&self, field: usize) -> &Column {
        self.columns.get(field).unwrap_or_else(|| unreachable!("a query has the index's schema"))
    }

    /// Adds or replaces a key's document. A key with a field that cannot be indexed is left out, and counted.
    pub fn put(&mut self, key: &[u8], prepared: Prepared) {
        let Prepared { fields, deadline, field_deadline } = prepared;
        let fields = match fields {
            Ok(fields) => fields,
            Err(reason) => {
                self.failures += 1;
                self.last_failure = Some((shown(key).into_bytes(), reason));
                return self.remove(key);
            }
        };
        self.clock += 1;
        let doc = self
            .number_of(key)
            .inspect(|doc| self.note_rewrite(*doc))
            .unwrap_or_else(|| self.add_entry(key));
        let Some(Some(entry)) = self.entries.get_mut(doc as usize) else {
            unreachable!("the key has an entry")
        };
        let mut parts = Vec::new();
        let mut length = 0;
        for (column, (at, value)) in self.columns.iter_mut().zip(fields.into_iter().enumerate()) {
            if let Some(print) = fingerprint(self.hasher, &value) {
                parts.push((entry::fingerprint(at), print.to_vec()));
                if entry.parts.get(entry::fingerprint(at)) == Some(&print) {
                    length += column::keep(&self.schema, at, &entry.parts, &mut parts);
                    continue;
                }
            }
            length += column.replace((&self.schema, at), doc, &entry.parts, value, &mut parts);
        }
        let parts = Parts::new(&parts);
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        self.entry_bytes = self.entry_bytes + parts.len() - entry.parts.len();
        self.length = self.length + u64::from(length) - u64::from(entry.length);
        self.field_deadlines.remove(&(entry.field_deadline, doc));
        if field_deadline != Millis::MAX {
            self.field_deadlines.insert((field_deadline, doc));
        }
        (entry.parts, entry.length, entry.changed) = (parts, length, self.clock);
        (entry.deadline, entry.field_deadline) = (deadline, field_deadline);
    }

    fn note_rewrite(&mut self, doc: u32) {
        self.rewritten.resize(self.entries.len().div_ceil(BLOCK as usize), 0);
        let Some(block) = self.rewritten.get_mut((doc / BLOCK) as usize) else {
            unreachable!("every entry has a block")
        };
        (*block, self.last_rewritten) = (self.clock, self.clock);
    }

    fn add_entry(&mut self, key: &[u8]) -> u32 {
        let entry = Entry {
            key: key.into(),
            slot: Slot::of_key(key),
            deadline: Millis::MAX,
            field_deadline: Millis::MAX,
            born: self.clock,
            changed: self.clock,
            length: 0,
            parts: Parts::default(),
        };
        let doc = store(&mut self.entries, &mut self.free, entry);
        let (entries, hasher) = (&self.entries, self.hasher);
        self.numbers.insert_unique(hasher.hash(key), doc, |doc| match entries.get(*doc as usize) {
            Some(Some(entry)) => hasher.hash(&entry.key),
            _ => unreachable!("the table has only live documents"),
        });
        self.live.insert(doc);
        self.entry_bytes += key.len();
        doc
    }

    /// Removes a key's document, if there is one.
    pub fn remove(&mut self, key: &[u8]) {
        let Some(doc) = self.number_of(key) else { return };
        if let Ok(found) = self.numbers.find_entry(self.hasher.hash(key), |it| *it == doc) {
            found.remove();
        }
        let entry = release(&mut self.entries, &mut self.free, doc);
        for (at, column) in self.columns.iter_mut().enumerate() {
            let nothing = Extracted::Missing;
            column.replace((&self.schema, at), doc, &entry.parts, nothing, &mut Vec::new());
        }
        self.clock += 1;
        self.removed = self.clock;
        self.live.remove(doc);
        self.field_deadlines.remove(&(entry.field_deadline, doc));
        self.length -= u64::from(entry.length);
        self.entry_bytes -= entry.key.len() + entry.parts.len();
        if self.numbers.is_empty() {
            (self.numbers, self.entries, self.free, self.rewritten) = Default::default();
        }
    }

    /// Changes only the expiry time of a key.
    pub fn set_deadline(&mut self, key: &[u8], deadline: Option<Millis>) {
        let entry = self.number_of(key).and_then(|doc| self.entries.get_mut(doc as usize));
        if let Some(Some(entry)) = entry {
            entry.deadline = deadline.unwrap_or(Millis::MAX);
        }
    }

    /// A key that is indexed with a hash field that has expired by `now`. It must be indexed again before a query runs.
    pub fn outdated_key(&self, now: Millis) -> Option<&[u8]> {
        let (_, doc) = self.field_deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.entry(*doc).map(|entry| &*entry.key)
    }

    /// The keys whose documents have this number or a higher one, with their numbers.
    pub fn keys_from(&self, first: u32) -> impl Iterator<Item = (u32, &[u8])> {
        self.live.range(first..).filter_map(|doc| Some((doc, &*self.entry(doc)?.key)))
    }

    /// Whether the index holds the value that a field is sorted by.
    pub(crate) fn can_sort(schema: &Schema, field: usize) -> bool {
        schema.fields.get(field).is_some_and(|it| it.has_sort_value())
    }

    pub(crate) fn sort_value(&self, entry: &Entry, field: usize) -> Value {
        match self.column(field).values {
            Values::Numbers(_) => entry.parts.codes(field).next().map(number_of).map(Value::Number),
            _ => entry.parts.get(entry::sort_text(field)).map(|text| Value::Text(text.to_vec())),
        }
        .unwrap_or_default()
    }

    /// Finds the neighbours of one vector that waits for its graph, if there is one.
    pub fn plan_link(&self) -> Option<Link> {
        self.columns.iter().enumerate().find_map(|(field, column)| match &column.values {
            Values::Vectors(vectors) => vectors.plan_link().map(|link| Link { field, link }),
            Values::Terms(_) | Values::Numbers(_) => None,
        })
    }

    /// Links a vector as planned. The index may have changed meanwhile.
    pub fn link(&mut self, Link { field, link }: Link) {
        match self.columns.get_mut(field).map(|column| &mut column.values) {
            Some(Values::Vectors(vectors)) => vectors.link(link),
            _ => unreachable!("the plan is of this index"),
        }
    }

    /// The figures for FT.INFO.
    pub fn summary(&self) -> Summary {
        let mut summary = Summary {
            documents: self.live.len(),
            failures: self.failures,
            last_failure: self.last_failure.clone(),
            document_bytes: (self.entry_bytes
                + self.entries.capacity() * size_of::<Option<Entry>>()
                + self.numbers.allocation_size()) as u64,
            ..Summary::default()
        };
        self.columns.iter().for_each(|column| column.add_to(&mut summary));
        summary
    }
}

/// The keyed hash of a long text. A write to another field, or to a field's TTL, then need not split that text into words again.
fn fingerprint(hasher: KeyHasher, value: &Extracted) -> Option<[u8; 8]> {
    const BYTES_MIN: usize = 128;
    let Extracted::Strings(all) = value else { return None };
    (all.iter().map(Vec::len).sum::<usize>() >= BYTES_MIN).then(|| {
        let each: Vec<u8> = all.iter().flat_map(|text| hasher.hash(text).to_le_bytes()).collect();
        hasher.hash(&each).to_le_bytes()
    })
}

/// Puts an item into a free place of a list, and returns the place's number.
fn store<T>(items: &mut Vec<Option<T>>, free: &mut Vec<u32>, item: T) -> u32 {
    let number = free.pop().unwrap_or_else(|| {
        // Doubling would leave up to half of a large list unused.
        if items.len() == items.capacity() {
            items.reserve_exact(items.len() / 8 + 4);
        }
        items.push(None);
        let number = u32::try_from(items.len() - 1).ok().filter(|number| *number != entry::GAP);
        number.unwrap_or_else(|| unreachable!("no machine holds four billion documents or terms"))
    });
    let Some(place @ None) = items.get_mut(number as usize) else {
        unreachable!("the place is free")
    };
    *place = Some(item);
    number
}

/// Takes an item out of a list, and frees its number.
fn release<T>(items: &mut [Option<T>], free: &mut Vec<u32>, number: u32) -> T {
    free.push(number);
    let item = items.get_mut(number as usize).and_then(Option::take);
    item.unwrap_or_else(|| unreachable!("only a live number is released"))
}
