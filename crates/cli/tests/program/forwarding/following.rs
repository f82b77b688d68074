//! Clients follow the primary, and readers stay in their zone.

use super::{Client, Cluster, PATIENT, Plain, free_port, settled, until};
use crate::harness::operated::Operated;
use crate::harness::web::get;

const FOLLOWING: &[&str] = &["--cluster-node-timeout", "60000", "--forward-follow-primary", "yes"];

#[test]
#[ignore = "needs several servers"]
fn a_demoted_node_closes_its_forwarding_clients_and_loses_no_job() {
    work_through_a_demotion();
}

#[test]
#[ignore = "measures time"]
fn timed_the_pause_of_the_pops_leaves_time_to_record_the_last_job() {
    assert_eq!(work_through_a_demotion(), 0);
}

/// Returns how many of the jobs that were taken could not be recorded any more.
fn work_through_a_demotion() -> usize {
    const JOBS: usize = 20_000;
    let cluster = Cluster::start(&["0 16383"], 1, FOLLOWING);
    let port = cluster.first + cluster.count;
    let mut reader = Plain::to(cluster.open(0, "reader-port"));
    let [mut idle, mut blocked, mut subscriber, mut worker, mut recorder] =
        [port; 5].map(Plain::to);
    let mut named = cluster.connect(1);
    idle.ask(format!("RPUSH jobs{}", " job".repeat(JOBS)));
    subscriber.ask("SUBSCRIBE news");
    blocked.send("BLPOP empty 0");
    cluster.until_blocked(0, 1);
    cluster.promote(1);
    let (mut taken, mut recorded) = (0, 0);
    while worker.0.try_ask("BLPOP jobs 0").is_ok() {
        taken += 1;
        recorded += usize::from(recorder.0.try_ask("INCR recorded").is_ok());
    }
    assert!([idle, blocked, subscriber, recorder].iter_mut().all(|it| it.0.is_closed()));
    cluster.until_blocked(1, 0);
    named.expect("LLEN jobs; INCRBY recorded 0", &format!("{}; {recorded}", JOBS - taken));
    until("the port opens again", || Client::try_to(port).is_ok());
    Plain::to(port).expect("RPUSH empty job; BLPOP empty 0; LLEN empty", "1; [empty job]; 0");
    reader.expect("PING", "PONG");
    taken - recorded
}

#[test]
#[ignore = "needs several servers"]
fn a_restarted_replica_keeps_its_port_closed_until_it_is_promoted() {
    let options = [FOLLOWING, &["--forward-check-interval", "60000"]].concat();
    let mut cluster = Cluster::start(&["0 16383"], 1, &options);
    let port = cluster.first + cluster.count + 1;
    cluster.nodes[1].restart().unwrap();
    settled(&cluster.nodes);
    assert!(Client::try_to(port).is_err());
    cluster.promote(1);
    until("the port opens", || Client::try_to(port).is_ok());
    // The former primary bridges the time that so slow a load balancer needs.
    cluster.connect(0).expect("INCR a", "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_crashed_primary_opens_its_port_only_if_it_was_not_replaced() {
    let options = [FOLLOWING, &["--forward-check-interval", "60000"]].concat();
    let mut alone = Cluster::start(&["0 16383"], 0, &options);
    alone.nodes[0].kill().unwrap();
    alone.nodes[0].start_again().unwrap();
    until("the port opens", || Client::try_to(alone.first + alone.count).is_ok());

    let mut cluster = Cluster::start(&["0 16383"], 1, &options);
    cluster.nodes[0].kill().unwrap();
    assert_eq!(cluster[1].ask("CLUSTER FAILOVER TAKEOVER"), "OK");
    cluster.nodes[0].start_again().unwrap();
    settled(&cluster.nodes);
    assert!(Client::try_to(cluster.first + cluster.count).is_err());
}

#[test]
#[ignore = "needs several servers"]
fn a_drain_spares_a_transaction_from_its_watch_on() {
    let cluster = Cluster::start(&["0 16383"], 1, PATIENT);
    let [mut idle, mut watching] = [1; 2].map(|at| cluster.connect(at));
    idle.ask("PING");
    watching.ask("WATCH a");
    let begun = std::time::Instant::now();
    cluster[1].signal("-TERM").unwrap();
    assert!(idle.0.is_closed());
    let has_run = watching.0.try_pipeline(["MULTI", "INCR a", "EXEC"]).is_ok();
    assert!(has_run || begun.elapsed().as_secs() >= 1, "it was closed within its grace");
    assert!(watching.0.is_closed());
    assert_eq!(cluster[0].ask("EXISTS a") == 1, has_run);
}

#[test]
#[ignore = "needs several servers"]
fn a_rolling_restart_of_one_shard_plans_one_failover() {
    let cluster = Operated::start("abc", "");
    cluster.expect("create @0 @1 @2 --replicas 2 --yes", 0, &[]);
    let plan = cluster.expect("restart @0 --dry-run", 0, &[]);
    assert_eq!(
        (plan.matches("Restart ").count(), plan.matches("the primary of its shard").count()),
        (3, 1),
        "{plan}"
    );
}

#[test]
fn the_probe_of_a_zone_passes_only_there() {
    let http = free_port();
    let _node = super::larder().option("http-port", http).option("availability-zone", "a").start();
    assert_eq!(
        ["a", "b", ""].map(|zone| get(http, &format!("/readyz?zone={zone}")).0),
        [200, 503, 503]
    );
}
