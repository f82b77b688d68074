//! Reduces a conformance script to what a cluster of several shards can run, by the list in tests/forwarding-exceptions.txt.
//!
//! A line is left out together with its episode: the whole transaction that it is part of, and all lines from a blocking command
//! to its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use anyhow::{Context, Result};
use larder_base::Slot;
use larder_testing::{Client, Reply};

use crate::check::conformance::split;
use crate::foreign::root;

static EXCEPTIONS: LazyLock<String> = LazyLock::new(|| {
    // Without the list nothing is left out, and the check fails.
    std::fs::read_to_string(root().join("tests/forwarding-exceptions.txt")).unwrap_or_default()
});

/// What follows a heading of the list, without comments.
fn listed(heading: &str) -> impl Iterator<Item = &'static str> {
    let lines = EXCEPTIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.skip_while(move |line| *line != heading).skip(1).take_while(|line| !line.starts_with('['))
}

fn is_listed(heading: &str, name: &str) -> bool {
    listed(heading).flat_map(str::split_whitespace).any(|other| other == name)
}

/// The lines that are kept or left out together.
#[derive(Default)]
struct Episode<'s> {
    lines: Vec<&'s str>,
    /// The connections with an unread reply.
    waiting: BTreeSet<&'s str>,
    /// The slots of each connection's transaction or watch, and whether MULTI was sent.
    transactions: BTreeMap<&'s str, (BTreeSet<Slot>, bool)>,
    is_left_out: bool,
}

impl<'s> Episode<'s> {
    fn add_command(
        &mut self,
        connection: &'s str,
        words: &[Vec<u8>],
        is_one_shard: bool,
        oracle: &mut Client,
    ) -> Result<()> {
        let name = String::from_utf8_lossy(words.first().context("a command")?).to_uppercase();
        let slots: BTreeSet<Slot> = match oracle
            .try_ask_any([&[b"COMMAND".to_vec(), b"GETKEYS".to_vec()], words].concat())?
        {
            Reply::Array(keys) if !is_one_shard => {
                keys.iter().filter_map(Reply::as_bytes).map(Slot::of_key).collect()
            }
            _ => BTreeSet::new(),
        };
        self.is_left_out |= slots.len() > 1 && is_listed("[several slots]", &name);
        if matches!(name.as_str(), "MULTI" | "WATCH") {
            self.transactions.entry(connection).or_default().1 |= name == "MULTI";
        }
        let Some((used, is_open)) = self.transactions.get_mut(connection) else { return Ok(()) };
        if *is_open || name == "WATCH" {
            used.extend(slots);
        }
        self.is_left_out |= used.len() > 1 || *is_open && is_listed("[in a transaction]", &name);
        if matches!(name.as_str(), "EXEC" | "DISCARD" | "RESET") || name == "UNWATCH" && !*is_open {
            self.transactions.remove(connection);
        }
        Ok(())
    }
}

/// The reduced script, whose lines keep their numbers, and how many lines were left out.
pub fn reduced(
    family: &str,
    script: &str,
    (is_one_shard, is_deployed): (bool, bool),
    oracle: &mut Client,
) -> Result<(String, usize)> {
    let (mut text, mut left_out) = (String::new(), 0);
    let (mut episode, mut connection) = (Episode::default(), "main");
    let mut lines = script.lines().map(str::trim).peekable();
    let mut is_section_left_out = false;
    let headings =
        [("[lines]", true), ("[lines across nodes]", is_one_shard), ("[deployed]", is_deployed)];
    while let Some(line) = lines.next() {
        episode.lines.push(line);
        let (directive, rest) = match line.strip_prefix('@') {
            Some(line) => line.split_once(' ').unwrap_or((line, "")),
            None if line.is_empty() || line.starts_with('#') => ("comment", line),
            None => ("call", line),
        };
        let is_named = |text: &str| {
            headings.iter().filter(|it| it.1).flat_map(|it| listed(it.0)).any(|one| {
                one.split_once(": ").is_some_and(|(of, start)| {
                    (of == family || of == "*") && text.starts_with(start)
                })
            })
        };
        match directive {
            "comment" if !line.is_empty() => is_section_left_out = is_named(line),
            "comment" | "expect" => {}
            "conn" => connection = rest,
            "read" => drop(episode.waiting.remove(connection)),
            _ => {
                episode.is_left_out |= is_named(rest);
                let has_operand = matches!(directive, "until" | "within");
                let words = split(rest).context("quotes")?;
                for command in words
                    .get(usize::from(has_operand)..)
                    .unwrap_or_default()
                    .split(|word| has_operand && word == b";")
                {
                    episode.add_command(connection, command, is_one_shard, oracle)?;
                }
                episode.waiting.extend((directive == "wait").then_some(connection));
            }
        }
        episode.is_left_out |= is_section_left_out;
        let goes_on = directive == "expect"
            || !episode.waiting.is_empty()
            || !episode.transactions.is_empty();
        if !goes_on || lines.peek().is_none() {
            let Episode { lines, is_left_out, .. } = std::mem::take(&mut episode);
            for line in lines {
                let stays = !is_left_out
                    || line.is_empty()
                    || line.starts_with('#')
                    || line.starts_with("@conn");
                left_out += usize::from(!stays);
                text.extend([if stays { line } else { "" }, "\n"]);
            }
        }
    }
    Ok((text, left_out))
}
