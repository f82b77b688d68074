//! The results of earlier runs, by which a tier resumes. A result counts only for the sources that it was found on.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::foreign::root;

/// The path and the hash of each file that Git does not ignore, committed or not.
pub struct Sources(Vec<(String, u64)>);

impl Sources {
    pub fn read() -> Result<Sources> {
        let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let listed = Command::new("git").args(list).current_dir(root()).output()?;
        ensure!(listed.status.success(), "git cannot list the sources: run this in a clone");
        // Git also lists a deleted file until the deletion is staged.
        let file = |path: &str| Some((path.to_owned(), hash(fs::read(root().join(path)).ok()?)));
        let mut files: Vec<_> =
            String::from_utf8(listed.stdout)?.split('\0').filter_map(file).collect();
        files.sort();
        Ok(Sources(files))
    }

    /// The hash of all code, and of the manual's pages whose paths begin with one of `pages`.
    fn hash_with(&self, pages: &[&str]) -> u64 {
        let counts = |path: &str| !is_manual(path) || pages.iter().any(|it| path.starts_with(it));
        hash(self.0.iter().filter(|(path, _)| counts(path)).collect::<Vec<_>>())
    }
}

/// The READMEs of crates and libraries count as code, because their examples are compiled or run.
fn is_manual(path: &str) -> bool {
    match path.split_once('/') {
        Some(("docs" | "architecture", _)) => true,
        Some(("tests", _)) | None => path.rsplit('.').next() == Some("md"),
        Some(_) => false,
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub has_passed: bool,
    pub took: Duration,
}

/// A file with one line for each step that has ended: name, hash of the sources, result and seconds.
pub struct Record {
    file: File,
    earlier: String,
    /// The sources when this run began.
    sources: Sources,
}

impl Record {
    pub fn open(path: PathBuf, sources: Sources) -> Result<Record> {
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(Record { file, earlier: fs::read_to_string(path)?, sources })
    }

    /// The latest result of a step on the present sources.
    pub fn find(&self, step: &str, pages: &[&str]) -> Option<Entry> {
        let key = self.key(step, pages);
        let line = self.earlier.lines().rev().find_map(|line| line.strip_prefix(&key))?;
        let (result, seconds) = line.split_once('\t')?;
        Some(Entry {
            has_passed: result == "passed",
            took: Duration::from_secs(seconds.parse().ok()?),
        })
    }

    /// Fails if the step's sources were edited during the run, because it may have tested either version.
    pub fn add(&self, step: &str, pages: &[&str], entry: Entry, now: &Sources) -> Result<()> {
        ensure!(now.hash_with(pages) == self.sources.hash_with(pages), "its sources have changed");
        let result = if entry.has_passed { "passed" } else { "failed" };
        let line = format!("{}{result}\t{}\n", self.key(step, pages), entry.took.as_secs());
        Ok((&self.file).write_all(line.as_bytes())?)
    }

    fn key(&self, step: &str, pages: &[&str]) -> String {
        format!("{step}\t{:016x}\t", self.sources.hash_with(pages))
    }
}

#[cfg(test)]
mod tests {
    use larder_testing::Folder;

    use super::*;

    #[test]
    fn a_result_stands_until_a_file_that_the_step_reads_changes() {
        let folder = Folder::new("record");
        let sources = |code, page| Sources(vec![("a.rs".into(), code), ("docs/a.md".into(), page)]);
        let open = |code, page| Record::open(folder.path("results"), sources(code, page)).unwrap();
        let [passed, failed] =
            [true, false].map(|has_passed| Entry { has_passed, took: Duration::from_secs(7) });
        open(1, 1).add("plain", &[], passed, &sources(1, 2)).unwrap();
        open(1, 1).add("reader", &["docs/"], failed, &sources(1, 1)).unwrap();
        open(1, 1).add("reader", &["docs/"], passed, &sources(1, 2)).unwrap_err();
        let found = |it: Record| [it.find("plain", &[]), it.find("reader", &["docs/"])];
        assert_eq!(found(open(1, 1)), [Some(passed), Some(failed)]);
        assert_eq!(found(open(1, 2)), [Some(passed), None]);
        assert_eq!(found(open(2, 1)), [None, None]);
    }
}
