//! How much memory a save costs: the most bytes that writers had put aside for it at one time. It is looked at ten times
//! a second; who puts them there knows nothing of it.

/// See the head of this file.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotMemory {
    /// Of a save to an RDB file.
    pub of_save: Peak,
    /// Of a rewriting of the log.
    pub of_rewrite: Peak,
}

/// The most for one kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peak {
    /// Of the work that runs; 0 = none does.
    pub current: usize,
    /// Of the last one that ended.
    pub last: usize,
    runs: bool,
}

impl Peak {
    /// Whether such work runs now, and what is put aside.
    pub fn watch(&mut self, runs: bool, bytes: usize) {
        if runs {
            self.current = self.current.max(bytes);
        } else if self.runs {
            self.last = std::mem::take(&mut self.current);
        }
        self.runs = runs;
    }
}

#[cfg(test)]
mod tests {
    use super::Peak;

    #[test]
    fn the_most_of_each_work_is_kept() {
        let mut peak = Peak::default();
        let mut seen = Vec::new();
        for (runs, bytes) in [(false, 9), (true, 5), (true, 7), (true, 1), (false, 9), (true, 2)] {
            peak.watch(runs, bytes);
            seen.push((peak.current, peak.last));
        }
        assert_eq!(seen, [(0, 0), (5, 0), (7, 0), (7, 0), (0, 7), (2, 7)]);
    }
}
