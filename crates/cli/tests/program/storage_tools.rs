//! The tools on nodes with a storage tier: plans count both tiers, findings name its faults, and each node gets its own folder.

use std::net::TcpStream;
use std::process::{Command, Stdio};

use larder_testing::{Folder, Server, free_port, free_ports, until};

use crate::harness::cold::{ALL_COLD, damage, field, figure, fill, try_fill, value, verify};
use crate::harness::memcached::Memcached;
use crate::harness::operated::Operated;
use crate::harness::web::get;
use crate::harness::{PROGRAM, run};
use crate::up::Up;

/// About 1,000 values fit into the memory, and 6,000 onto the disk.
const SMALL: &str = "storage-provider flash tier\nmaxmemory 8mb\nmaxstorage 32mb\n\
                     enable-debug-command yes\nrepl-backlog-size 256kb";
const UNCHANGED: &str = "Nothing was changed.";

fn tool(nodes: &Operated, line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(PROGRAM);
    command.args(nodes.fill_in(line).split(' ')).env("XDG_STATE_HOME", &nodes.folder.0);
    let output = command.stdin(Stdio::null()).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
#[ignore = "needs several servers"]
fn a_shard_is_merged_into_a_node_whose_disk_has_room() {
    let cluster = Operated::start("ab", SMALL);
    cluster.expect("create @0 @1 --no-keepers --yes", 0, &[]);
    let tags = ["{a}", "{b}"].map(|tag| (tag, cluster.nodes[cluster.owner(tag)].port));
    tags.iter().for_each(|(tag, port)| fill(*port, tag, 0..2000));
    let status = cluster.expect("status @0", 1, &[", disk ", " of 32.0 MiB"]);
    assert!(!status.contains("refuses writes"), "{status}");

    cluster.expect("config set @0 maxstorage 12mb --yes", 0, &[]);
    cluster.expect("remove @0 @1 --yes", 1, &["@0 is too full", "Raise its maxstorage", UNCHANGED]);
    cluster.expect("config set @0 maxstorage 2mb --dry-run", 0, &["@0 will refuse writes"]);
    cluster.expect("config set @0 maxstorage 32mb --yes", 0, &[]);
    assert!(!cluster.expect("remove @0 @1 --yes", 0, &[]).contains("evict"));
    tags.iter().for_each(|(tag, _)| verify(cluster[0].port, tag, 0..2000));
}

#[test]
#[ignore = "needs several servers"]
fn backups_imports_and_the_census_count_the_values_on_disk() {
    let nodes = Operated::start("abc", &format!("cluster-enabled no\n{SMALL}"));
    let ports = [0, 1, 2].map(|node| nodes[node].port);
    fill(ports[0], "k", 0..4000);

    let reads = figure(ports[0], "storage_reads");
    let (_, census) = tool(&nodes, "keys @0 --all --json");
    // On a slow machine, lines of progress follow the document.
    let mut documents = serde_json::Deserializer::from_str(&census).into_iter();
    let census: serde_json::Value = documents.next().unwrap().unwrap();
    assert!(
        (16_000_000..17_500_000).contains(&census["total"]["bytes"].as_u64().unwrap()),
        "{census}"
    );
    assert!(census["cold_keys"].as_u64().unwrap() > 2000, "{census}");
    assert_eq!(figure(ports[0], "storage_reads"), reads, "the census reads no value");
    assert!(tool(&nodes, "top @0").1.contains("DISK"));

    let backup = nodes.folder.path("backup").display().to_string();
    nodes.expect(&format!("backup @0 {backup} --yes"), 0, &[]);
    for node in [1, 2] {
        assert_eq!(nodes[node].ask("CONFIG SET maxstorage 2mb"), "OK");
    }
    nodes.expect(&format!("restore @1 {backup} --yes"), 1, &["on disk", "maxstorage", UNCHANGED]);
    let (code, said) = tool(&nodes, "import @0 @2 --yes");
    assert!(code == Some(1) && said.contains("maxstorage"), "{said}");

    for node in [1, 2] {
        assert_eq!(nodes[node].ask("CONFIG SET maxstorage 32mb"), "OK");
    }
    nodes.expect(&format!("restore @1 {backup} --yes"), 0, &[]);
    let (code, said) = tool(&nodes, "import @0 @2 --yes");
    assert!(code == Some(0) && said.contains("storage tier"), "{said}");
    ports[1..].iter().for_each(|port| verify(*port, "k", 0..4000));
}

#[test]
fn status_and_the_page_name_a_failing_a_full_and_a_damaged_tier() {
    let http = free_port();
    let lines = format!("cluster-enabled no\n{SMALL}\nmaxstorage 4mb\nhttp-port {http}");
    let nodes = Operated::start("a", &lines);
    let port = nodes[0].port;

    assert_eq!(nodes[0].ask("DEBUG STORAGE FAULT write-error"), "OK");
    fill(port, "k", 0..500);
    assert!(try_fill(port, "more", 0..2000) > 0);
    nodes.expect_soon("status @0", 1, &["The storage disk of node @0 is failing"]);
    assert!(get(http, "/metrics").1.contains("redis_storage_state_info{value=\"failing\"} 1"));
    verify(port, "k", 0..500);

    assert_eq!(nodes[0].ask("DEBUG STORAGE FAULT none"), "OK");
    until("the tier fills up", || {
        try_fill(port, "more", 0..3000) > 0 && field(port, "storage_state") == "full"
    });
    nodes.expect_soon("status @0", 1, &["The storage tier of node @0 is full"]);
    verify(port, "k", 0..500);
    assert_eq!(nodes[0].ask("CONFIG SET maxstorage 32mb"), "OK");
    nodes.expect_soon("status @0", 0, &[]);
    fill(port, "more", 0..3000);

    damage(&nodes.nodes[0], "k7");
    assert!(nodes[0].ask_error("GET k7").starts_with("IOERR"));
    nodes.expect_soon("status @0", 1, &["Node @0 has found 1 damaged value"]);
    let page: serde_json::Value = serde_json::from_str(&get(http, "/api/status").1).unwrap();
    let node = &page["survey"]["nodes"][0];
    assert_eq!(node["storage"]["damaged_values"], 1, "{page}");
    let fields = &page["details"][node["id"].as_str().unwrap()]["fields"];
    for name in ["memory_hits", "disk_hits", "read_p50_usec", "read_p99_usec", "written_bytes"] {
        assert!(fields[format!("storage_{name}")].is_string(), "{name}: {fields}");
    }
    assert_eq!(nodes[0].ask("CONFIG RESETSTAT"), "OK");
    nodes.expect_soon("status @0", 0, &[]);
}

#[test]
fn larder_memcached_keeps_items_on_disk_with_extstores_options() {
    let (folder, port) = (Folder::new("ext path"), free_port());
    let options = format!("ext_path={}:32m,ext_wbuf_size=8", folder.file("items", "memcached's"));
    let mut command = Command::new(PROGRAM);
    command.args(["memcached", "-m", "10", "-t", "1", "-p", &port.to_string(), "-o", &options]);
    command.stdout(Stdio::null()).stderr(std::fs::File::create(folder.path("log")).unwrap());
    let _server = Server::launch(command, port).unwrap();
    until("it listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let mut client = Memcached::to(port);
    for number in 0..3000 {
        assert_eq!(
            client.ask(format!("set k{number} {number} 0 4000|{}", value(number))),
            "STORED"
        );
    }
    assert!(client.stat("extstore_objects_used") > 1000);
    for number in 0..3000 {
        let wanted = format!("VALUE k{number} {number} 4000|{}|END", value(number));
        assert!(client.ask(format!("get k{number}")) == wanted, "k{number}");
    }
    assert_eq!((client.stat("evictions"), client.stat("extstore_limit_maxbytes")), (0, 32 << 20));
    assert!(client.stat("get_extstore") > 1000);
    let notices = larder_testing::read_log(folder.path("log"));
    assert!(notices.contains("-o ext_wbuf_size has no effect") && notices.contains("items.d"));
    assert_eq!(std::fs::read_to_string(folder.path("items")).unwrap(), "memcached's");

    let second = run(&["memcached", "-p", &free_port().to_string(), "-o", &options]);
    let said = String::from_utf8([second.stdout, second.stderr].concat()).unwrap();
    assert!(!second.status.success() && said.contains("in use by another server"), "{said}");
}

#[test]
#[ignore = "needs several servers"]
fn each_node_of_larder_up_gets_a_folder_of_its_own() {
    let (folder, first) = (Folder::new("storage-up"), free_ports(2));
    let disk = folder.path("disk");
    let file =
        folder.file("nodes.conf", &ALL_COLD.replace(" tier", &format!(" {}", disk.display())));
    let up = Up::start(&folder, &format!("{file} --shards 1 --replicas 1 --port {first}"));
    up.wait_for_replica();
    assert_eq!(up.cli("set greeting hello"), "OK");
    for port in [first, first + 1] {
        until("the value is on disk", || figure(port, "storage_cold_keys") == 1);
        assert!(disk.join(port.to_string()).is_dir());
    }
    up.stop();
}
