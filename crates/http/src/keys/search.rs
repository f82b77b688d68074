//! Which keys a request of the key browser selects. It must never know connections.

use larder_admin::keys::{belongs_to, pattern_of, readings};
use larder_base::glob;

use super::Problem;
use crate::query;

/// A longer text might not fit into a URL.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// One of the parameters `text`, `prefix` and `pattern`.
pub struct Search {
    /// The pattern for SCAN. It may match more keys than are selected.
    pub glob: Vec<u8>,
    /// The keys that are looked up before the scan.
    pub names: Vec<Vec<u8>>,
    filter: Filter,
}

enum Filter {
    None,
    /// One of these patterns must match.
    Globs(Vec<Vec<u8>>),
    /// A row of the tree of prefixes, with the rows that its `*` do not stand for.
    Row(String, Vec<String>),
}

impl Search {
    pub fn of(query: &str) -> Result<Search, Problem> {
        let [text, prefix, pattern] =
            ["text", "prefix", "pattern"].map(|name| query::parameter(query, name));
        if [&text, &prefix, &pattern].into_iter().flatten().any(|it| it.len() > TEXT_BYTES_MAX) {
            return Err(Problem::Request(format!("A search has at most {TEXT_BYTES_MAX} bytes.")));
        }
        Ok(match (text, prefix) {
            (Some(text), _) if !text.is_empty() => Search::of_text(&text),
            (_, Some(prefix)) => {
                let beside = query::parameter(query, "beside").unwrap_or_default();
                let start = prefix.split(['*', '\\']).next().unwrap_or_default();
                let glob = starting_with(start.as_bytes());
                let filter = Filter::Row(prefix, beside.lines().map(str::to_owned).collect());
                Search { glob, names: Vec::new(), filter }
            }
            _ => {
                let glob = pattern_of(pattern.as_deref().unwrap_or("*"));
                Search { glob, names: Vec::new(), filter: Filter::None }
            }
        })
    }

    /// A name, a part of one, or a pattern. Names contain `?`, `[` and `\` too, so the text is matched both as SCAN reads it and
    /// with only `*` as a wildcard.
    fn of_text(text: &str) -> Search {
        let names = readings(text.as_bytes());
        let around: &[u8] = if text.contains('*') { b"" } else { b"*" };
        let glob = |name: &Vec<u8>| [around, &with_stars_only(name), around].concat();
        let for_scan =
            [text, text.trim_ascii()].into_iter().filter(|it| it.contains(['*', '?', '[']));
        let mut globs: Vec<Vec<u8>> =
            names.iter().map(glob).chain(for_scan.map(Vec::from)).collect();
        globs.sort_unstable();
        globs.dedup();
        match globs.as_slice() {
            [only] => Search { glob: only.clone(), names, filter: Filter::None },
            _ => Search { glob: b"*".to_vec(), names, filter: Filter::Globs(globs) },
        }
    }

    /// Whether a key that SCAN has found is listed.
    pub fn selects(&self, name: &[u8]) -> bool {
        let is_selected = match &self.filter {
            Filter::None => true,
            Filter::Globs(globs) => globs.iter().any(|pattern| glob::matches(pattern, name)),
            Filter::Row(prefix, beside) => belongs_to(name, prefix, beside),
        };
        is_selected && !self.names.iter().any(|known| known == name)
    }
}

/// A pattern that matches all names with this start, and perhaps others.
pub fn starting_with(start: &[u8]) -> Vec<u8> {
    [&*with_stars_only(start), b"*"].concat()
}

fn with_stars_only(text: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| b"?[]\\".contains(byte).then_some(b'\\').into_iter().chain([*byte]);
    text.iter().flat_map(escape).collect()
}
