//! What scripts give to redis-cli: under `larder cli`, and under the name redis-cli beside the real program.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use larder_testing::{Folder, Peer, Server, free_port};

use crate::harness::{PROGRAM, larder};

/// The exit status, the output and the errors. The words of `line` are separated by blanks.
fn run(mut command: Command, port: u16, line: &str, input: &str) -> (i32, String, String) {
    command.args(["-p", &port.to_string()]).args(line.split_whitespace());
    command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // It may have exited without reading.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

fn named(name: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg0(name).args((name == "larder").then_some("cli"));
    command
}

/// A server with a few keys, whose folder has the socket `s` and the script `f.lua`.
fn scene(folder: &Folder) -> Server {
    let script = "return {KEYS, ARGV, {}, 1, false, redis.status_reply('fine'), redis.error_reply('E x'), 'é\\1\\a\\'\"'}";
    folder.file("f.lua", script);
    let server = larder().dir(folder).option("unixsocket", "s").start();
    for line in ["SET text v", "RPUSH list a b", "HSET hash f v"] {
        server.ask(line);
    }
    server
}

#[test]
fn larder_cli_takes_the_flags_of_scripts() {
    let folder = Folder::new("cli-flags");
    let server = scene(&folder);
    let load: String = (0..20_000).map(|number| format!("SET load:{number} x\n")).collect();
    for (line, input, status, output, error) in [
        ("-r 3 -i 0.01 incr n", "", 0, "1\n2\n3\n", ""),
        ("-s s --name me client getname", "", 0, "me\n", ""),
        ("-X in set other in nx", "1", 0, "OK\n", ""),
        ("-d , -D ; lrange list 0 -1", "", 0, "a,b;", ""),
        ("--csv lrange list 0 -1", "", 0, "\"a\",\"b\"\n", ""),
        ("--json hgetall hash", "", 0, "{\"f\":\"v\"}\n", ""),
        ("--scan --pattern te* --count 1000", "", 0, "text\n", ""),
        ("--pipe", &load, 0, "errors: 0, replies: 20000\n", ""),
        (
            "--pipe",
            "*2\r\n$4\r\nINCR\r\n$4\r\ntext\r\nping",
            1,
            "errors: 1, replies: 2\n",
            "not an integer",
        ),
        ("--pipe --pipe-timeout 0.2", "blpop none 0\n", 3, "errors: 0, replies: 0\n", "no answer"),
        ("--eval missing.lua", "", 2, "", "missing.lua"),
        ("--bigkeys", "", 2, "", "--bigkeys is not supported. Use `larder keys`"),
        ("--ldb --eval f.lua", "", 2, "", "'--ldb'"),
        ("--pattern a*", "", 2, "", "--scan"),
        ("--pattern a* ping", "", 2, "", "--pattern"),
        ("-r 2 --scan", "", 2, "", "--repeat"),
    ] {
        let mut command = named("larder");
        command.current_dir(&folder);
        let found = run(command, server.port, line, input);
        assert!(
            (found.0, &*found.1) == (status, output) && found.2.contains(error),
            "{line}: {found:?}"
        );
    }
    let (_, keys, _) = run(named("larder"), server.port, "--scan --pattern load:* --count 500", "");
    assert_eq!(keys.lines().collect::<std::collections::BTreeSet<_>>().len(), 20_000);
    assert_eq!(run(named("valkey-cli"), server.port, "--bigkeys", "").0, 1);
    // Unlike redis-cli, it never goes on in another database.
    assert_eq!(run(named("redis-cli"), server.port, "-n 99 flushdb", "").0, 1);
    assert_eq!(server.ask("EXISTS text"), 1);
}

#[test]
#[ignore = "needs Redis 8.8"]
fn under_its_name_the_output_and_the_exit_status_are_those_of_redis_cli() {
    let folder = Folder::new("cli-as-redis");
    let server = scene(&folder);
    let compare = |port, line: &str, input: &str| {
        let [own, real] = [named("redis-cli"), Command::new(Peer::Redis88.tool("redis-cli"))].map(
            |mut command| {
                command.current_dir(&folder);
                let (status, output, _) = run(command, port, line, input);
                (status, output)
            },
        );
        assert_eq!(own, real, "{line} {input}");
    };
    for form in
        ["", "-e", "--no-raw", "--csv", "--json", "-2 --json", "-3", "-3 --no-raw", "-d , -D ;"]
    {
        for request in [
            "ping",
            "get none",
            "incr text",
            "lrange list 0 -1",
            "lrange none 0 -1",
            "hgetall hash",
            "hgetall none",
            "-r 2 llen list",
            "--eval f.lua a b , c , d",
        ] {
            compare(server.port, &format!("{form} {request}"), "");
        }
    }
    for (line, input) in [
        ("info keyspace", ""),
        ("-r 0 ping", ""),
        ("-s s ping", ""),
        ("-s missing ping", ""),
        ("-t 0.1 blpop none 0.3", ""),
        ("-x echo", "two\nlines\n"),
        ("-X in echo in", "word"),
        ("--eval f.lua", ""),
        ("--eval missing.lua", ""),
        ("--scan --pattern te*", ""),
        ("--no-raw --scan --pattern te*", ""),
        ("--pipe", "set a b\nset c d"),
        ("--pipe", "incr text\r\n"),
        ("--unknown", ""),
        ("", "2 ping\nincr text\n\nquit\nping\n"),
    ] {
        compare(server.port, line, input);
    }
    compare(free_port(), "ping", "");
    server.ask("CONFIG SET requirepass secret");
    for line in [
        "ping",
        "-e ping",
        "-n 1 ping",
        "-a wrong ping",
        "-a wrong -e ping",
        "-a secret ping",
        "--scan",
    ] {
        compare(server.port, line, "");
    }
}

#[test]
fn the_first_snapshot_with_field_ttls_succeeds_in_the_configured_format() {
    for (format, header) in [("auto", "REDIS0012"), ("valkey", "VALKEY080")] {
        let server = larder().option("rdb-field-ttl-format", format).start();
        server.ask("HSET h f v");
        server.ask("HEXPIRE h 9999 FIELDS 1 f");
        let (status, snapshot, error) = run(named("larder"), server.port, "--rdb -", "");
        assert!(status == 0 && snapshot.starts_with(header), "{format}: {error}");
    }
}

#[test]
fn a_snapshot_is_saved_whole_or_not_at_all() {
    let folder = Folder::new("cli-rdb");
    let server = scene(&folder);
    let copy = Folder::new("cli-rdb-copy");
    let save = format!("--rdb {}", copy.0.join("dump.rdb").display());
    assert_eq!(run(named("redis-cli"), server.port, &save, "").0, 0);
    assert!(run(named("larder"), server.port, "--rdb -", "").1.starts_with("REDIS"));
    let (status, _, error) = run(named("redis-cli"), server.port, "--rdb /missing/dump.rdb", "");
    assert!(status == 1 && error.contains("Can't write /missing/dump.rdb"), "{error}");
    server.ask("ACL SETUSER default -psync");
    let (status, _, error) = run(named("redis-cli"), server.port, &save, "");
    assert!(status == 1 && error.contains("NOPERM"), "{error}");
    assert_eq!(larder().dir(&copy).start().ask("DBSIZE"), 3);
}

#[test]
#[ignore = "needs several servers"]
fn redis_cli_creates_a_cluster() {
    let nodes = [(); 3].map(|()| larder().cluster_enabled().start());
    let addresses = nodes.each_ref().map(|node| format!("127.0.0.1:{}", node.port)).join(" ");
    let cli = |line: &str, input| run(named("redis-cli"), nodes[0].port, line, input);
    assert_eq!(cli(&format!("--cluster create {addresses}"), "no\n").0, 1);
    let (status, output, error) = cli(&format!("--cluster create {addresses} --cluster-yes"), "");
    assert!(status == 0 && output.contains("3 shards"), "{output}{error}");
    assert_eq!(cli("-c rpush list --cluster create", "").1, "2\n");
    assert!(cli("--cluster fix 127.0.0.1:1", "").2.contains("Use `larder cluster`"));
}
