//! Conformance scripts: the same lines played against Larder and against Redis 7.4, in RESP2 and in
//! RESP3, every reply compared, error texts included.
//!
//! A script is `tests/conformance/<family>.resp`. Those in the folder `cluster` are for a node of a cluster. Those in `redis-8`
//! and `valkey` are for commands that Redis 7.4 lacks, and are compared with these servers. Those in `modules` are
//! compared with a server that has the modules, or with its recorded replies.
//!
//! A line is a command in redis-cli's quoting. Lines beginning with `#` are comments; `@` begins a directive for what follows:
//! `@conn NAME` the connection to use; `@wait COMMAND` sends one that waits, and goes on when both servers have met
//! it; `@send COMMAND` sends without reading; `@read` reads one reply;
//! `@until TEXT COMMANDS` repeats commands, parted by ` ; `, until the last reply holds a text;
//! `@within MS COMMANDS` repeats commands until they take less than so many milliseconds, and compares their last reply;
//! `@near COMMAND` is for replies in seconds: they may differ by as much time as the script has run;
//! `@unordered COMMAND` compares a reply as a set; `@shape COMMAND` compares only its type;
//! `@expect TEXT` the reply of the next command on Larder alone, for commands newer than the oracle.

mod recorded;

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Peer, Reply, Request, Server};

use crate::foreign;

/// Patience for one reply, and for a state that a script waits for.
const WAIT: Duration = Duration::from_secs(60);

/// How many replies agreed and how many did not.
#[derive(Default)]
pub struct Tally {
    /// Equal replies.
    pub passed: usize,
    /// Different ones.
    pub failed: usize,
    /// Differences are counted and not shown.
    pub quiet: bool,
}

impl Tally {
    fn count(&mut self, place: &str, ours: &str, oracle: &str) {
        if ours == oracle {
            self.passed += 1;
            return;
        }
        self.failed += 1;
        if !self.quiet {
            println!("{place}\n   Larder {ours}\n   Redis  {oracle}");
        }
    }
}

/// Sees what a script does, beside the replies.
pub trait Observer {
    /// A line has been played on both servers; `command` is what it sent.
    fn played(&mut self, place: &str, command: &str) -> Result<()>;
    /// A line has been played on Larder alone, or more often on one of the servers.
    fn played_alone(&mut self) -> Result<()>;
    /// Opens a further connection of a script to Larder.
    fn connect(&mut self, ours: &Server) -> Result<Client> {
        Ok(ours.try_connect()?)
    }

    /// The reply that is compared, if Larder has answered a command with `reply`.
    fn amend(&mut self, _command: &str, reply: Reply) -> Result<Reply> {
        Ok(reply)
    }

    /// Both servers have met a command that waits.
    fn began_waiting(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Looks at replies only.
struct NoObserver;

impl Observer for NoObserver {
    fn played(&mut self, _: &str, _: &str) -> Result<()> {
        Ok(())
    }

    fn played_alone(&mut self) -> Result<()> {
        Ok(())
    }
}

/// The scripts of these families, or all, with their names.
pub fn scripts(families: &[String]) -> Result<Vec<(String, PathBuf)>> {
    scripts_in("tests/conformance", families)
}

/// The folders of scripts, each with its oracle and the options of both servers.
const FOLDERS: [(&str, Peer, &[&str]); 4] = [
    ("tests/conformance", Peer::Redis74, &[]),
    ("tests/conformance/cluster", Peer::Redis74, &["--cluster-enabled", "yes"]),
    ("tests/conformance/redis-8", Peer::Redis88, &[]),
    ("tests/conformance/valkey", Peer::Valkey91, &[]),
];

fn scripts_in(folder: &str, families: &[String]) -> Result<Vec<(String, PathBuf)>> {
    let mut scripts: Vec<_> = fs::read_dir(folder)
        .context("run it at the root of the repository")?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|end| end == "resp"))
        .filter_map(|path| Some((path.file_stem()?.to_string_lossy().into_owned(), path)))
        .filter(|(family, _)| families.is_empty() || families.contains(family))
        .collect();
    scripts.sort();
    Ok(scripts)
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Store the replies of $LARDER_REFERENCE to the scripts in tests/conformance/modules.
    #[arg(long)]
    record: bool,
    /// The scripts to play, such as `string`; all by default.
    families: Vec<String>,
}

/// Plays the named families, or all.
pub fn run(args: &Args) -> Result<()> {
    let (subject, families) = (args.subject.tested(), &args.families);
    let of_modules = scripts_in(recorded::FOLDER, families)?;
    if args.record {
        require_all(families, &of_modules)?;
        return recorded::record(&of_modules);
    }
    let mut all = of_modules.clone();
    for (folder, ..) in FOLDERS {
        all.extend(scripts_in(folder, families)?);
    }
    require_all(families, &all)?;
    let mut tally = Tally::default();
    recorded::compare(&servers::start(&subject, &[])?, &of_modules, &mut tally)?;
    for (folder, oracle, options) in FOLDERS {
        play_all(&subject, oracle, &scripts_in(folder, families)?, options, &mut tally)?;
    }
    println!("{} passed, {} failed", tally.passed, tally.failed);
    ensure!(tally.failed == 0, "Larder and redis-server differ");
    Ok(())
}

/// Fails if a family was named that is not among the scripts of a check.
pub fn require_all(families: &[String], scripts: &[(String, PathBuf)]) -> Result<()> {
    for family in families {
        ensure!(
            scripts.iter().any(|(name, _)| name == family),
            "this check has no script {family}"
        );
    }
    Ok(())
}

/// Plays the scripts of JSON, Bloom filters and search among these families on a server that runs already.
/// Returns the scripts that it has played.
pub fn play_modules(
    ours: &Server,
    families: &[String],
    tally: &mut Tally,
) -> Result<Vec<(String, PathBuf)>> {
    let mut scripts = scripts_in(recorded::FOLDER, families)?;
    scripts.retain(|(family, _)| ["json", "bloom", "search"].contains(&family.as_str()));
    recorded::compare(ours, &scripts, tally)?;
    Ok(scripts)
}

/// Plays scripts on servers with these options.
fn play_all(
    subject: &str,
    oracle: Peer,
    scripts: &[(String, PathBuf)],
    options: &[&str],
    tally: &mut Tally,
) -> Result<()> {
    if scripts.is_empty() {
        return Ok(());
    }
    let ours = servers::start(subject, options)?;
    let oracle = servers::start(&foreign::peer(oracle)?, options)?;
    for (family, script) in scripts {
        let before = (tally.passed, tally.failed);
        for version in ["2", "3"] {
            play(script, version, (&ours, &oracle), tally, &mut NoObserver)?;
        }
        println!(
            "{family}: {} equal, {} different",
            tally.passed - before.0,
            tally.failed - before.1
        );
    }
    Ok(())
}

/// The two servers' connections of one name.
struct Pair {
    ours: Client,
    oracle: Client,
}

impl Pair {
    fn open(ours: Client, oracle: &Server, version: &str) -> Result<Pair> {
        let mut pair = Pair { ours, oracle: oracle.try_connect()? };
        pair.ours.try_ask(["HELLO", version])?;
        pair.oracle.try_ask(["HELLO", version])?;
        Ok(pair)
    }

    /// Sends the command of a line as its directive says. `alone`: only Larder gets it.
    fn send(&mut self, directive: &str, command: &str, alone: bool) -> Result<()> {
        let args = split(command).context("quotes")?;
        match directive {
            "read" => Ok(()),
            "wait" => self.begin_waiting(args),
            _ if alone => Ok(self.ours.try_send(&args)?),
            _ => Ok(self.ours.try_send(&args).and_then(|()| self.oracle.try_send(&args))?),
        }
    }

    /// Sends a command whose reply comes later. The answer to a PING before it, in the same write, says that it was met.
    fn begin_waiting(&mut self, args: Vec<Vec<u8>>) -> Result<()> {
        let requests = [vec![b"PING".to_vec()], args];
        for client in [&mut self.ours, &mut self.oracle] {
            client.try_send_all(&requests)?;
            let answer = client.try_read_any()?;
            ensure!(answer == Reply::Status("PONG".into()), "PING: {}", render(&answer));
        }
        Ok(())
    }

    /// Both servers come to a state by themselves, each in its time.
    fn wait_until(&mut self, rest: &str) -> Result<()> {
        let (text, commands) = rest.split_once(' ').context("a text and a command")?;
        for client in [&mut self.ours, &mut self.oracle] {
            repeat(client, commands, |reply, _| render(reply).contains(text))?;
        }
        Ok(())
    }

    /// Runs commands that must be over before a deadline which they set. Returns both last replies, and whether the first
    /// attempt succeeded on both servers.
    fn within(&mut self, rest: &str) -> Result<(Reply, Reply, bool)> {
        let (ms, commands) = rest.split_once(' ').context("a time and a command")?;
        // A deadline is rounded to whole milliseconds.
        let most = Duration::from_millis(ms.parse::<u64>()?.saturating_sub(2));
        let (ours, our_attempts) = repeat(&mut self.ours, commands, |_, took| took < most)?;
        let (oracle, attempts) = repeat(&mut self.oracle, commands, |_, took| took < most)?;
        Ok((ours, oracle, our_attempts + attempts == 2))
    }
}

/// Sends commands until their last reply and the time they took are right. Returns that reply and the number of attempts.
fn repeat(
    client: &mut Client,
    commands: &str,
    is_right: impl Fn(&Reply, Duration) -> bool,
) -> Result<(Reply, usize)> {
    let words = split(commands).context("quotes")?;
    let requests: Vec<_> = words.split(|word| word == b";").map(<[_]>::to_vec).collect();
    let (until, mut attempts) = (Instant::now() + WAIT, 0);
    loop {
        let (begun, mut reply) = (Instant::now(), Reply::Nil);
        client.try_send_all(&requests)?;
        for _ in &requests {
            reply = client.try_read_any()?;
        }
        attempts += 1;
        if is_right(&reply, begun.elapsed()) {
            return Ok((reply, attempts));
        }
        ensure!(Instant::now() < until, "a server does not come to that: {}", render(&reply));
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Plays a script in a version of the protocol against Larder and the oracle.
pub fn play(
    path: &Path,
    version: &str,
    servers: (&Server, &Server),
    tally: &mut Tally,
    observer: &mut dyn Observer,
) -> Result<()> {
    let (ours, oracle) = servers;
    let text = fs::read_to_string(path)?;
    let mut pairs: HashMap<String, Pair> = HashMap::new();
    let mut current = "main".to_owned();
    pairs.insert(current.clone(), Pair::open(ours.try_connect()?, oracle, version)?);
    for server in [ours, oracle] {
        server.try_ask("FLUSHALL")?;
    }
    let (begun, mut expected) = (Instant::now(), None::<String>);
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let place = format!("{}:{} RESP{version}: {line}", path.display(), number + 1);
        let (directive, rest) = match line.strip_prefix('@') {
            Some(line) => line.split_once(' ').unwrap_or((line, "")),
            None => ("call", line),
        };
        if directive == "conn" {
            current = rest.to_owned();
            if !pairs.contains_key(rest) {
                pairs
                    .insert(current.clone(), Pair::open(observer.connect(ours)?, oracle, version)?);
            }
            continue;
        }
        if directive == "expect" {
            expected = Some(rest.to_owned());
            continue;
        }
        let pair = pairs.get_mut(&current).context("no such connection")?;
        if directive == "until" {
            pair.wait_until(rest).with_context(|| place.clone())?;
            continue;
        }
        if directive == "within" {
            let (got, wanted, at_once) = pair.within(rest).with_context(|| place.clone())?;
            tally.count(&place, &render(&got), &render(&wanted));
            if at_once { observer.played(&place, rest) } else { observer.played_alone() }?;
            continue;
        }
        pair.send(directive, rest, expected.is_some()).with_context(|| place.clone())?;
        if matches!(directive, "wait" | "send") {
            observer.began_waiting().with_context(|| place.clone())?;
            continue;
        }
        let got = pair.ours.try_read_any().with_context(|| place.clone())?;
        let got = observer.amend(rest, got).with_context(|| place.clone())?;
        if let Some(wanted) = expected.take() {
            tally.count(&place, &render(&got), &wanted);
            observer.played_alone()?;
            continue;
        }
        let wanted = pair.oracle.try_read_any().with_context(|| place.clone())?;
        let forms = forms(directive, &got, &wanted, begun.elapsed());
        let (got, wanted) = forms.with_context(|| format!("{place}: no such directive"))?;
        tally.count(&place, &got, &wanted);
        observer.played(&place, rest)?;
    }
    Ok(())
}

/// Two replies as a directive compares them, in a script that has run for some time.
fn forms(directive: &str, ours: &Reply, oracle: &Reply, run: Duration) -> Option<(String, String)> {
    let form: fn(&Reply) -> String = match (directive, ours, oracle) {
        ("near", Reply::Integer(one), Reply::Integer(two))
            if *one.min(two) >= 0 && one.abs_diff(*two) <= run.as_secs() + 1 =>
        {
            return Some((render(oracle), render(oracle)));
        }
        ("unordered", ..) => sorted,
        ("shape", ..) => shape,
        ("call" | "read" | "near", ..) => render,
        _ => return None,
    };
    Some((form(ours), form(oracle)))
}

/// A reply as a line: its kind's sign and its text, escaped.
pub fn render(value: &Reply) -> String {
    let list = |sign: &str, items: &[Reply]| {
        let items: Vec<String> = items.iter().map(render).collect();
        format!("{sign}[{}]", items.join(", "))
    };
    match value {
        Reply::Status(text) => format!("+{}", text.as_bytes().escape_ascii()),
        Reply::Error(text) => format!("-{}", text.as_bytes().escape_ascii()),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("${}", bytes.escape_ascii()),
        Reply::Verbatim(kind, text) => {
            format!("={}:{}", kind, text.escape_ascii())
        }
        Reply::Array(items) => list("*", items),
        Reply::Set(items) => list("~", items),
        Reply::Push(items) => list(">", items),
        other => typed(other),
    }
}

/// A reply with the names of its types. The recorded replies and the scripts' `@expect` lines hold this form.
fn typed(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(typed).collect::<Vec<_>>().join(", ");
    let map = |pairs: &[(Reply, Reply)]| {
        let pairs = pairs.iter().map(|(key, value)| format!("({}, {})", typed(key), typed(value)));
        pairs.collect::<Vec<_>>().join(", ")
    };
    match reply {
        Reply::Status(text) => format!("Simple({:?})", text.as_bytes()),
        Reply::Error(text) => format!("Error({:?})", text.as_bytes()),
        Reply::Double(text) => format!("Double({:?})", text.as_bytes()),
        Reply::BigNumber(text) => format!("BigNumber({:?})", text.as_bytes()),
        Reply::Array(items) => format!("Array([{}])", list(items)),
        Reply::Set(items) => format!("Set([{}])", list(items)),
        Reply::Push(items) => format!("Push([{}])", list(items)),
        Reply::Integer(number) => format!("Integer({number})"),
        Reply::Boolean(truth) => format!("Boolean({truth})"),
        Reply::Bulk(bytes) => format!("Bulk({bytes:?})"),
        Reply::Verbatim(kind, bytes) => format!("Verbatim({:?}, {bytes:?})", kind.as_bytes()),
        Reply::Nil => "Null".to_owned(),
        Reply::NilArray => "NullArray".to_owned(),
        Reply::Map(pairs) => format!("Map([{}])", map(pairs)),
        Reply::Attribute(pairs, reply) => format!("Attribute([{}], {})", map(pairs), typed(reply)),
    }
}

fn sorted(value: &Reply) -> String {
    match value {
        Reply::Array(items) | Reply::Set(items) => {
            let mut texts: Vec<String> = items.iter().map(sorted).collect();
            texts.sort();
            texts.join(",")
        }
        Reply::Map(pairs) => {
            let text =
                |(name, value): &(Reply, Reply)| format!("{}={}", sorted(name), sorted(value));
            let mut texts: Vec<String> = pairs.iter().map(text).collect();
            texts.sort();
            texts.join(",")
        }
        other => render(other),
    }
}

fn shape(value: &Reply) -> String {
    let text = typed(value);
    text.split(['(', '[']).next().unwrap_or_default().to_owned()
}

/// The arguments of a line in the quoting of redis-cli. A directive may have none.
pub fn split(line: &str) -> Option<Vec<Vec<u8>>> {
    if line.is_empty() { Some(Vec::new()) } else { line.words().ok() }
}
