//! Sends a batch of cases to a node in its role, and observes their replies and their effects. It judges nothing.

use anyhow::{Result, ensure};
use larder_testing::{Client, Reply};

use super::case::{Batch, Case, PASSWORD, Port, Request, USERS, Words};
use super::exchange::{Answer, Exchange};
use super::layouts::{Launcher, Layout, SLOT};
use super::roles::Role;
use super::written::{LIBRARY, SCRIPT, SCRIPT_DIGEST};

/// The most cases that are sent at once.
const BATCH_MAX: usize = 48;

/// The client that sends a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub port: Port,
    /// A position in [`USERS`].
    pub user: usize,
}

/// What became of a case. The states are the digests of its keys.
#[derive(Clone, Default)]
pub struct Observation {
    pub answer: Answer,
    /// The error that a command of the fixture got.
    pub fixture_error: Option<String>,
    pub before: Vec<String>,
    /// The state just before the role ended, if it holds writes back.
    pub held: Option<Vec<String>>,
    pub after: Vec<String>,
}

/// The running servers of a role.
pub struct Stage<'r> {
    role: &'r Role,
    layout: Layout,
    /// The operator's connections to the node that stores the keys, and to the node that is asked.
    owner: Client,
    node: Client,
    /// The connections of the last batch, with their caller and protocol.
    exchanges: Vec<Exchange>,
    exchanges_of: Option<(Caller, std::mem::Discriminant<Request>)>,
    placeholders: Vec<(String, Vec<u8>)>,
    /// The number of keys so far. Every case gets new ones.
    keys: usize,
}

/// Splits cases into the batches that may be sent at once.
pub fn batches<T>(items: &[T], case: impl Fn(&T) -> &Case) -> Vec<&[T]> {
    let belong_together = |one: &T, other: &T| {
        let protocol = |item| std::mem::discriminant(&case(item).request);
        case(one).batch != Batch::Alone
            && case(one).batch == case(other).batch
            && protocol(one) == protocol(other)
    };
    items.chunk_by(belong_together).flat_map(|run| run.chunks(BATCH_MAX)).collect()
}

impl<'r> Stage<'r> {
    /// Starts the servers.
    pub fn build(launcher: &Launcher, role: &'r Role) -> Result<Stage<'r>> {
        let layout = (role.layout)(launcher)?;
        let (owner, mut node) = (layout.nodes[0].connect()?, layout.nodes[role.node].connect()?);
        let peer = &layout.nodes[usize::from(role.node == 0).min(layout.nodes.len() - 1)];
        let port = |port: u16| port.to_string().into_bytes();
        let placeholders = [
            ("$PASSWORD", PASSWORD.into()),
            ("$SCRIPT", SCRIPT.into()),
            ("$SHA", SCRIPT_DIGEST.into()),
            ("$LIBRARY", LIBRARY.into()),
            ("$FUNCTIONS", launcher.functions.clone()),
            ("$DUMP", launcher.dump.clone()),
            ("$ENTRY", cache_entry()),
            ("$SLOT", SLOT.into()),
            ("$SINK_PORT", port(launcher.sink.port(Port::Usual))),
            ("$SOURCE_PORT", port(launcher.source.port(Port::Usual))),
            ("$PEER_PORT", port(peer.port(Port::Usual))),
            // Outside a cluster or a region these two are errors, and so are the replies to the commands that take them.
            ("$PEER_ID", peer.connect()?.try_ask_any("CLUSTER MYID")?.text().into()),
            ("$SETTINGS", node.try_ask_any("REGION SETTINGS")?.text().into()),
        ];
        let placeholders = placeholders.map(|(name, value)| (name.to_owned(), value)).into();
        Ok(Stage {
            role,
            layout,
            owner,
            node,
            exchanges: Vec::new(),
            exchanges_of: None,
            placeholders,
            keys: 0,
        })
    }

    /// The operator's connection to the node that is asked.
    pub fn operator(&mut self) -> &mut Client {
        &mut self.node
    }

    /// Describes the exit of one of its servers, if any has exited.
    pub fn exit(&mut self) -> Option<String> {
        self.layout.nodes.iter_mut().find_map(|node| node.exit())
    }

    /// The last lines that the node that is asked has logged.
    pub fn end_of_log(&self) -> String {
        self.layout.nodes[self.role.node].end_of_log()
    }

    /// Plays one of the [`batches`].
    pub fn play(&mut self, cases: &[&Case], caller: Caller) -> Result<Vec<Observation>> {
        let keys: Vec<Vec<String>> = cases.iter().map(|case| self.new_keys(case)).collect();
        let mut seen = vec![Observation::default(); cases.len()];
        if self.role.has_data {
            self.store_fixtures(cases, &keys, &mut seen)?;
        }
        let before = self.states(&keys)?;
        self.open_exchanges(cases, caller)?;
        let [begin, end] = self.role.switches.map_or([None; 2], |lines| lines.map(Some));
        self.switch(begin)?;
        for ((case, keys), exchange) in cases.iter().zip(&keys).zip(&mut self.exchanges) {
            if let Some(prelude) =
                self.role.prelude.filter(|_| caller.port == Port::Usual && case.keys > 0)
            {
                exchange.precede(prelude)?;
            }
            exchange.send(&case.request, &|word| fill(word, keys, &self.placeholders))?;
        }
        if self.role.holds_writes {
            seen.iter_mut()
                .zip(self.states(&keys)?)
                .for_each(|(seen, held)| seen.held = Some(held));
            self.switch(end)?;
        }
        for (number, seen) in seen.iter_mut().enumerate() {
            seen.answer =
                self.exchanges[number].receive(&cases[number].request, cases[number].check)?;
            for (position, key) in keys[number].iter().enumerate() {
                seen.answer.text = seen.answer.text.replace(key, &format!("$K{position}"));
            }
        }
        // A reply that ends with the connection can also mean that the server has exited.
        self.switch(end.or(Some("CLIENT ID")))?;
        for ((seen, before), after) in seen.iter_mut().zip(before).zip(self.states(&keys)?) {
            (seen.before, seen.after) = (before, after);
        }
        self.exchanges.retain(|exchange| cases[0].batch == Batch::Plain && !exchange.is_closed);
        Ok(seen)
    }

    fn new_keys(&mut self, case: &Case) -> Vec<String> {
        let first = self.keys;
        self.keys += case.keys;
        let key =
            |number: usize| format!("{}{:06}", self.role.prefixes[number.min(1)], first + number);
        (0..case.keys).map(key).collect()
    }

    fn store_fixtures(
        &mut self,
        cases: &[&Case],
        keys: &[Vec<String>],
        seen: &mut [Observation],
    ) -> Result<()> {
        let (mut commands, mut senders) = (Vec::<Words>::new(), Vec::new());
        let prelude = self.role.prelude.filter(|_| self.role.node == 0);
        for (number, (case, keys)) in cases.iter().zip(keys).enumerate() {
            let lines = case.fixture.iter().flat_map(|line| prelude.into_iter().chain([*line]));
            for (key, line) in keys.chunks(1).flat_map(|key| lines.clone().map(move |it| (key, it)))
            {
                let words = line.split(' ').map(|it| fill(it.as_bytes(), key, &self.placeholders));
                commands.push(words.collect());
                senders.push(number);
            }
        }
        // The source of a migrating slot redirects new keys, so the migration begins again after they are stored.
        let target = self.layout.migrates_to.as_ref().filter(|_| !commands.is_empty());
        if target.is_some() {
            self.owner.try_ask(["CLUSTER", "SETSLOT", SLOT, "STABLE"])?;
        }
        self.owner.try_send_all(&commands)?;
        for number in senders {
            if let reply @ Reply::Error(_) = self.owner.try_read_any()? {
                seen[number].fixture_error.get_or_insert(reply.text());
            }
        }
        if let Some(target) = target {
            self.owner.try_ask(["CLUSTER", "SETSLOT", SLOT, "MIGRATING", target])?;
        }
        if self.layout.is_replicated && !commands.is_empty() {
            let replicas = self.owner.try_ask("WAIT 1 0")?;
            ensure!(replicas != Reply::Integer(0), "the replica does not get the keys");
        }
        Ok(())
    }

    /// The digests of each case's keys.
    fn states(&mut self, keys: &[Vec<String>]) -> Result<Vec<Vec<String>>> {
        if !self.role.has_data || keys.iter().all(Vec::is_empty) {
            return Ok(vec![Vec::new(); keys.len()]);
        }
        let command = [vec!["DEBUG".to_owned(), "DIGEST-VALUE".to_owned()], keys.concat()].concat();
        let mut digests = self.owner.try_ask(&command)?.texts();
        if self.layout.migrates_to.is_some() {
            // A forwarded request creates new keys on the target.
            let arrived = self.layout.nodes[1].connect()?.try_ask(&command)?.texts();
            let exists = |digest: &str| digest.bytes().any(|digit| digit != b'0');
            for (digest, arrived) in digests.iter_mut().zip(arrived).filter(|(_, it)| exists(it)) {
                ensure!(!exists(digest), "both ends of the migration hold the same key");
                *digest = arrived;
            }
        }
        let mut digests = digests.into_iter();
        Ok(keys.iter().map(|keys| digests.by_ref().take(keys.len()).collect()).collect())
    }

    fn open_exchanges(&mut self, cases: &[&Case], caller: Caller) -> Result<()> {
        let request = &cases[0].request;
        let wanted = Some((caller, std::mem::discriminant(request)));
        if std::mem::replace(&mut self.exchanges_of, wanted) != wanted
            || cases[0].batch != Batch::Plain
        {
            self.exchanges.clear();
        }
        let port = self.layout.nodes[self.role.node].port(caller.port);
        while self.exchanges.len() < cases.len() {
            self.exchanges.push(Exchange::open(port, USERS[caller.user], request)?);
        }
        Ok(())
    }

    fn switch(&mut self, line: Option<&str>) -> Result<()> {
        let Some(line) = line else { return Ok(()) };
        self.node.try_ask(line)?;
        Ok(())
    }
}

/// Replaces the placeholders in a word.
fn fill(word: &[u8], keys: &[String], placeholders: &[(String, Vec<u8>)]) -> Vec<u8> {
    let Some(at) = word.iter().position(|byte| *byte == b'$') else { return word.to_vec() };
    let (start, rest) = word.split_at(at);
    let (length, value) = match rest {
        [_, b'K', digit @ b'0'..=b'9', ..] => (3, keys[usize::from(digit - b'0')].as_bytes()),
        _ => (placeholders.iter().find(|(name, _)| rest.starts_with(name.as_bytes())))
            .map_or((1, &b"$"[..]), |(name, value)| (name.len(), value)),
    };
    [start, value, &fill(&rest[length..], keys, placeholders)].concat()
}

/// An entry of CACHE.GET that stays fresh, in the format of architecture/formats.md.
fn cache_entry() -> Vec<u8> {
    let end = (1u64 << 47).to_be_bytes();
    [&b"L\x01\0\x30"[..], &[0; 32], &end, &[0; 4], &end, b"value"].concat()
}
