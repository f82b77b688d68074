//! One shard with keepers and AOFs, whose replicas lag, whose primary pauses, or whose nodes cannot save their state.

use std::thread::sleep;
use std::time::Duration;

use larder_testing::{Cluster, Server, until};

use crate::harness::larder;

fn shard(timeout_ms: u64) -> Cluster {
    let lines = "appendonly yes\naof-rely-on-replicas yes\nenable-debug-command yes";
    let cluster =
        larder().config(lines).option("cluster-node-timeout", timeout_ms).cluster(1, 2).start();
    cluster[0].ask("SET first 1");
    until("the replicas are in sync", || (1..3).all(|node| has_marker(&cluster[node])));
    cluster
}

fn has_marker(replica: &Server) -> bool {
    replica.path("nodes.conf.in-sync").exists()
}

/// Kills the primary when it has a job that no replica has.
fn crash_with_unreplicated_job(cluster: &mut Cluster) {
    (1..3).for_each(|node| _ = cluster[node].ask("CONFIG SET masteruser nobody masterauth wrong"));
    cluster[0].ask("CLIENT KILL TYPE replica");
    cluster[0].connect().pipeline(["RPUSH jobs one", "WAITAOF 1 0 0"]);
    // The job must be more than a second old.
    sleep(Duration::from_millis(2500));
    cluster[0].kill().unwrap();
}

#[test]
#[ignore = "needs several servers"]
fn a_lagging_replica_is_named_and_may_not_revive_its_shard() {
    let cluster = shard(15_000);
    cluster[1].ask("CLIENT PAUSE 600000 WRITE");
    cluster[0].ask("SET second 2");
    until("both ends know of the lag", || {
        cluster[0].field("replicas_lagging_addresses") == cluster[1].address()
            && cluster[1].field("replica_sync_state") == "lagging"
            && !has_marker(&cluster[1])
    });
    cluster[1].ask("CLIENT UNPAUSE");
    until("it has caught up", || {
        cluster[0].figure("replicas_lagging") == 0 && has_marker(&cluster[1])
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_with_unreplicated_writes_gets_time_to_restart() {
    let mut cluster = shard(12_000);
    crash_with_unreplicated_job(&mut cluster);
    // Any other crashed primary is replaced within a third of the node timeout.
    sleep(Duration::from_secs(6));
    cluster[0].start_again().unwrap();
    until("the primary serves its job", || cluster[0].ask("LLEN jobs") == 1);
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_that_returns_too_late_keeps_its_aof_for_the_operator() {
    let mut cluster = shard(3000);
    crash_with_unreplicated_job(&mut cluster);
    until("a replica takes over", || (1..3).any(|node| cluster[node].ask_any("LLEN jobs") == 0));
    cluster[0].start_again().unwrap();
    until("it has synced", || {
        cluster[0].ask_any("INFO replication").contains("replica_sync_state:in-sync")
    });
    let copy = cluster[0].field("aof_diverged_copy");
    let folder = cluster[0].path("recovered");
    std::fs::create_dir(&folder).unwrap();
    std::fs::rename(cluster[0].path(&copy), folder.join("appendonlydir")).unwrap();
    assert_eq!(larder().dir(folder).option("appendonly", "yes").start().ask("LLEN jobs"), 1);
    until("the finding ends", || cluster[0].field("aof_diverged_copy") == "none");
}

#[test]
#[ignore = "needs several servers"]
fn a_write_before_a_pause_is_acknowledged_only_if_the_primary_keeps_its_role() {
    for is_replaced in [false, true] {
        let cluster = shard(3000);
        let forbids = if is_replaced { "no" } else { "yes" };
        (1..3).for_each(|node| {
            _ = cluster[node].ask(["CONFIG", "SET", "cluster-replica-no-failover", forbids])
        });
        let mut client = cluster[0].connect();
        client.pipeline(["MULTI", "RPUSH jobs one", "DEBUG SLEEP 1"]);
        client.send("EXEC");
        sleep(Duration::from_millis(300));
        cluster[0].signal("-STOP").unwrap();
        if is_replaced {
            until("a replica takes over", || {
                (1..3).any(|node| cluster[node].ask_any("GET first") == "1")
            });
        } else {
            sleep(Duration::from_millis(1700));
        }
        cluster[0].signal("-CONT").unwrap();
        match is_replaced {
            true => assert!(client.is_closed()),
            false => assert_eq!(client.read().text(), "1 OK"),
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_keeper_that_waits_for_its_disk_still_counts_as_alive() {
    let mut cluster = shard(3000);
    let obstacle = cluster[1].path(&format!("nodes.conf.tmp-{}", cluster[1].child.id()));
    until("no save is running", || std::fs::create_dir(&obstacle).is_ok());
    let mut operator = cluster[1].connect();
    operator.send("CLUSTER SAVECONFIG");
    until("the save fails", || cluster[1].field("replica_sync_state") == "bad-disk");
    cluster[2].kill().unwrap();
    sleep(Duration::from_secs(5));
    until("the primary serves", || cluster[0].ask("SET second 2") == "OK");
    std::fs::remove_dir(obstacle).unwrap();
    assert_eq!(operator.read(), "OK");
    until("it is in sync again", || has_marker(&cluster[1]));
}

#[test]
fn only_an_aof_that_was_set_aside_can_be_discarded() {
    let folder = larder_testing::Folder::new("discard");
    let path = |name: &str| folder.0.join(name).display().to_string();
    let (own, aside) = (path("appendonlydir"), path("appendonlydir.diverged"));
    std::fs::create_dir(&aside).unwrap();
    folder.file("appendonlydir.diverged/appendonly.aof.manifest", "lost");
    let server = larder().dir(&folder).option("appendonly", "yes").start();
    until("the copy is found", || server.field("aof_diverged_copy") != "none");
    std::os::unix::fs::symlink(&own, path("link.diverged")).unwrap();
    for (words, reason) in [
        (&[&own, "--yes"][..], "no AOF that was set aside"),
        (&[&format!("{aside}/../appendonlydir"), "--yes"], "no AOF that was set aside"),
        (&[&path("link.diverged/"), "--yes"], "no folder"),
        (&[&path("other.diverged"), "--yes"], "does not exist"),
        (&[&aside], "Nothing was deleted"),
    ] {
        let said = crate::harness::refusal(&[&["discard-aof"], words].concat());
        assert!(said.contains(reason), "{words:?}: {said}");
    }
    let output = crate::harness::run(&["discard-aof", &aside, "--yes"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("in 1 file"), "{output:?}");
    until("the finding ends", || server.field("aof_diverged_copy") == "none");
    assert!(std::fs::read_dir(own).unwrap().count() > 0);
}

#[test]
#[cfg(target_os = "linux")]
fn a_folder_in_use_or_with_other_files_is_not_discarded() {
    let folder = larder_testing::Folder::new("discard-foreign");
    let setup = larder().dir(&folder).option("appendonly", "yes");
    let mut server = setup.option("appenddirname", "own.diverged").start();
    assert_eq!(server.ask("SET a 1"), "OK");
    let [own, copy] = ["own.diverged", "copy.diverged"].map(|name| folder.path(name));
    let count = || std::fs::read_dir(&own).unwrap().count();
    let words = ["discard-aof", own.to_str().unwrap(), "--yes"];
    let said = crate::harness::refusal(&words);
    assert!(said.contains("is in use by the process"), "{said}");

    // Hard links to the files in use are a copy like any other.
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(&own).unwrap().flatten() {
        std::fs::hard_link(file.path(), copy.join(file.file_name())).unwrap();
    }
    let output = crate::harness::run(&["discard-aof", copy.to_str().unwrap(), "--yes"]);
    assert!(output.status.success() && !copy.exists(), "{output:?}");

    server.kill().unwrap();
    let before = count();
    for name in ["notes.txt", "dump.rdb", "other.manifest", "appendonly.aof.old.incr.aof"] {
        std::fs::write(own.join(name), "").unwrap();
        let said = crate::harness::refusal(&words);
        assert!(said.contains(&format!("{name} is no part of an AOF")), "{said}");
        assert_eq!(count(), before + 1);
        std::fs::remove_file(own.join(name)).unwrap();
    }
    assert!(crate::harness::run(&words).status.success() && !own.exists());
}

#[test]
#[ignore = "needs several servers"]
fn a_kill_of_all_nodes_loses_no_acknowledged_write() {
    let mut cluster = shard(15_000);
    let mut client = cluster[0].connect();
    for _ in 0..100 {
        sleep(Duration::from_millis(3));
        client.ask("INCR orders");
    }
    cluster[0].kill().unwrap();
    let alone = larder().dir(cluster[0].path("")).option("appendonly", "yes").start();
    assert_eq!(alone.ask("GET orders"), "100");
}

#[test]
#[ignore = "needs several servers"]
fn an_orderly_restart_of_an_idle_shard_needs_no_full_sync_in_any_order() {
    let mut cluster = shard(3000);
    // Positions among the primary and its two replicas. Heartbeats flow between the stops.
    for order in [[1, 0, 2], [0, 1, 2], [2, 1, 0]] {
        let mut nodes = [0, 1, 2];
        nodes.sort_by_key(|node| cluster[*node].field("role"));
        (0..3).for_each(|node| _ = cluster[node].ask("CONFIG SET repl-ping-replica-period 1"));
        for node in order.map(|position| nodes[position]) {
            cluster[node].signal("-TERM").unwrap();
            cluster[node].wait().unwrap();
            sleep(Duration::from_millis(1200));
        }
        (0..3).for_each(|node| cluster[node].launch_again().unwrap());
        (0..3).for_each(|node| cluster[node].wait_until_serving().unwrap());
        let is_linked =
            |node: &usize| cluster[*node].ask("INFO replication").contains("master_link_status:up");
        until("both replicas are back", || (0..3).filter(is_linked).count() == 2);
        for node in 0..3 {
            let found =
                (cluster[node].figure("sync_full"), cluster[node].field("aof_diverged_copy"));
            assert_eq!(found, (0, "none".to_owned()), "{order:?}");
            assert_eq!(cluster[node].ask("DBSIZE"), 1);
        }
        until("the replicas are in sync", || {
            (0..3).filter(|node| has_marker(&cluster[*node])).count() >= 2
        });
    }
}
