//! The proxy as a service: rotations, its findings and probes, its clients from elsewhere, and its successor.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use larder_testing::{Client, Folder, PATIENCE, Server, free_port, free_ports, until};

use super::planned::during;
use super::{cluster, command, fail_over, node_of, proxy};
use crate::harness::tls::{connect_tls, with_tls};
use crate::harness::{PROGRAM, larder, web};

fn proxy_with(seed: &str, folder: &Folder, port: u16, options: &[&str]) -> Server {
    let mut command = command(seed, folder, port);
    command.args(options);
    Server::launch(command, port).unwrap()
}

fn make_certificates(folder: &Path) {
    assert!(Command::new(PROGRAM).arg("tls-init").arg(folder).output().unwrap().status.success());
}

#[test]
#[ignore = "needs several servers"]
fn a_password_is_not_retired_while_a_connection_holds_it() {
    let cluster = cluster(1);
    cluster.expect("user set @0 shop on >old ~* +@all --yes", 0, &[]);
    let proxy = proxy(&cluster);
    let [mut holder, mut switched] = [(); 2].map(|()| proxy.connect());
    holder.ask("AUTH shop old");
    let rotate = "rotate-password @0 --for-user shop --new-pass new --yes";
    cluster.expect(rotate, 1, &["127.0.0.1", "--keep-old"]);
    cluster.expect(&format!("{rotate} --keep-old"), 0, &[]);
    switched.ask("AUTH shop new");
    let primary = fail_over(&cluster);
    until("the holder has moved", || node_of(&mut holder, &cluster) == primary);
    assert_eq!(cluster[primary].ask("CLIENT HOLDERS shop >new")[1], -1);
    cluster.expect(rotate, 1, &["could not connect again", "--close-holders"]);
    cluster.expect(&format!("{rotate} --close-holders"), 0, &[]);
    assert!(holder.is_closed());
    assert_eq!(switched.ask("ACL WHOAMI"), "shop");
}

#[test]
#[ignore = "needs several servers"]
fn declared_passwords_and_user_set_cut_no_client_off() {
    let cluster = cluster(1);
    cluster.expect("user set @0 shop on >first >second ~* +@all --yes", 0, &[]);
    let [mut first, mut second] = ["first", "second"].map(|password| {
        let mut client = cluster[0].connect();
        client.ask(["AUTH", "shop", password]);
        client
    });
    cluster.expect("user set @0 shop resetpass >third --yes", 1, &["127.0.0.1", "--close-holders"]);
    let apply = |consent: &str| {
        let nodes: Vec<String> = cluster.iter().map(Server::address).collect();
        let user =
            r#"{"rules": "on ~* +@all", "passwordFile": "new", "previousPasswordFile": "old"}"#;
        let fields = format!(r#""shards": 1, "replicas": 2, "users": {{"shop": {user}}}{consent}"#);
        cluster.folder.file("cluster.json", &format!(r#"{{"nodes": {nodes:?}, {fields}}}"#));
        format!("apply --file {} --yes", cluster.folder.path("cluster.json").display())
    };
    cluster.folder.file("new", "third");
    cluster.folder.file("old", "second");
    cluster.expect(&apply(""), 1, &["could not connect again", r#"closeHolders to ["user=shop"]"#]);
    cluster.expect(&apply(r#", "closeHolders": ["user=shop"]"#), 0, &[]);
    assert!(first.is_closed());
    assert_eq!(second.ask("ACL WHOAMI"), "shop");
}

#[test]
#[ignore = "needs several servers"]
fn a_password_that_the_nodes_share_is_kept_for_the_clients_of_a_proxy() {
    let cluster = cluster(1);
    cluster.expect("user set @0 proxy on >own +client|proxy --yes", 0, &[]);
    cluster.expect("rotate-password @0 --new-pass old --yes", 0, &[]);
    cluster.folder.file("password", "own\n");
    let file = cluster.folder.path("password").display().to_string();
    let (port, options) = (free_ports(2), ["--user", "proxy", "--pass-file", &file]);
    let _proxy = proxy_with(&cluster[0].address(), &cluster.folder, port, &options);
    until("it listens", || Client::try_to(port).is_ok());
    let mut client = Client::to(port);
    assert_eq!(client.ask("AUTH old"), "OK");
    let rotate = "rotate-password @0 -a old --new-pass new --yes";
    cluster.expect(rotate, 1, &["could not connect again", "--keep-old"]);
    drop(client);
    cluster.expect_soon(rotate, 0, &[]);
}

#[test]
#[ignore = "needs several servers"]
fn no_node_is_removed_while_a_proxy_cannot_connect_again() {
    let (cluster, port) = (cluster(2), free_ports(2));
    cluster.expect("user set @0 proxy on >right +client|proxy --yes", 0, &[]);
    let file = cluster.folder.path("password").display().to_string();
    cluster.folder.file("password", "right\n");
    let options = ["--user", "proxy", "--pass-file", &file];
    let _proxy = proxy_with(&cluster[0].address(), &cluster.folder, port, &options);
    until("it has all trunks", || cluster.iter().all(|it| it.figure("proxy_trunks") == 1));
    let replica = (0..4).find(|node| !cluster.primaries().contains(node)).unwrap();
    let remove = format!("remove @{} @{replica} --dry-run", cluster.primaries()[0]);
    cluster.folder.file("password", "wrong\n");
    cluster.expect(&remove, 1, &["cannot connect again", "app@"]);
    cluster.folder.file("password", "right\n");
    cluster.expect_soon(&remove, 0, &[]);
}

#[test]
#[ignore = "needs several servers"]
fn the_cluster_reports_a_proxy_that_cannot_connect_again_or_is_silent() {
    let cluster = cluster(1);
    cluster.expect("user set @0 proxy on >old +client|proxy --yes", 0, &[]);
    let write_folder = |password: &str| {
        let url = format!("redis://proxy:{password}@{}\n", cluster[0].address());
        cluster.folder.file("nodes", &url);
    };
    write_folder("old");
    let (folder, port) = (cluster.folder.path("").display().to_string(), free_ports(2));
    let proxy = Server::start(command(&folder, &cluster.folder, port), port).unwrap();
    until("it has all trunks", || cluster.iter().all(|it| it.figure("proxy_trunks") == 1));
    let rotate = "rotate-password @0 --for-user proxy --new-pass new --yes";
    cluster.expect(&format!("{rotate} --keep-old"), 0, &[]);
    cluster.expect(rotate, 1, &["app@"]);

    for change in ["set @0 proxy <old", "set @0 proxy off", "delete @0 proxy", "unset @0 proxy"] {
        cluster.expect(&format!("user {change} --yes"), 1, &["app@", "--close-holders"]);
    }
    cluster.expect("user set @0 proxy nocommands --yes", 0, &[]);
    cluster.expect_soon("status @0", 1, &["cannot connect again", "app@"]);
    write_folder("wrong");
    cluster.expect("user set @0 proxy +client|proxy --yes", 0, &[]);
    cluster.expect("restart @0 --dry-run", 1, &["cannot connect again", "app@"]);
    cluster.expect_soon("status @0", 1, &["being refused: proxy@"]);
    write_folder("new");
    cluster.expect("restart @0 --dry-run", 0, &[]);

    proxy.signal("-STOP").unwrap();
    cluster.expect_soon("status @0", 1, &["fallen silent", "app@"]);
    cluster.expect("restart @0 --dry-run", 0, &[]);
    drop(proxy);
    until("a killed proxy is no finding", || cluster[0].figure("silent_proxies") == 0);
}

#[test]
#[ignore = "needs several servers"]
fn a_proxy_learns_a_new_ca_and_forgets_the_retired_one() {
    let folder = Folder::new("authorities");
    let [own, old, new] = ["node", "old", "new"].map(|name| folder.path(name));
    [&own, &old, &new].iter().for_each(|it| make_certificates(it));
    let install = |issuer: &Path, trusted: &[&Path]| {
        let all: Vec<_> = trusted.iter().map(|it| fs::read(it.join("ca.crt")).unwrap()).collect();
        fs::write(own.join("ca.crt"), all.concat()).unwrap();
        for name in ["server.crt", "server.key"] {
            fs::copy(issuer.join(name), own.join(name)).unwrap();
        }
    };
    install(&old, &[&old]);
    let (tls_port, port) = (free_port(), free_ports(2));
    let setup =
        with_tls(larder(), &own, tls_port).config("tls-auth-clients no\ntls-replication yes");
    let nodes = setup.cluster(1, 0).start();
    fs::write(old.join("nodes"), format!("rediss://127.0.0.1:{tls_port}\n")).unwrap();
    let mut proxy = Server::start(command(old.to_str().unwrap(), &folder, port), port).unwrap();
    let learnt = || {
        let files = fs::read_dir(folder.path("proxy")).unwrap().map(|it| it.unwrap().path());
        let mut files = files.filter(|it| it.extension().is_some_and(|it| it == "crt"));
        fs::read_to_string(files.next().unwrap()).unwrap().matches("BEGIN").count()
    };
    for (issuer, trusted) in [(&old, &[&*old, &*new][..]), (&new, &[&*new])] {
        install(issuer, trusted);
        nodes[0].ask(["CONFIG", "SET", "tls-ca-cert-file", own.join("ca.crt").to_str().unwrap()]);
        until("the proxy has the nodes' CAs", || learnt() == trusted.len());
    }
    proxy.restart().unwrap();
    assert_eq!(proxy.ask("SET key value"), "OK");
}

/// An address of this machine that is not loopback.
fn outer_address() -> Option<IpAddr> {
    let listed = Command::new("hostname").arg("-I").output().ok()?.stdout;
    String::from_utf8(listed).ok()?.split_whitespace().next()?.parse().ok()
}

#[test]
#[ignore = "needs several servers"]
fn clients_from_beyond_loopback_need_a_password() {
    let Some(host) = outer_address() else {
        return eprintln!("skipped: this machine has only loopback");
    };
    let (cluster, port) = (cluster(1), free_ports(2));
    let options = ["--bind", &host.to_string(), "--allow-plain-text"];
    let _proxy = proxy_with(&cluster[0].address(), &cluster.folder, port, &options);
    let connect = || Client::try_to_address(SocketAddr::new(host, port), PATIENCE);
    until("it listens", || connect().is_ok());
    assert!(connect().unwrap().ask_error("SET key value").starts_with("DENIED"));
    until("it has all trunks", || cluster.iter().all(|it| it.figure("proxy_trunks") == 1));
    cluster.iter().for_each(|node| drop(node.ask("CONFIG SET masterauth own requirepass own")));
    assert_eq!(connect().unwrap().pipeline(["AUTH own", "EXISTS key"])[1], 0);
}

#[test]
#[ignore = "needs several servers"]
fn clients_may_speak_tls_and_the_threads_share_them() {
    let (cluster, port) = (cluster(1), free_ports(3));
    let files = cluster.folder.path("tls");
    make_certificates(&files);
    let [certificate, key] = ["crt", "key"].map(|it| format!("{}/server.{it}", files.display()));
    let http = (port + 2).to_string();
    let tls = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    let options = [&tls[..], &["--threads", "4", "--http-port", &http]].concat();
    let _proxy = proxy_with(&cluster[0].address(), &cluster.folder, port, &options);
    until("it is ready", || {
        Client::try_to(port + 2).is_ok() && web::get(port + 2, "/readyz").0 == 200
    });
    let mut clients = [(); 8].map(|()| connect_tls(port, &files, "ca", None).unwrap());
    let value = "v".repeat(1 << 20);
    for client in &mut clients {
        assert_eq!(
            client.pipeline([&["SET", "key", &value][..], &["GET", "key"]])[1],
            value.as_str()
        );
    }
    until("all are counted", || {
        web::get(port + 2, "/metrics").1.contains("larder_proxy_clients 8")
    });

    cluster.iter().for_each(|node| node.signal("-STOP").unwrap());
    until("it is not ready", || web::get(port + 2, "/readyz").0 == 503);
    assert_eq!(web::get(port + 2, "/healthz").0, 200);
}

#[test]
#[ignore = "needs several servers"]
fn a_successor_takes_over_without_a_refused_connection() {
    let (cluster, port) = (cluster(1), free_ports(2));
    let socket = cluster.folder.path("socket");
    let options = ["--take-over", "--unixsocket", socket.to_str().unwrap()];
    let successor = |seed: &str| {
        let mut command = command(seed, &cluster.folder, port);
        command.args(options);
        Server::launch(command, free_port()).unwrap()
    };
    let mut proxy = successor(&cluster[0].address());
    let offers = |it: io::Result<fs::DirEntry>| it.unwrap().path().extension().unwrap() == "sock";
    until("it runs", || {
        fs::read_dir(cluster.folder.path("proxy")).is_ok_and(|mut it| it.any(offers))
    });
    let connect = || {
        Client::to(port);
        UnixStream::connect(&socket).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    };
    let single = larder().start();
    let mut successors = Vec::new();
    during(vec![Box::new(connect)], || {
        assert_eq!(successor(&single.address()).wait().unwrap().code(), Some(1));
        assert_eq!(Client::to(port).ask("INCR count"), 1);
        successors.push(successor(&cluster[0].address()));
        assert!(proxy.wait().unwrap().success());
        assert_eq!(Client::to(port).ask("INCR count"), 2);
    });
}
