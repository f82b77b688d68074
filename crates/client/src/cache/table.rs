//! The tags that `larder follow` invalidates. The libraries for Python and Node name them alike.

use sha2::{Digest, Sha256};

/// Every such tag begins with this.
pub(super) const PREFIX: &str = "pg/";
/// No follower knows this tag, so its entries live only for the server's bound.
const UNKNOWN: &str = "pg/?/?";
/// The server knows no longer name.
const NAME_BYTES_MAX: usize = 200;

/// Names the tags of a table of PostgreSQL. The method for a row must fit the type of its column, or no change invalidates the tag.
///
/// ```
/// use larder_client::cache::Table;
///
/// let items = Table::new("shop", "item");
/// assert_eq!(items.integer("id", 7), "pg/shop/public.item/id=7");
/// assert_eq!(items.text("name", "abc"), "pg/shop/public.item/name=ba7816bf8f01cfea");
/// assert_eq!(Table::in_schema("shop", "eu", "My Table.x").all(), "pg/shop/eu.My%20Table%2Ex/*");
/// assert!(items.uuid("code", 0xAB).ends_with("=00000000-0000-0000-0000-0000000000ab"));
/// ```
#[derive(Clone, Debug)]
pub struct Table {
    prefix: String,
}

impl Table {
    /// A table of the schema `public`. `database` is the follower's name, by default that of its database.
    #[must_use]
    pub fn new(database: &str, name: &str) -> Self {
        Self::in_schema(database, "public", name)
    }

    /// A table of another schema.
    #[must_use]
    pub fn in_schema(database: &str, schema: &str, name: &str) -> Self {
        Self { prefix: format!("{}/{}.{}/", source_of(database), quoted(schema), quoted(name)) }
    }

    /// The tag for a query that may read any row.
    #[must_use]
    pub fn all(&self) -> String {
        if self.prefix.len() < NAME_BYTES_MAX {
            format!("{}*", self.prefix)
        } else {
            UNKNOWN.into()
        }
    }

    /// The tag for a query that reads only the rows with this value in a column of the type `smallint`, `integer` or `bigint`.
    #[must_use]
    pub fn integer(&self, column: &str, value: i64) -> String {
        self.row(column, &value.to_string())
    }

    /// The same for `uuid`. The crate `uuid` gives the number with `as_u128`.
    #[must_use]
    pub fn uuid(&self, column: &str, value: u128) -> String {
        let mut text = format!("{value:032x}");
        for at in [20, 16, 12, 8] {
            text.insert(at, '-');
        }
        self.row(column, &text)
    }

    /// The same for `text` and `varchar`.
    #[must_use]
    pub fn text(&self, column: &str, value: &str) -> String {
        self.row(column, &hex::encode(Sha256::digest(value).get(..8).unwrap_or_default()))
    }

    fn row(&self, column: &str, text: &str) -> String {
        let name = self.prefix.clone() + &quoted(column);
        if name.len() <= NAME_BYTES_MAX { format!("{name}={text}") } else { self.all() }
    }
}

pub(super) fn is_followed(tag: impl AsRef<[u8]>) -> bool {
    tag.as_ref().starts_with(PREFIX.as_bytes())
}

pub(super) fn source_of(database: &str) -> String {
    PREFIX.to_owned() + &quoted(database)
}

/// The tag that is invalidated with all rows of a tag's table.
pub(super) fn table_tag(tag: &[u8]) -> Vec<u8> {
    match tag.iter().rposition(|byte| *byte == b'/').and_then(|at| tag.get(..=at)) {
        Some(table) if tag.contains(&b'=') => [table, b"*"].concat(),
        _ => tag.to_vec(),
    }
}

fn quoted(identifier: &str) -> String {
    let is_kept = |it: char| !it.is_ascii() || it.is_ascii_alphanumeric() || it == '_' || it == '-';
    let quote = |it| if is_kept(it) { String::from(it) } else { format!("%{:02X}", u32::from(it)) };
    identifier.chars().map(quote).collect()
}
