//! The servers that belong together, with their recent samples. It must never know the screen.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use larder_admin::{Address, Connection, Error, Info, Pool, Survey};

use super::highlights::Highlights;
use super::keys::KeySampler;
use super::rights::{Rights, SURVEY};
use super::sample::{Activity, Sample, client_calls, latencies};

/// Latency and hit ratio are those of this time.
const WINDOW: Duration = Duration::from_secs(10);
/// The time of each refresh that may go into the scans of all primaries together.
const SCAN_TIME: Duration = Duration::from_millis(500);

/// One server.
#[derive(Default)]
pub struct Node {
    samples: VecDeque<Sample>,
    /// Why it did not answer the last time.
    pub error: Option<String>,
    /// The bytes that a replica lacks.
    pub lag: Option<u64>,
    /// Found in samples.
    pub keys: KeySampler,
    /// What it reported with its last sample.
    pub highlights: Highlights,
}

impl Node {
    /// What it said last, if it answered.
    pub fn last(&self) -> Option<&Sample> {
        self.samples.back()
    }

    /// Whether it is a primary that answers.
    pub fn is_primary(&self) -> bool {
        self.last().is_some_and(|sample| sample.info.text("role") == "master")
    }

    /// What it did lately.
    pub fn activity(&self) -> Activity {
        let before = self.samples.len().checked_sub(2).and_then(|at| self.samples.get(at));
        match (self.samples.front(), before, self.last()) {
            (Some(oldest), Some(before), Some(last)) => Activity::between(oldest, before, last),
            _ => Activity::default(),
        }
    }

    fn fail(&mut self, reason: String) {
        // The counters of a server that comes back begin at 0.
        self.samples.clear();
        self.highlights = Highlights::default();
        self.error = Some(reason);
    }

    fn record(&mut self, sample: Sample) {
        // Of a replica fewer commands are counted.
        let (at, is_replica) = (sample.at, sample.info.is_replica());
        if self.last().is_some_and(|before| before.info.is_replica() != is_replica) {
            self.samples.clear();
        }
        self.samples.push_back(sample);
        while self.samples.len() > 2
            && self.samples.front().is_some_and(|first| at.duration_since(first.at) > WINDOW)
        {
            self.samples.pop_front();
        }
        self.error = None;
    }
}

/// A cluster, or a server with its replicas.
pub struct Fleet {
    pool: Pool,
    seed: Address,
    /// By address, so that lines keep their places when roles change.
    pub nodes: BTreeMap<Address, Node>,
    /// `None` if no node answers, or the user may not ask for the others.
    pub survey: Option<Survey>,
    pub rights: Rights,
}

impl Fleet {
    /// Begins with one server and asks nothing yet.
    pub fn new(pool: Pool, seed: Address) -> Fleet {
        let nodes = [(seed.clone(), Node::default())].into();
        Fleet { pool, nodes, seed, survey: None, rights: Rights::default() }
    }

    fn take_survey(&mut self) -> Option<Survey> {
        if self.rights.is_denied(SURVEY) {
            return None;
        }
        let survey = self.pool.survey(&self.seed);
        if survey.as_ref().is_err_and(|error| error.has_code("NOPERM")) {
            self.rights.deny(SURVEY);
        }
        let survey = survey.ok()?;
        if !survey.layout.is_standalone && !survey.states.values().any(|it| it.moves_whole_slots) {
            self.pool.ask_for_migrations(false);
        }
        Some(survey)
    }

    /// Finds the servers, and takes a sample of each.
    pub fn refresh(&mut self) {
        self.survey = self.take_survey();
        // Digests are cheap enough for every refresh, and need no further rights.
        self.survey.iter_mut().for_each(|survey| self.pool.compare(survey, &|_| false));
        if !self.rights.is_denied("KEYSTATS") {
            self.survey.iter_mut().for_each(|survey| self.pool.name_hot_slots(survey));
        }
        let mut silent = BTreeMap::new();
        if let Some(survey) = &self.survey {
            let mut before = std::mem::take(&mut self.nodes);
            for member in &survey.layout.nodes {
                let node = Node {
                    lag: survey.lag(member.id),
                    ..before.remove(&member.address).unwrap_or_default()
                };
                self.nodes.insert(member.address.clone(), node);
                let error = survey.state(member.id).and_then(|state| state.error.clone());
                silent.extend(error.map(|error| (member.address.clone(), error)));
            }
            // Outside a cluster nobody remembers a server that is down. It keeps its line until it answers.
            for (address, node) in before.into_iter().filter(|_| survey.layout.is_standalone) {
                if let Err(error) = self.pool.connection(&address) {
                    silent.insert(address.clone(), error.cause.to_string());
                    self.nodes.insert(address, node);
                }
            }
        }
        self.pool.retain(|address| self.nodes.contains_key(address) || *address == self.seed);
        self.sample(silent);
        self.scan();
    }

    /// Looks at further keys of each primary. Returns whether some of them have not had a whole pass yet.
    pub fn scan(&mut self) -> bool {
        let is_scanned =
            |node: &Node| node.is_primary() && node.last().is_some_and(|it| it.info.is_ready());
        let count = self.nodes.values().filter(|node| is_scanned(node)).count();
        let time = SCAN_TIME / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
        let mut goes_on = false;
        for (address, node) in self.nodes.iter_mut().filter(|(_, node)| is_scanned(node)) {
            let Some(sample) = node.samples.back() else { continue };
            let link = self.pool.connection(address);
            let end = Instant::now() + time;
            match link.and_then(|link| node.keys.advance(link, &sample.info, &self.rights, end)) {
                Ok(is_first_pass) => goes_on |= is_first_pass,
                Err(error) => node.fail(error.cause.to_string()),
            }
        }
        goes_on
    }

    /// `silent` has the servers that were just found not to answer, with the reasons.
    fn sample(&mut self, silent: BTreeMap<Address, String>) {
        let asked: Vec<Address> =
            self.nodes.keys().filter(|it| !silent.contains_key(it)).cloned().collect();
        let answers = self.pool.each(&asked, |link| ask(link, &self.rights));
        for (address, reason) in silent {
            self.nodes.entry(address).or_default().fail(reason);
        }
        for (address, answer) in asked.into_iter().zip(answers) {
            let node = self.nodes.entry(address).or_default();
            match answer {
                Ok((sample, highlights)) => {
                    node.record(sample);
                    node.highlights = highlights;
                }
                Err(error) => node.fail(error.cause.to_string()),
            }
        }
    }
}

fn ask(link: &mut Connection, rights: &Rights) -> Result<(Sample, Highlights), Error> {
    let info = Info::parse(&link.text(&["INFO"])?);
    // A user without the right to this command sees no latencies.
    let histograms = rights.ask(link, "LATENCY HISTOGRAM")?;
    let latencies = histograms.and_then(|reply| latencies(&reply, info.is_replica()));
    let stats = if latencies.is_none() { rights.ask(link, "INFO commandstats")? } else { None };
    let calls = stats.and_then(|reply| client_calls(&reply, info.is_replica()));
    let at = Instant::now();
    let highlights = Highlights::ask(link, &info, rights)?;
    Ok((Sample { at, info, latencies, calls }, highlights))
}
