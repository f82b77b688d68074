//! One node's figures of the last hour, for the charts of the status page. A sample is one line of text: in memory, in the reply to
//! `INFO history`, and in the file that outlives a restart. This module must never know where the figures come from.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

pub use larder_admin::observers::is_request;

/// The time between two samples.
pub const STEP_MS: u64 = 2000;
/// The age at which a sample is dropped.
pub const KEPT_MS: u64 = 3_600_000;
/// The oldest samples go early if the lines take more. A busy node's hour takes about 600 kB.
pub const BYTES_MAX: usize = 900_000;
/// The time that each refresh of the page covers.
pub const RECENT_MS: u64 = 20_000;
/// Begins each line.
pub const LINE: &str = "at_";

/// What a node did between two moments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The Unix time of its end, rounded down to a multiple of [`STEP_MS`].
    pub time_ms: u64,
    /// Its length.
    pub elapsed_ms: u64,
    /// 1 on a replica, otherwise 0.
    pub replica: u64,
    /// Requests of applications.
    pub requests: u64,
    /// Writes that a replica got from its primary.
    pub applied: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Evicted keys.
    pub evictions: u64,
    /// Error replies other than redirects.
    pub errors: u64,
    /// The errors that were refusals for lack of memory.
    pub oom_errors: u64,
    /// Bytes from clients.
    pub received: u64,
    /// Bytes to clients.
    pub sent: u64,
    /// The processor time of the process.
    pub cpu_ms: u64,
    /// `used_memory` at its end.
    pub memory: u64,
    /// The part of that which `maxmemory` does not count.
    pub uncounted: u64,
    /// `maxmemory`.
    pub limit: u64,
    /// The keys at its end.
    pub keys: u64,
    /// The connections of applications at its end.
    pub connections: u64,
    /// The nodes that it knew, itself included. It is 0 in a sample of release 0.7, which also lacks traffic, CPU, keys and
    /// connections.
    pub nodes: u64,
    /// The bytes from before its start that the slowest replica had not acknowledged at its end.
    pub lag: u64,
    /// The requests by the upper bound of their run time in microseconds.
    pub latency: BTreeMap<u64, u64>,
}

impl Sample {
    /// The figures with their names.
    fn figures(&mut self) -> impl Iterator<Item = (&'static str, &mut u64)> {
        [
            ("requests", &mut self.requests),
            ("applied", &mut self.applied),
            ("hits", &mut self.hits),
            ("misses", &mut self.misses),
            ("evictions", &mut self.evictions),
            ("errors", &mut self.errors),
            ("oom", &mut self.oom_errors),
            ("in", &mut self.received),
            ("out", &mut self.sent),
            ("cpu", &mut self.cpu_ms),
            ("ms", &mut self.elapsed_ms),
            ("replica", &mut self.replica),
            ("memory", &mut self.memory),
            ("extra", &mut self.uncounted),
            ("limit", &mut self.limit),
            ("keys", &mut self.keys),
            ("conns", &mut self.connections),
            ("nodes", &mut self.nodes),
            ("lag", &mut self.lag),
        ]
        .into_iter()
    }

    fn combine(&mut self, other: &Sample, combine: fn(u64, u64) -> u64) {
        for ((_, own), (_, other)) in self.figures().zip(other.clone().figures()) {
            *own = combine(*own, *other);
        }
        for (bound, count) in &other.latency {
            let own = self.latency.entry(*bound).or_default();
            *own = combine(*own, *count);
        }
    }

    /// Adds other counters to these.
    pub fn add(&mut self, other: &Sample) {
        self.combine(other, u64::saturating_add);
    }

    /// How much these counters have grown.
    #[must_use]
    pub fn since(&self, before: &Sample) -> Sample {
        let mut growth = self.clone();
        growth.combine(before, u64::saturating_sub);
        growth
    }

    /// Reads a line such as `at_1799000000000:ms=2001,requests=12,us4=12`. Figures with unknown names are skipped.
    #[must_use]
    pub fn parse(line: &str) -> Option<Sample> {
        let (time, figures) = line.strip_prefix(LINE)?.split_once(':')?;
        let mut sample = Sample { time_ms: time.parse().ok()?, ..Sample::default() };
        for figure in figures.split(',') {
            let (name, value) = figure.split_once('=')?;
            let value = value.parse().ok().filter(|value| *value > 0)?;
            if let Some(bound) = name.strip_prefix("us").and_then(|bound| bound.parse().ok()) {
                sample.latency.insert(bound, value);
            } else if let Some((_, own)) = sample.figures().find(|it| it.0 == name) {
                *own = value;
            }
        }
        Some(sample).filter(|sample| sample.elapsed_ms > 0)
    }
}

/// The line without its end. Figures that are 0 are left out.
impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LINE}{}", self.time_ms)?;
        let mut separator = ':';
        for (name, value) in self.clone().figures().filter(|(_, value)| **value > 0) {
            write!(f, "{}{name}={value}", std::mem::replace(&mut separator, ','))?;
        }
        let mut used = self.latency.iter().filter(|(_, count)| **count > 0);
        used.try_for_each(|(bound, count)| write!(f, ",us{bound}={count}"))
    }
}

/// The samples of the last hour, the oldest first.
#[derive(Debug, Default)]
pub struct History {
    lines: VecDeque<(u64, Box<str>)>,
    bytes: usize,
}

impl History {
    /// Appends a sample. If the clock was set back, it replaces those that now lie in the future.
    pub fn add(&mut self, sample: &Sample) {
        let now = sample.time_ms;
        while let Some((_, line)) = self.lines.pop_back_if(|(time, _)| *time >= now) {
            self.bytes -= line.len();
        }
        let line = sample.to_string().into_boxed_str();
        self.bytes += line.len();
        self.lines.push_back((now, line));
        while let Some((_, line)) =
            self.lines.pop_front_if(|(time, _)| now - *time >= KEPT_MS || self.bytes > BYTES_MAX)
        {
            self.bytes -= line.len();
        }
    }

    /// Puts the samples of an earlier run before those of this one. A crash may have cut the last line short.
    pub fn restore(&mut self, text: &str) {
        let own = std::mem::take(self).text();
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        for sample in whole.map(str::trim_end).chain(own.lines()).filter_map(Sample::parse) {
            self.add(&sample);
        }
    }

    /// About the bytes that it takes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.bytes + self.lines.capacity() * size_of::<(u64, Box<str>)>()
    }

    /// All lines, each ended as in INFO.
    #[must_use]
    pub fn text(&self) -> String {
        self.last_lines(usize::MAX)
    }

    /// The lines that cover [`RECENT_MS`], and some more for a clock that differs.
    #[must_use]
    pub fn recent_text(&self) -> String {
        self.last_lines(usize::try_from(2 * RECENT_MS / STEP_MS).unwrap_or(usize::MAX))
    }

    fn last_lines(&self, count: usize) -> String {
        let lines = self.lines.iter().skip(self.lines.len().saturating_sub(count));
        lines.flat_map(|(_, line)| [line, "\r\n"]).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(step: u64) -> Sample {
        Sample { time_ms: step * STEP_MS, elapsed_ms: STEP_MS, ..Sample::default() }
    }

    fn steps(history: &History) -> Vec<u64> {
        history.text().lines().map(|line| Sample::parse(line).unwrap().time_ms / STEP_MS).collect()
    }

    #[test]
    fn an_hour_is_kept_in_less_than_a_megabyte() {
        for (count, is_whole) in [(900_000, true), (u64::MAX, false)] {
            let mut history = History::default();
            for step in 900_000_000..900_004_000 {
                let latency = (0..16).map(|power| (1 << power, count)).collect();
                let mut sample = Sample { latency, ..at(step) };
                sample.figures().for_each(|(_, figure)| *figure = count);
                history.add(&sample);
            }
            assert_eq!(steps(&history).len() as u64 == KEPT_MS / STEP_MS, is_whole);
            let list = history.lines.capacity() * size_of::<(u64, Box<str>)>();
            assert!(history.text().len() + list < 1_000_000);
        }
    }

    #[test]
    fn an_earlier_run_comes_first_without_its_torn_line() {
        let mut history = History::default();
        history.add(&at(7));
        history.restore(&format!("{}\r\nnoise\n{}\r\n{}\r\n{}", at(1), at(2), at(9), at(3)));
        assert_eq!(steps(&history), [1, 2, 7]);
    }

    proptest! {
        #[test]
        fn any_line_is_refused_or_read_as_it_is_written(
            line in "at_[0-9]{0,21}:(ms=[0-9]{1,3},)?((hits|lag|us[0-9]{0,3}|x)=?[0-9]{0,21},?){0,4}",
        ) {
            if let Some(sample) = Sample::parse(&line) {
                prop_assert_eq!(Sample::parse(&sample.to_string()), Some(sample));
            }
        }
    }
}
