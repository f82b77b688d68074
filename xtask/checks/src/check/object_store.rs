//! Backups in a real S3 store: an upload is killed, connections break in both directions, old backups are deleted, and the
//! restore into another shape is equal.

mod link;
mod store;

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_base::Rng;
use larder_checks::{Subject, servers};
use larder_testing::{Folder, Patience, Server};

use super::rdb_matrix::{self, Pictures};
use link::{Fault, Link};
use store::{ACCESS_KEY, BUCKET, SECRET_KEY, Store};

/// A hash tag for each of the three shards, which get large keys.
const TAGS: [&str; 3] = ["b", "c", "a"];
/// The first shard has at least this many large keys, so that its snapshot takes two parts.
const LARGE_KEYS_MIN: usize = 100;
const LARGE_KEY_BYTES: usize = 100_000;
/// Objects that are not Larder's, and must outlast everything.
const FOREIGN: [&str; 2] = ["cache/notes.txt", "cache/backup-monday/shard-1700000000000-1.rdb"];

/// The program, with the variables that lead to the store.
#[derive(Clone)]
struct Tool<'a> {
    subject: &'a str,
    variables: Vec<(&'a str, String)>,
}

impl<'a> Tool<'a> {
    fn with(&self, name: &'a str, value: impl ToString) -> Tool<'a> {
        let mut tool = self.clone();
        tool.variables.push((name, value.to_string()));
        tool
    }

    fn at(&self, port: u16) -> Tool<'a> {
        self.with("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}"))
    }

    /// `@` in the line stands for the URL of the bucket.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(self.subject);
        command.args(line.replace('@', &format!("s3://{BUCKET}")).split(' ')).stdin(Stdio::null());
        command.env_clear().envs(self.variables.iter().cloned());
        command
    }

    /// Runs a command, which must exit with `code` and print the phrase.
    fn expect(&self, line: &str, code: i32, phrase: &str) -> Result<()> {
        let output = self.command(line).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code) && text.contains(phrase), "{line}:\n{text}");
        ensure!(
            !text.contains(SECRET_KEY) && !text.contains("X-Amz"),
            "{line} shows a secret:\n{text}"
        );
        Ok(())
    }
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The size of the large keys in each shard.
    #[arg(long, default_value_t = 0)]
    megabytes: usize,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let (subject, folder) = (args.subject.tested(), Folder::new("object-store"));
    let certificates = folder.path("tls");
    let tool = Tool { subject: &subject, variables: Vec::new() };
    tool.expect(&format!("tls-init {}", certificates.display()), 0, "")?;
    let store = Store::start(&folder, &certificates)?;
    let tool = tool
        .at(store.port)
        .with("AWS_ACCESS_KEY_ID", ACCESS_KEY)
        .with("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
        .with("AWS_EC2_METADATA_DISABLED", "true");
    for key in FOREIGN {
        store.request("PUT", &format!("/{key}"), b"foreign")?;
    }
    let source = servers::setup(&subject).cluster(3, 1).try_start()?;
    let seed = source[0].address();

    let primaries = source.nodes.get(..TAGS.len()).context("the primaries")?;
    fill(&tool, &seed)?;
    add_large_keys(primaries, args.megabytes)?;
    let expected = pictures(primaries)?;
    let backup = format!("cluster backup {seed} @/cache --keep 2 --yes");

    kill_upload(&tool, &store, &backup)?;
    tool.expect("check @/cache", 1, "")?;
    let breaking = Link::to(store.port, Fault::Closes)?;
    tool.at(breaking.port).expect(&backup, 0, "unfinished upload")?;
    ensure!(breaking.has_struck_upload(), "no upload was interrupted");
    ensure!(store.uploads()?.is_empty(), "{:?}", store.uploads()?);
    let first = manifests(&store)?;
    kill_upload(&tool, &store, &backup)?;
    ensure!(manifests(&store)? == first, "a killed upload has changed the complete backups");
    println!("a backup survives broken connections and a killed upload");

    let options = ["--cluster-enabled", "yes"];
    let target: Vec<Server> =
        (0..4).map(|_| servers::start(&subject, &options)).collect::<Result<_>>()?;
    let nodes: Vec<String> = target.iter().map(Server::address).collect();
    tool.expect(&format!("cluster create {} --replicas 0 --yes", nodes.join(" ")), 0, "")?;
    let restore = format!("cluster restore {} @/cache --yes", nodes.first().context("a node")?);
    let breaking = Link::to(store.port, Fault::Closes)?;
    tool.at(breaking.port).expect(&restore, 0, "4 shards")?;
    ensure!(breaking.has_struck_download(), "no download was interrupted");
    rdb_matrix::same(&expected, &pictures(&target)?)?;
    println!("{} keys of three shards are equal in four", expected.len());

    // The remaining steps need no large snapshots. The keys stay, because a backup with far fewer keys replaces no older one.
    for server in primaries {
        for key in server.try_ask("KEYS {*}large:*")?.array() {
            server.try_ask(format!("SET {} small", key.text()))?;
        }
    }
    let secure = tool.with("AWS_ENDPOINT_URL", format!("https://localhost:{}", store.tls_port));
    let trusting = |name: &str| secure.with("AWS_CA_BUNDLE", certificates.join(name).display());
    trusting("client.crt").expect(&backup, 1, "AWS_CA_BUNDLE")?;
    trusting("ca.crt").expect(&backup, 0, "Done")?;
    tool.expect(&backup, 0, "Deleted the older backup")?;
    let (kept, objects) = (manifests(&store)?, store.objects()?);
    let in_series = objects.iter().filter(|key| key.starts_with("cache/")).count();
    ensure!(kept.len() == 2 && !kept.iter().any(|key| first.contains(key)), "{kept:?}");
    ensure!(in_series == 2 * 4 + FOREIGN.len() && store.uploads()?.is_empty(), "{objects:?}");
    ensure!(FOREIGN.iter().all(|key| objects.iter().any(|it| it == key)), "{objects:?}");
    println!("--keep deletes old backups and leftovers, and nothing else");

    refuse_bad_input(&tool, &store, &seed)
}

/// Kills a backup while a part of an upload is on its way.
fn kill_upload(tool: &Tool<'_>, store: &Store, line: &str) -> Result<()> {
    let hanging = Link::to(store.port, Fault::Hangs)?;
    let mut command = tool.at(hanging.port).command(line);
    command.stdout(Stdio::null());
    let mut running = Server::launch(command, 0)?;
    let mut patience = Patience::of(Duration::from_secs(180));
    while !hanging.has_struck_upload() {
        ensure!(running.child.try_wait()?.is_none(), "the backup has ended too early");
        ensure!(patience.nap(Duration::from_millis(20)), "the upload does not begin");
    }
    running.kill()?;
    ensure!(!store.uploads()?.is_empty(), "the kill has left no unfinished upload");
    Ok(())
}

fn refuse_bad_input(tool: &Tool<'_>, store: &Store, seed: &str) -> Result<()> {
    tool.with("AWS_SECRET_ACCESS_KEY", "wrong").expect(
        "check @/cache",
        1,
        "AWS_SECRET_ACCESS_KEY",
    )?;
    tool.expect("check @-none/cache", 1, "")?;
    tool.expect("check @/other", 1, "neither a backup")?;
    // Without --keep, a backup replaces the last one. This path needs escaping.
    for _ in 0..2 {
        tool.expect(&format!("cluster backup {seed} @/one+é=%20/ --yes"), 0, "Done")?;
    }
    tool.expect("check @/one+é=%20", 0, "sound")?;
    let objects = store.objects()?;
    ensure!(objects.iter().filter(|key| key.starts_with("one+é=%20/")).count() == 4, "{objects:?}");

    let shards =
        objects.iter().filter(|key| key.starts_with("cache/backup-2") && key.ends_with(".rdb"));
    let path = format!("/{}", shards.max().context("a snapshot")?);
    tool.expect(&format!("check @{path}"), 0, "1 RDB file")?;
    let mut bytes = store.request("GET", &path, b"")?;
    let middle = bytes.len() / 2;
    *bytes.get_mut(middle).context("an empty snapshot")? ^= 1;
    store.request("PUT", &path, &bytes)?;
    tool.expect("check @/cache", 1, "is damaged")?;
    tool.expect(
        &format!("cluster restore {seed} @/cache --replace --yes"),
        1,
        "Nothing was changed",
    )?;
    println!("wrong keys, paths and bytes are refused");
    Ok(())
}

/// Writes keys of all types to a single server, and copies them into the cluster.
fn fill(tool: &Tool<'_>, seed: &str) -> Result<()> {
    let server = servers::start(tool.subject, &["--repl-diskless-sync-delay", "0"])?;
    server.try_connect()?.try_pipeline(rdb_matrix::data_set(&mut Rng::new(1)))?;
    tool.expect(&format!("cluster backup {} @/single --yes", server.address()), 0, "Done")?;
    tool.expect(&format!("cluster restore {seed} @/single --allow-crossslot --yes"), 0, "3 shards")
}

/// Adds about this much to each shard, in values that a snapshot cannot compress.
fn add_large_keys(primaries: &[Server], megabytes: usize) -> Result<()> {
    let (mut rng, count) = (Rng::new(2), megabytes * 1_000_000 / LARGE_KEY_BYTES);
    for ((server, tag), count) in
        primaries.iter().zip(TAGS).zip([count.max(LARGE_KEYS_MIN), count, count])
    {
        let mut client = server.try_connect()?;
        for number in 0..count {
            let bytes = std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten();
            let value: Vec<u8> = bytes.map(|byte| b'0' + byte % 64).take(LARGE_KEY_BYTES).collect();
            let key = format!("{{{tag}}}large:{number}");
            client.try_ask([b"SET", key.as_bytes(), &value])?;
        }
    }
    Ok(())
}

fn pictures(primaries: &[Server]) -> Result<Pictures> {
    let mut all = Pictures::new();
    for server in primaries {
        let mut client = server.try_connect()?;
        let keys = client.try_ask("KEYS *")?;
        let keys = keys.as_array().context("no keys")?.iter().filter_map(|key| key.as_bytes());
        for keys in keys.map(<[u8]>::to_vec).collect::<Vec<_>>().chunks(100) {
            all.extend(rdb_matrix::ask(&mut client, keys)?);
        }
    }
    Ok(all)
}

fn manifests(store: &Store) -> Result<Vec<String>> {
    let is_manifest = |key: &String| key.starts_with("cache/") && key.ends_with("/manifest.json");
    Ok(store.objects()?.into_iter().filter(is_manifest).collect())
}
