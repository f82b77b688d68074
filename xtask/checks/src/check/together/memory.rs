//! The promise about memory: with `maxmemory` at 70 % of a limit of 256 MiB or more, resident memory stays under that limit,
//! and nothing but data evicts more than a tenth of the keys. The swarm's nodes are too small for its second half, and their
//! clients evict keys all the time. So this part has servers of its own, at the smallest limit.

use anyhow::{Context, Result, ensure};
use larder_testing::{Client, Server, Setup, until};

const LIMIT: u64 = 256 << 20;
const MAXMEMORY: u64 = LIMIT / 10 * 7;
/// What a server may take beyond a `maxmemory` that is no larger than that.
pub const ROOM: u64 = LIMIT - MAXMEMORY;
const VALUE_BYTES: usize = 16_000;
/// The values that are written during each strain, about 2 % of the keys.
const WRITES: usize = 250;

/// Strains a server for as long as the returned connections are open.
type Strain = fn(&Server) -> Result<Vec<Client>>;

/// The snapshot comes last, because it does not end.
const STRAINS: [(&str, Strain); 4] = [
    ("stalled subscribers", stalled_subscribers),
    ("unread pipelines", unread_pipelines),
    ("readers of one value", readers_of_one_value),
    ("a stalled snapshot", stalled_snapshot),
];

/// Plays every strain on a full cache, without and with the storage tier.
pub fn run(subject: &str) -> Result<()> {
    let tier = "storage-provider flash tier\nmaxstorage 64mb";
    for (kind, options) in [("without the tier", ""), ("with the tier", tier)] {
        let options =
            format!("maxmemory {MAXMEMORY}\nmaxmemory-policy allkeys-lru\nworkers 2\n{options}");
        let server = Setup::new(subject).config(&options).try_start()?;
        let mut writer = Writer { client: server.try_connect()?, written: 0 };
        for (name, strain) in STRAINS {
            let before = writer.fill()?;
            let clients = strain(&server).with_context(|| format!("{name} {kind}"))?;
            writer.write().with_context(|| format!("a writer beside {name} {kind}"))?;
            let (after, peak) = (writer.keys()?, peak_resident(&server.child.id().to_string())?);
            println!("{name} {kind}: {after} of {before} keys, at most {} MiB", peak >> 20);
            let displaced = writer.client.try_ask("STRLEN page")?.number::<usize>() / VALUE_BYTES;
            ensure!(
                after + displaced >= before / 10 * 9,
                "more than a tenth of the keys were evicted"
            );
            ensure!(peak < LIMIT, "resident memory has exceeded {} MiB", LIMIT >> 20);
            drop(clients);
            writer.client.try_ask("DEL page")?;
            until("the clients are gone", || writer.client.figure("connected_clients") == 1);
        }
    }
    Ok(())
}

/// The most resident memory that a process has had, in bytes; 0 where the system does not tell. The pages of the program's file
/// are left out: their number depends on the build, and the kernel can drop them.
pub fn peak_resident(process: &str) -> Result<u64> {
    if !cfg!(target_os = "linux") {
        return Ok(0);
    }
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let kibibytes = |name: &str| {
        let number = status.lines().find_map(|line| {
            line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok()
        });
        number.with_context(|| format!("process {process} shows no {name}"))
    };
    Ok(kibibytes("VmHWM:")?.saturating_sub(kibibytes("RssFile:")?) << 10)
}

/// The well-behaved client, which must see no error.
struct Writer {
    client: Client,
    written: usize,
}

impl Writer {
    fn write(&mut self) -> Result<()> {
        let value = "x".repeat(VALUE_BYTES);
        for _ in 0..WRITES / 10 {
            let keys = self.written..self.written + 10;
            self.client.try_pipeline(
                keys.map(|key| ["SET".to_owned(), format!("key:{key}"), value.clone()]),
            )?;
            self.written += 10;
        }
        Ok(())
    }

    /// Writes until keys are evicted, and returns how many there are.
    fn fill(&mut self) -> Result<usize> {
        let evicted: u64 = self.client.try_field("evicted_keys")?;
        while self.client.try_field::<u64>("evicted_keys")? == evicted {
            self.write()?;
        }
        self.keys()
    }

    fn keys(&mut self) -> Result<usize> {
        Ok(self.client.try_ask("DBSIZE")?.number())
    }
}

fn stalled_subscribers(server: &Server) -> Result<Vec<Client>> {
    let mut subscribers = Vec::new();
    for _ in 0..20 {
        let mut subscriber = server.try_connect()?;
        subscriber.try_ask("SUBSCRIBE news")?;
        subscribers.push(subscriber);
    }
    let (mut publisher, message) = (server.try_connect()?, "x".repeat(100_000));
    for _ in 0..120 {
        publisher.try_ask(["PUBLISH", "news", &message])?;
    }
    Ok(subscribers)
}

fn unread_pipelines(server: &Server) -> Result<Vec<Client>> {
    unread_gets(server, 60, 8000, 1000)
}

fn readers_of_one_value(server: &Server) -> Result<Vec<Client>> {
    unread_gets(server, 60, 6_000_000, 1)
}

/// Each client asks for more than the buffers of a loopback connection hold.
fn unread_gets(
    server: &Server,
    clients: usize,
    value_bytes: usize,
    depth: usize,
) -> Result<Vec<Client>> {
    server.try_ask(["SET", "page", &"x".repeat(value_bytes)])?;
    let start = |_| {
        let mut client = server.try_connect()?;
        client.try_send_all(vec!["GET page"; depth])?;
        Ok(client)
    };
    (0..clients).map(start).collect()
}

fn stalled_snapshot(server: &Server) -> Result<Vec<Client>> {
    server.try_ask("CONFIG SET rdb-key-save-delay 600000000")?;
    server.try_ask("BGSAVE")?;
    Ok(Vec::new())
}
