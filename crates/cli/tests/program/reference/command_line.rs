//! The page of the command line, from the help that the program prints for each subcommand.

use std::process::Command;

use super::{escaped, head, keep_current};
use crate::harness::PROGRAM;

const INTRODUCTION: &str = "\
Larder is one program, `larder`, and this page has the help of all its subcommands. `larder help cluster apply` prints one of them.
`larder help` also explains [commands](commands.md) and [options](options.md). Write a command in upper case if a subcommand has
the same name, as in `larder help KEYS`.

An `ADDRESS` is `HOST:PORT`, only a port on this machine, or a URL such as `redis://USER:PASSWORD@HOST:PORT/DATABASE`. Use
`rediss://` for TLS. With `--profile`, you can usually leave the address out.
";

const SERVER: &str = "
`larder server [CONFIG-FILE | -] [--OPTION VALUE ...]`

This subcommand runs a server in the foreground, as described [above](#larder). Every [option](options.md) can be given as
`--OPTION VALUE`. SIGTERM and Ctrl-C shut the server down.
";

/// Many subcommands have these lists of flags, so the page prints each once, at its end.
const SHARED: [&str; 3] = ["Address", "Login", "Plan"];
/// The flags of every command that runs a plan. The help lists them among the command's own.
const PLAN_FLAGS: [&str; 3] = ["-y, --yes", "--dry-run", "--timeout <SECONDS>"];

/// A part of a help text.
enum Part {
    Usage(Vec<String>),
    Text(String),
    /// A heading, and names with their explanations.
    List(String, Vec<(String, String)>),
}

fn help(words: &[&str]) -> Vec<Part> {
    // The help shows the values of some environment variables.
    let output = Command::new(PROGRAM).env_clear().args(words).arg("--help").output().unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
    let (text, mut parts) = (String::from_utf8(output.stdout).unwrap(), Vec::new());
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let mut line = line.to_owned();
        while let Some(more) = lines.next_if(|it| it.starts_with(|first: char| first != ' ')) {
            line = format!("{line}\n{more}");
        }
        let below = std::iter::from_fn(|| lines.next_if(|it| it.is_empty() || it.starts_with(' ')));
        let below: Vec<&str> = below.filter(|it| !it.trim().is_empty()).collect();
        parts.push(match line.strip_prefix("Usage: ") {
            Some(first) => {
                Part::Usage([first].iter().chain(&below).map(|it| it.trim().to_owned()).collect())
            }
            None if below.is_empty() => Part::Text(line.clone()),
            None => Part::List(line.trim_end_matches(':').to_owned(), entries(&below)),
        });
    }
    parts
}

/// An explanation follows its name after two blanks, or on further lines that are indented more than any name.
fn entries(lines: &[&str]) -> Vec<(String, String)> {
    let mut entries: Vec<(String, String)> = Vec::new();
    for line in lines {
        match entries.last_mut().filter(|_| line.starts_with("        ")) {
            Some((_, about)) => *about = format!("{about}\n{}", line.trim()).trim().to_owned(),
            None => {
                let (name, about) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                entries.push((name.to_owned(), about.trim().to_owned()));
            }
        }
    }
    entries.retain(|(name, _)| !name.ends_with("--help") && name != "help");
    entries
}

fn table(heading: &str, rows: impl Iterator<Item = (String, String)>) -> String {
    let rows: String = rows.map(|(name, about)| format!("| {name} | {about} |\n")).collect();
    if rows.is_empty() { rows } else { format!("\n| {heading} | Meaning |\n|---|---|\n{rows}") }
}

fn flags(heading: &str, entries: &[(String, String)]) -> String {
    let row = |(name, about): &(String, String)| {
        (escaped(&format!("`{name}`")), escaped(about).replace('\n', "<br>"))
    };
    table(heading, entries.iter().map(row))
}

#[derive(Default)]
struct Page {
    text: String,
    shared: Vec<(String, Vec<(String, String)>)>,
}

impl Page {
    /// Adds the section of a subcommand, and then those of its own subcommands.
    fn add(&mut self, words: &[&str]) {
        let name = [&["larder"], words].concat().join(" ");
        self.text += &format!("\n## {name}\n");
        let (mut inner, mut links) = (Vec::new(), Vec::new());
        // The server's help is that of the program, whose list of subcommands would lead in a circle.
        if words == ["server"] {
            self.text += SERVER;
            return;
        }
        for part in help(words) {
            let text: String = match part {
                Part::Usage(lines) => lines.iter().map(|line| format!("\n`{line}`\n")).collect(),
                Part::Text(text) => format!("\n{}\n", escaped(&text)),
                Part::List(heading, entries) if heading == "Commands" => {
                    inner.extend(entries.iter().map(|(word, _)| word.clone()));
                    let anchor = name.replace(' ', "-");
                    let row = |(word, about): (String, String)| {
                        (format!("[`{word}`](#{anchor}-{word})"), escaped(&about))
                    };
                    table("Subcommand", entries.into_iter().map(row))
                }
                Part::List(heading, entries) if self.shares(&heading, &entries) => {
                    let topic = heading.to_lowercase();
                    links.push(format!("the [{topic} options](#{topic}-options)"));
                    continue;
                }
                Part::List(heading, entries) => {
                    let (of_plan, own): (Vec<_>, Vec<_>) = entries
                        .iter()
                        .cloned()
                        .partition(|(flag, _)| PLAN_FLAGS.contains(&&**flag));
                    if of_plan.len() == PLAN_FLAGS.len() && self.shares("Plan", &of_plan) {
                        links.push("the [plan options](#plan-options)".to_owned());
                        if own.is_empty() { String::new() } else { flags(&heading, &own) }
                    } else {
                        flags(&heading, &entries)
                    }
                }
            };
            self.text += &text;
        }
        match links.as_slice() {
            [] => {}
            [only] => self.text += &format!("\nIt also takes {only}.\n"),
            [others @ .., last] => {
                self.text += &format!("\nIt also takes {} and {last}.\n", others.join(", "));
            }
        }
        for word in &inner {
            self.add(&[words, &[word.as_str()]].concat());
        }
    }

    /// Whether the list at the end of the page can stand for this one.
    fn shares(&mut self, heading: &str, entries: &[(String, String)]) -> bool {
        if SHARED.contains(&heading) && self.shared.iter().all(|(known, _)| known != heading) {
            self.shared.push((heading.to_owned(), entries.to_vec()));
        }
        self.shared.iter().any(|(known, all)| known == heading && all == entries)
    }
}

#[test]
fn the_page_of_the_command_line_is_current() {
    let mut page =
        Page { text: head("Command line", "the program's help", INTRODUCTION), ..Page::default() };
    page.add(&[]);
    for (heading, entries) in &page.shared {
        page.text += &format!("\n## {heading} options\n{}", flags("Options", entries));
    }
    assert!(page.text.contains("\n## larder cluster user set\n"), "subcommands are missing");
    keep_current("command-line.md", &page.text);
}
