//! Derives requests from the running server's COMMAND and COMMAND DOCS: the shortest form of each command, and one more
//! form for each option, alternative and repetition. The lone server then decides which of the guesses are valid.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use larder_testing::{Client, Reply};

use super::case::{Batch, Case, Check, FIXTURES, Fixture, MISSING, Request};

/// The guesses for all arguments whose names say nothing, in the order in which they are tried.
const GUESSES: [&str; 6] = ["1", "2", "9", "[1", "0", "\"1\""];

/// A command or a subcommand.
pub struct Row {
    /// In lower case, as in `client|kill`.
    pub name: String,
    pub group: String,
    /// Its flags and its tips.
    marks: Vec<String>,
    arguments: Vec<Reply>,
}

/// A word of a form.
#[derive(Clone, PartialEq, Eq)]
enum Word {
    Literal(String),
    Key,
    Guess,
}

type Form = Vec<Word>;

/// Reads the rows. A command with subcommands has a row of its own only if it can be sent without one.
pub fn read(client: &mut Client) -> Result<Vec<Row>> {
    let mut docs = BTreeMap::new();
    add_docs(&client.try_ask("COMMAND DOCS")?, &mut docs);
    let mut infos = list(&client.try_ask("COMMAND")?).to_vec();
    let mut rows = Vec::new();
    while let Some(info) = infos.pop() {
        let [name, arity, flags, _, _, _, _, tips, _, subcommands] = list(&info) else {
            anyhow::bail!("COMMAND answered with {info:?}");
        };
        infos.extend_from_slice(list(subcommands));
        if !list(subcommands).is_empty() && *arity != Reply::Integer(-1) {
            continue;
        }
        let name = name.text();
        let doc = docs.get(&name).with_context(|| format!("COMMAND DOCS lacks {name}"))?;
        rows.push(Row {
            group: text(doc, "group").unwrap_or_default(),
            marks: [list(flags), list(tips)]
                .concat()
                .into_iter()
                .map(|reply| reply.text())
                .collect(),
            arguments: doc.get("arguments").map(list).unwrap_or_default().to_vec(),
            name,
        });
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(rows)
}

fn add_docs(map: &Reply, docs: &mut BTreeMap<String, Reply>) {
    for [name, doc] in list(map).as_chunks().0 {
        docs.insert(name.text(), doc.clone());
        if let Some(subcommands) = doc.get("subcommands") {
            add_docs(subcommands, docs);
        }
    }
}

impl Row {
    /// Whether it has this flag or tip.
    pub fn has(&self, mark: &str) -> bool {
        self.marks.iter().any(|other| other == mark)
    }

    /// For each form, the guesses in the order in which they are tried.
    pub fn guesses(&self) -> Vec<Vec<Case>> {
        let mut fixtures: Vec<&(&str, Fixture)> = FIXTURES.iter().collect();
        fixtures.sort_by_key(|(group, _)| *group != self.group);
        let fixtures: Vec<Fixture> = fixtures.iter().map(|(_, fixture)| *fixture).collect();
        let forms = sequence_forms(&self.arguments);
        let mut all: Vec<_> = forms.iter().map(|form| self.guesses_of(form, &fixtures)).collect();
        if forms[0].iter().filter(|word| **word == Word::Key).count() == 1 {
            all.push(self.guesses_of(&forms[0], &[MISSING]));
        }
        all
    }

    fn guesses_of(&self, form: &Form, fixtures: &[Fixture]) -> Vec<Case> {
        let fixtures = if form.contains(&Word::Key) { fixtures } else { &[MISSING] };
        let guesses = if form.contains(&Word::Guess) { &GUESSES[..] } else { &GUESSES[..1] };
        let with = |fixture| guesses.iter().map(move |guess| self.case(form, guess, fixture));
        fixtures.iter().copied().flat_map(with).collect()
    }

    fn case(&self, form: &Form, guess: &str, fixture: Fixture) -> Case {
        let mut words: Vec<String> = self.name.split('|').map(str::to_uppercase).collect();
        let mut keys = 0;
        words.extend(form.iter().map(|word| match word {
            Word::Literal(text) => text.clone(),
            Word::Guess => guess.to_owned(),
            Word::Key => {
                keys += 1;
                format!("$K{}", keys - 1)
            }
        }));
        let check = if self.group == "cluster" {
            Check::InCluster
        } else if keys == 0 || self.has("nondeterministic_output") {
            Check::Success
        } else if self.has("nondeterministic_output_order") {
            Check::Unordered
        } else {
            Check::Exact
        };
        Case {
            command: self.name.clone(),
            request: Request::Resp(vec![words.into_iter().map(String::into_bytes).collect()]),
            keys,
            fixture,
            check,
            writes: self.has("write"),
            batch: match (keys, self.group.as_str()) {
                (0, "scripting") => Batch::Alone,
                (0, _) => Batch::Keyless,
                (_, "pubsub" | "transactions") => Batch::Stateful,
                _ => Batch::Plain,
            },
        }
    }
}

/// The forms of consecutive arguments: the shortest one first, then those that vary one argument.
fn sequence_forms(arguments: &[Reply]) -> Vec<Form> {
    let choices: Vec<Vec<Form>> = arguments.iter().map(argument_forms).collect();
    let shortest: Vec<Form> = choices.iter().map(|forms| forms[0].clone()).collect();
    let mut forms = vec![shortest.concat()];
    for (position, choices) in choices.iter().enumerate() {
        for choice in &choices[1..] {
            let mut parts = shortest.clone();
            parts[position].clone_from(choice);
            forms.push(parts.concat());
        }
    }
    forms
}

/// The forms of one argument, the shortest first.
fn argument_forms(argument: &Reply) -> Vec<Form> {
    let parts = argument.get("arguments").map(list).unwrap_or_default();
    let (name, token) = (text(argument, "name").unwrap_or_default(), text(argument, "token"));
    let has = |flag: &str| {
        let flags = argument.get("flags").map(list).unwrap_or_default();
        flags.iter().any(|other| other.text() == flag)
    };
    let mut forms = match text(argument, "type").as_deref() {
        Some("pure-token") => vec![Vec::new()],
        Some("oneof") => parts.iter().flat_map(argument_forms).collect(),
        Some("block") => sequence_forms(parts),
        Some("key") => vec![vec![Word::Key]],
        _ => vec![vec![value_of(&name, token.as_deref())]],
    };
    if has("multiple") && !has("multiple_token") {
        forms.push([&forms[0][..], &forms[0]].concat());
    }
    if let Some(token) = token {
        forms.iter_mut().for_each(|form| form.insert(0, Word::Literal(token.clone())));
    }
    if has("optional") {
        forms.insert(0, Vec::new());
    }
    forms
}

/// The value of an argument, by its name and the keyword before it. Nothing expires during a sweep, and nothing blocks for long.
fn value_of(name: &str, token: Option<&str>) -> Word {
    let literal = match (name, token) {
        ("shardchannel" | "src" | "dst", _) => return Word::Key,
        (_, Some("BLOCK" | "WAIT")) => "1",
        ("timeout", _) => "0.001",
        ("unix-time-seconds", _) => "4000000000",
        ("unix-time-milliseconds", _) => "4000000000000",
        ("seconds" | "milliseconds" | "ttl", _) => "3600000",
        ("cursor" | "min-idle-time", _) => "0",
        ("username", _) => "limited",
        ("password", _) => "$PASSWORD",
        ("pattern", _) => "*",
        ("error_rate" | "error" | "ratio", _) => "0.01",
        ("seed", _) => "0123456789abcdef0123456789abcdef",
        ("path", _) => "$.*",
        ("encoding", _) => "u8",
        ("type", _) => "string",
        ("token" | "fresh-until", _) => "12345678",
        ("digest" | "lease", _) => "0123456789abcdef",
        ("entry", _) => "$ENTRY",
        ("serialized-value", _) => "$DUMP",
        ("slot", _) => "$SLOT",
        ("node-id", _) => "$PEER_ID",
        _ => return Word::Guess,
    };
    Word::Literal(literal.to_owned())
}

fn list(value: &Reply) -> &[Reply] {
    value.as_array().unwrap_or_default()
}

fn text(map: &Reply, name: &str) -> Option<String> {
    map.get(name).map(Reply::text)
}
