//! The replies of Valkey's modules and of Redis's, and who gets which: on one server, and from a replica's forwarding port.

use larder_testing::{Client, free_port};

use crate::harness::larder;

const CREATE: &str = "FT.CREATE i PREFIX 1 d: NOSTOPWORDS WITHOFFSETS MINSTEMSIZE 4 SCHEMA g TAG t TEXT NOSUFFIXTRIE \
                      v VECTOR FLAT 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2";
const NEAREST: &str = "FT.SEARCH i '*=>[KNN 1 @v $q]' PARAMS 2 q 0001 RETURN 1 g";
/// Dialect 1 negates both clauses, and finds both keys.
const NEGATED: &str = "FT.SEARCH i '-@g:{a} @g:{b}' NOCONTENT";
const MISSING: &str = "Index with name 'none' not found in database 0";

fn connect(port: u16, library: &str) -> Client {
    let mut client = Client::to(port);
    client.pipeline(["HELLO 3".to_owned(), format!("CLIENT SETINFO LIB-NAME {library}")]);
    client
}

fn fill(client: &mut Client) {
    client.pipeline([
        CREATE,
        "HSET d:1 g a t the v 0000",
        "HSET d:2 g b v 9999",
        "JSON.SET j $ [1]",
    ]);
}

/// The reply as it is sent, with spaces for its line ends.
fn raw(client: &mut Client, line: &str) -> String {
    let mut frame = Vec::new();
    client.send(line);
    client.try_read_frame(&mut frame).unwrap();
    String::from_utf8(frame).unwrap().trim_end().replace("\r\n", " ")
}

#[track_caller]
fn expect_valkey(client: &mut Client) {
    assert_eq!(raw(client, NEAREST), "*3 :1 $3 d:1 *2 $1 g $1 a");
    let renamed = NEAREST.replace("1 g", "3 __v_score AS d");
    assert_eq!(raw(client, &renamed), "*3 :1 $3 d:1 *4 $9 __v_score $1 1 $1 d $1 1");
    assert_eq!(raw(client, "FT.AGGREGATE i the LOAD 1 g ALLSHARDS"), "*2 :1 *2 $1 g $1 a");
    assert_eq!(raw(client, NEGATED), "*2 :1 $3 d:2");
    assert!(raw(client, &format!("{NEGATED} DIALECT 1")).starts_with("*3 :2"));
    assert_eq!(raw(client, "FT._LIST"), "*1 +i");
    assert_eq!(raw(client, "JSON.TYPE j $"), "*1 $5 array");
    let info = raw(client, "FT.INFO i");
    assert!(info.starts_with('*') && info.contains("+index *8 +dimensions :4"), "{info}");
    assert!(info.contains("+num_docs :2"), "{info}");
    for line in ["FT.INFO none", "FT.SEARCH none *", "FT.DROPINDEX none", "FT.ALIASADD a none"] {
        assert_eq!(client.ask_error(line), MISSING);
    }
    let replies = client.pipeline(["MULTI", "JSON.NUMINCRBY j $[0] 0", "EXEC"]);
    assert_eq!(replies[2][0], "[1]");
    let script = "EVAL \"redis.setresp(3) return redis.call('JSON.TYPE', KEYS[1], '$')\" 1 j";
    assert_eq!(raw(client, script), "*1 *1 $5 array");
    assert!(client.ask("INFO server").contains("valkey_version:9."));
}

#[track_caller]
fn expect_redis(client: &mut Client) {
    assert!(raw(client, NEAREST).contains("+extra_attributes %1 $1 g $1 a"));
    assert!(raw(client, NEGATED).contains("+total_results :2"));
    assert_eq!(raw(client, "FT._LIST"), "~1 +i");
    assert_eq!(raw(client, "JSON.TYPE j $"), "*1 *1 $5 array");
    assert!(!client.ask("INFO server").contains("valkey_version"));
}

/// `node` changes the option of the node that has `port`.
fn library_and_option_choose(port: u16, node: &mut Client) {
    let [mut glide, mut valkey, mut redis] =
        ["GlidePy", "valkey-py", "redis-py"].map(|library| connect(port, library));
    fill(&mut redis);
    expect_valkey(&mut glide);
    expect_redis(&mut valkey);
    expect_redis(&mut redis);
    assert_eq!(redis.ask_error("FT.INFO none"), "Unknown index name");
    assert_eq!(valkey.ask_error("FT.INFO none"), format!("Unknown index name. {MISSING}"));
    assert_eq!(valkey.ask_error("FT.DROPINDEX none"), format!("Unknown Index name. {MISSING}"));
    assert!(connect(port, "SE.Redis").ask("INFO server").contains("valkey_version"));

    // A link that watches keys must follow the change too.
    redis.ask("WATCH j");
    node.ask("CONFIG SET module-dialect valkey");
    expect_valkey(&mut redis);
    node.ask("CONFIG SET module-dialect redis");
    expect_redis(&mut glide);
    node.ask("CONFIG SET module-dialect auto");
}

#[test]
fn the_library_or_the_option_chooses_the_dialect() {
    let server = larder().start();
    library_and_option_choose(server.port, &mut Client::to(server.port));
    let mut glide = connect(server.port, "GlideJS");
    let script = "EVAL \"return redis.pcall('FT.INFO', 'none').err\" 0";
    assert_eq!(glide.ask(script), "Unknown index name");
    assert_eq!(glide.ask("MODULE LIST")[0]["name"], "json");
}

#[test]
#[ignore = "needs several servers"]
fn the_entry_node_chooses_the_dialect_of_its_links() {
    let port = free_port();
    let cluster = larder()
        .option("module-dialect", "valkey")
        .cluster(2, 0)
        .replica_of(0)
        .node(2, |node| node.option("forward-port", port).option("module-dialect", "auto"))
        .start();
    library_and_option_choose(port, &mut Client::to(cluster[2].port));

    (0..3).for_each(|at| drop(cluster[at].ask("ACL SETUSER plain on nopass ~* +@json +@search")));
    let mut limited = connect(port, "GlidePy");
    limited.ask("AUTH plain x");
    assert_eq!(raw(&mut limited, "JSON.TYPE j $"), "*1 $5 array");

    let documents = |at: usize| cluster[at].ask("FT.INFO i LOCAL")["num_docs"].text();
    let own_keys = |at: usize| cluster[at].ask("KEYS d:*").texts().len().to_string();
    assert_eq!([0, 1].map(documents), [0, 1].map(own_keys));
    assert_eq!(cluster[0].ask("FT.INFO i PRIMARY")["num_docs"], "2");
    assert_eq!(cluster[0].ask("FT.INFO i CLUSTER CONSISTENT")["state"], "ready");
}

#[test]
fn dialect_2_reads_only_queries_that_dialect_1_refuses() {
    let server = larder().start();
    let mut client = Client::to(server.port);
    fill(&mut client);
    // In dialect 1 the minus covers both clauses.
    assert_eq!(client.ask("FT.SEARCH i '-@g:{a} @g:{b}' LIMIT 0 0"), "2");
    assert_eq!(client.ask("FT.SEARCH i '-@g:{a} @g:{b}' LIMIT 0 0 DIALECT 2"), "1");
    server.ask("FT.CREATE words SCHEMA t TEXT");
    let stop_word = r#"FT.SEARCH words '"the end"'"#;
    assert!(client.ask_error(stop_word).contains("Syntax error"));
    assert_eq!(connect(server.port, "GlidePy").ask(stop_word), "0");
    assert_eq!(client.ask(NEAREST), "1 d:1 g a");
    assert!(client.ask_error(format!("{NEAREST} DIALECT 1")).contains("need DIALECT 2"));
    assert!(client.ask_error(NEAREST.replace("0001", "1")).contains("vector similarity query"));
}

#[test]
fn options_that_larder_cannot_honour_are_refused_by_name() {
    let server = larder().start();
    fill(&mut Client::to(server.port));
    for (line, options) in [
        ("FT.CREATE j # SCHEMA t TEXT", "SKIPINITIALSCAN,NOOFFSETS,MINSTEMSIZE 3,PUNCTUATION ."),
        ("FT.SEARCH i * #", "SOMESHARDS,INCONSISTENT,SLOP 1,INORDER"),
        ("FT.INFO i #", "SOMESHARDS,INCONSISTENT,PRIMARY,CLUSTER"),
    ] {
        for option in options.split(',') {
            let error = server.ask_error(line.replace('#', option));
            let name = option.split(' ').next().unwrap();
            assert!(error.starts_with("ERR ") && error.contains(name), "{option}: {error}");
        }
    }
}

#[test]
fn ft_info_has_the_positions_that_node_redis_4_reads_and_invents_no_figure() {
    let server = larder().start();
    fill(&mut Client::to(server.port));
    let info = server.ask("FT.INFO i");
    for (at, name) in [(8, "num_docs"), (14, "num_records"), (42, "percent_indexed")] {
        assert_eq!(info[at], name);
    }
    assert_eq!(info[48], "stopwords_list");
    let text = raw(&mut Client::to(server.port), "FT.INFO i");
    for unknown in ["+max_doc_id $-1", "+key_table_size_mb $3 nan", "+gc_stats *0 +cursor_stats *0"]
    {
        assert!(text.contains(unknown), "{unknown}: {text}");
    }
    assert!(!raw(&mut connect(server.port, "redis-py"), "FT.INFO i").contains("max_doc_id"));
}
