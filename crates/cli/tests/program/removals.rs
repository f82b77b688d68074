//! A plan removes nothing in passing: it warns in a line of its own, and says how to keep what it would remove.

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
        "config unset @0 key-groups --dry-run",
        0,
        &[&format!("{released}sess:, prefix=sf_s.")],
    );
    nodes.expect("config set @0 key-groups  --dry-run", 0, &[&format!("{released}bull:,")]);
    nodes.expect("key-group remove @0 jobs nothing --yes", 0, &[released, "no group nothing"]);
    assert_eq!(groups(), "web prefix=sess: prefix=sf_s keep");
}

#[test]
fn plans_warn_of_the_protection_users_and_options_that_they_remove() {
    let nodes = one_node();
    nodes[0].ask("RPUSH queue job");
    nodes.expect(
        "config set @0 maxmemory-policy allkeys-lru appendonly no --dry-run",
        0,
        &[
            "Warning: The new maxmemory-policy can evict about 1 keys",
            "Warning: The nodes stop writing",
        ],
    );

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
