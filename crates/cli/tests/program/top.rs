//! `larder top` without a terminal, where it prints one table: of a server with a user and TLS, and of an encrypted cluster; and
//! what it says where it gets no answer.

use std::process::{Command, Stdio};

use larder_testing::{Folder, Server, free_port, free_ports, until};

use crate::harness::nodes::join;
use crate::harness::{PROGRAM, larder, run};

/// What `larder top` prints, with these arguments and this password.
fn top(args: &[&str], password: Option<&str>) -> Result<String, String> {
    let mut command = Command::new(PROGRAM);
    command.arg("top").args(args).stdin(Stdio::null()).env_remove("REDISCLI_AUTH");
    if let Some(password) = password {
        command.env("REDISCLI_AUTH", password);
    }
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// A folder with what `larder tls-init` makes, and the paths of these files in it.
fn certificates<const N: usize>(name: &str, files: [&str; N]) -> (Folder, [String; N]) {
    let folder = Folder::new(name);
    let place = folder.path("tls").display().to_string();
    let made = run(&["tls-init", &place]);
    assert!(made.status.success(), "{made:?}");
    (folder, files.map(|file| format!("{place}/{file}")))
}

#[test]
fn a_server_is_seen_by_a_user_over_tls() {
    let files = ["ca.crt", "server.crt", "server.key", "client.crt", "client.key"];
    let (folder, [authority, server, key, client, client_key]) = certificates("top-tls", files);
    let port = free_port().to_string();
    let options = ["--tls-port", &port, "--tls-cert-file", &server, "--tls-key-file", &key];
    let options = [&options[..], &["--tls-ca-cert-file", &authority]].concat();
    let server = larder().dir(&folder).args(&options).start();
    assert_eq!(server.ask("SET greeting hello"), "OK");
    assert_eq!(server.ask("ACL SETUSER watcher on >secret ~* +info +latency +scan +memory"), "OK");
    assert_eq!(server.ask("ACL SETUSER default off"), "OK");

    let tls = ["-p", &port, "--tls", "--cacert", &authority];
    let shown = [&tls[..], &["--cert", &client, "--key", &client_key]].concat();
    let user = [&shown[..], &["--user", "watcher"]].concat();
    let by_option = [&user[..], &["--pass", "secret"]].concat();
    for table in [top(&user, Some("secret")), top(&by_option, None)] {
        let table = table.unwrap();
        assert!(table.contains(&format!("127.0.0.1:{port}")), "{table}");
        assert!(table.contains("primary") && table.contains("greeting"), "{table}");
    }
    for (args, password, reason) in [
        (&tls[..], None, "it wants a certificate, and none was shown; see --cert and --key"),
        (&shown, None, "NOAUTH"),
        (&user, Some("wrong"), "WRONGPASS"),
        (&["-p", &port], None, "connection closed; is it a port for TLS? Then add --tls"),
        (&["-p", &port, "--cacert", &authority], None, "--cacert is for --tls, which is missing"),
        (&["-p", &port, "--tls", "--sni", "a b"], None, "must be a host name"),
        (&["--tls", "--cacert", &client_key], None, "client.key: there is no certificate in it"),
    ] {
        let said = top(args, password).unwrap_err();
        assert!(said.contains(reason), "{args:?}: {said}");
    }
    // Another authority than that of the server, and a port that knows no TLS.
    let (_other, [foreign]) = certificates("top-foreign", ["ca.crt"]);
    let said = top(&["-p", &port, "--tls", "--cacert", &foreign], None).unwrap_err();
    assert!(said.contains("it was not issued by a trusted authority"), "{said}");
    let plain = server.port.to_string();
    let said = top(&["-p", &plain, "--tls", "--cacert", &authority], None).unwrap_err();
    assert!(said.contains("is it a port for TLS?"), "{said}");
}

#[test]
#[ignore = "needs several servers"]
fn an_encrypted_cluster_is_found_from_one_node() {
    let folder = Folder::new("top-cluster");
    let first = free_ports(3);
    let dir = folder.path("cluster").display().to_string();
    let port = first.to_string();
    let mut up = Command::new(PROGRAM);
    up.args(["up", "--tls", "--shards=3", "--replicas=0", "--port", &port, "--dir", &dir]);
    up.stdin(Stdio::null()).stdout(Stdio::null());
    let _cluster = Server::launch_cluster(up, first).unwrap();
    let file = |name: &str| format!("{dir}/tls/{name}");
    let (authority, client, key) = (file("ca.crt"), file("client.crt"), file("client.key"));
    let args = ["-p", &port, "--tls", "--cacert", &authority, "--cert", &client, "--key", &key];
    until("all are seen", || {
        top(&args, None).is_ok_and(|table| {
            table.contains("cluster of 3 servers")
                && table.contains("AT RISK")
                && (first..first + 3).all(|port| table.contains(&format!("127.0.0.1:{port}")))
                && table.matches(" primary  ").count() == 3
        })
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_that_has_lost_a_shard_is_called_down() {
    let (folder, port) = (Folder::new("top-down"), free_ports(2));
    let mut nodes = join(&folder, port, 2);
    drop(nodes.pop());
    until("it is shown", || {
        top(&["-p", &port.to_string()], None).is_ok_and(|table| {
            table.contains("DOWN") && table.contains(&format!("{}: connection refused", port + 1))
        })
    });
}

#[test]
fn hot_keys_and_slow_commands_are_shown_without_the_tool_s_own() {
    let server = larder().option("slowlog-log-slower-than", 0).start();
    let mut client = server.connect();
    client.ask("KEYSTATS");
    until("the key is hot", || {
        client.pipeline(vec!["GET popular"; 2000]);
        let table = top(&["-p", &server.port.to_string()], None).unwrap();
        let (keys, slow) = table.split_once("SLOW COMMANDS").unwrap();
        assert!(slow.contains("GET popular") && !slow.contains("INFO"), "{table}");
        keys.contains("REQ/S  HOT KEYS") && keys.contains("  popular")
    });
}
