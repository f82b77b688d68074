//! `larder proxy` in front of real nodes.

mod lanes;
mod outages;
mod planned;
mod service;

use std::io::{Read, Write};
use std::net::Shutdown;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_testing::{Client, Folder, Server, free_ports, until};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder};

/// A shard of three nodes, or two shards of two.
fn cluster(shards: usize) -> Operated {
    let (zones, nodes) = if shards == 1 { ("abc", "@0 @1 @2") } else { ("abca", "@0 @1 @2 @3") };
    let cluster = Operated::start(zones, "cluster-databases 4\nappendonly yes");
    let replicas = zones.len() / shards - 1;
    let shape = format!("--shards {shards} --replicas {replicas} --allow-risk --yes");
    cluster.expect(&format!("apply {nodes} {shape}"), 0, &[]);
    cluster
}

fn command(seed: &str, folder: &Folder, port: u16) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(["proxy", seed, "--name", "app", "--port", &port.to_string(), "--dir"]);
    command.arg(folder.path("proxy")).env_remove("LARDER_PROFILE").env_remove("LARDER_PASSWORD");
    command
}

fn proxy(cluster: &Operated) -> Server {
    let port = free_ports(2);
    Server::start(command(&cluster[0].address(), &cluster.folder, port), port).unwrap()
}

/// The number of the node that has this client's stream.
fn node_of(client: &mut Client, cluster: &Operated) -> usize {
    let info = client.ask("CLIENT INFO").text();
    cluster.iter().position(|node| info.contains(&format!("laddr={} ", node.address()))).unwrap()
}

fn fail_over(cluster: &Operated) -> usize {
    let primary = cluster.primaries()[0];
    cluster.expect(&format!("failover @{primary} --from @{primary} --yes"), 0, &[]);
    cluster.primaries()[0]
}

fn restart(cluster: &mut Operated, node: usize) {
    cluster.nodes[node].signal("-TERM").unwrap();
    cluster.nodes[node].wait().unwrap();
    cluster.nodes[node].start_again().unwrap();
    cluster.expect_soon("status @0", 0, &[]);
}

#[test]
#[ignore = "needs several servers"]
fn a_session_and_its_blocked_request_follow_the_primary() {
    let cluster = cluster(1);
    cluster.expect("user set @0 shop on >secret ~shop:* &* +@all -@admin --yes", 0, &[]);
    let proxy = proxy(&cluster);
    let [mut client, mut worker, mut reader, mut subscriber] = [(); 4].map(|()| proxy.connect());
    client.pipeline(["HELLO 3 AUTH shop secret SETNAME till", "SELECT 2", "SET shop:1 one"]);
    until("the client is on the primary", || {
        cluster.primaries() == [node_of(&mut client, &cluster)]
    });
    let source = format!("return 7 -- {}", "long ".repeat(50_000));
    let digest = client.ask(["EVAL", "return redis.sha1hex(ARGV[1])", "0", &source]).text();
    client.ask(["EVAL", &source, "0"]);
    let loaded = client.ask(["SCRIPT", "LOAD", "return 8"]).text();
    cluster
        .iter()
        .filter(|it| it.field("role") == "slave")
        .for_each(|it| drop(it.ask("SCRIPT FLUSH")));
    subscriber.ask("SUBSCRIBE news");
    worker.send_all(["BRPOP jobs 0", "PING"]);
    reader.send("XREAD BLOCK 0 STREAMS events $");
    until("both are blocked", || proxy.figure("blocked_clients") == 2);

    let former = cluster.primaries()[0];
    let primary = fail_over(&cluster);
    until("the client has moved", || node_of(&mut client, &cluster) == primary);
    until("the former primary has no stream", || {
        cluster[former].ask("INFO proxies").contains("proxy_app@127.0.0.1:clients=0")
    });
    assert_eq!(proxy.ask("PUBLISH news moved"), 1);
    assert_eq!(subscriber.read()[2], "moved");
    let info = client.ask("CLIENT INFO").text();
    assert!(
        ["name=till", "db=2", "user=shop", "resp=3"].iter().all(|it| info.contains(it)),
        "{info}"
    );
    assert!(client.ask("WAIT 1 0").integer() >= 1);
    assert!(client.ask_error("GET other").starts_with("NOPERM"));
    assert_eq!(client.ask("GET shop:1"), "one");
    assert_eq!(client.ask(["EVALSHA", &digest, "0"]), 7);
    assert_eq!(client.ask(["EVALSHA", &loaded, "0"]), 8);
    proxy.connect().pipeline(["RPUSH jobs first", "XADD events 1-1 kind new"]);
    assert!(
        worker.read().contains("first") && worker.read() == "PONG" && reader.read().contains("1-1")
    );
    cluster.expect("status @0", 0, &["CLIENTS\napp@"]);
}

#[test]
#[ignore = "needs several servers"]
fn counters_are_exact_through_failovers_and_restarts() {
    for shards in [1, 2] {
        let mut cluster = cluster(shards);
        let (proxy, is_over) = (proxy(&cluster), AtomicBool::new(false));
        let count = |depth: usize| {
            let (mut client, mut sent) = (proxy.connect(), 0);
            while !is_over.load(Ordering::Relaxed) {
                let requests = (0..depth).map(|at| format!("INCR count:{}", at % 2 * 2));
                sent += i64::try_from(client.pipeline(requests).len()).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
            sent
        };
        let sent: i64 = std::thread::scope(|scope| {
            let counters = [1, 1, 7, 50].map(|depth| scope.spawn(move || count(depth)));
            let operated = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                fail_over(&cluster);
                for node in [cluster.primaries()[0], 0] {
                    restart(&mut cluster, node);
                }
            }));
            is_over.store(true, Ordering::Relaxed);
            operated.unwrap();
            counters.map(|it| it.join().unwrap()).iter().sum()
        });
        let counts = proxy.connect().pipeline(["INCRBY count:0 0", "INCRBY count:2 0"]);
        assert_eq!(counts[0].integer() + counts[1].integer(), sent);
    }
}

#[test]
#[ignore = "needs several servers"]
fn clients_that_have_written_outlive_their_shard() {
    let cluster = cluster(2);
    let proxy = proxy(&cluster);
    let mut clients = [(); 8].map(|()| proxy.connect());
    clients.iter_mut().for_each(|it| drop(it.pipeline(["INCR count:0", "INCR count:2"])));
    cluster.expect("apply @0 @1 @2 @3 --shards 1 --replicas 3 --allow-risk --yes", 0, &[]);
    for client in &mut clients {
        until("the client is on the primary", || {
            cluster.primaries() == [node_of(client, &cluster)]
        });
        assert_eq!(client.ask("GET count:2"), "8");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_crash_closes_the_clients_and_a_restarted_proxy_needs_no_seed() {
    let mut cluster = cluster(1);
    if cluster.primaries() != [0] {
        cluster.expect("failover @0 --yes", 0, &[]);
    }
    let mut proxy = proxy(&cluster);
    let mut client = proxy.connect();
    until("the client is on the primary", || node_of(&mut client, &cluster) == 0);
    assert_eq!(client.pipeline(["SET key kept", "WAIT 2 0"])[1], 2);
    cluster.nodes[0].kill().unwrap();
    assert!(client.is_closed());

    let mut worker = proxy.connect();
    until("a replica has taken over", || worker.ask_any("GET key") == "kept");
    worker.send("BRPOP jobs 0");
    proxy.signal("-TERM").unwrap();
    assert!(worker.is_closed() && proxy.wait().unwrap().success());
    proxy.start_again().unwrap();
    assert_eq!(proxy.ask("GET key"), "kept");
}

#[test]
#[ignore = "needs several servers"]
fn streams_are_ordinary_clients_with_their_own_login_and_limits() {
    let cluster = cluster(1);
    cluster.expect("user set @0 proxy on >own +client|proxy --yes", 0, &[]);
    let (port, seed) = (free_ports(2), format!("redis://proxy:own@{}", cluster[0].address()));
    let proxy = Server::start(command(&seed, &cluster.folder, port), port).unwrap();
    let mut client = proxy.connect();
    until("the client is on the primary", || {
        cluster.primaries() == [node_of(&mut client, &cluster)]
    });
    assert_eq!(client.ask("ACL WHOAMI"), "default");
    assert!(Client::to(port + 1).ask_error("SET key value").starts_with("READONLY"));

    let value = "v".repeat(3 << 20);
    let mut silent = proxy.connect();
    client.ask(["SET", "large", &value]);
    silent.send_all(["GET large"; 20]);
    assert_eq!(client.ask("GET large"), value.as_str());

    // A client may leave without reading its replies.
    let mut hasty = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    hasty.write_all("INCR count\r\n".repeat(50_000).as_bytes()).unwrap();
    hasty.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    hasty.read_to_string(&mut replies).unwrap();
    assert!(replies.ends_with(":50000\r\n"));

    let mut operator = cluster[cluster.primaries()[0]].connect();
    operator.ask("CONFIG SET requirepass secret");
    assert!(proxy.connect().ask_error("GET key").starts_with("NOAUTH"));
    operator.ask("CONFIG SET maxclients 1");
    assert_eq!(proxy.connect().read_error(), "ERR max number of clients reached");
}

#[test]
fn a_single_server_and_an_open_address_are_refused_by_name() {
    let (server, folder) = (larder().start(), Folder::new("proxy"));
    for (options, phrase) in
        [(&[][..], "it is a single server"), (&["--bind", "0.0.0.0"], "--allow-plain-text")]
    {
        let output =
            command(&server.address(), &folder, free_ports(2)).args(options).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(1) && text.contains(phrase), "{text}");
    }
}
