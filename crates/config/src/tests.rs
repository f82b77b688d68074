//! Tests of the configuration as a whole; they read no file but the committed reference page.

use super::super::file::RawConfig;
use super::super::rewrite::rewrite;
use super::*;

fn load(text: &str) -> Config {
    RawConfig::from_text("test", text.as_bytes()).unwrap().parse().unwrap()
}

fn refused(text: &str) -> String {
    let raw = RawConfig::from_text("test", text.as_bytes());
    raw.and_then(|raw| raw.parse()).unwrap_err().to_string()
}

#[test]
fn every_default_parses_and_every_supported_option_has_a_field() {
    let mut names = Vec::new();
    for (_, row) in options::all() {
        let words: Vec<&str> = match row.takes_words() {
            true => row.default.split(' ').collect(),
            false => vec![row.default],
        };
        assert!(parse(row.kind, &Value::Bool(false), &words).is_ok(), "{}", row.name);
        names.extend([Some(row.name), row.alias].into_iter().flatten());
        let supported = row.support == Support::Supported;
        assert_eq!(supported, FIELDS.contains(&row.name), "{}", row.name);
    }
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count, "a name twice");
    assert_eq!(Config::default().port, 6379);
}

#[test]
fn lines_become_values() {
    let config = load(
        "# comment\n\nport 7000\nBIND 10.0.0.1 -::1\nmaxmemory 1gb\nmaxmemory-clients 5%\n\
         requirepass \"a b\\x41\"\nunixsocketperm 700\nclient-output-buffer-limit pubsub 1mb 2k 3\n\
         notify-keyspace-events KEA\nrename-command FLUSHALL \"\"\nslave-read-only no\n\
         repl-diskless-sync-delay 3\ndynamic-hz no\n",
    );
    assert_eq!((config.port, config.maxmemory), (7000, 1 << 30));
    assert_eq!(config.bind, ["10.0.0.1", "-::1"]);
    assert_eq!(config.maxmemory_clients, MemoryLimit::Percent(5));
    assert_eq!(config.requirepass.reveal(), "a bA");
    assert!(!format!("{config:?}").contains("a bA"));
    assert_eq!(config.unixsocketperm, 0o700);
    assert_eq!(config.client_output_buffer_limit.pubsub.soft, 2000);
    assert!(config.notify_keyspace_events.has(b'x') && !config.notify_keyspace_events.is_silent());
    assert_eq!(config.renamed_commands, [("flushall".to_owned(), String::new())]);
    assert!(!config.replica_read_only);
    assert_eq!(config.repl_diskless_sync_delay, 3);
    assert_eq!(config.notices().len(), 1);
}

#[test]
fn what_nodes_write_down_of_each_other_is_checked() {
    for (line, reason) in [
        ("cluster-announce-ip '10.0.0.1 x'", "invalid character"),
        ("cluster-announce-ip cache-0.cache-headless.production.svc.cluster.local", "too long"),
        ("cluster-announce-hostname ?.com", "alphanumeric characters, hyphens or dots"),
        ("cluster-announce-client-ipv4 banana", "Invalid IPv4 address"),
        ("cluster-announce-client-ipv6 1.2.3.4", "Invalid IPv6 address"),
        ("cluster-announce-human-nodename 'a b'", "invalid character"),
        ("availability-zone a,b", "invalid character"),
    ] {
        assert!(refused(line).contains(reason), "{line}");
    }
    let hostname = format!("cluster-announce-hostname {}", "x".repeat(256));
    assert!(refused(&hostname).contains("less than 256"));
    let config = load("cluster-announce-ip fe80::1\navailability-zone eu-west_1a\n");
    assert_eq!(config.availability_zone, "eu-west_1a");
}

#[test]
fn bad_lines_name_their_place() {
    let text = refused("port 1\nmaxmemry 1\n");
    assert!(text.contains("Reading the configuration file test, at line 2\n>>> 'maxmemry 1'\n"));
    assert!(text.ends_with("Did you mean 'maxmemory'?"), "{text}");
    assert!(refused("import-mode yes").ends_with("only no is accepted"));
    let last = refused("import-mode yes\nimport-mode yes\nhz 1");
    assert!(last.contains("at line 2"), "{last}");
    assert_eq!(load("import-mode yes\nhz 7\nimport-mode no").hz, 7);
    assert!(refused("port \"1").contains("Unbalanced quotes"));
    assert!(refused("port 1 2").contains("wrong number of arguments"));
}

#[test]
fn an_error_names_all_bad_lines() {
    let lines = |text: &str| -> Vec<usize> {
        let error = RawConfig::from_text("test", text.as_bytes()).and_then(|raw| raw.parse());
        error.unwrap_err().all().map(|it| it.line).collect()
    };
    assert_eq!(lines("nonsense 1\nport 1\nhz many\nimport-mode yes\npreload-file a"), [1, 3, 4, 5]);
    assert_eq!(lines("port \"1\nhz 1\ndir 'a\nnonsense 1"), [1, 3, 4]);
    let text = refused("nonsense 1\nrequirepass a secret");
    assert!(text.contains("'nonsense 1'") && text.contains("'requirepass ****'"), "{text}");
    assert!(refused(&"nonsense\n".repeat(60)).ends_with("either: 10"));
}

#[test]
fn the_lines_that_redis_8_12_ships_load() {
    load(
        "backupdirname \"backupdir\"\nbackup-sealed-ttl 0\noff-cpu-tracking yes\nhash-min-template-entries 0\n\
         hash-max-template-entries 0\nhash-rdb-load-min-template-entries 0\nhash-rdb-load-max-template-entries 0\n\
         hash-rdb-load-template-disassembly-threshold 0\ncluster-enabled yes\ncluster-bus-port-protected-mode no\n\
         repl-compression 0\nrepl-compression-max-latency 100",
    );
    let protected = "cluster-enabled yes\ncluster-bus-port-protected-mode yes\n";
    assert!(refused(protected).contains("needs tls-cluster"));
    load(&format!("{protected}tls-cluster yes"));
}

#[test]
fn options_of_other_servers_load_or_say_what_is_missing() {
    let config = load(
        "array-slice-size 4096\narray-sparse-kmax 10\narray-sparse-kmin 5\nserver-threads 3\n\
         replica-weighting-factor 2\nactive-replica no\nrepl-diskless-load flushdb\n\
         cluster-slot-stats-enabled \"cpu net\"\n",
    );
    assert_eq!((config.workers, config.repl_diskless_load), (3, DisklessLoad::FlushBeforeLoad));
    assert!(config.cluster_slot_stats_enabled && config.notices().is_empty());
    load("forkless-infrastructure-enabled yes\nforkless-policy prefer-forkless\nhotkeys-top-k 0");
    assert!(load("repl-compression no\nrdbcompression no\nrdbcompression lzf").rdbcompression);
    assert_eq!(load("array-slice-size 8192").notices().len(), 1);
    for (line, reason) in [
        ("repl-compression lz4", "only no is accepted"),
        ("hotkeys-top-k 16", "KEYSTATS"),
        ("tls-groups X25519", "cannot be chosen"),
        ("cluster-replica-no-failover if-empty", "write 'no'"),
        ("active-replica yes", "larder geo create"),
        ("multi-master yes", "larder geo create"),
        ("storage-provider test /data", "flash PATH"),
        ("tls-allowlist a.example b.example", "tls-auth-clients-user"),
        ("aof-load-corrupt-tail-max-size 4096", "never dropped"),
        ("slowlog-entry-max-argc 64", "32 arguments"),
        ("loadmodule /opt/redistimeseries.so", "does not support time series"),
        ("loadmodule /opt/json/other.so", "not built in"),
        ("bf-error-rate 1", "between 0 and 1"),
        ("search-workers 4", "option of a module"),
        ("maxmemory-policy allkeys-lrm", "when a key was modified"),
        ("cluster-slot-stats-enabled 'cpu mem'", "memory by slot"),
        ("notify-keyspace-events KEo", "overwritten keys"),
    ] {
        assert!(refused(line).contains(reason), "{line}");
    }
}

#[test]
fn a_refusal_tells_no_secret() {
    for line in ["requirepass geheim zwei", "sentinel auth-pass mymaster geheim"] {
        let text = refused(line);
        assert!(text.contains("****") && !text.contains("geheim"), "{text}");
    }
    let raw = RawConfig::from_text("test", b"\nUser \"bob\" on >geheim").unwrap();
    let text = raw.each_user(|name, _| Err(format!("{name}?"))).unwrap_err().to_string();
    assert!(text.ends_with("at line 2\n>>> 'User ****'\nbob?"), "{text}");
    let arguments = ["--requirepass 'geheim".to_owned()];
    let text = RawConfig::from_arguments(&arguments).unwrap_err().to_string();
    assert!(text.contains("'--requirepass ****'"), "{text}");
}

#[test]
fn lines_of_users_are_handed_on_and_leave_with_a_rewrite() {
    let text = "hz 7\nuser a on >x\nUSER \"b\" (+get ~a)\n";
    let raw = RawConfig::from_text("test", text.as_bytes()).unwrap();
    let mut users = Vec::new();
    raw.each_user(|name, rules| {
        users.push(format!("{name}: {}", rules.join(",")));
        Ok(())
    })
    .unwrap();
    assert_eq!(users, ["a: on,>x", "b: (+get,~a)"]);
    assert_eq!(rewrite(text, &load(text)), "hz 7\n");
    assert!(refused("user").contains("wrong number of arguments"));
}

#[test]
fn the_command_line_wins() {
    let arguments = ["--save", "--port", "1", "--bind", "a", "b", "--port", "2"];
    let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    let config = RawConfig::from_arguments(&arguments).unwrap().parse().unwrap();
    assert_eq!((config.port, config.bind), (2, vec!["a".to_owned(), "b".to_owned()]));
}

#[test]
fn quotes_that_no_shell_took_away_are_quotes() {
    for none in ["\"\"", "''"] {
        let arguments = ["--save", none, "--bind", "\"a\" 'b'"].map(str::to_owned);
        let config = RawConfig::from_arguments(&arguments).unwrap().parse().unwrap();
        assert!(config.save.is_empty(), "{none}");
        assert_eq!(config.bind, ["a", "b"]);
    }
    assert!(refused("save '\"60'").contains("Unbalanced quotes"));
}

#[test]
fn a_set_is_all_or_nothing() {
    let config = Config::default();
    let (new, changed) = config.set(&[(b"maxmemory", b"1kb"), (b"timeout", b"0")]).unwrap();
    assert_eq!((new.maxmemory, changed.len()), (1024, 1));
    let error = config.set(&[(b"maxmemory", b"1kb"), (b"timeout", b"x")]).unwrap_err();
    assert!(error.to_string().contains("argument 'timeout'"));
    assert!(config.set(&[(b"dbfilename", b"a\nport 1")]).is_err());
    // A password may hold anything, and writes no line of its own.
    let (new, _) = config.set(&[(b"requirepass", b"a\nport 1\0")]).unwrap();
    let written = rewrite("", &new);
    assert_eq!(load(&written).requirepass.reveal(), "a\nport 1\0");
    assert!(!written.lines().any(|line| line.starts_with("port")), "{written}");
}

#[test]
fn a_share_of_the_memory_is_shown_in_bytes_and_written_as_a_share() {
    let all = crate::machine::memory().unwrap();
    let config = load("maxmemory 75%\n");
    assert_eq!(u128::from(config.maxmemory), u128::from(all) * 75 / 100);
    assert_eq!(config.get(&[b"maxmemory"])[0].1, config.maxmemory.to_string());
    assert_eq!(rewrite("maxmemory 1gb\n", &config), "maxmemory 75%\n");
    let (config, _) = config.set(&[(b"maxmemory", b"1%")]).unwrap();
    assert_eq!(rewrite("maxmemory 75%\n", &config), "maxmemory 1%\n");
    for (bad, reason) in [("0%", "between 1 and 100"), ("101%", "between"), ("7.5%", "between")] {
        assert!(refused(&format!("maxmemory {bad}")).contains(reason), "{bad}");
    }
    assert!(refused("maxmemory x").contains("must be a memory value"));
}

#[test]
fn get_shows_each_name_once_and_hides_the_hidden() {
    let config = Config::default();
    assert_eq!(config.get(&[b"HZ", b"hz", b"h?"]), [("HZ".to_owned(), "10".to_owned())]);
    assert_eq!(config.get(&[b"zset-max-*-entries"]).len(), 2);
    assert!(config.get(&[b"*"]).is_sorted());
    assert!(config.get(&[b"watchdog*"]).is_empty());
    assert_eq!(config.get(&[b"watchdog-period"]).len(), 1);
}

#[test]
fn a_rewrite_keeps_the_file() {
    let old =
        "# mine\nport 1\n\nmaxmemory-policy allkeys-lru\n# two\nport 2\nrubbish 3\ninclude x\n";
    let (config, _) = load("maxmemory-policy noeviction").set(&[(b"hz", b"20")]).unwrap();
    let new = rewrite(old, &config);
    assert_eq!(
        new,
        "# mine\nport 6379\n\nmaxmemory-policy noeviction\n# two\n# ??? rubbish 3\ninclude x\n\
         # Generated by CONFIG REWRITE\nhz 20\n"
    );
    assert_eq!(rewrite(&new, &config), new);
    let (other, _) = load("").set(&[]).unwrap();
    assert_eq!(rewrite("# a\r\n\r\n# b\r", &other), "# a\n\n# b\n");
}

mod properties {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_is_rendered_loads_again(
            port in 0u16.., memory in any::<u64>(), pass in "(?s).{0,12}",
            events in "[Ag$lshzxeKEtmdn]{0,9}", share in 0u8..=100, hard in 0u64..1 << 40,
            percentiles in prop::collection::vec(0.0f64..=100.0, 0..4),
        ) {
            let percentiles: Vec<String> = percentiles.iter().map(f64::to_string).collect();
            let percentiles = percentiles.join(" ");
            let limits = format!("normal {hard} 1mb 3");
            let (port, memory, share) = (port.to_string(), memory.to_string(), format!("{share}%"));
            let (config, _) = Config::default().set(&[
                (b"port", port.as_bytes()), (b"maxmemory", memory.as_bytes()),
                (b"requirepass", pass.as_bytes()), (b"maxmemory-clients", share.as_bytes()),
                (b"notify-keyspace-events", events.as_bytes()),
                (b"client-output-buffer-limit", limits.as_bytes()),
                (b"latency-tracking-info-percentiles", percentiles.as_bytes()),
            ]).unwrap();
            prop_assert_eq!(load(&rewrite("", &config)), config);
        }

        #[test]
        fn any_text_is_survived_and_rewriting_settles(text in "([a-z\\-]{0,9}[ \"'\\\\#x0-9a]{0,9}\n){0,9}") {
            if let Ok(raw) = RawConfig::from_text("test", text.as_bytes()) {
                drop(raw.parse());
            }
            let config = Config::default();
            let once = rewrite(&text, &config);
            prop_assert_eq!(rewrite(&once, &config), once);
        }
    }
}
