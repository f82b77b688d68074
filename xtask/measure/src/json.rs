//! `cargo xtask measure json-costs`: the CPU time of JSON commands beside the reference, and of an append to a small and a large document.
//! With `--documents FILE`, one document per line, it measures their memory instead: as strings, as documents, and compressed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, reference, servers};
use larder_store::json;
use larder_testing::{Client, Reply, Server};

type Command = Vec<Vec<u8>>;

const PIPELINE: usize = 16;
const KEYS: usize = 1024;
const ROUNDS: u32 = 5;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The length of each measurement.
    #[arg(long, default_value_t = 2.0, conflicts_with = "documents")]
    seconds: f64,
    /// Measure the memory of the documents in this file, one per line.
    #[arg(long)]
    documents: Option<String>,
    /// The number of keys that hold them.
    #[arg(long, default_value_t = 200_000, requires = "documents")]
    keys: usize,
}

/// Prints one line for each figure.
pub fn run(args: &Args) -> Result<()> {
    let program = args.subject.measured()?;
    if let Some(file) = &args.documents {
        return memory(&program, file, args.keys);
    }
    let time = Duration::from_secs_f64(args.seconds) / ROUNDS;
    let larder = servers::start(&program, &["--workers", "1"])?;
    if reference::program().is_some() {
        beside_reference(&larder, &reference::start(&[])?, time)?;
    } else {
        println!("No reference: set LARDER_REFERENCE to compare with one.");
    }
    appends(&mut larder.try_connect()?, time)
}

fn command(words: &[&str]) -> Command {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// An object with so many records of about 100 bytes, between two scalars.
fn document(records: usize) -> String {
    let record = |number| {
        format!(
            r#"{{"id":{number},"name":"Item number {number}","price":{number}.25,"tags":["new","sale"],"stock":{{"here":true}}}}"#
        )
    };
    let items = (0..records).map(record).collect::<Vec<_>>().join(",");
    format!(r#"{{"owner":"a customer","items":[{items}],"visits":7}}"#)
}

fn field(client: &mut Client, name: &str) -> Result<f64> {
    Ok(client.try_field(name)?)
}

fn play(client: &mut Client, commands: &[Command]) -> Result<()> {
    for batch in commands.chunks(PIPELINE) {
        ensure!(!client.try_pipeline(batch)?.iter().any(Reply::is_nil), "a document is missing");
    }
    Ok(())
}

/// The server's CPU microseconds per command, while the commands are repeated for some time.
fn cpu_micros(client: &mut Client, commands: &[Command], time: Duration) -> Result<f64> {
    let cpu =
        |it: &mut Client| anyhow::Ok(field(it, "used_cpu_sys")? + field(it, "used_cpu_user")?);
    let (before, start, mut count) = (cpu(client)?, Instant::now(), 0);
    while count == 0 || start.elapsed() < time {
        play(client, commands)?;
        count += commands.len();
    }
    Ok((cpu(client)? - before) * 1e6 / count as f64)
}

fn beside_reference(larder: &Server, reference: &Server, time: Duration) -> Result<()> {
    let (text, mut clients) = (document(11), [larder.try_connect()?, reference.try_connect()?]);
    println!("CPU microseconds at pipeline {PIPELINE}, on documents of {} bytes:", text.len());
    println!("{:<34} {:>8} {:>10} {:>6}", "", "Larder", "reference", "ratio");
    let loads: [(&str, &[&str]); 7] = [
        ("JSON.SET", &["$", &text]),
        ("JSON.GET", &["$"]),
        ("JSON.GET", &["$.owner"]),
        ("JSON.GET", &["$.visits"]),
        ("JSON.GET", &["$.items[5].name"]),
        ("JSON.SET", &["$.visits", "8"]),
        ("JSON.NUMINCRBY", &["$.visits", "1"]),
    ];
    for (name, rest) in loads {
        let of_key = |key| command(&[&[name, &format!("doc:{key:08}")], rest].concat());
        let (commands, mut sums) = ((0..KEYS).map(of_key).collect::<Vec<_>>(), [0.0; 2]);
        for _ in 0..ROUNDS {
            for (client, sum) in clients.iter_mut().zip(&mut sums) {
                *sum += cpu_micros(client, &commands, time)? / f64::from(ROUNDS);
            }
        }
        let (title, [ours, theirs]) = (format!("{name} {}", rest[0]), sums);
        println!("{title:<34} {ours:>8.2} {theirs:>10.2} {:>6.2}", ours / theirs);
    }
    Ok(())
}

/// Each append is undone by a pop, so that the document keeps its size.
fn appends(client: &mut Client, time: Duration) -> Result<()> {
    let pair = [
        command(&["JSON.ARRAPPEND", "log", "$.items", r#"{"id":1,"name":"One more"}"#]),
        command(&["JSON.ARRPOP", "log", "$.items"]),
    ];
    let commands: Vec<_> = pair.into_iter().cycle().take(KEYS).collect();
    let mut micros = Vec::new();
    for text in [document(11), document(106_000)] {
        client.try_ask(["JSON.SET", "log", "$", &text])?;
        micros.push(2.0 * cpu_micros(client, &commands, time * ROUNDS)?);
        println!(
            "An append and a pop on {} bytes: {:.2} microseconds",
            text.len(),
            micros[micros.len() - 1]
        );
    }
    println!("Ratio: {:.2}", micros[1] / micros[0]);
    Ok(())
}

fn memory(program: &str, file: &str, keys: usize) -> Result<()> {
    let lines = std::fs::read_to_string(file).with_context(|| format!("cannot read {file}"))?;
    let minified = |line: &str| Ok(json::parse(line.as_bytes())?.text.into_owned());
    let texts = lines.lines().map(minified).collect::<Result<Vec<_>>>()?;
    ensure!(!texts.is_empty(), "{file} has no documents");
    let mean = texts.iter().map(Vec::len).sum::<usize>() / texts.len();
    println!(
        "{} documents of {mean} bytes on average. Bytes per key, of {keys} keys:",
        texts.len()
    );
    let mut of_strings = None;
    for (title, name, method) in [
        ("strings", "SET", "no"),
        ("documents", "JSON.SET", "no"),
        ("with zstd", "JSON.SET", "zstd"),
    ] {
        let server = servers::start(program, &["--value-compression", method])?;
        let client = &mut server.try_connect()?;
        let before = field(client, "used_memory")?;
        let store = |(number, text): (usize, &Vec<u8>)| {
            let mut words = command(&[name, &format!("doc:{number:08}")]);
            words.extend((name != "SET").then(|| b"$".to_vec()).into_iter().chain([text.clone()]));
            words
        };
        play(client, &(0..keys).zip(texts.iter().cycle()).map(store).collect::<Vec<_>>())?;
        let used = if method == "no" { field(client, "used_memory")? } else { settled(client)? };
        let bytes = (used - before) / keys as f64;
        println!("{title:<10} {bytes:>9.0} {:>6.2}", bytes / *of_strings.get_or_insert(bytes));
    }
    Ok(())
}

/// The used memory, once training and compression in the background have stopped lowering it.
fn settled(client: &mut Client) -> Result<f64> {
    const QUIET: Duration = Duration::from_secs(10);
    let (mut least, mut since) = (f64::MAX, Instant::now());
    loop {
        let used = field(client, "used_memory")?;
        if used < least * 0.995 {
            (least, since) = (used, Instant::now());
        } else if since.elapsed() > QUIET {
            return Ok(used);
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}
