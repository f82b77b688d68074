//! `cargo xtask check bad-input`: hostile and broken clients against the real program. After each attack a neighbour's data
//! must be whole, its commands answered in time, and the server's memory must not have grown beyond what the attack
//! may cost. The attacks are in the files below; this runs them and watches. It knows nothing of Larder's insides.

mod arguments;
mod broken;
mod crowds;
mod known;
mod limits;
mod long;
mod scripts;
mod starved;
mod waiting;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_checks::{Subject, is_chosen, servers};
use larder_testing::{Client, Info, PATIENCE, Patience, Peer, Reply, Server, checks_timing};

use crate::foreign;
use starved::Starved;

/// A command of the neighbour takes no longer, whatever the attack. Checked only where timing is.
const SLOW: Duration = Duration::from_secs(1);

/// One attack.
#[derive(Clone, Copy)]
struct Attack {
    name: &'static str,
    /// Options of the server that is attacked.
    options: &'static [&'static str],
    /// Growth of resident memory that is allowed after it, in MiB.
    growth_mib_max: u64,
    run: fn(&mut Scene) -> Result<()>,
}

/// The server under attack, a redis-server to compare with, and a client that wants to work in peace.
struct Scene {
    server: Server,
    oracle: Server,
    neighbour: Client,
    /// The slowest command of the neighbour so far.
    slowest: Duration,
    starved: Starved,
    rss_before: u64,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The attacks to run; all by default.
    #[arg(value_parser = attacks().iter().map(|it| it.name).collect::<Vec<_>>())]
    attacks: Vec<String>,
}

/// Runs all attacks, or those that are named.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let mut failed = 0;
    for attack in attacks().iter().filter(|attack| is_chosen(&args.attacks, attack.name)) {
        let begin = Instant::now();
        match survive(&subject, attack) {
            Ok(said) => {
                println!("{:<24} {:>5.1} s  {said}", attack.name, begin.elapsed().as_secs_f64())
            }
            Err(error) => {
                failed += 1;
                println!("{:<24} FAILED: {error:#}", attack.name);
            }
        }
    }
    if failed > 0 {
        bail!("{failed} attacks did harm");
    }
    Ok(())
}

fn attacks() -> Vec<Attack> {
    [
        broken::ATTACKS,
        limits::ATTACKS,
        known::ATTACKS,
        arguments::ATTACKS,
        long::ATTACKS,
        waiting::ATTACKS,
        scripts::ATTACKS,
        crowds::ATTACKS,
    ]
    .concat()
}

fn survive(subject: &str, attack: &Attack) -> Result<String> {
    let server = servers::start(subject, attack.options)?;
    let oracle = servers::start(&foreign::peer(Peer::Redis74)?, &[])?;
    let mut neighbour = server.try_connect()?;
    if let Some(at) = attack.options.iter().position(|option| *option == "--requirepass") {
        let password = attack.options.get(at + 1).context("no password")?;
        neighbour.try_ask(["AUTH", password])?;
    }
    neighbour.try_pipeline((0..1000).map(|n| format!("SET witness:{n} {n}")))?;
    let rss_before = rss_kib(&server)?;
    let starved = Starved::now(&server);
    let slowest = Duration::ZERO;
    let mut scene = Scene { server, oracle, neighbour, slowest, starved, rss_before };
    (attack.run)(&mut scene)?;
    for n in 0..1000 {
        let found = scene.call(&["GET", &format!("witness:{n}")])?;
        if found != Reply::Bulk(n.to_string().into_bytes()) {
            bail!("witness:{n} became {found:?}");
        }
    }
    let grown = rss_kib(&scene.server)?.saturating_sub(scene.rss_before);
    if grown / 1024 > attack.growth_mib_max {
        bail!(
            "resident memory grew by {} MiB, allowed are {}",
            grown / 1024,
            attack.growth_mib_max
        );
    }
    if checks_timing() && scene.slowest > SLOW {
        bail!("a command of the neighbour took {:?}", scene.slowest);
    }
    Ok(format!("memory +{:.1} MiB, neighbour at most {:.1?}", grown as f64 / 1024.0, scene.slowest))
}

impl Scene {
    /// A timed command of the neighbour that must succeed.
    fn call(&mut self, args: &[&str]) -> Result<Reply> {
        let reply = self.call_any(args)?;
        ensure!(reply.first_error().is_none(), "{:.80}: {reply}", args.join(" "));
        Ok(reply)
    }

    /// A command of the neighbour.
    fn call_any(&mut self, args: &[&str]) -> Result<Reply> {
        // Not each time: some attacks are thousands of commands.
        if self.starved.at.elapsed() > SLOW / 20 {
            self.starved = Starved::now(&self.server);
        }
        let begin = Instant::now();
        let reply = self
            .neighbour
            .try_ask_any(args)
            .with_context(|| format!("{args:?} of the neighbour"))?;
        let mut took = begin.elapsed();
        if took > SLOW {
            // A machine with more to do than it has cores is not the attack's doing.
            took = took.saturating_sub(self.starved.since(&self.server));
        }
        self.slowest = self.slowest.max(took);
        Ok(reply)
    }

    /// A raw connection to the server.
    fn raw(&self) -> Result<TcpStream> {
        raw(&self.server)
    }

    /// A field of INFO.
    fn info(&mut self, field: &str) -> Result<i64> {
        Ok(Info::from(self.call(&["INFO", "everything"])?).parse(field)?)
    }

    /// Waits until a field of INFO has a value.
    fn wait_for(&mut self, field: &str, wanted: i64) -> Result<()> {
        let mut patience = Patience::of(LONG);
        while self.info(field)? != wanted {
            if !patience.nap(Duration::from_millis(20)) {
                bail!("{field} is {} instead of {wanted}", self.info(field)?);
            }
        }
        Ok(())
    }
}

fn raw(server: &Server) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", server.port))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Silence after which an answer is taken for whole.
const SHORT: Duration = Duration::from_millis(100);
/// Patience with what is expected: an answer, or that the connection closes. A busy machine may hold anybody up.
const LONG: Duration = PATIENCE;

/// Sends bytes and reads until the server closes or is silent for a while. The second part: whether it closed.
fn exchange(server: &Server, bytes: &[u8], silence: Duration) -> Result<(Vec<u8>, bool)> {
    let mut stream = raw(server)?;
    // The server may close before all is written.
    let _ = stream.write_all(bytes);
    read_out(&mut stream, silence)
}

/// Sends bytes, and fails unless just this is answered, and the connection then closed or not.
fn expect(server: &Server, bytes: &[u8], wanted: &[u8], closes: bool) -> Result<()> {
    let mut stream = raw(server)?;
    // The server may close before all is written.
    let _ = stream.write_all(bytes);
    expect_of(&mut stream, wanted, closes)
}

/// The same of what is still to come on a connection.
fn expect_of(stream: &mut TcpStream, wanted: &[u8], closes: bool) -> Result<()> {
    let (mut said, mut closed) =
        read_up_to(stream, if closes { usize::MAX } else { wanted.len() })?;
    if !closed && said == wanted {
        let (more, ended) = read_out(stream, Duration::from_millis(20))?;
        said.extend(more);
        closed = ended;
    }
    if said != wanted || closed != closes {
        bail!("answered {} closed: {closed}", said.escape_ascii());
    }
    Ok(())
}

/// Reads until there are so many bytes, or the server closes, or nothing comes for long.
fn read_up_to(stream: &mut TcpStream, len: usize) -> Result<(Vec<u8>, bool)> {
    let mut said = Vec::new();
    loop {
        if said.len() >= len {
            return Ok((said, false));
        }
        let (more, closed) = read_once(stream, LONG)?;
        said.extend_from_slice(&more);
        if closed || more.is_empty() {
            return Ok((said, closed));
        }
    }
}

fn read_out(stream: &mut TcpStream, silence: Duration) -> Result<(Vec<u8>, bool)> {
    let mut said = Vec::new();
    loop {
        let (more, closed) = read_once(stream, silence)?;
        said.extend_from_slice(&more);
        if closed || more.is_empty() {
            return Ok((said, closed));
        }
    }
}

/// What comes at once; nothing after a silence. The second part: whether the server closed.
fn read_once(stream: &mut TcpStream, silence: Duration) -> Result<(Vec<u8>, bool)> {
    stream.set_read_timeout(Some(silence))?;
    let mut buffer = vec![0; 65_536];
    loop {
        match stream.read(&mut buffer) {
            Ok(count) => {
                buffer.truncate(count);
                return Ok((buffer, count == 0));
            }
            Err(error) => match error.kind() {
                std::io::ErrorKind::WouldBlock => return Ok((Vec::new(), false)),
                // Closed with our bytes unread.
                std::io::ErrorKind::ConnectionReset => return Ok((Vec::new(), true)),
                // Stopped and set going again.
                std::io::ErrorKind::Interrupted => {}
                _ => return Err(error.into()),
            },
        }
    }
}

fn rss_kib(server: &Server) -> Result<u64> {
    Ok(servers::resident(server.child.id())? / 1024)
}
