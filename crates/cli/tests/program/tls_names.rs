//! Server names (SNI) and the check of host names, in the tools and on the links between nodes.

use std::io::Read;
use std::net::TcpListener;
use std::process::Command;

use larder_testing::{Folder, PATIENCE, Setup, free_port, until};

use crate::harness::{PROGRAM, larder};

/// Servers with a self-signed certificate for `localhost` and `cache.test`, but for no IP address, and the file of it.
fn named(folder: &Folder) -> (Setup, String) {
    let made =
        rcgen::generate_simple_self_signed(["localhost", "cache.test"].map(str::to_owned)).unwrap();
    let (cert, key) = (
        folder.file("cert", &made.cert.pem()),
        folder.file("key", &made.signing_key.serialize_pem()),
    );
    let setup = larder()
        .option("tls-cert-file", &cert)
        .option("tls-key-file", key)
        .option("tls-ca-cert-file", &cert);
    (setup.option("tls-auth-clients", "no"), cert)
}

#[test]
#[ignore = "needs several servers"]
fn the_tools_check_the_name_unless_a_ca_is_given() {
    let (folder, port) = (Folder::new("tls-names-tools"), free_port());
    let (setup, cert) = named(&folder);
    let (_source, target) = (setup.option("tls-port", port).start(), larder().start());
    for (host, options, succeeds, complains) in [
        ("localhost", "", true, false),
        ("127.0.0.1", "", false, true),
        ("127.0.0.1", "--sni cache.test", true, false),
        ("localhost", "--sni other.test", false, true),
        ("127.0.0.1", "--insecure", true, false),
        ("localhost", "--cacert cert", true, false),
        ("127.0.0.1", "--cacert cert", true, true),
        ("127.0.0.1", "--cacert cert --verify-hostname", false, true),
    ] {
        let url = format!("{options} rediss://{host}:{port}");
        for line in [
            format!("import {url} {}", target.port),
            format!("compare {url} {}", target.port),
            format!("cli {url} ping"),
        ] {
            let mut command = Command::new(PROGRAM);
            command
                .args(line.split_whitespace())
                .current_dir(&folder)
                .env("SSL_CERT_FILE", &cert)
                .env("XDG_STATE_HOME", &folder.0);
            let output = command.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let complains = complains && !(succeeds && line.starts_with("cli"));
            assert_eq!(
                (output.status.success(), text.contains("does not list the name")),
                (succeeds, complains),
                "{line}: {text}"
            );
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_checks_the_name_of_its_primary_on_demand() {
    let (folder, port) = (Folder::new("tls-names-links"), free_port());
    let setup = named(&folder).0.option("tls-replication", "yes");
    let (_primary, replica) = (setup.clone().option("tls-port", port).start(), setup.start());
    replica.ask("CONFIG SET tls-verify-hostname yes");
    replica.ask(format!("REPLICAOF 127.0.0.1 {port}"));
    until("the name is refused", || replica.log().contains("does not list the name 127.0.0.1"));
    replica.ask(format!("REPLICAOF localhost {port}"));
    until("the link is up", || replica.field("master_link_status") == "up");
}

#[test]
fn links_send_the_name_that_they_dial() {
    let folder = Folder::new("tls-names-sent");
    let setup = named(&folder).0.option("tls-replication", "yes").option("tls-cluster", "yes");
    for line in ["REPLICAOF localhost PORT", "MIGRATE localhost PORT key 0 60000"] {
        let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), setup.start());
        let mut client = server.connect();
        client.ask("SET key 1");
        client.send(line.replace("PORT", &listener.local_addr().unwrap().port().to_string()));
        listener.set_nonblocking(true).unwrap();
        let (mut link, _) = larder_testing::try_until(line, || listener.accept()).unwrap();
        link.set_nonblocking(false).and_then(|()| link.set_read_timeout(Some(PATIENCE))).unwrap();
        // The first record of a handshake is not encrypted.
        let mut head = [0; 5];
        link.read_exact(&mut head).unwrap();
        let mut hello = vec![0; u16::from_be_bytes([head[3], head[4]]).into()];
        link.read_exact(&mut hello).unwrap();
        assert!(String::from_utf8_lossy(&hello).contains("localhost"), "{line}");
    }
}

#[test]
fn no_option_switches_a_demanded_name_check_off() {
    let url = format!("rediss://127.0.0.1:{}", free_port());
    for verb in ["import", "compare"] {
        for option in ["--insecure", "--source-insecure", "--target-insecure"] {
            let output = crate::harness::run(&[verb, &url, &url, option, "--verify-hostname"]);
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && text.contains("cannot be used with"), "{text}");
        }
    }
}
