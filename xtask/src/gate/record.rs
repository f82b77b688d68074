//! The results and times of earlier runs on this machine. A result counts only for the files that its step covered.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub has_passed: bool,
    pub took: Duration,
}

/// A file with one line for each step that has ended: name, hash of its sources, result and seconds.
pub struct Record {
    file: File,
    earlier: String,
}

impl Record {
    pub fn open(path: PathBuf) -> Result<Record> {
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(Record { file, earlier: fs::read_to_string(path)? })
    }

    /// The latest result of a step on the sources with this hash.
    pub fn find(&self, step: &str, sources: u64) -> Option<Entry> {
        let hash = format!("{sources:016x}");
        let found = self.lines().rfind(|line| (line.0, line.1) == (step, &hash));
        found.map(|(.., entry)| entry)
    }

    /// How long each step took when it last ran.
    pub fn times(&self) -> BTreeMap<&str, Duration> {
        self.lines().map(|(step, _, entry)| (step, entry.took)).collect()
    }

    /// Without a hash, only the time counts.
    pub fn add(&self, step: &str, sources: Option<u64>, entry: Entry) -> Result<()> {
        let hash = sources.map_or("-".to_owned(), |hash| format!("{hash:016x}"));
        let result = if entry.has_passed { "passed" } else { "failed" };
        let line = format!("{step}\t{hash}\t{result}\t{}\n", entry.took.as_secs());
        Ok((&self.file).write_all(line.as_bytes())?)
    }

    fn lines(&self) -> impl DoubleEndedIterator<Item = (&str, &str, Entry)> {
        self.earlier.lines().filter_map(|line| {
            let [step, hash, result, seconds] = line.split('\t').collect::<Vec<_>>()[..] else {
                return None;
            };
            let took = Duration::from_secs(seconds.parse().ok()?);
            Some((step, hash, Entry { has_passed: result == "passed", took }))
        })
    }
}

#[cfg(test)]
mod tests {
    use larder_testing::Folder;

    use super::*;

    #[test]
    fn a_result_stands_for_its_sources_and_the_latest_time_counts() {
        let folder = Folder::new("record");
        let open = || Record::open(folder.path("results")).unwrap();
        let entry = |has_passed, seconds| Entry { has_passed, took: Duration::from_secs(seconds) };
        open().add("step", Some(1), entry(false, 5)).unwrap();
        open().add("step", Some(1), entry(true, 6)).unwrap();
        open().add("step", Some(2), entry(false, 7)).unwrap();
        open().add("step", None, entry(true, 8)).unwrap();
        let found = [1, 2, 3].map(|sources| open().find("step", sources));
        assert_eq!(found, [Some(entry(true, 6)), Some(entry(false, 7)), None]);
        assert_eq!(open().find("other", 1), None);
        assert_eq!(open().times(), [("step", Duration::from_secs(8))].into());
    }
}
