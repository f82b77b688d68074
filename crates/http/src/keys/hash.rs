//! Chooses the fields for one page of a hash before their values are read. HPTTL needs their names, and a huge value must not keep
//! the small ones from being shown.

use larder_admin::Value;
use larder_admin::replies::{items, text};

use super::Problem;
use super::link::{Answer, Link, REPLY_BYTES_MAX};

/// The values of one page take at most so many bytes together.
const VALUES_BYTES_MAX: u64 = REPLY_BYTES_MAX as u64 / 8 * 7;

/// Fields whose values are read by their names.
pub struct Fields {
    /// Those whose values fit into the reply.
    pub small: Vec<Vec<u8>>,
    /// The others, with the bytes of their values.
    pub large: Vec<(Vec<u8>, u64)>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl Fields {
    /// The fields that HSCAN finds with these arguments.
    pub fn scan(link: &mut Link<'_>, key: &[u8], arguments: &[&str]) -> Result<Fields, Problem> {
        let reply = scan(link, key, &[arguments, &["NOVALUES"]].concat())?;
        let names = scanned(&reply).iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec);
        Ok(Fields { next: next_cursor(&reply), ..Fields::named(link, key, names.collect())? })
    }

    /// These fields, which need not exist.
    pub fn named(link: &mut Link<'_>, key: &[u8], names: Vec<Vec<u8>>) -> Result<Fields, Problem> {
        let commands: Vec<[&[u8]; 3]> = names.iter().map(|it| [&b"HSTRLEN"[..], key, it]).collect();
        let commands: Vec<&[&[u8]]> = commands.iter().map(|it| it.as_slice()).collect();
        let lengths = link.inspect(&commands)?;
        let mut fields = Fields { small: Vec::new(), large: Vec::new(), next: None };
        let mut room = VALUES_BYTES_MAX;
        for (name, length) in names.into_iter().zip(lengths) {
            let bytes = length?.as_integer().map_or(0, i64::unsigned_abs);
            if bytes <= room {
                room -= bytes;
                fields.small.push(name);
            } else {
                fields.large.push((name, bytes));
            }
        }
        Ok(fields)
    }
}

/// One HSCAN, which counts as no use of the key.
pub fn scan(link: &mut Link<'_>, key: &[u8], arguments: &[&str]) -> Answer {
    let words: Vec<&[u8]> =
        [&b"HSCAN"[..], key].into_iter().chain(arguments.iter().map(|it| it.as_bytes())).collect();
    link.inspect(&[&[b"TYPE", key], &words])?.pop().ok_or_else(|| link.unexpected("HSCAN"))?
}

/// The elements in a reply to HSCAN or SSCAN.
pub fn scanned(reply: &Value) -> &[Value] {
    items(reply).get(1).map_or(&[], items)
}

/// The cursor in such a reply, unless the scan has ended.
pub fn next_cursor(reply: &Value) -> Option<String> {
    items(reply).first().map(text).filter(|it| *it != "0").map(str::to_owned)
}
