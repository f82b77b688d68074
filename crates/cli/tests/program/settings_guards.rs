//! What a change of users or options may not break, which rights Larder's own commands need, and what the log and `status` report.

use std::fs;
use std::process::Command;

use larder_testing::{Client, Folder, Setup, free_port, until};

use crate::harness::PROGRAM;
use crate::settings_recovery::{accepts, operated, run, template};

#[test]
fn a_category_grants_an_own_command_only_with_the_commands_that_it_stands_for() {
    let server = template().config("cluster-secret of-this-test-alone").start();
    for name in ["cluster-secret", "cluster-secre*"] {
        assert_eq!(server.ask(["SETTINGS", "FILEGET", name]), larder_testing::Reply::Nil);
    }
    for (denied, right, request) in [
        ("config", "settings|fileget", "SETTINGS FILEGET hz"),
        ("config", "settings|filepass", "SETTINGS FILEPASS"),
        ("config|set", "settings", "SETTINGS CHANGE OPTION hz 20"),
        ("acl|setuser", "settings|change", "SETTINGS CHANGE USER app 1 +@all"),
        ("acl", "settings|list", "SETTINGS LIST"),
        ("acl", "settings|secret", "SETTINGS SECRET"),
        ("config|get", "settings|dump", "SETTINGS DUMP"),
        ("acl", "settings|restore", "SETTINGS RESTORE payload"),
        ("replicaof", "region|configure", "REGION CONFIGURE text"),
        ("restore", "region|link", "REGION LINK 1"),
        ("cluster|failover", "cluster|keepers", "CLUSTER KEEPERS ON"),
        ("scan", "keystats", "KEYSTATS"),
        ("get", "cache.get", "CACHE.GET key"),
        ("set", "lease.set", "LEASE.SET key entry 1"),
        ("del", "region.invalidate", "REGION.INVALIDATE key"),
    ] {
        let is_allowed = |rules: &str| {
            server.ask(format!("ACL SETUSER app reset on >pw ~* +@all +cluster {rules}"));
            server.ask(format!("ACL DRYRUN app {request}")) == "OK"
        };
        let answers =
            ["-debug", &format!("-{denied}"), &format!("-{denied} +{right}")].map(is_allowed);
        assert_eq!(answers, [true, false, true], "{request}");
    }
    server.ask("ACL SETUSER app -acl");
    let mut app = Client::to(server.port);
    app.ask("AUTH app pw");
    assert!(!app.ask("CONFIG GET *").contains("of-this-test-alone"));
    assert!(app.ask_error("CONFIG SET cluster-secret known").starts_with("NOPERM"));
}

#[test]
#[ignore = "needs several servers"]
fn renaming_a_command_switches_off_those_that_stand_for_it() {
    let hardened = template().config("rename-command CONFIG \"\"\nrename-command SCAN hidden");
    let server = hardened.start();
    for line in ["SETTINGS FILEPASS", "SETTINGS SECRET", "SETTINGS CHANGE OPTION hz 20"] {
        assert!(server.ask_error(line).contains("rename-command SETTINGS SETTINGS"), "{line}");
    }
    assert!(server.ask_error("KEYSTATS").contains("unknown command"));
    assert_eq!(
        hardened.config("rename-command SETTINGS SETTINGS").start().ask("SETTINGS FILEPASS"),
        ["old"]
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_with_an_index_grows_although_config_is_renamed() {
    for secret in ["", "cluster-secret of-this-test-alone"] {
        let hardened = || template().config("rename-command CONFIG \"\"").config(secret);
        let mut nodes = operated(hardened().cluster(1, 0).start().nodes);
        nodes[0].ask("FT.CREATE products SCHEMA colour TAG");
        nodes.nodes.push(hardened().cluster_enabled().start());
        run(&nodes, "add @0 @1 --replica-of @0", 0, &[]);
        until("the new node has the index", || nodes[1].ask_any("FT._LIST") == ["products"]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn plans_do_not_warn_of_refusals_that_they_end() {
    let mut nodes = operated(template().cluster(1, 0).start().nodes);
    nodes[0].ask("CONFIG SET min-replicas-to-write 1");
    nodes.nodes.push(template().cluster_enabled().start());
    for line in ["add @0 @1 --replica-of @0", "failover @1 --dry-run"] {
        let output = run(&nodes, line, 0, &[]);
        assert!(!output.contains("Afterwards: Primary"), "{output}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_plan_warns_if_primaries_will_have_too_few_replicas() {
    let nodes = operated(template().cluster(1, 1).start().nodes);
    for (options, warns) in [
        ("min-replicas-to-write 1", false),
        ("min-replicas-to-write 2", true),
        ("min-slaves-to-write 2", true),
        ("min-replicas-to-write 2 min-replicas-max-lag 0", false),
    ] {
        let output = run(&nodes, &format!("config set @0 {options} --dry-run"), 0, &[]);
        assert_eq!(output.contains("NOREPLICAS"), warns, "{output}");
    }
}

#[test]
fn a_rotation_keeps_a_hashed_password_out_of_the_options() {
    let nodes =
        operated(vec![Setup::new(PROGRAM).config("user default on >old ~* &* +@all").start()]);
    for (old, new, flags) in
        [("old", "second-word", "--no-save --yes"), ("second-word", "third-word", "--yes")]
    {
        nodes.expect(&format!("rotate-password @0 -a {old} --new-pass {new} {flags}"), 0, &[]);
        let mut client = Client::to(nodes[0].port);
        client.ask(["AUTH", new]);
        assert!(!client.ask("CONFIG GET *").contains(new), "{flags}");
    }
    nodes.expect(
        "rotate-password @0 -a third-word --new-pass fourth --no-save --yes",
        1,
        &["Leave out --no-save"],
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_password_in_the_arguments_is_rotated_also_past_a_failing_disk() {
    let setup = template().args(&["--requirepass", "old", "--masterauth", "old"]);
    let mut nodes = operated(setup.cluster(3, 0).start().nodes);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    // A folder in the file's place stops root too, which permissions would not.
    let file = nodes[0].path("settings.larder");
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    run(
        &nodes,
        "rotate-password @0 --for-user default --new-pass new",
        0,
        &["cannot be stored there"],
    );
    assert!(nodes.iter().all(|node| accepts(node, "new") && !accepts(node, "old")));
    fs::remove_dir(&file).unwrap();
    until("the node stores them", || nodes[0].figure("settings_stored") == 1);
    nodes.nodes[0].kill().unwrap();
    nodes.nodes[0].start_again().unwrap();
    assert_eq!(nodes[0].ask("CONFIG GET masterauth"), ["masterauth", "new"]);
}

#[test]
fn a_tls_port_protects_the_login_for_forwarding_too() {
    let folder = Folder::new("settings-forwarding-tls");
    let files = folder.path("tls");
    let made = Command::new(PROGRAM).arg("tls-init").arg(&files).output().unwrap();
    assert!(made.status.success());
    for option in ["forward-tls-port", "reader-tls-port", "memcached-tls-port"] {
        let setup = template()
            .option(option, free_port())
            .option("tls-cert-file", files.join("server.crt").display())
            .option("tls-key-file", files.join("server.key").display())
            .option("tls-auth-clients", "no");
        let nodes = operated(setup.cluster(1, 0).start().nodes);
        run(&nodes, "user set @0 default -acl", 1, &["+client|forwarding"]);
    }
}

#[test]
fn changes_that_would_end_forwarding_or_shut_everybody_out_are_refused() {
    let nodes =
        operated(template().option("forward-port", free_port()).cluster(1, 0).start().nodes);
    run(&nodes, "user set @0 default -flushall", 0, &[]);
    let mut link = Client::to(nodes[0].port);
    link.pipeline(["AUTH old", "CLIENT FORWARDING leaver"]);
    run(&nodes, "user set @0 default -acl", 1, &["+client|forwarding"]);
    run(&nodes, "user set @0 default -acl +client|forwarding", 0, &[]);
    run(&nodes, "config set @0 maxmemory-clients 10", 1, &["Add its unit"]);
    assert!(
        nodes[0]
            .ask_error("SETTINGS CHANGE OPTION client-output-buffer-limit 'normal 10 0 0'")
            .contains("64kb")
    );
    nodes[0].ask("CONFIG SET maxmemory-clients 10");
    assert_eq!(nodes[0].ask("CONFIG SET maxmemory-clients 0"), "OK");
}

#[test]
#[ignore = "needs several servers"]
fn plans_warn_of_sentinels_and_region_links() {
    let nodes = operated(vec![template().start(), template().start()]);
    let create = nodes.fill_in("geo create --shared s: eu=@0 us=@1 --yes -a old");
    assert!(Command::new(PROGRAM).args(create.split(' ')).output().unwrap().status.success());
    let mut sentinel = Client::to(nodes[0].port);
    sentinel.pipeline([
        "AUTH old",
        "CLIENT SETNAME sentinel-0123abcd-pubsub",
        "SUBSCRIBE __sentinel__:hello",
    ]);
    let warnings =
        ["Sentinels log in as user default", "Links to other regions", "Links from other regions"];
    run(&nodes, "rotate-password @0 --for-user default --new-pass new --dry-run", 0, &warnings);
    assert!(!run(&nodes, "user delete @0 leaver --dry-run", 0, &[]).contains("Warning"));
}

#[test]
#[ignore = "needs several servers"]
fn a_node_that_was_removed_from_a_region_is_not_taken_for_it() {
    let mut nodes = operated(template().cluster(2, 0).start().nodes);
    nodes.nodes.extend([template().start(), template().start()]);
    let geo = |line: &str| {
        let line = nodes.fill_in(&format!("geo {line} --yes -a old"));
        let output = Command::new(PROGRAM).args(line.split(' ')).output().unwrap();
        (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(geo("create --shared s: eu=@0 us=@2"), None);
    run(&nodes, "remove @1 @0", 0, &[]);
    assert!(geo("add-region @2 asia=@3").unwrap().contains("eu=ADDRESS"));
    assert_eq!(geo("add-region @2 eu=@1"), None);
    assert_eq!(geo("add-region @2 asia=@3"), None);
}

#[test]
fn a_certificate_and_its_key_change_together() {
    let folder = Folder::new("settings-certificates");
    let [first, second] = ["first", "second"].map(|name| {
        let dir = folder.path(name).display().to_string();
        assert!(Command::new(PROGRAM).args(["tls-init", &dir]).output().unwrap().status.success());
        format!("tls-cert-file {dir}/server.crt tls-key-file {dir}/server.key")
    });
    let nodes = operated(vec![template().start()]);
    nodes[0].ask(format!("CONFIG SET {first} tls-auth-clients no tls-port {}", free_port()));
    run(&nodes, &format!("config set @0 {second}"), 0, &[]);
    assert!(nodes[0].ask("CONFIG GET tls-key-file").contains("second"));
    assert_eq!(nodes[0].figure("settings_conflicts"), 0);
}

#[test]
fn only_unset_brings_a_deleted_user_back() {
    let mut nodes = operated(vec![template().start()]);
    let backup = nodes.folder.path("backup").display().to_string();
    run(&nodes, &format!("backup @0 {backup}"), 0, &[]);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    run(&nodes, "user set @0 shop on >basket max-rate=5", 0, &[]);
    run(&nodes, &format!("restore @0 {backup} --users"), 0, &["leaver was deleted"]);
    assert!(!accepts(&nodes[0], "leaver word"));
    run(&nodes, "user unset @0 leaver shop", 0, &[]);
    for _ in 0..2 {
        assert!(accepts(&nodes[0], "leaver word") && !accepts(&nodes[0], "shop basket"));
        assert_eq!(nodes[0].ask("CONFIG GET user-limits"), ["user-limits", ""]);
        nodes.nodes[0].kill().unwrap();
        nodes.nodes[0].start_again().unwrap();
    }
}

#[test]
fn a_primary_that_refuses_writes_is_not_healthy() {
    let nodes = operated(vec![template().config("save 3600 1").start()]);
    fs::create_dir(nodes[0].path("dump.rdb")).unwrap();
    for (cause, code, cure) in [
        ("CONFIG SET min-replicas-to-write 1", "NOREPLICAS", "CONFIG SET min-replicas-to-write 0"),
        ("CLIENT PAUSE 600000 WRITE", "PAUSED", "CLIENT UNPAUSE"),
        ("BGSAVE", "MISCONF", "CONFIG SET stop-writes-on-bgsave-error no"),
    ] {
        nodes[0].ask(cause);
        nodes.expect_soon("status @0 -a old", 1, &[&format!("accepts no writes ({code})")]);
        nodes[0].ask(cure);
        nodes.expect_soon("status @0 -a old", 0, &[]);
    }
}

#[test]
fn the_log_says_in_json_who_changed_what_and_shows_no_password() {
    let nodes = operated(template().config("log-format json").cluster(1, 0).start().nodes);
    nodes[0].ask(["ACL", "SETUSER", "a\"b", "on", ">hidden-1"]);
    nodes[0]
        .connect()
        .pipeline(["CONFIG SET hz 20 region-auth hidden-2", "EVAL \"redis.call('flushall')\" 0"]);
    run(&nodes, "user set @0 shop on >hidden-3", 0, &[]);
    assert!(!accepts(&nodes[0], "shop hidden-4") && !accepts(&nodes[0], "hidden-5 shop"));
    let log = nodes[0].log();
    let message = |line| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["message"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let messages: Vec<String> = log.lines().map(message).collect();
    for (user, action) in [
        ("user 'admin'", "sent CLUSTER ADDSLOTS"),
        ("user 'admin'", r#"sent ACL SETUSER a\"b on >(redacted)"#),
        ("user 'admin'", "sent CONFIG SET hz 20 region-auth (redacted)"),
        ("user 'admin'", "sent FLUSHALL"),
        ("user 'admin'", "set user 'shop' to on >(redacted)"),
        ("user 'shop'", "failed to log in"),
        ("an unknown user", "failed to log in"),
    ] {
        let start = format!("Audit: {user} at 127.0.0.1:");
        assert!(
            messages.iter().any(|it| it.starts_with(&start) && it.contains(action)),
            "{action}"
        );
    }
    assert!(!log.contains("hidden-"));
}

#[test]
fn the_plan_warns_of_a_user_that_loses_what_tools_need() {
    let nodes = operated(vec![template().start()]);
    for way in ["--dry-run", "--dry-run --no-save"] {
        run(&nodes, &format!("user set @0 default -info {way}"), 0, &["'default' loses INFO."]);
        assert!(
            !run(&nodes, &format!("user set @0 default -keys {way}"), 0, &[]).contains("loses")
        );
    }
}
