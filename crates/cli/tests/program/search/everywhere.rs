//! Rights, cursors, tags, the default dialect and FT.ALTER, each on one server and on both ports of a cluster.

use std::collections::BTreeSet;

use larder_testing::{Client, free_port, until};

use crate::harness::larder;

const KEYS: usize = 30;
const USERS: [&str; 4] = [
    "blog ~blog:* +@all",
    "reader %R~* +@all",
    "narrow ~shop:1* ~shop: ~shop:? +@all",
    "split ~blog:* +@all (~shop:* +get)",
];

/// Runs a test with clients of a lone server, and of a cluster. The first client can write all keys. In the cluster, the second is on
/// the usual port of another primary, and the third on a replica.
fn everywhere(test: impl Fn(&mut [Client; 3])) {
    let run = |first: u16, nodes: [u16; 3]| {
        for port in nodes {
            Client::to(port).pipeline(USERS.map(|user| format!("ACL SETUSER {user} on nopass")));
        }
        let mut clients = [first, nodes[1], nodes[2]].map(Client::to);
        let writer = &mut clients[0];
        writer.ask("FT.CREATE shop PREFIX 1 shop: SCHEMA g TAG t TEXT");
        writer.pipeline((0..KEYS).map(|n| format!("HSET shop:{n} g g{} t w{n} n {n}", n / 10)));
        test(&mut clients);
    };
    let server = larder().start();
    run(server.port, [server.port; 3]);
    let forwarding = free_port();
    let cluster = larder()
        .cluster(2, 0)
        .replica_of(0)
        .node(0, |node| node.option("forward-port", forwarding))
        .start();
    run(forwarding, [0, 1, 2].map(|at| cluster[at].port));
}

#[test]
#[ignore = "needs several servers"]
fn a_user_changes_only_indexes_whose_prefixes_it_may_write() {
    everywhere(|[first, second, admin]| {
        first.ask("FT.ALIASADD goods shop");
        for client in [first, second] {
            client.pipeline([
                "AUTH blog x",
                "FT.CREATE blog PREFIX 1 blog:de: SCHEMA g TAG",
                "FT.ALIASADD posts blog",
            ]);
            for user in ["reader", "narrow", "split", "blog"] {
                client.ask(["AUTH", user, "x"]);
                for change in [
                    "FT.CREATE all SCHEMA g TAG",
                    "FT._CREATEIFNX both PREFIX 2 blog: shop: SCHEMA g TAG",
                    "FT.ALTER goods SCHEMA ADD n NUMERIC",
                    "FT.ALIASADD more shop",
                    "FT.ALIASUPDATE goods blog",
                    "FT.ALIASUPDATE posts shop",
                    "FT.ALIASDEL goods",
                    "FT.DROPINDEX goods",
                    "FT._DROPINDEXIFX shop",
                    "FT.DROP shop",
                ] {
                    assert!(client.ask_error(change).starts_with("NOPERM"), "{user}: {change}");
                }
            }
            assert_eq!(client.ask("ACL LOG 1")[0]["object"], "shop:*");
            client.ask("FT.DROPINDEX posts DD");
        }
        assert_eq!(admin.ask("FT.SEARCH goods * LIMIT 0 0"), "30");
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_cursor_gives_each_row_once_on_any_node_and_only_to_its_user() {
    const OPEN: &str = "FT.AGGREGATE shop * LOAD 1 @__key WITHCURSOR COUNT 4";
    let read = |id: i64| format!("FT.CURSOR READ shop {id}");
    everywhere(|clients| {
        let [closed, dropped] = [0, 1].map(|at| clients[at].ask(OPEN)[1].integer());
        clients[1].ask("AUTH reader x");
        assert_eq!(clients[1].ask_error(read(closed)), "Cursor not found");
        clients[1].ask(format!("{OPEN} MAXIDLE 1"));
        let revoked = clients[1].ask(OPEN)[1].integer();
        clients[1].ask("ACL SETUSER reader resetkeys");
        assert_eq!(clients[1].ask_error(read(revoked)), "Cursor not found");
        clients[1].ask("AUTH default x");
        clients[2].ask(format!("FT.CURSOR DEL shop {closed}"));
        assert_eq!(clients[0].ask_error(read(closed)), "Cursor not found");
        until("the idle cursor is freed", || clients[1].figure("search_cursors") == 2);

        let (mut reply, mut seen) = (clients[2].ask(OPEN), BTreeSet::new());
        for turn in (0..3).cycle() {
            for row in &reply[0].array()[1..] {
                assert!(seen.insert(row[1].text()));
                clients[0].ask(["DEL", &row[1].text()]);
            }
            match reply[1].integer() {
                0 => break,
                id => reply = clients[turn].ask(read(id)),
            }
        }
        assert_eq!(seen.len(), KEYS);

        clients[0].ask("HELLO 3");
        assert_eq!(clients[0].ask(read(dropped) + " COUNT 2")[0]["results"].array().len(), 2);
        clients[0].ask("FT.DROPINDEX shop");
        assert_eq!(clients[0].ask_error(read(dropped)), "Cursor not found");
        assert_eq!(clients[1].figure("search_used_memory_cursors"), 0);
    });
}

#[test]
#[ignore = "needs several servers"]
fn tags_and_dialects_are_those_of_the_client_and_its_node() {
    const QUERY: &str = "FT.SEARCH shop '@g:{g0} w1|w2*' LIMIT 0 0";
    everywhere(|clients| {
        for client in clients {
            assert_eq!(client.ask(QUERY), "2");
            // The forwarding port refuses to change one node.
            let mut node = Client::to(client.ask("CONFIG GET port").texts()[1].parse().unwrap());
            node.ask("CONFIG SET search-default-dialect 2");
            assert_eq!(client.ask(QUERY), "12");
            assert_eq!(client.ask(format!("{QUERY} DIALECT 1")), "2");
            assert_eq!(client.ask("FT.TAGVALS shop g"), ["g0", "g1", "g2"]);
            node.ask("CONFIG SET search-default-dialect 1");
            client.ask("AUTH narrow x");
            assert_eq!(client.ask("FT.TAGVALS shop g"), ["g0", "g1"]);
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn fields_that_are_added_in_a_row_cover_all_keys() {
    everywhere(|[client, ..]| {
        let replies = client.pipeline([
            "FT.ALTER shop SCHEMA ADD n NUMERIC",
            "FT.ALTER shop SCHEMA ADD p GEO",
            "FT.SEARCH shop '@n:[5 +inf]' LIMIT 0 0",
        ]);
        assert_eq!(replies[2], "25");
    });
}

#[test]
fn a_query_on_old_fields_and_a_new_ttl_index_no_key_again() {
    let server = larder().start();
    let client = &mut server.connect();
    client.pipeline([
        "FT.CREATE i SCHEMA n NUMERIC",
        "HSET bad n text",
        "EXPIRE bad 100",
        "PERSIST bad",
    ]);
    assert_eq!(client.ask("FT.INFO i")["hash_indexing_failures"], 1);
    client.pipeline((0..2000).map(|n| format!("HSET k{n} n {n}")));
    // The background scan races with the query. A query that waited for the scan would lose every time.
    let overtakes = |attempt| {
        let alter = format!("FT.ALTER i SCHEMA ADD f{attempt} TAG");
        let replies = client.pipeline([&alter, "FT.SEARCH i '@n:[7 7]' NOCONTENT", "FT.INFO i"]);
        assert_eq!(replies[1], "1 k7");
        replies[2]["indexing"] == 1
    };
    assert!((0..100).any(overtakes));
}
