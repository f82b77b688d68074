//! The tables and columns whose tags the follower keeps current, and the SQL that reads them.
//!
//! Migrations are not in the stream. So each table has a version, which is made of the IDs of the transactions that wrote its rows
//! in the catalog. No query here locks a table, because a migration must not hold the follower up.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use larder_marks::Known;

use crate::names::{NAME_BYTES_MAX, hashed, quote};

/// A short text that changes whenever the result of [`query`] may have.
pub const DIGEST_QUERY: &str = "\
SELECT concat(count(*), ' ', sum(xmin::text::bigint)) FROM (
    SELECT xmin FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't'
    UNION ALL SELECT xmin FROM pg_attribute WHERE attrelid >= 16384 AND attnum > 0
    UNION ALL SELECT xmin FROM pg_inherits UNION ALL SELECT xmin FROM pg_namespace UNION ALL SELECT xmin FROM pg_index
    UNION ALL SELECT xmin FROM pg_publication UNION ALL SELECT xmin FROM pg_publication_rel
    UNION ALL SELECT xmin FROM pg_rewrite UNION ALL SELECT xmin FROM pg_enum UNION ALL SELECT xmin FROM pg_policy) AS written";

/// The query for the [rows](Row) of a publication, whose name is given as a literal.
///
/// Views and the labels of enums change results without belonging to one table, so they are part of every version. `to_jsonb` reads
/// the columns that PostgreSQL 14 lacks. With `publish_via_partition_root`, the stream misdescribes the old rows of partitions.
pub fn query(publication: &str) -> String {
    format!(
        "\
WITH RECURSIVE listed AS (
    SELECT r.prrelid, concat(p.xmin, ' ', r.oid) AS entry, p.pubviaroot,
        to_jsonb(r) ->> 'prqual' IS NOT NULL OR to_jsonb(r) ->> 'prattrs' IS NOT NULL AS is_filtered
    FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid
    WHERE p.pubname = {publication} AND p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate
), tree AS (
    SELECT c.oid AS root, c.oid, l.entry FROM listed l JOIN pg_class c ON c.oid = l.prrelid
    WHERE NOT c.relispartition AND NOT (l.pubviaroot AND c.relkind = 'p')
    UNION ALL SELECT t.root, i.inhrelid, concat(t.entry, ' ', i.xmin) FROM tree t JOIN pg_inherits i ON i.inhparent = t.oid
), member AS MATERIALIZED (
    SELECT t.root, t.oid, c.relkind = 'p' OR c.relreplident = 'f' AS has_old_rows,
        c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND (t.oid = t.root OR c.relispartition)
            AND t.oid NOT IN (SELECT prrelid FROM listed WHERE is_filtered) AS is_complete,
        concat_ws(' ', t.entry, c.oid, c.xmin,
            (SELECT array_agg(a.xmin::text ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0),
            (SELECT array_agg(y.xmin::text ORDER BY y.oid) FROM pg_policy y WHERE y.polrelid = c.oid),
            (SELECT md5(string_agg(concat_ws(' ', v.oid, v.xmin, w.xmin, n.nspname), ' ' ORDER BY w.oid))
                FROM pg_rewrite w JOIN pg_class v ON v.oid = w.ev_class JOIN pg_namespace n ON n.oid = v.relnamespace
                WHERE v.oid >= 16384 AND v.relkind = 'v' AND v.relpersistence <> 't'),
            (SELECT md5(string_agg(concat_ws(' ', e.oid, e.xmin), ' ' ORDER BY e.oid)) FROM pg_enum e)) AS version
    FROM tree t JOIN pg_class c ON c.oid = t.oid
)
SELECT DISTINCT m.oid, n.nspname, r.relname, m.is_complete, m.has_old_rows, m.version, a.attname, a.atttypid IN (25, 1043)
FROM member m JOIN pg_class r ON r.oid = m.root JOIN pg_namespace n ON n.oid = r.relnamespace
LEFT JOIN (pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
        AND a.atttypid IN (20, 21, 23, 25, 1043, 2950) AND a.attgenerated = ''
        AND a.attcollation NOT IN (SELECT oid FROM pg_collation WHERE NOT collisdeterministic)) ON i.indrelid = m.oid"
    )
}

/// A published table or one of its partitions, with one of its tagged columns if it has any.
#[derive(Clone, Debug)]
pub struct Row {
    /// The OID of the table or the partition.
    pub relation: u32,
    /// The schema and the name of the table.
    pub table: (String, String),
    /// The stream has all its changes.
    pub is_complete: bool,
    /// The stream has the old values of all its columns.
    pub has_old_rows: bool,
    /// It changes with each migration.
    pub version: String,
    /// The name of the column, and whether it holds strings.
    pub column: Option<(String, bool)>,
}

impl Row {
    /// Reads a row of [`query`].
    pub fn parse(fields: Vec<Option<String>>) -> Option<Row> {
        let [relation, schema, table, is_complete, has_old_rows, version, column, is_string] =
            <[Option<String>; 8]>::try_from(fields).ok()?;
        Some(Row {
            relation: relation?.parse().ok()?,
            table: (schema?, table?),
            is_complete: is_complete? == "t",
            has_old_rows: has_old_rows? == "t",
            version: version?,
            column: column.zip(is_string.map(|it| it == "t")),
        })
    }
}

/// A table whose changes all have tags.
pub struct Table {
    /// Its schema and its name.
    pub name: (String, String),
    /// The tag of any change.
    pub any_change: Arc<str>,
    /// The columns whose values have tags.
    pub columns: Vec<Column>,
    /// It has `REPLICA IDENTITY FULL`, in all of its partitions.
    pub has_old_rows: bool,
}

/// A column whose values have tags.
pub struct Column {
    /// Its name in the database.
    pub name: String,
    /// The name in its tags.
    pub tag: Arc<str>,
    /// Its values are hashed.
    pub is_string: bool,
}

/// The followed tables at one moment.
#[derive(Default)]
pub struct Catalog {
    tables: Vec<Table>,
    /// The position in `tables` for the OID of each table and partition.
    relations: HashMap<u32, usize>,
    known: Arc<Known>,
}

impl Catalog {
    /// The catalog of a source.
    pub fn new(source: &str, rows: Vec<Row>) -> Catalog {
        let mut by_table = BTreeMap::<_, Vec<Row>>::new();
        rows.into_iter().for_each(|row| by_table.entry(row.table.clone()).or_default().push(row));
        let (mut catalog, mut known) = (Catalog::default(), Vec::new());
        for (name, rows) in by_table {
            let prefix = format!("{source}/{}.{}/", quote(&name.0), quote(&name.1));
            if prefix.len() >= NAME_BYTES_MAX || rows.iter().any(|row| !row.is_complete) {
                continue;
            }
            let columns: BTreeMap<_, _> =
                rows.iter().filter_map(|row| row.column.clone()).collect();
            let columns = columns.into_iter().map(|(name, is_string)| Column {
                tag: format!("{prefix}{}", quote(&name)).into(),
                name,
                is_string,
            });
            let table = Table {
                name,
                any_change: format!("{prefix}*").into(),
                columns: columns.filter(|it| it.tag.len() <= NAME_BYTES_MAX).collect(),
                has_old_rows: rows.iter().all(|row| row.has_old_rows),
            };
            let versions: BTreeMap<_, _> =
                rows.iter().map(|it| (it.relation, &*it.version)).collect();
            let version = hashed(Vec::from_iter(versions.values().copied()).join("\n").as_bytes());
            known.extend(
                table.names().map(|it| (it.as_bytes().to_vec(), version.as_bytes().to_vec())),
            );
            catalog.relations.extend(versions.keys().map(|it| (*it, catalog.tables.len())));
            catalog.tables.push(table);
        }
        Catalog { known: Arc::new(Known::new(known)), ..catalog }
    }

    /// The tables, in the order of their names.
    pub fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// All names with their versions.
    pub fn known(&self) -> &Arc<Known> {
        &self.known
    }

    pub(crate) fn table_of(&self, relation: u32) -> Option<&Table> {
        self.tables.get(*self.relations.get(&relation)?)
    }
}

impl Table {
    /// The names of its tags.
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        std::iter::once(&self.any_change).chain(self.columns.iter().map(|it| &it.tag))
    }
}
