//! Write-behind over RabbitMQ under `kill -9`, of the broker, too. Needs rabbitmq-server, which it starts on loopback.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_client::cache::{DurableLog, RabbitLog, Record};
use larder_testing::{Folder, Setup, free_port};

use super::queue::Books;
use super::{Progress, amount, seed};

/// Folders that are searched before the `PATH`: the one that `cargo xtask long` fills, and Debian's. The command that
/// Debian puts on the `PATH` would switch to another user.
const FOLDERS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/rabbitmq/bin:/usr/lib/rabbitmq/bin");
const MISSING: &str = "this test needs RabbitMQ (Debian and conda-forge: rabbitmq-server)";

/// The usual user, and a policy under which queues named `short...` are full at 50 messages.
const DEFINITIONS: &str = r#"{
    "vhosts": [{"name": "/"}],
    "users": [{"name": "guest", "password": "guest", "tags": ""}],
    "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
    "policies": [{"vhost": "/", "name": "short", "pattern": "^short", "apply-to": "queues", "priority": 0,
        "definition": {"max-length": 50}}]
}"#;

/// A broker of our own, with the daemon that such nodes ask for each other.
struct Broker {
    daemon: Child,
    child: Child,
    folder: Folder,
    /// Those of the daemon, of AMQP and of other nodes.
    ports: [u16; 3],
}

impl Broker {
    fn start() -> Self {
        let (folder, ports) = (Folder::new("client-rabbit"), [(); 3].map(|()| free_port()));
        folder.file("env.conf", "");
        folder.file("definitions.json", DEFINITIONS);
        folder.file(
            "rabbitmq.conf",
            &format!("load_definitions = {}/definitions.json\n", folder.0.display()),
        );
        let daemon = Self::command("epmd", ports[0]).spawn().expect(MISSING);
        let child = Self::spawn(&folder.0, ports);
        Self { daemon, child, folder, ports }
    }

    fn command(program: &str, daemon_port: u16) -> Command {
        let mut command = Command::new(program);
        command
            .env("PATH", format!("{FOLDERS}:{}", std::env::var("PATH").unwrap()))
            .env("ERL_EPMD_PORT", daemon_port.to_string())
            .env("ERL_EPMD_ADDRESS", "127.0.0.1");
        command
    }

    fn spawn(folder: &Path, [daemon, amqp, nodes]: [u16; 3]) -> Child {
        let log = std::fs::File::create(folder.join("output")).unwrap();
        Self::command("rabbitmq-server", daemon)
            .env("HOME", folder)
            .env("RABBITMQ_NODENAME", format!("larder{amqp}@localhost"))
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", amqp.to_string())
            .env("RABBITMQ_DIST_PORT", nodes.to_string())
            .env("RABBITMQ_MNESIA_BASE", folder.join("data"))
            .env("RABBITMQ_LOG_BASE", folder.join("log"))
            .env("RABBITMQ_CONF_ENV_FILE", folder.join("env.conf"))
            .env("RABBITMQ_CONFIG_FILE", folder.join("rabbitmq"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", folder.join("plugins"))
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                // With busy waiting, the broker takes minutes to start on a loaded machine.
                "-kernel inet_dist_use_interface {127,0,0,1} +S 1 +sbwt none +sbwtdcpu none +sbwtdio none",
            )
            // Else a shell stays between us and the broker, and dies in its place.
            .env("RUNNING_UNDER_SYSTEMD", "true")
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .stdin(Stdio::null())
            .spawn()
            .expect(MISSING)
    }

    fn url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/%2f", self.ports[1])
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn restart(&mut self) {
        self.child = Self::spawn(&self.folder.0, self.ports);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        for child in [&mut self.child, &mut self.daemon] {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            println!("{}", std::fs::read_to_string(self.folder.path("output")).unwrap_or_default());
        }
    }
}

fn open(url: &str, queue: &str) -> RabbitLog {
    RabbitLog::new(url, queue).unwrap().patience(Duration::from_secs(300))
}

fn records(numbers: impl Iterator<Item = u64>) -> Vec<Record> {
    numbers.map(|number| (number, format!("record {number}").into_bytes())).collect()
}

/// What a log promises, whoever keeps it.
fn keeps_what_is_not_done(url: &str) {
    let mut log = open(url, "promises");
    let (found, last) = log.recover().unwrap();
    assert_eq!(found, []);
    log.append(&records(last + 1..last + 2501)).unwrap();
    // A slow broker may not answer at all within a short patience.
    let mut errors = [300, 3_000, 30_000].into_iter().map(|millis| {
        let mut other = open(url, "promises").patience(Duration::from_millis(millis));
        other.recover().unwrap_err().to_string()
    });
    let error = errors.find(|error| !error.contains("no answer")).expect("the broker answers");
    assert!(error.contains("another process has it open"), "{error}");
    // More than a window: taken out at once.
    log.forget(last + 1200).unwrap();
    drop(log);
    let mut log = open(url, "promises");
    let (found, newest) = log.recover().unwrap();
    assert_eq!(found, records(last + 1201..last + 2501));
    assert!(newest >= last + 2500);
    log.append(&records(newest + 1..newest + 3)).unwrap();
    std::thread::sleep(Duration::from_millis(1100));
    log.forget(newest + 1).unwrap();
    drop(log);
    let (found, _) = open(url, "promises").recover().unwrap();
    assert_eq!(found, records(newest + 2..newest + 3));
    let wrong = url.replace("guest@", "s3cret@");
    let error = RabbitLog::new(&wrong, "promises").unwrap().recover().unwrap_err().to_string();
    assert!(error.contains("127.0.0.1") && error.contains("ACCESS_REFUSED"), "{error}");
    assert!(!error.contains("s3cret"), "{error}");
}

/// A way to the broker on which the first connection is taken and never answered, as by a broker that dies at a bad moment.
fn deaf_at_first(broker: u16) -> u16 {
    let door = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = door.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let _deaf = door.accept();
        while let Ok((near, _)) = door.accept() {
            let far = TcpStream::connect(("127.0.0.1", broker)).unwrap();
            for (mut from, mut to) in [
                (near.try_clone().unwrap(), far.try_clone().unwrap()),
                (far.try_clone().unwrap(), near.try_clone().unwrap()),
            ] {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    port
}

fn outlasts_a_silent_connection(broker: &Broker) {
    let port = broker.ports[1];
    let url = broker.url().replace(&port.to_string(), &deaf_at_first(port).to_string());
    let begun = Instant::now();
    let mut log = open(&url, "deaf");
    assert_eq!(log.recover().unwrap().0, []);
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
}

#[test]
#[ignore = "needs RabbitMQ"]
fn killed_brokers_lose_nothing() {
    let mut broker = Broker::start();
    keeps_what_is_not_done(&broker.url());
    outlasts_a_silent_connection(&broker);
    let (kills, mut rng) = (amount(2, 200), Rng::new(seed("rabbit")));
    let mut server = Setup::subject().start();
    let (mut books, mut progress) = (Books::open("brokers", &server), Progress::new());
    books.broker = Some(broker.url());
    let mut application = books.application(false);
    // A broker has a new queue's name on disk only after some seconds; if it dies before, the queue has no leader.
    books.listen(&mut application, Duration::from_secs(8));
    for kill in 0..kills {
        let line = application.line().expect("the application has ended by itself");
        books.note(&line);
        books.listen(&mut application, Duration::from_millis(rng.below(300)));
        broker.kill();
        std::thread::sleep(Duration::from_millis(rng.below(100)));
        broker.restart();
        let line = application.line().expect("the application has ended by itself");
        books.note(&line);
        books.listen(&mut application, Duration::from_millis(rng.below(100)));
        server.kill().unwrap();
        books.listen(&mut application, Duration::from_millis(rng.below(100)));
        server.restart().unwrap();
        // Every other time the broker goes first.
        if kill % 2 == 1 {
            broker.kill();
        }
        application.kill();
        books.drain(&mut application);
        if kill % 2 == 1 {
            broker.restart();
        }
        application = books.application(false);
        progress.tell(|| format!("{} kills of each, {} writes", kill + 1, books.writes));
    }
    application.kill();
    books.drain(&mut application);
    println!("{kills} kills of the broker, the application and the cache server");
    books.close();
}

/// Appends batches until the queue refuses one. Returns the acknowledged records.
fn fill(log: &mut RabbitLog, last: u64, batch: u64) -> Vec<Record> {
    let mut acknowledged = Vec::new();
    for first in (last + 1..last + 5000).step_by(batch as usize) {
        let next = records(first..first + batch);
        if let Err(error) = log.append(&next) {
            assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock, "{error}");
            return acknowledged;
        }
        acknowledged.extend(next);
    }
    panic!("the queue does not get full");
}

#[test]
#[ignore = "needs RabbitMQ"]
fn a_full_queue_is_opened_and_drains() {
    let broker = Broker::start();
    for (queue, batch) in [("short-single", 1), ("short-batches", 40)] {
        let mut log = open(&broker.url(), queue);
        let (_, mut last) = log.recover().unwrap();
        let acknowledged = fill(&mut log, last, batch);
        // Opening it loses nothing, however often that happens before the records are done.
        for _ in 0..3 {
            drop(log);
            log = open(&broker.url(), queue);
            let (found, newest) = log.recover().unwrap();
            assert!(found.starts_with(&acknowledged), "{queue}: {} records", found.len());
            last = newest;
        }
        // Once they are done there is room, also after the queue has filled up again.
        for _ in 0..2 {
            log.forget(last).unwrap();
            larder_testing::until("there is room", || {
                last += 1;
                log.append(&records(last..last + 1)).is_ok()
            });
            fill(&mut log, last, batch);
            last += 10_000;
        }
        drop(log);
        let (found, _) = open(&broker.url(), queue).recover().unwrap();
        assert!(!found.is_empty() && found[0].0 >= last - 10_000, "{queue}: done records are left");
    }
}

#[test]
fn a_missing_broker_is_named() {
    let port = free_port();
    let url = format!("amqp://shop:s3cret@127.0.0.1:{port}/%2f");
    let mut log = RabbitLog::new(&url, "views").unwrap().patience(Duration::from_millis(400));
    let mut error = String::new();
    larder_testing::until("the cause is named", || {
        error = log.recover().unwrap_err().to_string();
        error.contains("refused")
    });
    assert!(error.contains(&format!("127.0.0.1:{port}, queue views")), "{error}");
    assert!(!format!("{error}{log:?}").contains("s3cret"));
    for wrong in ["redis://127.0.0.1", "amqps://127.0.0.1", "nonsense:s3cret@"] {
        let error = RabbitLog::new(wrong, "views").unwrap_err().to_string();
        assert!(error.contains("URL of RabbitMQ") && !error.contains("s3cret"), "{error}");
    }
}
