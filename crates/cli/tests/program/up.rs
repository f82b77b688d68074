//! `larder up` with server options: it gets ready, keeps its data, names what is wrong, and prints no secret.

use std::fs;
use std::process::{Command, Stdio};

use larder_testing::{Client, Folder, Server, free_ports, signal, until};

use crate::harness::nodes::process_of;
use crate::harness::{PROGRAM, in_log};

const SECRET: &str = "hunter2";
const ONE_SHARD: &str = "--shards 1 --replicas 1";

/// A running `larder up`. Its working directory is the folder, and its output goes to the file `log` there.
pub struct Up<'f> {
    process: Server,
    folder: &'f Folder,
}

impl Up<'_> {
    fn launch<'f>(folder: &'f Folder, options: &str) -> Up<'f> {
        let log = fs::File::create(folder.path("log")).unwrap();
        let mut command = Command::new(PROGRAM);
        command.arg("up").args(options.split_whitespace()).current_dir(&folder.0);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        // The port is among the options or in a file, and nothing here asks the harness for it.
        Up { process: Server::launch_cluster(command, 0).unwrap(), folder }
    }

    pub fn start<'f>(folder: &'f Folder, options: &str) -> Up<'f> {
        let mut up = Up::launch(folder, options);
        until("the cluster is ready", || {
            assert!(up.process.child.try_wait().unwrap().is_none(), "{options}: {}", up.output());
            in_log(folder, "Ctrl-C ends")
        });
        up
    }

    pub fn output(&self) -> String {
        fs::read_to_string(self.folder.path("log")).unwrap()
    }

    /// Runs a command with the `larder cli` line that `larder up` has shown, and with the password if that asks for one.
    pub fn cli(&self, command: &str) -> String {
        let output = self.output();
        let line = output.lines().find(|line| line.ends_with("set hello world")).unwrap();
        let line = line.trim().strip_prefix("larder ").unwrap();
        let line = line.replace("set hello world", command).replace("NAME", "app");
        let line = line.replace("--askpass", &format!("-a {SECRET}"));
        let mut cli = Command::new(PROGRAM);
        let said = cli.args(line.split(' ')).current_dir(&self.folder.0).output().unwrap();
        String::from_utf8([said.stdout, said.stderr].concat()).unwrap().trim().to_owned()
    }

    pub fn wait_for_replica(&self) {
        until("the replica is in sync", || {
            let info = self.cli("info replication");
            info.contains("state=online") || info.contains("master_link_status:up")
        });
    }

    /// Waits for its exit, and returns its exit code and output.
    fn exited(mut self) -> (Option<i32>, String) {
        let code = self.process.wait().unwrap().code();
        let output = self.output();
        assert!(!output.contains(SECRET), "{output}");
        (code, output)
    }

    pub fn stop(self) -> String {
        self.stop_with("-TERM")
    }

    pub fn stop_with(self, signal: &str) -> String {
        self.process.signal(signal).unwrap();
        let (code, output) = self.exited();
        assert_eq!(code, Some(0), "{output}");
        output
    }
}

fn refusal(folder: &Folder, options: &str) -> String {
    let (code, output) = Up::launch(folder, options).exited();
    assert_eq!(code, Some(1), "{options}: {output}");
    output
}

/// Starts one cluster with each list of options in turn. Every start replicates and finds the data of the previous one.
fn keeps_data(folder: &Folder, starts: &[&str]) {
    for (count, options) in (1..).zip(starts) {
        let up = Up::start(folder, &format!("{options} {ONE_SHARD}"));
        up.wait_for_replica();
        assert_eq!(up.cli("incr starts"), format!("{count}"), "{options}");
        up.stop();
    }
}

#[test]
#[ignore = "needs several servers"]
fn passwords_users_and_renamed_commands_do_not_lock_it_out() {
    let (folder, port) = (Folder::new("up-users"), free_ports(2));
    let users = format!(
        "user default off\nuser app on >{SECRET} ~* +incr +info +cluster|slots\nuser copy on >{SECRET} +psync +replconf +ping\n"
    );
    folder.file("users.acl", &users);
    let renamed = "rename-command shutdown \"\"\nrename-command cluster other\nloglevel nothing";
    folder.file(
        "redis.conf",
        &format!("port {port}\ndaemonize yes\nrequirepass {SECRET}\n{renamed}"),
    );
    let login = format!("--port {port} --masteruser copy --masterauth {SECRET}");
    keeps_data(
        &folder,
        &[
            &format!("--port {port} --requirepass {SECRET}"),
            &format!("{login} --aclfile users.acl"),
            &format!("{login} {}", users.replace("user ", "--user ")),
            "redis.conf",
        ],
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_cannot_log_in_is_shown_with_the_cure() {
    let (folder, port) = (Folder::new("up-no-login"), free_ports(2));
    let up =
        Up::start(&folder, &format!("{ONE_SHARD} --port {port} --user default on >{SECRET} +@all"));
    if cfg!(target_os = "linux") {
        let arguments =
            fs::read_to_string(format!("/proc/{}/cmdline", up.process.child.id())).unwrap();
        assert!(!arguments.contains(SECRET), "{arguments}");
    }
    let output = up.stop();
    assert!(output.contains("NOT in sync") && output.contains("--masterauth"), "{output}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the address 127.0.0.2")]
#[ignore = "needs several servers"]
fn the_nodes_move_to_the_address_of_each_start() {
    move_through(&[("127.0.0.2", "127.0.0.2"), ("localhost -::1", "127.0.0.1")]);
}

#[test]
#[ignore = "needs IPv6 on loopback"]
fn the_nodes_move_to_an_ipv6_address_and_back() {
    move_through(&[("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("localhost -::1", "127.0.0.1")]);
}

/// Starts one cluster with each value of `bind` in turn, and expects the nodes to announce the host beside it.
fn move_through(starts: &[(&str, &str)]) {
    let (folder, port) = (Folder::new("up-bind"), free_ports(3));
    let mut first = true;
    for (bind, host) in starts {
        let up =
            Up::start(&folder, &format!("--port {port} --shards 3 --replicas 0 --bind {bind}"));
        for key in ["a", "b", "c"] {
            let expected = if first { "" } else { "kept" };
            assert_eq!(up.cli(&format!("set {key} kept get")), expected, "{bind}");
        }
        first = false;
        until("all nodes have the address", || {
            up.cli("cluster nodes").matches(&format!(" {host}:")).count() == 3
        });
        up.stop();
    }
}

#[test]
#[ignore = "needs several servers"]
fn ports_count_up_and_each_node_gets_files_of_its_own() {
    let (folder, port) = (Folder::new("up-own"), free_ports(4));
    let place = folder.0.display();
    let options = format!(
        "--port {port} --cluster-port {} --cluster-announce-port {port} --cluster-enabled yes --daemonize no \
         --unixsocket {place}/s.sock --pidfile pid --logfile {place}/all.log --cluster-config-file members.conf \
         --availability-zone here --save 3600 1 --shutdown-on-sigint safe",
        port + 2
    );
    let up = Up::start(&folder, &format!("{ONE_SHARD} {options}"));
    up.wait_for_replica();
    for node in [port, port + 1] {
        assert!(up.cli("cluster nodes").contains(&format!(":{node}@{}", node + 2)));
        assert!(folder.path(&format!("s-{node}.sock")).exists());
        let pid = fs::read_to_string(folder.path(&format!("larder-cluster/{node}/pid"))).unwrap();
        assert_eq!(pid.trim(), process_of(node).to_string());
    }
    assert!(up.stop().contains("1 shard, 1 replica each, 1 zone\n"));
    assert!(refusal(&folder, &format!("--port {port}")).contains("cluster-config-file"));
    keeps_data(&folder, &[&format!("--port {port} --cluster-config-file members.conf")]);
}

#[test]
#[ignore = "needs several servers"]
fn tls_comes_with_its_own_certificates_or_with_given_ones() {
    let (folder, port) = (Folder::new("up-tls"), free_ports(4));
    let files = "--tls-cert-file larder-cluster/tls/server.crt --tls-key-file larder-cluster/tls/server.key \
                 --tls-ca-cert-file tls/ca.crt";
    keeps_data(
        &folder,
        &[
            &format!("--port {port} --tls --requirepass {SECRET}"),
            &format!("--port 0 --tls-port {port} {files}"),
            &format!("--port {port} --tls-port {} --tls", port + 2),
            &format!("--port {port} --tls-port {} {files}", port + 2),
        ],
    );
}

#[test]
#[ignore = "needs several servers"]
fn the_announced_shape_is_the_one_that_runs() {
    let (folder, port) = (Folder::new("up-shape"), free_ports(2));
    let up = Up::start(&folder, &format!("--port {port} {ONE_SHARD}"));
    up.wait_for_replica();
    assert_eq!(Client::to(port + 1).ask("CLUSTER FAILOVER TAKEOVER"), "OK");
    until("the change is shown", || in_log(&folder, "has the slots 0-16383 now"));
    up.stop();
    for shape in ["--shards 2 --replicas 0", "--shards 2", "--replicas 0"] {
        let said = refusal(&folder, &format!("--port {port} {shape}"));
        assert!(said.contains("holds another cluster: 1 shard, 1 replica each"), "{said}");
    }
    let output = Up::start(&folder, &format!("--port {port}")).stop();
    assert!(
        output.contains("2 nodes in larder-cluster: 1 shard, 1 replica each, 2 zones"),
        "{output}"
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_wrong_option_is_named_before_anything_is_written() {
    let (folder, port) = (Folder::new("up-wrong"), free_ports(7));
    folder.file("bad.conf", &format!("\nrequirepas {SECRET}\n"));
    folder.file("bad.acl", &format!("user app on >{SECRET} +nothing\n"));
    for (options, part) in [
        (
            "--shard 4",
            "--shard is an option neither of larder up nor of the server. Did you mean --shards?",
        ),
        (&format!("--password {SECRET}"), "--password is"),
        (&format!("--requirepass={SECRET}"), "Write --requirepass, a blank"),
        (&format!("--requirepass {SECRET} {SECRET}"), "--requirepass cannot be used"),
        (&format!("--user app >{SECRET} +nothing"), "'+nothing'"),
        ("--maxmemory much", "--maxmemory cannot be used"),
        ("--rename-command gett x", "rename-command"),
        ("bad.conf", "bad.conf, line 2: 'requirepas'"),
        ("--aclfile bad.acl", "bad.acl:1"),
        ("--cluster-enabled no", "cluster-enabled no"),
        ("--daemonize yes", "daemonize yes"),
        ("--replicaof 127.0.0.1 1", "replicaof"),
        ("--tls-cluster yes", "needs tls-port"),
        (&format!("--tls-port {}", port + 1), "overlap"),
        ("--tls --tls-cert-file no.crt --tls-key-file no.key --tls-ca-cert-file no.crt", "no.crt"),
    ] {
        let said = refusal(&folder, &format!("{options} --port {port}"));
        assert!(said.contains(part), "{options}: {said}");
        assert!(!folder.path("larder-cluster").exists(), "{options}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_node_that_is_paused_or_cannot_save_is_not_killed() {
    let (folder, port) = (Folder::new("up-unsaved"), free_ports(1));
    let options = format!("--port {port} --replicas 0 --appendonly no");
    let up = Up::start(&folder, &options);
    assert_eq!(up.cli("set key kept"), "OK");
    // No file can replace a folder.
    let snapshot = folder.path(&format!("larder-cluster/{port}/dump.rdb"));
    fs::create_dir_all(snapshot.join("in-the-way")).unwrap();
    signal(process_of(port), "-STOP").unwrap();
    up.process.signal("-INT").unwrap();
    until("the reason is shown", || in_log(&folder, "is still running: Error trying to save"));
    fs::remove_dir_all(snapshot).unwrap();
    assert_eq!(up.exited().0, Some(0));
    let up = Up::start(&folder, &options);
    assert_eq!(up.cli("get key"), "kept");
    up.stop();
    // The folder's own options bring the AOF, which must begin with the snapshot's data.
    let up = Up::start(&folder, &format!("--port {port}"));
    assert_eq!(up.cli("get key"), "kept");
    up.stop();
}

#[test]
#[ignore = "needs several servers"]
fn a_node_restarts_after_a_kill_or_a_shutdown_with_its_rewritten_configuration() {
    let (folder, port) = (Folder::new("up-restart"), free_ports(2));
    let up = Up::start(&folder, &format!("--port {port} {ONE_SHARD} --maxmemory 100mb"));
    up.wait_for_replica();
    let replica = port + 1;
    assert_eq!(Client::to(replica).ask("CONFIG SET maxmemory 0"), "OK");
    assert_eq!(Client::to(replica).ask("CONFIG REWRITE"), "OK");
    let is_back =
        |times| up.output().matches(&format!(":{replica} is in sync now")).count() == times;
    signal(process_of(replica), "-KILL").unwrap();
    until("it is back after the kill", || is_back(1));
    Client::to(replica).ask_closing("SHUTDOWN");
    until("it is back after the shutdown", || is_back(2));
    assert_eq!(Client::to(replica).ask("CONFIG GET maxmemory"), ["maxmemory", "0"]);
    let output = up.stop();
    for part in ["died (signal 9); it restarts", "has shut down; it restarts", "was changed during"]
    {
        assert!(output.contains(part), "{output}");
    }
    assert!(!folder.path(&format!("larder-cluster/{replica}/running.conf")).exists());
}

#[test]
#[ignore = "needs several servers"]
fn a_removed_node_stays_down_and_does_not_hinder_the_next_start() {
    let (folder, port) = (Folder::new("up-removed"), free_ports(2));
    let up = Up::start(&folder, &format!("--port {port} {ONE_SHARD}"));
    up.wait_for_replica();
    let id = Client::to(port + 1).ask("CLUSTER MYID").text();
    assert_eq!(Client::to(port + 1).ask("CLUSTER RESET HARD"), "OK");
    assert_eq!(Client::to(port).ask(format!("CLUSTER FORGET {id}")), "OK");
    Client::to(port + 1).ask_closing("SHUTDOWN");
    until("it is left alone", || in_log(&folder, "removed from the cluster, and stays down"));
    // The shutdown of the last node ends the run.
    Client::to(port).ask_closing("SHUTDOWN");
    assert_eq!(up.exited().0, Some(0));

    let up = Up::start(&folder, &format!("--port {port} --shards 1 --replicas 0 --no-restart"));
    assert!(up.output().contains("zone-2  removed from the cluster"), "{}", up.output());
    signal(process_of(port), "-KILL").unwrap();
    until("no restart is planned", || in_log(&folder, "died (signal 9)\n"));
    up.stop();
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_with_an_empty_folder_costs_no_data_and_comes_back_by_itself() {
    let (folder, port) = (Folder::new("up-emptied"), free_ports(3));
    let options = format!("--port {port} --shards 1 --replicas 2");
    let up = Up::start(&folder, &options);
    up.wait_for_replica();
    let mut primary = Client::to(port);
    assert_eq!(primary.ask("SET key value"), "OK");
    assert_eq!(primary.ask("WAIT 2 0"), 2);
    // A restarted replica leads only on the keepers' word, and they learn of a new one from heartbeats.
    for keeper in port..port + 3 {
        until("the keeper has noted both replicas as in sync", || {
            let conf = folder.path(&format!("larder-cluster/{keeper}/nodes.conf"));
            let text = fs::read_to_string(conf).unwrap();
            let nodes = text.split_whitespace().skip_while(|word| *word != "inSync").nth(1);
            nodes.is_some_and(|nodes| nodes.split(',').count() == 3)
        });
    }
    up.stop();
    let home = folder.path(&format!("larder-cluster/{port}"));
    fs::remove_dir_all(&home).unwrap();
    fs::create_dir(&home).unwrap();

    let up = Up::start(&folder, &options);
    assert!(up.output().contains(&format!("{port} has lost its files")), "{}", up.output());
    for port in port..port + 3 {
        until("each node has the key", || Client::to(port).ask("DBSIZE") == 1);
    }

    // The same happens to a node that loses its files during the run.
    let process = process_of(port);
    signal(process, "-STOP").unwrap();
    fs::remove_dir_all(&home).unwrap();
    fs::create_dir(&home).unwrap();
    signal(process, "-KILL").unwrap();
    until("it runs again", || {
        up.output().matches("has lost its files").count() == 2
            && in_log(&folder, "is running again")
    });
    up.stop();
}

#[test]
#[ignore = "needs several servers"]
fn all_nodes_start_with_the_same_secret() {
    let (folder, port) = (Folder::new("up-secret"), free_ports(2));
    let up = Up::start(&folder, &format!("--port {port} --shards 1 --replicas 1"));
    let [first, second] =
        [port, port + 1].map(|port| Client::to(port).ask("SETTINGS SECRET").text());
    assert_eq!((first.len(), &first), (64, &second));
    assert!(!up.stop().contains(&first));
}

#[test]
#[ignore = "needs several servers"]
fn several_shards_have_keepers_and_refuse_what_would_not_be_atomic() {
    let (folder, port) = (Folder::new("up-shards"), free_ports(6));
    let options = format!("--port {port} --forward-port {} --shards 3 --replicas 0", port + 3);
    let up = Up::start(&folder, &options);
    let mut client = Client::to(port + 3);
    assert_eq!(client.ask("SELECT 15"), "OK");
    assert!(client.ask_error("RENAME a b").starts_with("CROSSSLOT"));
    assert_eq!(Client::to(port).field("cluster_is_keeper"), "1");
    assert!(up.stop().contains("across slots are refused"));
}

#[test]
fn an_earlier_folder_gets_no_limit_and_keeps_only_the_options_that_its_user_chose() {
    const OF_0_7: &str = include_str!("../released/e5b0adce/cluster/defaults.conf");
    let (folder, port) = (Folder::new("up-earlier"), free_ports(1));
    let (options, file) = (format!("--port {port} --replicas 0"), "larder-cluster/defaults.conf");
    Up::start(&folder, &options).stop();
    let values = || {
        let up = Up::start(&folder, &options);
        let names =
            ["cluster-databases", "forward-rename-across-slots", "forward-split-transactions"];
        let value = |name: &str| Client::to(port).ask(format!("CONFIG GET {name}"))[1].text();
        assert_eq!(
            ["maxmemory", "maxmemory-policy", "appendonly"].map(value),
            ["0", "noeviction", "no"]
        );
        let (values, output) = (names.map(value).join(" "), up.stop());
        assert!(output.contains("no memory limit"), "{output}");
        (values, output.contains("Removed forward-split-transactions"))
    };
    folder.file(file, OF_0_7);
    assert_eq!(values(), ("16 no no".to_owned(), true));
    assert_eq!(values(), ("16 no no".to_owned(), false));
    folder.file(file, &format!("{OF_0_7}timeout 900\n"));
    assert_eq!(values(), ("16 yes yes".to_owned(), false));
    // The first releases wrote no such file.
    fs::remove_file(folder.path(file)).unwrap();
    assert_eq!(values(), ("1 no no".to_owned(), false));
}

#[test]
#[ignore = "waits for several restarts"]
fn a_node_that_keeps_dying_is_given_up_with_the_likely_cause() {
    let (folder, port) = (Folder::new("up-dying"), free_ports(1));
    let up = Up::start(&folder, &format!("--port {port} --replicas 0"));
    for restarts in 0..5 {
        until("it runs", || up.output().matches("is running again").count() == restarts);
        signal(process_of(port), "-KILL").unwrap();
    }
    let (code, output) = up.exited();
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("run out of memory. Lower --maxmemory"), "{output}");
    assert!(output.contains("after 5 deaths in a row, it stays down"), "{output}");
}

#[test]
#[ignore = "needs several servers"]
fn its_proxy_outlives_a_rotation_and_hides_a_crash_from_the_next_connection() {
    let (folder, port) = (Folder::new("up-proxy"), free_ports(4));
    let proxy = port + 3;
    let up =
        Up::start(&folder, &format!("--port {port} --proxy-port {proxy} --requirepass {SECRET}"));
    assert!(up.output().contains(&format!("failovers: redis://127.0.0.1:{proxy}")));
    assert!(Client::to(proxy).ask_error("GET key").starts_with("NOAUTH"));
    let tool = |line: &str, password: &str| {
        let mut command = Command::new(PROGRAM);
        command.arg("cluster").args(line.split(' ')).env("LARDER_PASSWORD", password);
        let output = command.current_dir(&folder.0).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    tool("rotate-password --new-pass second --yes", SECRET);
    tool("restart --dry-run", "second");
    let connect = |port| {
        let mut client = Client::to(port);
        client.ask("AUTH second");
        client
    };
    assert_eq!(connect(proxy).pipeline(["SET key value", "WAIT 2 0"])[1], 2);
    let primary = connect(proxy).figure("process_id");
    signal(primary.try_into().unwrap(), "-KILL").unwrap();
    until("it has died", || in_log(&folder, "died (signal 9)"));
    assert_eq!(connect(proxy).ask("GET key"), "value");
    up.stop();
}

#[test]
#[ignore = "needs several servers"]
fn it_runs_without_a_proxy_whose_port_is_taken() {
    let (folder, port) = (Folder::new("up-no-proxy"), free_ports(2));
    let up = Up::start(&folder, &format!("--port {port} --proxy-port {port} {ONE_SHARD}"));
    assert!(up.output().contains("No proxy runs. Can't listen on"), "{}", up.output());
    up.stop();
}
