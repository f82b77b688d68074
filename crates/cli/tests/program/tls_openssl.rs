//! TLS as people set it up with openssl, on every kind of connection: clients, replication, the cluster bus, MIGRATE and
//! `larder top`. The checks of single certificates are tested in the crate `larder-net`.

use std::fs;
use std::process::Command;

use larder_testing::{Folder, Peer, free_port, free_ports, until};

use crate::harness::{PROGRAM, run, start_exactly};
use crate::up::Up;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost";

/// A folder with `own.crt` and `own.key`, and with `ca.crt`, which vouches for them. `both.pem` has the certificate and the
/// key, which is encrypted there.
fn set_up(commands: &[&str], encrypt: &str) -> Folder {
    let folder = Folder::new("tls-openssl");
    let encrypt = format!("{encrypt} -in own.key -passout pass:word -out locked.key");
    for line in commands.iter().copied().chain([encrypt.as_str()]) {
        let mut openssl = Command::new("openssl");
        let output = openssl.args(line.split(' ')).current_dir(&folder.0).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let read = |name| fs::read_to_string(folder.path(name)).unwrap();
    folder.file("both.pem", &(read("locked.key") + &read("own.crt")));
    folder
}

fn self_signed() -> Folder {
    let make = format!("req -x509 {NEW_KEY} -keyout own.key -out own.crt");
    set_up(&[&make, "x509 -in own.crt -out ca.crt"], "pkcs8 -topk8 -v2 des3")
}

/// OpenSSL before 3.2 makes version 1 certificates with these commands.
fn version_1() -> Folder {
    let authority = format!("req -x509 {NEW_KEY}/O=CA -keyout ca.key -out ca.crt");
    let request = format!("req -new {NEW_KEY} -keyout own.key -out own.csr");
    let sign = "x509 -req -in own.csr -CA ca.crt -CAkey ca.key -set_serial 2 -out own.crt";
    set_up(&[&authority, &request, sign], "ec -des3")
}

#[test]
#[ignore = "needs openssl"]
fn a_cluster_and_larder_top_use_them() {
    for folder in [self_signed(), version_1()] {
        let port = free_ports(2);
        // The client certificate is the one that the printed command gets, without a pass phrase.
        let options = format!(
            "--shards 1 --replicas 1 --port {port} --tls --tls-ca-cert-file ca.crt --tls-cert-file both.pem --tls-key-file both.pem \
             --tls-key-file-pass word --tls-client-cert-file own.crt --tls-client-key-file own.key \
             --tls-ciphers ECDH+AESGCM:!RSA:@SECLEVEL=2"
        );
        let up = Up::start(&folder, &options);
        up.wait_for_replica();
        until("the bus is connected", || {
            let info = up.cli("cluster info");
            info.contains("cluster_stats_messages_pong_received")
        });
        let file = |name: &str| folder.path(name).display().to_string();
        let (authority, both, port) = (file("ca.crt"), file("both.pem"), port.to_string());
        let top = ["top", "-p", &port, "--tls", "--cacert", &authority, "--cert", &both];
        assert!(String::from_utf8(run(&top).stderr).unwrap().contains("set --key-pass"));
        until("top sees both nodes", || {
            let output = run(&[&top[..], &["--key-pass", "word"]].concat());
            String::from_utf8(output.stdout).unwrap().contains("cluster of 2 servers")
        });
        up.stop();
    }
}

#[test]
#[ignore = "needs openssl and Redis 7.0"]
fn keys_move_to_redis_and_back_with_them() {
    for folder in [self_signed(), version_1()] {
        let start = |program: &str| {
            let (plain, tls) = (free_port(), free_port());
            let line = format!(
                "--port {plain} --tls-port {tls} --tls-cluster yes --tls-cert-file both.pem --tls-key-file both.pem \
                 --tls-key-file-pass word --tls-ca-cert-file ca.crt"
            );
            let mut args: Vec<&str> = line.split(' ').collect();
            args.extend(["--dir", folder.0.to_str().unwrap(), "--save", ""]);
            args.extend(["--tls-protocols", "TLSv1.1 TLSv1.2"]);
            (start_exactly(program, &args, plain), tls)
        };
        let ((ours, our_port), (theirs, their_port)) =
            (start(PROGRAM), start(&Peer::Redis70.server()));
        assert_eq!(ours.ask("SET key value"), "OK");
        assert_eq!(ours.ask(format!("MIGRATE 127.0.0.1 {their_port} key 0 60000")), "OK");
        assert_eq!(theirs.ask(format!("MIGRATE 127.0.0.1 {our_port} key 0 60000")), "OK");
        assert_eq!(ours.ask("GET key"), "value");
    }
}
