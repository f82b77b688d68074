//! Search in a cluster, on both ports. Unless they are deployed, these clusters have no secret.

use larder_testing::{Peer, Reply, Setup};

use super::{Cluster, Folder, HALVES, PROGRAM, Plain, SLOT_OF_A, deployed, until};

const CREATE: &str = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC kind TAG";
const COUNT: &str = "FT.SEARCH i * LIMIT 0 0";
const LAST: &str = "FT.SEARCH i * NOCONTENT SORTBY n DESC LIMIT 1 3";
const GROUPS: &str =
    "FT.AGGREGATE i * GROUPBY 1 @kind REDUCE COUNT 0 AS c REDUCE AVG 1 @n AS a SORTBY 2 @kind ASC";

/// Twenty keys in different slots, and four in the slot of `a`.
fn fill(client: &mut Plain) {
    for n in 0..24 {
        let tag = if n < 20 { "" } else { "{a}" };
        client.expect(&format!("HSET k:{tag}{n} n {n} kind {}", n % 2), "2");
    }
}

#[track_caller]
fn expect_all(client: &mut Plain) {
    client.expect(LAST, "[24 k:{a}22 k:{a}21 k:{a}20]");
    client.expect(GROUPS, "[2 [kind 0 c 12 a 11] [kind 1 c 12 a 12]]");
}

impl Cluster {
    /// A client of each port of each of these nodes.
    fn clients(&self, nodes: std::ops::Range<u16>) -> Vec<Plain> {
        nodes.flat_map(|at| [Plain::to(self.first + at), self.connect(at)]).collect()
    }
}

#[test]
#[ignore = "needs several servers"]
fn every_node_answers_for_all_shards_on_both_ports() {
    let cluster = Cluster::of_two(1, &[]);
    let mut writer = cluster.connect(2);
    fill(&mut writer);
    writer.expect(CREATE, "OK");
    for client in &mut cluster.clients(0..3) {
        client.expect("FT._LIST", "[i]");
        expect_all(client);
        client.expect_in_last("FT.INFO i", "num_docs 24 ");
        client.expect(&format!("PING; {COUNT}; PING"), "PONG; [24]; PONG");
        client.expect("FT.SEARCH other *", "other: no such index");
        client.expect_in_last(&format!("MULTI; {COUNT}; EXEC"), "FT.SEARCH");
        client.expect_in_last("EVAL \"return redis.call('FT.SEARCH', 'i', '*')\" 0", "a script");
        client.expect_in_last(&format!("HELLO 3; {COUNT}"), "total_results 24");
    }
    writer.expect(&format!("HSET k:new n 1; {COUNT}; DEL k:new; {COUNT}"), "1; [25]; 1; [24]");
    // On the usual port too, a write does not overtake the query before it.
    Plain::to(cluster.first + 1)
        .expect(&format!("HSET k:{{a}} n 1; {COUNT}; DEL k:{{a}}; {COUNT}"), "1; [25]; 1; [24]");
    assert_eq!(cluster[0].ask_error(CREATE), "Index already exists");
    assert!(
        cluster[0].ask_error("FT.CREATE p ON JSON SCHEMA $[ AS a TAG").contains("Invalid JSONPath")
    );
    assert!(cluster[0].ask_error("FT.CREATE t TEMPORARY 9 SCHEMA n TAG").contains("TEMPORARY"));
    Plain::to(cluster.first).expect_in_last("MULTI; FT.DROPINDEX i; EXEC", "FT.DROPINDEX");
    assert_eq!(
        [cluster[0].ask("FT.ALIASADD j i"), cluster[1].ask("FT.ALTER i SCHEMA ADD t TEXT")],
        ["OK", "OK"]
    );
    writer.expect("HSET k:0 t word; FT.SEARCH j word NOCONTENT", "1; [1 k:0]");
    writer.expect("SET other 1; FT.DROPINDEX i DD; DBSIZE; FT._LIST", "OK; OK; 1; []");
}

/// The user needs no right to the internal commands, and its links log in with `requirepass`.
#[test]
#[ignore = "needs several servers"]
fn queries_need_only_their_users_rights() {
    let cluster = Cluster::of_two(1, &[]);
    let mut writer = cluster.connect(2);
    fill(&mut writer);
    writer.expect(CREATE, "OK");
    for at in 0..cluster.count {
        assert_eq!(cluster[at].ask("ACL SETUSER app on >pw ~k:* +ft.search"), "OK");
        assert_eq!(cluster[at].ask("ACL SETUSER other on >pw ~k:1* +@all"), "OK");
        assert_eq!(cluster[at].ask("CONFIG SET requirepass secret"), "OK");
    }
    for client in &mut cluster.clients(2..3) {
        client.expect(&format!("AUTH app pw; {COUNT}"), "OK; [24]");
        client.expect_in_last(GROUPS, "NOPERM");
        client.expect(&format!("AUTH other pw; {LAST}"), "OK; [11 k:18 k:17 k:16]");
        client.expect(GROUPS, "[2 [kind 0 c 5 a 14] [kind 1 c 6 a 12.6666666667]]");
    }
    for client in &mut cluster.clients(0..1) {
        client.expect_in_last("AUTH other pw; FT.DROPINDEX i DD", "NOPERM");
    }
    writer.expect(&format!("AUTH secret; {COUNT}"), "OK; [24]");
    writer.expect("SET other 1; FT.DROPINDEX i DD; DBSIZE; FT._LIST", "OK; OK; 1; []");
}

#[test]
#[ignore = "needs several servers"]
fn no_key_is_missed_or_doubled_while_slots_move_and_shards_fail() {
    // The former primary must keep its clients.
    let mut cluster = Cluster::with_open_slots(&HALVES, 1, &["--forward-follow-primary", "no"]);
    assert_eq!(cluster[0].ask(CREATE), "OK");
    fill(&mut cluster.connect(0));
    let mut clients = cluster.clients(0..3);
    let migrate = |key: &str| cluster.migrate(&format!("k:{{a}}{key}"), 0);
    let set_slot =
        |how: &str, at| format!("CLUSTER SETSLOT {SLOT_OF_A} {how} {}", cluster[at].id());
    let mut steps = vec![(0, set_slot("IMPORTING", 1)), (1, set_slot("MIGRATING", 0))];
    steps.extend(["20", "21", "22", "23"].map(|key| (1, migrate(key))));
    steps.extend([(0, set_slot("NODE", 0)), (1, set_slot("NODE", 0))]);
    for (at, line) in steps {
        assert_eq!(cluster[at].ask(&line), "OK", "{line}");
        clients.iter_mut().for_each(expect_all);
    }
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            cluster.move_slot(SLOT_OF_A, 0, 1);
            until("the replica takes over", || {
                // It is refused if an earlier attempt has just succeeded.
                let _ = cluster[2].ask_any("CLUSTER FAILOVER");
                cluster[2].ask("ROLE").starts_with("master")
            });
        });
        while !changes.is_finished() {
            // A node closes the clients that have written when it becomes a replica. These have not.
            clients.iter_mut().for_each(expect_all);
        }
    });
    expect_all(&mut clients[0]);
    cluster.nodes.truncate(1);
    clients[0].expect_in_last(&format!("{COUNT} TIMEOUT 100"), "within the query's TIMEOUT");
}

#[test]
#[ignore = "needs several servers"]
fn nodes_that_join_or_were_down_get_the_indexes() {
    let mut cluster = Cluster::of_two(1, &[]);
    assert_eq!(cluster[0].ask("FT.CREATE old SCHEMA n TAG"), "OK");
    cluster.nodes[2].kill().unwrap();
    assert_eq!([cluster[0].ask("FT.DROPINDEX old"), cluster[1].ask(CREATE)], ["OK", "OK"]);
    fill(&mut cluster.connect(0));
    cluster.nodes[2].start_again().unwrap();
    let joiner = cluster.outsider(true);
    let bus = cluster.first + 10_000;
    assert_eq!(joiner.ask(format!("CLUSTER MEET 127.0.0.1 {} {bus}", cluster.first)), "OK");
    for node in [&cluster[2], &joiner] {
        until("it has the index", || {
            node.ask_any("FT._LIST") == "i" && node.ask_any(COUNT) == "24"
        });
    }
    // The index outlives the keys.
    cluster.connect(0).expect(&format!("FLUSHALL; {COUNT}"), "OK; [0]");
    assert_eq!(joiner.ask("CLUSTER RESET"), "OK");
    until("it has left the index behind", || {
        joiner.ask_any("FT._LIST") == Reply::Array(Vec::new())
    });
}

#[test]
#[ignore = "needs Redis 7.4"]
fn a_redis_member_prevents_changes_of_indexes() {
    let cluster = Cluster::of_two(1, &[]);
    cluster[1].ask(CREATE);
    let member = Setup::peer(Peer::Redis74).cluster_enabled().start();
    let port = member.port;
    assert_eq!(cluster[0].ask(format!("CLUSTER MEET 127.0.0.1 {port}")), "OK");
    let id = member.ask("CLUSTER MYID").text();
    until("the member is named", || {
        cluster[0].ask_any(CREATE).starts_with(format!("MIXED The node {id}"))
    });
    let reply = cluster.connect(0).ask_any("HSET k:0 n 0; FT.DROPINDEX i DD; DBSIZE");
    assert!(reply.starts_with("1; MIXED") && reply.ends_with("; 1"), "{reply}");
}

#[test]
#[ignore = "needs several servers"]
fn backups_and_imports_carry_indexes_into_another_shape() {
    let cluster = Cluster::of_two(0, &["--repl-diskless-sync-delay", "0"]);
    let folder = Folder::new("search-copies-lone");
    let lone = cluster.outsider(false);
    let tool = |line: &str| {
        let line = line.replace("CLUSTER", &deployed::address(&cluster[0]));
        let line = line.replace("LONE", &deployed::address(&lone));
        let line = line.replace("FOLDER", &folder.path("backup").display().to_string());
        let mut command = std::process::Command::new(PROGRAM);
        command.args(line.split(' ')).arg("--yes").env("XDG_STATE_HOME", folder.path("state"));
        let output = command.output().unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let succeeds = |line: &str| {
        let (has_succeeded, text) = tool(line);
        assert!(has_succeeded, "{line}: {text}");
        text
    };
    let (mut sharded, mut alone) = (cluster.connect(0), Plain::to(lone.port));
    sharded.expect(&format!("{CREATE}; FT.ALIASADD j i"), "OK; OK");
    fill(&mut sharded);
    // The tool ends with its findings. Indexes alone need no secret.
    assert!(!succeeds("cluster backup CLUSTER FOLDER").contains("secret"));
    alone.expect("FT.CREATE i SCHEMA other TAG", "OK");
    assert!(tool("cluster restore LONE FOLDER").1.contains("its search index i differs"));
    succeeds("cluster restore LONE FOLDER --replace");
    expect_all(&mut alone);

    sharded.expect("FT.DROPINDEX i DD; FT.CREATE stray SCHEMA other TAG", "OK; OK");
    alone.expect("FT.CREATE brief TEMPORARY 600 SCHEMA n TAG", "OK");
    assert!(
        succeeds("import LONE CLUSTER --replace --allow-crossslot")
            .contains("index brief is left out")
    );
    expect_all(&mut sharded);
    sharded.expect("FT._LIST; FT.SEARCH j * LIMIT 0 0", "[i]; [24]");
}
