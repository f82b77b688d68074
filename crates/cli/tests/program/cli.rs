//! `larder cli`: its output and exit statuses, redirects, messages, and the prompt in a terminal.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use larder_testing::{Folder, Server, free_port, free_ports, until};

use crate::harness::nodes::{ask, id_of, join};
use crate::harness::{PROGRAM, larder};

fn command(port: u16, line: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(["cli", "-p", &port.to_string()]).args(line.split_whitespace());
    command.env_remove("REDISCLI_AUTH").env_remove("LARDER_PASSWORD").env_remove("LARDER_USER");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The exit status, and the output followed by the errors.
fn cli(port: u16, line: &str, input: &str) -> (i32, String) {
    let mut child = command(port, line).spawn().unwrap();
    // It may have exited without reading.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn replies_and_failures_have_their_output_and_exit_status() {
    let mut server = larder().option("requirepass", "secret").start();
    for (line, input, status, output) in [
        ("ping", "", 1, "NOAUTH Authentication required.\n"),
        ("--askpass ping", "secret\n", 0, "PONG\n"),
        ("-a secret -c -e --no-auth-warning rpush list -1 --tls -p", "", 0, "3\n"),
        ("-a secret --no-raw lrange list 0 -2", "", 0, "1) \"-1\"\n2) \"--tls\"\n"),
        ("-a secret -n 2 -x set key", "two\nlines", 0, "OK\n"),
        ("-a secret -n 2 get key", "", 0, "two\nlines\n"),
        ("-a secret -3 --no-raw config get port-none", "", 0, "(empty map)\n"),
        (
            "",
            "auth secret\n# a comment\n\nunsubscribe a b\necho 'a b'",
            0,
            "OK\nunsubscribe\na\n0\nunsubscribe\nb\n0\na b\n",
        ),
        (
            "-a secret",
            "incr\nping\n",
            1,
            "PONG\nERR wrong number of arguments for 'incr' command\n",
        ),
        (
            "-a secret",
            "ping\necho \"open\nping\n",
            2,
            "PONG\nStopped at line 2: a quote is not closed\n",
        ),
    ] {
        assert_eq!(cli(server.port, line, input), (status, output.to_owned()), "{line} {input}");
    }
    for (port, line, status, part) in [
        (server.port, "-a wrong ping", 1, "WRONGPASS"),
        (server.port, "-a secret -n 99 ping", 1, "out of range"),
        (server.port, "--pas secret ping", 2, "'--pas'"),
        (server.port, "-a secret -t 0.2 blpop nothing 0", 3, "no answer in time"),
        (free_port(), "ping", 3, "connection refused"),
    ] {
        let (code, output) = cli(port, line, "");
        assert!(
            code == status && output.contains(part) && !output.contains("secret"),
            "{line}: {output}"
        );
    }
    assert_eq!(cli(server.port, "-a secret acl setuser ops on >secret +@all", "").0, 0);
    for (line, user) in [("", "ops\n"), ("--user default", "default\n"), ("-a secret", "ops\n")] {
        let mut command = command(server.port, &format!("{line} acl whoami"));
        command.env("LARDER_USER", "ops").env("LARDER_PASSWORD", "secret");
        assert_eq!(command.output().unwrap().stdout, user.as_bytes(), "{line}");
    }
    let by_variable = command(server.port, "shutdown").env("LARDER_PASSWORD", "secret").output();
    assert!(by_variable.unwrap().status.success());
    assert_eq!(server.ended(), Some(0));
}

#[test]
#[ignore = "needs several servers"]
fn redirects_are_followed_with_the_database_and_whole_transactions() {
    let (folder, port) = (Folder::new("cli-cluster"), free_ports(2));
    let _nodes = join(&folder, port, 2);
    // `b` is in slot 3300 on the first node, and `a` in slot 15495 on the second.
    let lines = "select 1\nset a 1\nset b 2\nmulti\nincr a\nincr a\nexec\nget b\n";
    assert_eq!(cli(port, "", lines), (0, "OK\nOK\nOK\nOK\nQUEUED\nQUEUED\n2\n3\n2\n".to_owned()));
    assert_eq!(cli(port, "get a", ""), (0, "\n".to_owned()));
    assert!(cli(port, "--no-redirect get a", "").1.starts_with("MOVED 15495"));
    // No part of a transaction runs by itself on another node.
    for lines in ["multi\nincr b\nincr a\nexec\n", "watch b\nmulti\nincr a\nexec\n"] {
        let (status, output) = cli(port, "-n 1", lines);
        assert!(status == 1 && output.contains("EXECABORT"), "{output}");
    }
    assert_eq!(cli(port, "-n 1", "get a\nget b\n").1, "3\n2\n");

    assert_eq!(ask(port + 1, format!("CLUSTER SETSLOT 3300 IMPORTING {}", id_of(port))), "OK");
    assert_eq!(ask(port, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id_of(port + 1))), "OK");
    assert_eq!(cli(port + 1, "", "set {b}new 7\nget {b}new\n"), (0, "OK\n7\n".to_owned()));
    assert_eq!(ask(port + 1, "CLUSTER COUNTKEYSINSLOT 3300"), 1);
}

#[test]
fn messages_and_monitored_commands_are_printed_as_they_come() {
    let server = larder().start();
    for (line, ready, expected) in [
        ("subscribe news", "1", "hello"),
        ("-3 psubscribe n*", "1", "hello"),
        ("monitor", "OK", "\"news\" \"hello\""),
    ] {
        let mut child = command(server.port, line).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line == ready));
        server.ask("PUBLISH news hello");
        assert!(lines.any(|line| line.ends_with(expected)));
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

#[test]
#[ignore = "needs Python 3"]
fn the_prompt_completes_survives_an_interrupt_and_keeps_secrets_out_of_its_history() {
    let folder = Folder::new("cli-prompt");
    let server = larder().dir(&folder).option("requirepass", "secret").start();
    let in_terminal =
        "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";
    let mut prompt = Command::new("python3");
    prompt.args(["-c", in_terminal, PROGRAM, "cli", "-p", &server.port.to_string(), "-n", "5"]);
    prompt.env("LARDER_HISTORY", folder.path("history")).env("TERM", "xterm");
    prompt.stdin(Stdio::piped()).stdout(File::create(folder.path("screen")).unwrap());
    let mut client = Server::launch(prompt, 0).unwrap();
    let mut keyboard = client.child.stdin.take().unwrap();
    let mut type_and_see = |keys: &str, parts: &[&str]| {
        let screen = || fs::read(folder.path("screen")).unwrap();
        let before = if keys.is_empty() { 0 } else { screen().len() };
        keyboard.write_all(keys.as_bytes()).unwrap();
        until(&format!("{parts:?} is shown"), || {
            let text = String::from_utf8_lossy(&screen()[before..]).into_owned();
            parts.iter().try_fold(&*text, |rest, part| Some(rest.split_once(part)?.1)).is_some()
        });
    };
    type_and_see("", &["> "]);
    type_and_see("auht secret\r", &["(error)", "> "]);
    type_and_see("auth secret\r", &["OK\r\n", "> "]);
    type_and_see("client info\r", &["db=5", "> "]);
    type_and_see(
        "\x1b[200~2 incr n\rdel old\rget n\x1b[201~\r",
        &["(integer) 2", "(integer) 0", "\"2\"", "> "],
    );
    type_and_see("clear\r", &["\x1b[H", "> "]);
    type_and_see("getrange key ", &["\x1b[2mstart end"]);
    type_and_see("\x03", &["> "]);
    type_and_see("select 3\r", &["OK\r\n", "[3]> "]);
    type_and_see("subscribe news\r", &["(integer) 1"]);
    type_and_see("\x03", &["[3]> "]);
    type_and_see("hgeta\t none\r", &["(empty array)", "> "]);
    type_and_see("quit\r", &[]);
    assert!(client.wait().unwrap().success());
    assert_eq!(
        fs::read_to_string(folder.path("history")).unwrap(),
        "client info\n2 incr n\ndel old\nget n\nselect 3\nsubscribe news\nhgetall none\n"
    );
}
