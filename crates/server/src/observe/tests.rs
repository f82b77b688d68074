//! Reads metrics as an exporter does: from a thread of its own, without a session.

use std::collections::HashSet;

use larder_commands::Args;
use larder_net::{Mailbox, Reactor};

use crate::dispatch::tests::{new_session, run_as_sent};
use crate::durability::apply::tests::server;
use crate::node::worker_messages::WorkerHandle;
use crate::observe::collect::Scope;
use crate::observe::info;
use crate::observe::metric::{Kind, Unit, Value};
use crate::observe::sections::SECTIONS;
use crate::observe::snapshot::Snapshot;
use crate::server::Server;
use crate::system::clock::now;

fn with_workers(count: usize) -> (Server, Reactor) {
    let (mut server, reactor) = (server(), Reactor::new().unwrap());
    let worker = |_| WorkerHandle::new(Mailbox::new(reactor.waker()));
    server.node.set_workers((0..count).map(worker).collect());
    (server, reactor)
}

/// Reads all metrics on another thread, and returns the value of one.
fn read(server: &Server, name: &str, labels: &[(&str, &str)]) -> Option<Value> {
    let read_all = || {
        let snapshot = Snapshot::take(server);
        SECTIONS.iter().flat_map(|section| section.read(&snapshot)).collect::<Vec<_>>()
    };
    let groups = std::thread::scope(|scope| scope.spawn(read_all).join().unwrap());
    let labelled = groups.into_iter().filter(|group| {
        group.labels.iter().map(|(name, value)| (*name, value.as_str())).eq(labels.iter().copied())
    });
    let mut samples = labelled.flat_map(|group| group.samples);
    samples.find(|sample| sample.metric.name == name).map(|sample| sample.value)
}

fn number_of_get(server: &Server) -> usize {
    server.node.engine.registry.rows().iter().find(|(name, _)| name == "get").unwrap().1
}

#[test]
fn labelled_metrics_are_read_without_a_session() {
    let (server, _reactor) = with_workers(2);
    let get = number_of_get(&server);
    server.node.workers[0].state.lock().count(get, 3000, false, true);
    server.node.workers[1].state.lock().count(get, 5000, true, true);
    server.node.applier_state.lock().count(get, 7000, false, true);
    server.count_error("WRONGTYPE Operation against a key");
    let mut session = new_session(now());
    for line in ["SELECT 3", "SET a 1", "SET b 1 EX 1000"] {
        assert!(run_as_sent(&mut session, &server, line));
    }
    for (name, labels, count) in [
        ("total_commands_processed", &[][..], 3),
        ("command_time", &[("command", "get")], 15),
        ("command_failed_calls", &[("command", "get")], 1),
        ("error_replies", &[("error", "WRONGTYPE")], 1),
        ("db_keys", &[("db", "3")], 2),
        ("db_keys_expiring", &[("db", "3")], 1),
        ("listener_port", &[("listener", "tcp")], 6379),
    ] {
        assert_eq!(read(&server, name, labels), Some(Value::Count(count)), "{name}");
    }
    let latency = read(&server, "command_latency", &[("command", "get")]);
    assert!(matches!(latency, Some(Value::Distribution(took)) if took.total() == 3));
    assert_eq!(read(&server, "master_host", &[]), None);
    let sections = Args::new(&[b"info", b"commandstats", b"latencystats"]);
    assert_eq!(
        info::text(&Snapshot::take(&server), sections),
        "# Commandstats\r\n\
         cmdstat_get:calls=3,usec=15,usec_per_call=5.00,rejected_calls=0,failed_calls=1\r\n\r\n\
         # Latencystats\r\nlatency_percentiles_usec_get:p50=5.000,p99=7.000,p99.9=7.000\r\n"
    );
}

#[test]
fn a_read_returns_while_a_worker_keeps_its_state_and_a_slot() {
    let (server, _reactor) = with_workers(2);
    assert!(run_as_sent(&mut new_session(now()), &server, "SET a 1 EX 1000"));
    let commands = || read(&server, "total_commands_processed", &[]);
    let mut busy = server.node.workers[0].state.lock();
    let db = larder_store::DbIndex(0);
    let slots = server.node.engine.keyspace.occupied_slots(db);
    let _view =
        server.node.engine.keyspace.view_slots(&server.node.engine.settings, db, &slots, now());
    let _exclusive = server.node.exclusive.lock();
    busy.stats.commands = 10;
    server.report(0, &busy, Scope::Counters);
    busy.stats.commands = 15;
    server.node.workers[1].state.lock().stats.commands = 100;
    assert_eq!(commands(), Some(Value::Count(110)), "the busy worker's last report counts");
    drop(busy);
    assert_eq!(commands(), Some(Value::Count(115)));
    let _busy_again = server.node.workers[0].state.lock();
    assert_eq!(commands(), Some(Value::Count(115)), "a counter never runs backwards");
}

#[test]
fn connections_of_a_busy_worker_are_counted() {
    let (server, _reactor) = with_workers(1);
    let _busy = server.node.workers[0].state.lock();
    let connected = || read(&server, "connected_clients", &[]);
    (0..3).for_each(|_| server.reports.note_admitted());
    (0..2).for_each(|_| server.reports.note_arrived(0));
    assert_eq!(connected(), Some(Value::Count(3)));
    server.reports.note_left(0);
    assert_eq!(connected(), Some(Value::Count(2)));
}

#[test]
fn metrics_have_unique_names_and_fitting_descriptions() {
    let mut names = HashSet::new();
    for metric in SECTIONS.iter().flat_map(|section| section.descriptions()) {
        assert!(names.insert(metric.name), "{metric:?} is defined twice");
        assert!(metric.help.ends_with('.') && !metric.help.starts_with("The same"), "{metric:?}");
        assert_eq!(metric.unit.is_none(), metric.kind == Kind::Text, "{metric:?}");
        for (suffix, unit) in [
            ("_bytes", Unit::Bytes),
            ("_usec", Unit::Microseconds),
            ("_milliseconds", Unit::Milliseconds),
            ("_seconds", Unit::Seconds),
            ("_perc", Unit::Percentage),
        ] {
            assert!(!metric.name.ends_with(suffix) || metric.unit == Some(unit), "{metric:?}");
        }
    }
}
