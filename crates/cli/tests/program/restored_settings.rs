//! What a restore does to users and options: the cache gets its own back, and the target keeps what belongs to its set-up.

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder};

const OPERATOR: &str = "--user larder -a same --yes";

/// The logins of a profile, with passwords that end in `suffix`.
fn profile(suffix: &str) -> String {
    format!(
        "cluster-enabled no\nworkers 1\nmaxmemory-policy volatile-lru\nuser larder on >same ~* &* +@all\n\
         user default on >app-{suffix} ~* &* +@all\nuser monitor on >monitor-{suffix} +info"
    )
}

/// A source and a target with these lines of configuration, and the place of a backup.
fn pair(source: &str, target: &str) -> (Operated, String) {
    let mut it = Operated::start("", "");
    it.add(PROGRAM, source);
    it.add(PROGRAM, target);
    let place = it.folder.path("backup").display().to_string();
    (it, place)
}

#[test]
fn one_restore_gives_the_cache_back_and_the_target_keeps_its_logins_and_its_memory() {
    let old = "maxmemory 1gb\nkey-groups web prefix=sess: keep\nnotify-keyspace-events Ex\nslowlog-max-len 9\n\
               user team on >word ~* +@all\nuser-limits team max-connections=7";
    let new = "maxmemory 12mb\nkey-groups jobs prefix=bull: keep";
    let (it, place) =
        pair(&format!("{}\n{old}", profile("old")), &format!("{}\n{new}", profile("new")));
    let connect = |node: usize, login: &str| {
        let mut client = larder_testing::Client::to(it[node].port);
        (client.ask_any(format!("AUTH {login}")) == "OK").then_some(client)
    };
    // The sessions are restored among more pages than fit.
    let script = "for i = 1, 1500 do redis.call('SET', (i % 15 == 0 and 'sess:' or 'page:') .. i, string.rep('x', 10000), 'EX', 9999) end";
    connect(0, "team word").unwrap().ask(["EVAL", script, "0"]);
    it.expect(&format!("backup @0 {place} {OPERATOR}"), 0, &[]);

    let phrases = ["users: default, monitor.", "--logins", "slowlog-max-len '9'", "has evicted"];
    it.expect(&format!("restore @1 {place} --replace {OPERATOR}"), 0, &phrases);
    let mut team = connect(1, "team word").unwrap();
    assert_eq!(team.ask(["EVAL", "return #redis.call('KEYS', 'sess:*')", "0"]), 100);
    let mut option = |name: &str| team.ask(["CONFIG", "GET", name]).text().replacen(name, "", 1);
    assert_eq!(option("key-groups"), " jobs prefix=bull: keep web prefix=sess: keep");
    assert_eq!([option("notify-keyspace-events"), option("slowlog-max-len")], [" xE", " 128"]);
    assert_eq!(option("user-limits"), " team max-connections=7");

    let logins =
        ["default app-new", "monitor monitor-new", "default app-old", "monitor monitor-old"];
    let accepted = || logins.map(|login| connect(1, login).is_some());
    it.expect(&format!("restore @1 {place} --no-data --users --options {OPERATOR}"), 0, &[]);
    assert_eq!([option("maxmemory"), option("slowlog-max-len")], [" 12582912", " 9"]);
    assert_eq!(accepted(), [true, true, false, false]);
    it.expect(&format!("restore @1 {place} --no-data --logins {OPERATOR}"), 0, &[]);
    assert_eq!(accepted(), [true; 4]);
    it.expect(
        &format!("rotate-password @1 --for-user default --new-pass app-new {OPERATOR}"),
        0,
        &[],
    );
    assert_eq!(accepted(), [true, true, false, true]);
}

#[test]
fn a_setting_that_the_target_refuses_is_named_and_stops_only_a_flag_that_asks_for_it() {
    let source = "cluster-enabled no\ntimeout 900\nuser team on >word +get";
    let (it, place) = pair(source, "cluster-enabled no\nuser loader on >word ~* +@all -settings");
    it[0].ask("SET key 1");
    it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
    let restore = format!("restore @1 {place} --user loader -a word --yes");
    it.expect(&format!("{restore} --options"), 1, &["NOPERM", "Nothing was changed"]);
    it.expect(&restore, 0, &["left out, because the target refuses them: timeout, user team"]);
    assert_eq!(it[1].ask("GET key"), "1");
}

#[test]
fn a_declaration_restores_options_unless_it_has_its_own_and_names_what_it_leaves_out() {
    let source = "cluster-enabled no\nkey-groups web prefix=sess: keep\nuser team on >word +get";
    for (options, phrase, groups) in [
        ("", "set key-groups", "web prefix=sess: keep"),
        (r#", "options": {}"#, "declared options count: key-groups", ""),
    ] {
        let (it, place) = pair(source, "");
        it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
        let text = format!(
            r#"{{"nodes": ["@1"], "shards": 1, "replicas": 0, "restoreFrom": "{place}", "users": {{"a": {{"rules": "off"}}}}{options}}}"#
        );
        it.folder.file("cluster.json", &it.fill_in(&text));
        let line = format!("apply --file {} --yes", it.folder.path("cluster.json").display());
        it.expect(&line, 0, &[phrase, "declared users count: team."]);
        assert_eq!(it[1].ask("CONFIG GET key-groups"), ["key-groups", groups]);
    }
}

#[test]
fn what_was_chosen_for_the_target_outlasts_a_restore() {
    let source = "cluster-enabled no\nmaxmemory-policy volatile-lru\ntimeout 900\nkey-groups cache db=2 evict";
    let mut it = Operated::start("", "");
    it.add(PROGRAM, source);
    it.nodes.push(larder().option("maxmemory-policy", "allkeys-lru").start());
    let place = it.folder.path("backup").display().to_string();
    it.expect(&format!("backup @0 {place} --yes"), 0, &[]);
    it.expect("config set @1 timeout 0 --yes", 0, &[]);
    it.expect("key-group add @1 counters db=2 keep --yes", 0, &[]);

    let phrases =
        ["command line sets", "--options: timeout '900'", "'cache db=2 evict' is left out"];
    it.expect(&format!("restore @1 {place} --replace --yes"), 0, &phrases);
    let option = |name: &str| it[1].ask(["CONFIG", "GET", name]).text().replacen(name, "", 1);
    let options = ["maxmemory-policy", "timeout", "key-groups"].map(option);
    assert_eq!(options, [" allkeys-lru", " 0", " counters db=2 keep"]);
    assert_eq!(it[1].figure("settings_conflicts"), 0);
}
