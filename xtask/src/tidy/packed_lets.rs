//! A `let` that binds three or more unrelated values, as in `let (a, b, c) = (x, y, z);`, makes its reader count commas. Their
//! number may only fall. Taking apart a value that is a tuple already is fine.

use std::process::Command;

use anyhow::{Context, Result};

use super::output;
use crate::foreign::root;

/// The file with the limit.
const LIMIT: &str = "xtask/tidy-packed-lets.txt";
const VALUES_MIN: usize = 3;

/// If there are more than the limit, names those that are new since the limit was set.
pub fn check(files: &[(String, String)]) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(root().join(LIMIT))?;
    let limit = text.lines().find_map(|line| line.parse::<usize>().ok());
    let limit = limit.with_context(|| format!("{LIMIT} has no number"))?;
    let count: usize = files.iter().map(|(_, text)| packed(text).count()).sum();
    if count < limit {
        println!("{count} packed lets are left: you may lower the limit in {LIMIT}");
    }
    if count <= limit {
        return Ok(Vec::new());
    }
    let git = |arguments: &[&str]| output(Command::new("git").args(arguments));
    let since = git(&["log", "-1", "--format=%H", "--", LIMIT])?;
    let mut wrong = vec![format!(
        "{count} lets bind three or more unrelated values, and {LIMIT} allows {limit}: give each value its own let"
    )];
    for (path, text) in files.iter().filter(|(_, text)| packed(text).next().is_some()) {
        // A new file has no earlier text.
        let earlier = git(&["show", &format!("{}:{path}", since.trim())]).unwrap_or_default();
        let new = packed(text).filter(|(_, pattern)| !earlier.contains(pattern));
        wrong.extend(new.map(|(line, pattern)| format!("{path}:{line}: {pattern}")));
    }
    Ok(wrong)
}

/// The number of the line and the start of each such statement, up to the end of its pattern.
fn packed(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices("let (").filter_map(|(at, _)| {
        let (before, statement) = text.split_at(at);
        let begins_line = before.trim_end_matches(' ').ends_with('\n');
        let (names, rest) = tuple(statement.strip_prefix("let ")?).filter(|_| begins_line)?;
        let (_, value) = rest.split_once('=')?;
        let (_, after) = tuple(value.trim_start())?;
        let start = statement.strip_suffix(rest)?;
        (names >= VALUES_MIN && after.starts_with(';'))
            .then(|| (before.matches('\n').count() + 1, start))
    })
}

/// The number of elements of the tuple that a text begins with, and the text after it.
fn tuple(text: &str) -> Option<(usize, &str)> {
    let inside = text.strip_prefix('(')?;
    let mut depth = 0_usize;
    let mut commas = 0;
    for (at, letter) in inside.char_indices() {
        match letter {
            '(' | '[' | '{' => depth += 1,
            ')' if depth == 0 => {
                let (elements, rest) = inside.split_at(at);
                let count = commas + usize::from(!elements.trim_end().ends_with(','));
                return Some((count, rest.strip_prefix(')')?));
            }
            ')' | ']' | '}' => depth = depth.checked_sub(1)?,
            ',' if depth == 0 => commas += 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_or_more_separate_values_count() {
        let lines = [
            "",
            "let ([a, b], c, d) = (START, f(x, y), z);",
            "let (a, b) = (f(x, y), [z, z]);",
            "let (a, b, c) = split(x);",
            "let (a, b, c) = (x + 1).split();",
            "// let (a, b, c) = (x, y, z);",
            "    let (a, mut b, c): (u8, _, _) =\n        (x, y, z);",
        ];
        let text = lines.join("\n");
        let found: Vec<_> = packed(&text).collect();
        assert_eq!(found, [(2, "let ([a, b], c, d)"), (7, "let (a, mut b, c)")]);
    }
}
