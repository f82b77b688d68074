//! A plan removes nothing in passing: it refuses to end a protection without consent, and says how to keep whatever it would remove.

use crate::harness::operated::Operated;

const FILES: &str = "maxmemory 64mb\nmaxmemory-policy volatile-lru\nappendonly yes\nkey-groups jobs prefix=bull: keep";

fn one_node() -> Operated {
    let nodes = Operated::start("a", FILES);
    nodes.expect("apply @0 --shards 1 --replicas 0 --allow-risk --yes", 0, &[]);
    nodes
}

#[test]
fn key_groups_come_and_go_by_name() {
    let nodes = one_node();
    let groups = || nodes[0].ask("CONFIG GET key-groups")[1].text();
    for prefix in ["sess:", "sf_s"] {
        let said =
            nodes.expect(&format!("key-group add @0 web prefix={prefix} keep --yes"), 0, &[]);
        assert!(!said.contains("Warning"), "{said}");
    }
    assert_eq!(groups(), "jobs prefix=bull: keep web prefix=sess: prefix=sf_s keep");
    nodes.expect("key-group add @0 web prefix=sess: keep --yes", 0, &["Nothing to do"]);
    nodes.expect("key-group add @0 web prefix=other --yes", 1, &["may only add prefixes"]);
    nodes.expect("key-group add @0 a prefix=a b prefix=b --yes", 1, &["'b' is not a rule"]);

    let released = "Warning: These keys are no longer kept, and can be evicted: prefix=";
    nodes.expect(
        "config unset @0 key-groups --dry-run --allow-eviction",
        0,
        &[&format!("{released}sess:, prefix=sf_s.")],
    );
    nodes.expect(
        "config set @0 key-groups  --dry-run --allow-eviction",
        0,
        &[&format!("{released}bull:,")],
    );
    nodes.expect(
        "key-group remove @0 jobs nothing --yes --allow-eviction",
        0,
        &[released, "no group nothing"],
    );
    assert_eq!(groups(), "web prefix=sess: prefix=sf_s keep");
}

#[test]
fn plans_warn_of_the_users_and_options_that_they_remove() {
    let nodes = one_node();
    nodes.expect("user set @0 shop on >word ~* +get --yes", 0, &[]);
    nodes.expect("config set @0 timeout 900 --yes", 0, &[]);
    nodes.expect(
        "user unset @0 shop --dry-run",
        0,
        &["Warning: The nodes' files do not declare the user shop"],
    );
    let declaration = r#"{"nodes": ["@0"], "shards": 1, "replicas": 0, "allowRisk": true, "users": {}, "options": {}}"#;
    nodes.folder.file("cluster.json", &nodes.fill_in(declaration));
    nodes.expect(
        &format!("apply --file {} --dry-run", nodes.folder.path("cluster.json").display()),
        0,
        &[
            "Warning: The user shop is not declared",
            "Warning: The option timeout is not declared",
            "To keep '900'",
        ],
    );
}

/// The command that applies a declaration of the one node with these further fields.
fn declare(nodes: &Operated, fields: &str) -> String {
    let text = format!(r#"{{"nodes": ["@0"], "shards": 1, "replicas": 0, {fields}}}"#);
    format!("apply --file {}", nodes.folder.file("cluster.json", &nodes.fill_in(&text)))
}

#[test]
fn a_protection_ends_only_with_the_consent_that_names_the_harm() {
    const CONSENTS: [&str; 3] = ["--allow-eviction", "--accept-loss", "--allow-open-access"];
    let [eviction, loss, access] = CONSENTS;
    let nodes = Operated::start("a", &format!("{FILES}\nuser guest on nopass +ping"));
    nodes.expect("apply @0 --shards 1 --replicas 0 --yes", 0, &[]);
    nodes[0].ask("RPUSH queue job");
    nodes[0].ask("SET setting 1");
    nodes.expect("user set @0 guest >word --yes", 0, &[]);
    nodes.expect("config set @0 appendfsync always acl-filter-listings yes --yes", 0, &[]);
    let state = || (nodes[0].ask("CONFIG GET *").texts(), nodes[0].ask("ACL LIST").texts());
    let before = state();
    let needs = |line: &str, consent: &str, phrase: &str| {
        let others: Vec<&str> = CONSENTS.into_iter().filter(|it| *it != consent).collect();
        let refused = format!("{line} --yes {}", others.join(" "));
        nodes.expect(&refused, 1, &[phrase, &format!("add {consent}."), "Nothing was changed"]);
        nodes.expect(&format!("{line} --dry-run {consent}"), 0, &[phrase]);
    };
    for (line, consent, phrase) in [
        ("key-group remove @0 jobs", eviction, "no longer kept"),
        ("key-group add @0 logs prefix=bull:log", eviction, "no longer kept"),
        ("key-group add @0 all db=0 evict", eviction, "such as 'setting'"),
        ("config set @0 maxmemory-policy allkeys-lru", eviction, "can evict about 2 keys"),
        ("config set @0 appendonly no", loss, "stop writing their AOF"),
        ("config unset @0 appendfsync", loss, "leave appendfsync at always"),
        ("config set @0 protected-mode no", access, "leave protected-mode at yes"),
        ("config set @0 cluster-require-secret no", access, "through the cluster bus"),
        ("config unset @0 acl-filter-listings", access, "leave acl-filter-listings at yes"),
        ("user set @0 guest nopass", access, "guest can then log in without a password"),
        ("user unset @0 guest", access, "guest can then log in without a password"),
    ] {
        needs(line, consent, phrase);
    }
    let options = |more: &str| {
        let stored = r#""appendfsync": "always", "acl-filter-listings": "yes""#;
        declare(&nodes, &format!(r#""options": {{{stored}, {more}}}"#))
    };
    needs(&options(r#""key-groups": "jobs prefix=rq: keep""#), eviction, "prefix=bull:");
    needs(&declare(&nodes, r#""options": {"acl-filter-listings": "yes"}"#), loss, "power cut");
    needs(&declare(&nodes, r#""users": {"guest": {"rules": "on nopass"}}"#), access, "guest");
    assert_eq!(state(), before);

    let wider = options(r#""key-groups": "jobs prefix=bull: prefix=rq: keep""#);
    nodes.expect(&format!("{wider} --yes"), 0, &["Done"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_declaration_ends_no_loss_mode_only_with_consent() {
    let nodes = Operated::start("abc", "");
    nodes.expect("create @0 @1 @2 --no-loss --yes", 0, &[]);
    let text = r#"{"nodes": ["@0", "@1", "@2"], "shards": 1, "replicas": 2, "noLoss": false}"#;
    let apply =
        format!("apply --yes --file {}", nodes.folder.file("cluster.json", &nodes.fill_in(text)));
    nodes.expect(&apply, 1, &["No-loss mode is switched off", "acceptLoss", "Nothing was changed"]);
    nodes.expect(&format!("{apply} --accept-loss"), 0, &["Switch no-loss mode off"]);
}

#[test]
#[ignore = "needs several servers"]
fn one_declaration_ends_no_loss_mode_and_the_syncs_that_came_with_it() {
    let nodes = Operated::start("abc", "appendonly yes");
    let apply = |is_no_loss: bool, options: &str| {
        let shape = r#""nodes": ["@0", "@1", "@2"], "shards": 1, "replicas": 2"#;
        let text = format!(r#"{{{shape}, "noLoss": {is_no_loss}, "options": {{{options}}}}}"#);
        let file = nodes.folder.file("cluster.json", &nodes.fill_in(&text));
        nodes.expect(&format!("apply --yes --accept-loss --file {file}"), 0, &[]);
        nodes[0].ask("CONFIG GET appendfsync")[1].text()
    };
    for (options, expected) in [("", "everysec"), (r#""appendfsync": "no""#, "no")] {
        assert_eq!(apply(true, ""), "always");
        assert_eq!(apply(false, options), expected);
    }
}
