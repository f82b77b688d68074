//! Real servers for the tests: on loopback, in folders of their own, ended with the test.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_client::cache::{Cache, CacheOptions, Cached, Policy, Source};
use larder_client::{Client, Config};
use larder_testing::{Folder, PATIENCE, Peer, free_port};
use tokio::sync::oneshot;

/// The program to test against: redis-server, or what `SERVER` says, such as `/usr/bin/larder server`.
fn program() -> Command {
    let Ok(words) = std::env::var("SERVER") else {
        return Command::new(Peer::Redis70.tool("redis-server"));
    };
    let mut words = words.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

/// A running server.
pub struct Server {
    process: larder_testing::Server,
    pub port: u16,
    _folder: Folder,
}

impl Server {
    pub fn start(options: &[&str]) -> Self {
        Self::run(program(), Folder::new("client"), &[&["--save", ""], options].concat())
    }

    /// A sentinel with these lines of configuration.
    pub fn start_sentinel(lines: &[&str]) -> Self {
        let folder = Folder::new("client-sentinel");
        let mut command = Command::new(Peer::Redis70.tool("redis-server"));
        command.arg(folder.file("sentinel.conf", &lines.join("\n")));
        Self::run(command, folder, &["--sentinel"])
    }

    fn run(mut command: Command, folder: Folder, options: &[&str]) -> Self {
        let port = free_port();
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"]).arg(&folder.0);
        command.args(options).stdout(Stdio::null());
        let process = larder_testing::Server::start(command, port).unwrap();
        Self { process, port, _folder: folder }
    }

    /// Ends the process at once, as `kill -9` does.
    pub fn kill(&mut self) {
        self.process.kill().unwrap();
    }

    /// Starts it again on the same port, with no data; a member of a cluster knows the others.
    pub fn restart(&mut self) {
        self.kill();
        self.process.start_again().unwrap();
    }

    /// Asks this very server, whatever its role.
    pub fn cli(&self, args: &[&str]) -> String {
        let output = Command::new(Peer::Redis70.tool("redis-cli"))
            .args(["-p", &self.port.to_string()])
            .args(args)
            .output();
        String::from_utf8_lossy(&output.unwrap().stdout).into_owned()
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn config(&self) -> Config {
        // Patient: tests share their machine.
        let config = Config::new(&format!("redis://{}", self.address())).unwrap();
        config.timeout(PATIENCE).connect_timeout(PATIENCE)
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.config()).await.unwrap()
    }
}

/// Stops or continues a process that we started.
pub fn signal(server: &Server, name: &str) {
    server.process.signal(name).unwrap();
}

/// A cluster of three primaries with a replica each, made by redis-cli.
pub struct Cluster {
    pub servers: Vec<Server>,
}

impl Cluster {
    pub fn start() -> Self {
        // No node is taken for dead just because the machine is busy.
        Self::with_timeout("60000")
    }

    /// One whose nodes are taken for dead after so many milliseconds.
    pub fn with_timeout(millis: &str) -> Self {
        let options = [
            "--cluster-enabled",
            "yes",
            "--cluster-node-timeout",
            millis,
            "--repl-diskless-sync-delay",
            "0",
        ];
        let servers: Vec<Server> = (0..6).map(|_| Server::start(&options)).collect();
        let mut create = Command::new(Peer::Redis70.tool("redis-cli"));
        create.args(["--cluster", "create"]).args(servers.iter().map(Server::address));
        let output = create.args(["--cluster-replicas", "1", "--cluster-yes"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        let cluster = Self { servers };
        let begin = Instant::now();
        let ready = |server: &Server| {
            let info = server.cli(&["cluster", "info"]);
            info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:6")
        };
        while !cluster.servers.iter().all(ready) {
            assert!(begin.elapsed() < PATIENCE, "the cluster does not settle");
            std::thread::sleep(Duration::from_millis(50));
        }
        cluster
    }

    pub fn config(&self) -> Config {
        // One seed is enough.
        self.servers[0].config()
    }
}

/// The result of a loader.
pub type Io<T> = Result<T, std::io::Error>;

/// A cache that never takes a busy server for a dead one.
pub fn patient<V: Cached>(client: &Client, name: &str) -> Cache<V> {
    CacheOptions::new(name).patience(PATIENCE).open(client)
}

/// A policy under which nothing expires, is refreshed or times out during a test.
pub fn lasting() -> Policy {
    Policy::new(Duration::from_secs(3600)).early_refresh(0.0).timeout(PATIENCE)
}

/// Reads a key with a loader that returns `row`.
pub async fn read(cache: &Cache<u64>, key: &str, policy: &Policy, row: u64) -> (u64, Source) {
    let found = cache.fetch(key, policy, move || async move { Io::Ok(row) }).await.unwrap();
    (*found.value.unwrap(), found.source)
}

/// Starts a load of the key `k` that returns 1, runs `meanwhile`, and then reads the key with a loader that returns 2.
/// The first load ends only after that read has joined it.
pub async fn read_during_load(
    cache: &Cache<u64>,
    policy: &Policy,
    meanwhile: impl Future<Output = ()>,
) -> (u64, Source) {
    let ((began, loading), (go_on, gate)) = (oneshot::channel(), oneshot::channel());
    let old = cache.get_or_load("k", policy, move || async move {
        began.send(()).unwrap();
        gate.await.map(|()| 1)
    });
    let later = async {
        loading.await.unwrap();
        meanwhile.await;
        let release = async {
            until("the read has joined the load", || async { cache.stats().misses >= 2 }).await;
            go_on.send(()).unwrap();
        };
        tokio::join!(read(cache, "k", policy, 2), release).0
    };
    tokio::join!(old, later).1
}

/// Asks again until a condition holds.
pub async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let begin = Instant::now();
    while !holds().await {
        assert!(begin.elapsed() < PATIENCE, "in vain: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
