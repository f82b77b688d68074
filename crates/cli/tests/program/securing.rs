//! Validation of configurations, filtered listings, admission to the bus, and switching TLS on.

use std::fs;

use larder_testing::{Client, ClusterClient, Folder, Server, free_port, until};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, in_log, larder, refusal, run};

const FORM: &str = "apply @0 @1 @2 --shards 1 --replicas 2 --yes";

/// Writes a certificate that is its own CA, and returns the lines that use it.
fn self_signed(folder: &Folder, name: &str, purposes: &[ExtendedKeyUsagePurpose]) -> String {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.extended_key_usages = purposes.to_vec();
    let file = folder.file(name, &(params.self_signed(&key).unwrap().pem() + &key.serialize_pem()));
    format!(
        "tls-cert-file {file}\ntls-key-file {file}\ntls-ca-cert-file {file}\ntls-cluster yes\ntls-replication yes\n"
    )
}

#[test]
fn check_refuses_what_the_start_refuses() {
    let (folder, port, second) = (Folder::new("validation"), free_port(), free_port());
    let tls = format!("tls-port {second}\n{}", self_signed(&folder, "good", &[]));
    for (lines, phrase) in [
        (format!("http-port {port}"), "twice"),
        (format!("cluster-port {port}"), "twice"),
        (format!("reader-tls-port {second}"), "needs tls-cert-file"),
        ("tls-cluster yes".to_owned(), "needs tls-port"),
        ("port 65000".to_owned(), "too high"),
        ("dir /absent/folder".to_owned(), "chdir"),
        ("logfile absent/log".to_owned(), "absent/log"),
        ("aclfile absent.acl".to_owned(), "absent.acl"),
        (
            tls.clone() + &self_signed(&folder, "other", &[ExtendedKeyUsagePurpose::ServerAuth]),
            "another purpose",
        ),
        (tls.clone() + "tls-key-file other", "another key"),
        (tls.clone() + "tls-ca-cert-file other", "would refuse"),
    ] {
        let file = folder.file(
            "a.conf",
            &format!("port {port}\ncluster-enabled yes\ndir ${{CONFIG_DIR}}\n{lines}\n"),
        );
        for command in ["check", "server"] {
            let said = refusal(&[command, &file]);
            assert!(said.contains(phrase), "{command} with {lines}: {said}");
        }
    }
    assert!(
        run(&["check", "--elsewhere", &folder.file("a.conf", "dir /absent/folder")])
            .status
            .success()
    );

    let server = larder().cluster_enabled().config(&tls).start();
    self_signed(&folder, "good", &[ExtendedKeyUsagePurpose::ServerAuth]);
    until("the reload is refused", || server.log().contains("another purpose"));
    assert!(server.ask_error("SETTINGS UNSAVED").starts_with("CANTSTART"));
}

#[test]
fn a_confined_user_lists_only_its_own_keys_and_channels() {
    let lines = "acl-filter-listings yes\nmasterauth hidden\nuser shop on >word ~{t}own* %W~* &own* +@all -config|set";
    let mut cluster = Operated::start("", "");
    let forward = free_port();
    cluster.add(PROGRAM, &format!("{lines}\nforward-port {forward}"));
    cluster.expect("create @0 --yes", 0, &[]);
    let server = &cluster[0];
    server.ask("MSET {t}own 1 {t}hidden1 1 {t}hidden2 1 {t}hidden3 1");
    let mut listener = server.connect();
    listener.pipeline(["SUBSCRIBE own", "SUBSCRIBE hidden", "SSUBSCRIBE own", "SSUBSCRIBE hidden"]);
    let in_slot = format!("CLUSTER GETKEYSINSLOT {} 1", server.ask("CLUSTER KEYSLOT t").text());
    let everywhere = [
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "EVAL return(redis.call(ARGV[1],ARGV[2])) 0 KEYS *",
        "PUBSUB CHANNELS",
        "PUBSUB SHARDCHANNELS",
    ];
    for (port, further) in
        [(server.port, vec![in_slot.as_str(), "CLUSTERSCAN 0-{t}-0"]), (forward, vec![])]
    {
        let mut shop = Client::to(port);
        shop.ask("AUTH shop word");
        for request in everywhere.into_iter().chain(further) {
            for reply in [shop.ask(request), shop.pipeline(["MULTI", request, "EXEC"]).remove(2)] {
                assert!(reply.contains("own") && !reply.contains("hidden"), "{request}: {reply}");
            }
        }
        assert!(!shop.ask("CONFIG GET *auth").contains("hidden"));
        assert!(shop.ask_error("CLIENT TRACKING ON BCAST").starts_with("NOPERM"));
        shop.ask("CLIENT TRACKING ON BCAST PREFIX {t}own");
    }
    let mut shop = server.connect();
    shop.ask("AUTH shop word");
    assert!(!shop.ask("SETTINGS FILEPASS").contains("hidden"));
    server.ask("CONFIG SET acl-filter-listings no");
    assert!(
        shop.ask("KEYS *").contains("hidden") && shop.ask("SETTINGS FILEPASS").contains("hidden")
    );
    cluster.expect(
        &format!("apply {forward} --shards 1 --replicas 0"),
        1,
        &["forwarding port", "such as @0"],
    );
}

#[test]
fn apply_keeps_a_user_of_the_files_after_its_rotation() {
    let cluster = Operated::start("a", "user monitor on >old +info");
    let text = cluster.fill_in(r#"{"nodes": ["@0"], "shards": 1, "replicas": 0, "users": {}}"#);
    let apply = format!("apply --yes --file {}", cluster.folder.file("cluster.json", &text));
    cluster.expect(&apply, 0, &[]);
    cluster.expect("rotate-password @0 --for-user monitor --new-pass new --yes", 0, &[]);
    cluster.expect(&apply, 0, &["Nothing to do"]);
    cluster[0].ask("AUTH monitor new");
}

#[test]
#[ignore = "needs several servers"]
fn a_stranger_joins_only_by_invitation() {
    let mut cluster = Operated::start("a", "cluster-secret right");
    cluster.add(PROGRAM, "");
    cluster.add(PROGRAM, "cluster-secret right");
    let meet = |from: usize, to: usize| {
        cluster[from].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[to].port))
    };
    let knows = |node: usize, other: usize| {
        cluster[node].ask("CLUSTER NODES").contains(cluster[other].id())
    };
    meet(1, 0);
    meet(2, 0);
    until("both are answered", || in_log(&cluster.folder, "The unknown node") && knows(0, 2));
    assert!(!knows(0, 1) && !knows(1, 0));
    meet(0, 1);
    until("it is a member", || knows(0, 1) && knows(1, 0));
}

#[test]
#[ignore = "needs several servers"]
fn tls_is_switched_on_for_all_nodes_at_once() {
    let mut cluster = Operated::start("abc", "");
    cluster.expect(FORM, 0, &[]);
    let tls = self_signed(&cluster.folder, "node", &[]);
    let append = |node: &Server, lines: &str| {
        let path = node.path("server.conf");
        fs::read_to_string(&path)
            .inspect(|old| fs::write(&path, format!("{old}{lines}\n")).unwrap())
            .unwrap()
    };
    let secure = |node: &Server| {
        append(node, &format!("{tls}tls-port {}\ncluster-port {}", free_port(), node.port + 10_000))
    };
    let primary = cluster.primaries()[0];
    let replica = (primary + 1) % 3;
    cluster.expect("config set @0 tls-cluster yes --yes", 1, &["larder cluster shutdown"]);
    let former = append(&cluster[replica], &format!("{tls}tls-port {}", free_port()));
    cluster.expect("shutdown @0 --yes", 1, &["cluster-port"]);
    secure(&cluster[replica]);
    cluster.expect("restart @0 --yes", 1, &["would split the cluster"]);
    cluster.expect("shutdown @0 --yes", 1, &["Only the files of"]);
    assert!(
        cluster.nodes[replica].restart().is_err()
            && in_log(&cluster.folder, "node by node loses writes")
    );
    fs::write(cluster[replica].path("server.conf"), former).unwrap();
    cluster.nodes[replica].start_again().unwrap();

    cluster.iter().for_each(|node| drop(secure(node)));
    let mut writer = cluster[primary].connect();
    writer.ask("INCR count");
    let writer = std::thread::spawn(move || {
        1 + (0..).take_while(|_| writer.try_ask("INCR count").is_ok()).count()
    });
    cluster.expect("shutdown @0 --yes", 0, &["All nodes have stopped"]);
    let acknowledged = writer.join().unwrap();
    (replica..replica + 3).for_each(|node| cluster.nodes[node % 3].start_again().unwrap());
    cluster.expect_soon("status @0", 0, &["stay unencrypted: port."]);
    assert_eq!(ClusterClient::to(cluster[0].port).ask("GET count"), acknowledged.to_string());
}

#[test]
fn the_logs_show_a_confined_user_only_what_it_may_read() {
    let lines = "acl-filter-listings yes\nslowlog-log-slower-than 0\ncommandlog-request-larger-than 0\n\
                 user shop on >word db=0 ~own* %W~* resetchannels &own* +@all\nuser nobody on >word +@all";
    let server = larder().config(lines).start();
    let log_in = |name: &str| {
        let mut client = server.connect();
        client.ask(format!("AUTH {name} word"));
        client
    };
    let (mut shop, mut watcher, mut writer) = (log_in("shop"), log_in("shop"), server.connect());
    watcher.ask("MONITOR");
    let many = format!("MSET {}hidden hidden", "own1 hidden ".repeat(20));
    for (request, shown) in [
        ("SET own1 value", "SET own1 value"),
        ("SET hidden hidden", "SET (redacted) (redacted)"),
        ("MSET own1 hidden hidden hidden", "MSET own1 (redacted) (redacted) (redacted)"),
        ("EVAL return([[hidden]]) 1 own1 hidden", "EVAL (redacted) (redacted) own1 (redacted)"),
        ("OBJECT ENCODING hidden", "OBJECT ENCODING (redacted)"),
        ("KEYS hidden*", "KEYS (redacted)"),
        ("PUBLISH own1 news", "PUBLISH own1 news"),
        ("PUBLISH hidden hidden", "PUBLISH (redacted) (redacted)"),
        (&many, "MSET own1 (redacted) own1"),
        ("SELECT 1", "SELECT (redacted)"),
        ("SET own1 hidden", "SET (redacted) (redacted)"),
    ] {
        writer.ask(request);
        let line = watcher.read().text().replace('"', "");
        assert!(line.contains(shown) && !line.contains("hidden"), "{request}: {line}");
    }
    for request in ["GET hidden", "PUBLISH hidden x", "GET own1"] {
        assert!(log_in("nobody").ask_error(request).starts_with("NOPERM"));
    }
    for request in ["SLOWLOG GET -1", "COMMANDLOG GET -1 LARGE-REQUEST", "ACL LOG"] {
        let reply = shop.ask(request);
        assert!(reply.contains("(redacted)") && !reply.contains("hidden"), "{request}: {reply}");
        assert!(server.ask(request).contains("hidden"), "{request}");
    }
    let reply = shop.ask("SLOWLOG GET -1");
    assert!(reply.contains("value") && reply.contains("news") && reply.contains("more arguments"));

    // A running MONITOR follows the option and the user's rules.
    for (change, is_shown) in [
        ("CONFIG SET acl-filter-listings no", true),
        ("CONFIG SET acl-filter-listings yes", false),
        ("ACL SETUSER shop ~late", true),
    ] {
        server.ask(change);
        server.ask("STRLEN late");
        let line = std::iter::repeat_with(|| watcher.read()).find(|it| it.contains("STRLEN"));
        assert_eq!(line.unwrap().contains("late"), is_shown, "{change}");
    }
}

#[test]
fn a_running_function_hides_its_arguments_from_a_confined_user() {
    let lines = "acl-filter-listings yes\nbusy-reply-threshold 10\nuser shop on >word ~own* +@all";
    let server = larder().config(lines).start();
    let (mut caller, mut shop) = (server.connect(), server.connect());
    let library = "#!lua name=l\nredis.register_function('spin', function() while true do end end)";
    caller.ask(["FUNCTION", "LOAD", library]);
    shop.ask("AUTH shop word");
    caller.send("FCALL spin 1 hidden hidden");
    until("the function runs", || server.ask("FUNCTION STATS").contains("hidden"));
    let reply = shop.ask("FUNCTION STATS");
    assert!(reply.contains("spin") && !reply.contains("hidden"), "{reply}");
    server.ask("FUNCTION KILL");
}
