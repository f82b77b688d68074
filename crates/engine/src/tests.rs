//! Commands run on data and tell of it, without a socket, a thread or a file.

use std::sync::atomic::{AtomicBool, AtomicU64};

use larder_base::hash::KeyHasher;
use larder_base::replication::Offset;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Args, Outcome};
use larder_protocol::reply::{Reply, Version};
use larder_store::view::Tally;
use larder_store::{DbIndex, Interest, Record};
use parking_lot::Mutex;

use super::*;
use crate::blocking::Waiter;
use crate::execution::{Caller, Execution, Origin};
use crate::journal::Mode;
use crate::pubsub::{Address, Message, Space};
use crate::reporting::Ready;
use crate::request::{Request, owned};

/// Notes what the engine says.
#[derive(Default)]
struct Listener(Mutex<Vec<String>>);

impl Host for Listener {
    fn tell(
        &self,
        _: usize,
        tokens: crate::host::Tokens<'_>,
        message: &Arc<Message>,
        _: bool,
    ) -> bool {
        let mut out = Vec::new();
        message.encode(&mut Reply::new(&mut out, Version::Resp3));
        let text = String::from_utf8(out).unwrap().replace("\r\n", " ");
        self.0.lock().extend(tokens.map(|token| format!("{token}: {text}")));
        true
    }

    fn answer(&self, waiter: &Arc<Waiter>, reply: Vec<u8>) {
        let text = String::from_utf8(reply).unwrap().replace("\r\n", " ");
        self.0.lock().push(format!("{}: {text}", waiter.address.token));
    }

    fn free(&self, _: Vec<Record>) {}

    fn nanos(&self) -> u64 {
        0
    }

    fn warn(&self, text: &str) {
        panic!("{text}");
    }
}

const DB: DbIndex = DbIndex(0);

struct Stage {
    engine: Engine,
    listener: Arc<Listener>,
    ready: Vec<Ready>,
    tally: Tally,
    now: Millis,
}

impl Stage {
    fn new() -> Stage {
        let listener = Arc::new(Listener::default());
        let keyspace = Keyspace::new(KeyHasher::new(1, 2), 1);
        let registry = Registry::new(std::iter::empty(), &[]);
        let host = Arc::clone(&listener);
        let engine = Engine::new(keyspace, Settings::default(), registry, host);
        engine.journal.set_mode(Mode::Own, Some(Offset(0)));
        engine.keyspace.set_journaled(true);
        let (ready, tally, now) = (Vec::new(), Tally::default(), Millis(1_000_000));
        Stage { engine, listener, ready, tally, now }
    }

    /// Runs a line for the client with this number; what it is answered, nothing if it waits.
    fn run(&mut self, client: u64, line: &str) -> String {
        let Stage { engine, ready, tally, now, .. } = self;
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = Args::new(&words);
        let entry = engine.registry.find(args.at(0)).unwrap();
        let request = Request::resolve(&engine.keyspace, entry, args, None);
        let (mut out, mut rng) = (Vec::new(), Rng::new(1));
        let (caller, reply) =
            (Caller { id: client, ..Caller::NONE }, Reply::new(&mut out, Version::Resp2));
        let view = || execution::view_for(engine, DB, &request, *now);
        let mut execution = Execution::begin(engine, Origin::Client, caller, reply, &mut rng, view);
        let outcome = execution.call(&request, ready);
        if let Ok(Outcome::Wait(wait)) = outcome {
            let keys: Vec<_> = wait.keys.iter().map(|at| args.at(*at).to_vec()).collect();
            keys.iter().for_each(|key| execution.keys().set_interest(key, Interest::BLOCKED, true));
            engine.blocked.add(&Arc::new(Waiter {
                author: Default::default(),
                address: Address { worker: 0, token: client },
                entry,
                args: owned(args),
                db: DB,
                version: Version::Resp2,
                worked: AtomicU64::new(0),
                unheard: AtomicBool::new(false),
                deadline: None,
                ended: AtomicBool::new(false),
                serving: Mutex::default(),
                keys,
                group: wait.group,
                starts_over: wait.starts_over,
                has_left: None,
            }));
        }
        execution.commit(tally, ready);
        drop(execution);
        engine.serve_ready(ready, *now, tally, &mut Rng::new(1));
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    }

    fn journal(&self) -> String {
        let parts = self.engine.journal.read(Offset(0), usize::MAX).unwrap();
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.bytes().to_vec()).collect();
        String::from_utf8(bytes).unwrap().replace("\r\n", " ")
    }

    fn heard(&self) -> Vec<String> {
        std::mem::take(&mut self.listener.0.lock())
    }
}

#[test]
fn a_command_runs_and_its_effects_are_recorded() {
    let mut stage = Stage::new();
    assert_eq!(stage.run(1, "SET key value EX 10"), "+OK ");
    assert_eq!(stage.run(1, "GET key"), "$5 value ");
    assert!(stage.journal().ends_with("$3 SET $3 key $5 value $4 PXAT $7 1010000 "));
    stage.now = Millis(1_010_001);
    assert_eq!(stage.run(1, "GET key"), "$-1 ");
    assert!(stage.journal().ends_with("$3 key "), "{}", stage.journal());
    assert_eq!((stage.tally.hits, stage.tally.misses, stage.tally.expired), (1, 1, 1));
}

#[test]
fn those_who_wait_watch_or_listen_are_told() {
    let mut stage = Stage::new();
    assert_eq!(stage.run(7, "BLPOP list 0"), "");
    assert_eq!(stage.run(1, "RPUSH list a b"), ":2 ");
    assert_eq!(stage.heard(), ["7: *2 $4 list $1 a "]);

    let flag = Arc::new(AtomicBool::new(false));
    stage.engine.watch.add(DB, b"list", &flag);
    let at = stage.engine.keyspace.locate(b"list");
    let mut view = stage.engine.keyspace.view(&stage.engine.settings, DB, &[at], stage.now);
    view.set_interest(b"list", Interest::WATCHED, true);
    drop(view);
    let who = Address { worker: 0, token: 8 };
    stage.engine.pubsub.write().subscribe(Space::Channel, b"__keyevent@0__:lpop", who);
    stage
        .engine
        .events
        .store(events::EventFlags::parse("KEA").unwrap().0, std::sync::atomic::Ordering::Relaxed);
    stage.engine.keyspace.observe_all(true);
    assert_eq!(stage.run(1, "LPOP list"), "$1 b ");
    assert!(flag.load(std::sync::atomic::Ordering::Relaxed));
    assert_eq!(stage.heard(), ["8: >3 $7 message $19 __keyevent@0__:lpop $4 list "]);
}

#[test]
fn a_slot_depends_on_the_journal_up_to_its_own_last_change() {
    let mut stage = Stage::new();
    stage.run(1, "SET early 1");
    stage.engine.journal.keep_slot_ends();
    let end_of = |stage: &Stage, key: &str| {
        stage.engine.journal.end_of_slot(stage.engine.keyspace.locate(key.as_bytes()).slot)
    };
    let begun = stage.engine.journal.end();
    assert_eq!(end_of(&stage, "early"), begun, "earlier changes may be in any slot");
    stage.run(1, "MSET a 1 b 2");
    let both = stage.engine.journal.end();
    // The effects of this one are not the request as it was sent.
    stage.run(1, "SET c 3 PX 10");
    let last = stage.engine.journal.end();
    assert_eq!(["a", "b", "c", "d"].map(|key| end_of(&stage, key)), [both, both, last, begun]);
    stage.now = stage.now.saturating_add(100);
    stage.run(1, "GET c");
    assert!(end_of(&stage, "c") > last, "the deletion of an expired key is a change");
    assert_eq!(end_of(&stage, "a"), both);
    let flushed = stage.engine.journal.append(DB, b"*1\r\n$8\r\nFLUSHALL\r\n");
    assert_eq!(end_of(&stage, "d"), flushed, "effects without a scope count for every slot");
    stage.engine.journal.set_mode(Mode::Own, Some(Offset(5)));
    assert_eq!(end_of(&stage, "a"), Offset(5));
}

#[test]
fn a_blocked_client_leaves_the_element_that_another_worker_is_about_to_serve() {
    let mut stage = Stage::new();
    assert_eq!(stage.run(1, "BLPOP one 0") + &stage.run(2, "BLPOP one two 0"), "");
    // Another worker has pushed, and has not served its ready keys yet.
    let Stage { engine, tally, now, .. } = &mut stage;
    let (push, mut theirs): ([&[u8]; 3], _) = ([b"RPUSH", b"one", b"first"], Vec::new());
    let entry = engine.registry.find(b"rpush").unwrap();
    let (args, rng) = (Args::new(&push), &mut Rng::new(1));
    engine.run_waiter(
        entry,
        DB,
        Version::Resp2,
        args,
        Origin::Server,
        *now,
        tally,
        rng,
        &mut |_| {},
        &mut theirs,
    );
    stage.run(3, "RPUSH two second");
    assert_eq!(stage.run(3, "LLEN one") + &stage.run(3, "LLEN two"), ":1 :0 ");
    stage.ready = theirs;
    stage.run(3, "LLEN one");
    assert_eq!(stage.run(3, "LLEN one"), ":0 ");
}
