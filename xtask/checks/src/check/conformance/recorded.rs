//! The scripts for the commands of modules. Their oracle is the reference if there is one, and otherwise the file
//! `<family>.replies` beside the script, in which `--record` has stored the reference's replies.
//!
//! A line of that file holds the protocol version, a line of the script and its reply, separated by tabs.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::reference;
use larder_testing::{Client, Server};

use super::{Tally, forms, render, repeat, split};

/// Where the scripts are.
pub const FOLDER: &str = "tests/conformance/modules";

/// A line of a script with its reply, in the form that its directive compares.
struct Answer {
    place: String,
    /// The start of its line in a recording.
    label: String,
    reply: String,
    /// What `@expect` asks of Larder. The oracle does not get such a line.
    expected: Option<String>,
}

/// Stores the reference's replies to these scripts.
pub fn record(scripts: &[(String, PathBuf)]) -> Result<()> {
    let oracle = reference::start(&[])?;
    for (family, script) in scripts {
        fs::write(script.with_extension("replies"), recording(script, &oracle)?)?;
        println!("{family}: recorded");
    }
    Ok(())
}

/// Plays these scripts on Larder, and counts the differences from the oracle.
pub fn compare(ours: &Server, scripts: &[(String, PathBuf)], tally: &mut Tally) -> Result<()> {
    if scripts.is_empty() {
        return Ok(());
    }
    let oracle = reference::program().map(|_| reference::start(&[])).transpose()?;
    for (family, script) in scripts {
        let stale =
            || format!("run `cargo xtask check conformance --record {family}` with a reference");
        let recorded = match &oracle {
            Some(oracle) => recording(script, oracle)?,
            None => fs::read_to_string(script.with_extension("replies")).with_context(stale)?,
        };
        let (mut lines, before) = (recorded.lines(), (tally.passed, tally.failed));
        for answer in answers(script, ours, true)? {
            let wanted = answer.expected.as_deref();
            let wanted = wanted.or_else(|| lines.next()?.strip_prefix(&answer.label));
            let wanted = wanted.with_context(|| format!("{} is new: {}", answer.place, stale()))?;
            tally.count(&answer.place, &answer.reply, wanted);
        }
        ensure!(lines.next().is_none(), "the script has become shorter: {}", stale());
        let (equal, different) = (tally.passed - before.0, tally.failed - before.1);
        println!("{family}: {equal} equal, {different} different");
    }
    Ok(())
}

fn recording(script: &Path, oracle: &Server) -> Result<String> {
    let lines = answers(script, oracle, false)?.into_iter();
    Ok(lines.map(|answer| answer.label + &answer.reply + "\n").collect())
}

/// Plays a script on one server, in both versions of the protocol.
fn answers(path: &Path, server: &Server, is_larder: bool) -> Result<Vec<Answer>> {
    let (text, mut answers) = (fs::read_to_string(path)?, Vec::new());
    for version in ["2", "3"] {
        empty(&mut server.try_connect()?)?;
        let mut clients: HashMap<&str, Client> = HashMap::new();
        let (mut current, mut expected) = ("main", None);
        for (number, line) in text.lines().map(str::trim).enumerate() {
            let (directive, rest) = match line.strip_prefix('@') {
                Some(line) => line.split_once(' ').unwrap_or((line, "")),
                None => ("call", line),
            };
            match directive {
                "call" if line.is_empty() || line.starts_with('#') => {}
                "conn" => current = rest,
                "expect" => expected = Some(rest.to_owned()),
                _ if expected.is_some() && !is_larder => expected = None,
                _ => {
                    if !clients.contains_key(current) {
                        let mut client = server.try_connect()?;
                        client.try_ask(["HELLO", version])?;
                        clients.insert(current, client);
                    }
                    let client = clients.get_mut(current).context("no such connection")?;
                    let place = format!("{}:{} RESP{version}: {line}", path.display(), number + 1);
                    let reply = play(client, directive, rest).with_context(|| place.clone())?;
                    if let Some(reply) = reply {
                        let label = format!("{version}\t{line}\t");
                        answers.push(Answer { place, label, reply, expected: expected.take() });
                    }
                }
            }
        }
    }
    Ok(answers)
}

/// Deletes all keys, and also the search indexes, which outlive a flush in a cluster.
fn empty(client: &mut Client) -> Result<()> {
    client.try_ask("FLUSHALL")?;
    let indexes = client.try_ask("FT._LIST")?;
    for name in indexes.as_array().unwrap_or_default().iter().filter_map(|it| it.as_bytes()) {
        client.try_ask([b"FT.DROPINDEX".as_slice(), name])?;
    }
    Ok(())
}

/// Plays one line, and returns its reply if that is to be compared.
fn play(client: &mut Client, directive: &str, rest: &str) -> Result<Option<String>> {
    if directive == "until" {
        let (text, commands) = rest.split_once(' ').context("a text and a command")?;
        repeat(client, commands, |reply, _| render(reply).contains(text))?;
        return Ok(None);
    }
    if directive != "read" {
        client.try_send(&split(rest).context("quotes")?)?;
    }
    if directive == "send" {
        return Ok(None);
    }
    let reply = client.try_read_any()?;
    let (form, _) =
        forms(directive, &reply, &reply, Duration::ZERO).context("no such directive")?;
    Ok(Some(form))
}
