//! The repository's files as Git lists them: their hashes, and which of them differ from a commit.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::coverage::Coverage;
use super::{Action, Step};
use crate::foreign::root;

const UNTRACKED: [&str; 4] = ["ls-files", "-z", "--others", "--exclude-standard"];

/// The path and the hash of each file that Git does not ignore, committed or not.
pub struct Sources(Vec<(String, u64)>);

impl Sources {
    pub fn read() -> Result<Sources> {
        let paths = listed(&[&UNTRACKED[..], &["--cached"]].concat())?;
        // Git also lists a deleted file until the deletion is staged.
        let file = |path: String| fs::read(root().join(&path)).ok().map(|it| (path, hash(it)));
        let mut files: Vec<_> = paths.into_iter().filter_map(file).collect();
        files.sort();
        Ok(Sources(files))
    }

    /// The hash of a step's command lines and of the files that it covers. A step that always runs has none.
    pub fn hash_for(&self, step: &Step) -> Result<Option<u64>> {
        let lines: Vec<_> = step.actions.iter().filter_map(Action::line).collect();
        Ok(Coverage::of(step)?.map(|coverage| {
            let files: Vec<_> = self.0.iter().filter(|(path, _)| coverage.contains(path)).collect();
            hash((lines, files))
        }))
    }
}

/// The files that were added, changed or deleted since a commit, whether the change is committed or not.
pub fn changed_since(revision: &str) -> Result<Vec<String>> {
    let commit = format!("{revision}^{{commit}}");
    let diff = ["diff", "-z", "--name-only", "--no-renames", "--end-of-options", &commit, "--"];
    let changed = listed(&diff).with_context(|| format!("{revision} names no commit"))?;
    Ok([changed, listed(&UNTRACKED)?].concat())
}

fn listed(args: &[&str]) -> Result<Vec<String>> {
    let output = Command::new("git").args(args).current_dir(root()).output()?;
    ensure!(output.status.success(), "git: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?.split_terminator('\0').map(str::to_owned).collect())
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::tiers::step;
    use super::*;

    #[test]
    fn the_hash_follows_the_covered_files_and_the_command_line() {
        const READER: Step = step("", "", &[], &[Action::Cargo("one")]).covering(&[&["docs/"]]);
        let hash = |step: &Step, code, page| {
            Sources(vec![("a.py".into(), code), ("docs/a.md".into(), page)]).hash_for(step).unwrap()
        };
        assert_eq!(hash(&READER, 1, 1), hash(&READER, 2, 1));
        assert_ne!(hash(&READER, 1, 1), hash(&READER, 1, 2));
        let edited = Step { actions: &[Action::Cargo("two")], ..READER };
        assert_ne!(hash(&READER, 1, 1), hash(&edited, 1, 1));
        assert_eq!(hash(&Step { paths: &[], ..READER }, 1, 1), None);
    }
}
