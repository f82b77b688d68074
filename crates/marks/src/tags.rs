//! The parts of a followed tag. In `pg/shop/public.item/id=7`, the *source* is `pg/shop` and the *name* is all before the `=`.

use larder_base::hash::murmur64a;

/// Begins every followed tag.
pub const PREFIX: &str = "pg/";

/// Whether a follower invalidates this tag.
#[inline]
pub fn is_followed(tag: &[u8]) -> bool {
    tag.starts_with(PREFIX.as_bytes())
}

/// The source of a followed tag.
pub fn source_of(tag: &[u8]) -> &[u8] {
    let end = tag.iter().skip(PREFIX.len()).position(|byte| *byte == b'/');
    end.and_then(|end| tag.get(..PREFIX.len() + end)).unwrap_or(tag)
}

/// The tag without its value.
pub fn name_of(tag: &[u8]) -> &[u8] {
    tag.split(|byte| *byte == b'=').next().unwrap_or(tag)
}

/// Whether a tag stands for a table, or for a value of a column. No change of a single row invalidates any other form.
pub fn is_complete(tag: &[u8]) -> bool {
    let name = name_of(tag);
    name.ends_with(b"/*") == (name.len() == tag.len())
}

/// The tags that an entry has because it has this one.
pub fn implied_by(tag: &[u8]) -> impl Iterator<Item = &[u8]> {
    is_followed(tag).then(|| [name_of(tag), source_of(tag)]).into_iter().flatten()
}

/// The number by which entries name a source. It is never 0.
pub fn source_id(source: &[u8]) -> u64 {
    murmur64a(source, 0) | 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_implies_its_name_and_its_source() {
        let implied = |tag: &'static [u8]| implied_by(tag).collect::<Vec<_>>();
        assert_eq!(implied(b"pg/shop/s.t/id=a=b"), [&b"pg/shop/s.t/id"[..], b"pg/shop"]);
        assert_eq!(implied(b"pg/shop"), [b"pg/shop"; 2]);
        assert!(implied(b"shop:pg/a=b").is_empty());
        let complete = ["pg/a/t/*", "pg/a/t/id=7", "pg/a/t/id", "pg/a/t/*=7"];
        assert_eq!(complete.map(|it| is_complete(it.as_bytes())), [true, true, false, false]);
    }
}
