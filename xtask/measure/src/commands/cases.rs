//! Derives requests from COMMAND DOCS, so that a new command is measured without a change here.
//!
//! A command gets its shortest form, and a bulk form if it takes a count or a list of elements. Arguments get values by their
//! names. A spare server decides which fixture and which guess for the other arguments are valid.

use anyhow::{Context, Result};
use larder_testing::{Client, Reply};

use super::bench::Bench;
use super::written::{FIXTURES, Fixture, LINES, NOT_RUN};

/// Guesses for the lower end of a range, for its upper end, and for an argument whose name says nothing.
const GUESSES: [[&str; 3]; 5] = [
    ["0", "$HALF", "1"],
    ["-", "[$MID", "0"],
    ["0", "$HALF", "$N"],
    ["0", "$HALF", "'\"1\"'"],
    ["0", "$HALF", "0.01"],
];

/// One request and its data.
#[derive(Clone)]
pub struct Case {
    /// The command's name, and after a space the variant.
    pub name: String,
    pub line: String,
    pub fixture: &'static Fixture,
    pub effect: Effect,
}

/// What a request does to its fixture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Reads,
    /// A large value can take many such requests.
    Writes,
    /// A second request would not find the same work.
    Consumes,
}

/// A command or a subcommand.
pub struct Row {
    /// In lower case, as in `client|kill`.
    pub name: String,
    group: String,
    flags: Vec<String>,
    arguments: Vec<Reply>,
}

pub fn fixture(name: &str) -> Result<&'static Fixture> {
    FIXTURES.iter().find(|it| it.name == name).with_context(|| format!("no fixture {name}"))
}

/// Reads the command table. A command with subcommands is a row only if it can be sent without one.
pub fn rows(client: &mut Client) -> Result<Vec<Row>> {
    let (mut maps, mut rows) = (vec![client.try_ask("COMMAND DOCS")?], Vec::new());
    while let Some(map) = maps.pop() {
        for [name, doc] in map.array().as_chunks().0 {
            let info = &client.try_ask(format!("COMMAND INFO {}", name.text()))?[0];
            maps.extend(doc.get("subcommands").cloned());
            if doc.get("subcommands").is_none() || info[1] == -1 {
                let (group, arguments) = (text(doc, "group"), parts(doc).to_vec());
                rows.push(Row { name: name.text(), group, flags: info[2].texts(), arguments });
            }
        }
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(rows)
}

impl Row {
    /// Whether this is its name, that of its parent command, or `@` and its group.
    pub fn is_named(&self, name: &str) -> bool {
        let name = name.to_lowercase();
        self.name == name
            || self.name.split('|').next() == Some(&name)
            || name.strip_prefix('@') == Some(&self.group)
    }

    pub fn needs_cluster(&self) -> bool {
        self.group == "cluster"
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }

    /// Each case of the command, or the reason why it cannot run.
    pub fn cases(&self, spare: &mut Bench) -> Result<Vec<Result<Case, String>>> {
        let is_listed = |names: &str| names.split(' ').any(|name| name == self.name);
        if let Some((reason, _)) = NOT_RUN.iter().find(|(_, names)| is_listed(names)) {
            return Ok(vec![Err((*reason).to_owned())]);
        }
        let mut candidates = Vec::new();
        if !LINES.iter().any(|(name, ..)| *name == self.name) {
            if self.arguments.iter().any(names_a_host) {
                return Ok(vec![Err("takes an address, which must not be guessed".to_owned())]);
            }
            let [plain, bulk] = [false, true].map(|is_bulk| self.guesses(is_bulk));
            let has_bulk = bulk[0].line != plain[0].line;
            candidates.push(plain);
            candidates.extend(has_bulk.then_some(bulk));
        }
        for (name, fixtures, line) in LINES {
            if name.split(' ').next() == Some(&self.name) {
                for kind in fixtures.split(' ') {
                    let name = if kind == *fixtures { name } else { &*format!("{name} {kind}") };
                    candidates.push(vec![self.case(name, line, fixture(kind)?)]);
                }
            }
        }
        candidates.into_iter().map(|guesses| first_valid(guesses, spare)).collect()
    }

    fn case(&self, name: &str, line: &str, fixture: &'static Fixture) -> Case {
        let effect = match self.has("write") {
            false => Effect::Reads,
            true if line.contains("$HALF") || line.contains("$MANY") => Effect::Consumes,
            true => Effect::Writes,
        };
        Case { name: name.to_owned(), line: line.to_owned(), fixture, effect }
    }

    fn guesses(&self, is_bulk: bool) -> Vec<Case> {
        let mut lines = Vec::from(GUESSES.map(|guess| {
            let words = vec![self.name.replace('|', " ").to_uppercase()];
            let mut form = Form { row: self, guess, is_bulk, words };
            self.arguments.iter().for_each(|argument| form.add(argument));
            form.words.join(" ")
        }));
        lines.dedup();
        let has_keys = lines[0].contains("$A") && !self.needs_cluster();
        let first = match self.group.as_str() {
            group if has_keys => group,
            "generic" | "server" if !self.name.contains('|') => "keys",
            _ if self.name.starts_with("ft.") => "search",
            _ => "none",
        };
        let is_tried = |it: &&Fixture| it.name == first || has_keys && it.name != "50mb";
        let mut fixtures: Vec<_> = FIXTURES.iter().filter(is_tried).collect();
        fixtures.sort_by_key(|fixture| fixture.name != first);
        let name = &format!("{}{}", self.name, if is_bulk { " many" } else { "" });
        let with = |fixture| lines.iter().map(move |line| self.case(name, line, fixture));
        fixtures.into_iter().flat_map(with).collect()
    }
}

fn first_valid(guesses: Vec<Case>, spare: &mut Bench) -> Result<Result<Case, String>> {
    let mut refusals = Vec::new();
    for case in guesses {
        match spare.try_out(&case).with_context(|| case.line.clone())? {
            Ok(effect) => return Ok(Ok(Case { effect, ..case })),
            Err(error) if case.name.contains(' ') => {
                refusals.push(format!("only `{}`: {error:.60}", case.name))
            }
            Err(error) => {
                let reason = error.split(", with args").next().unwrap_or_default();
                refusals.push(format!("Larder answers {reason:.70}"));
            }
        }
    }
    Ok(Err(refusals.swap_remove(0)))
}

/// A request that is being derived.
struct Form<'r> {
    row: &'r Row,
    guess: [&'static str; 3],
    is_bulk: bool,
    words: Vec<String>,
}

impl Form<'_> {
    fn add(&mut self, argument: &Reply) {
        let has = |flag| argument.get("flags").is_some_and(|flags| flags.contains(flag));
        let has_key = self.words.iter().any(|word| word == "$A" || word == "$D");
        let is_count = |it: &Reply| text(it, "name") == "count" && text(it, "type") != "pure-token";
        let is_list = has("multiple") && argument.get("token").is_none();
        let is_wanted = is_list && (has_key || text(argument, "name") == "arg")
            || [argument]
                .into_iter()
                .chain(parts(argument).first())
                .any(|it| text(it, "name") == "path")
            || self.is_bulk && (is_count(argument) || parts(argument).iter().any(is_count));
        if has("optional") && !is_wanted {
            return;
        }
        self.words.extend(argument.get("token").map(Reply::text));
        if has("multiple") && (is_key(argument) || parts(argument).iter().any(is_key)) {
            self.add_once(argument);
            self.add_once(argument);
        } else if has("multiple") && self.is_bulk && has_key {
            self.words.push("[ $MANY".to_owned());
            self.add_once(argument);
            self.words.push("]".to_owned());
        } else {
            self.add_once(argument);
        }
    }

    fn add_once(&mut self, argument: &Reply) {
        match text(argument, "type").as_str() {
            "pure-token" => {}
            "oneof" => self.add(&parts(argument)[0]),
            "block" => parts(argument).iter().for_each(|part| self.add(part)),
            _ => self.words.push(self.value(argument).to_owned()),
        }
    }

    fn value(&self, argument: &Reply) -> &'static str {
        let [low, high, other] = self.guess;
        match text(argument, "name").as_str() {
            "destination" | "destkey" | "dst" | "newkey" => "$D",
            _ if is_key(argument) && self.words.iter().any(|word| word == "$A") => "$B",
            _ if is_key(argument) => "$A",
            "numkeys" => "2",
            "numfields" | "numids" if self.is_bulk => "$MANY",
            "count" if self.is_bulk => "$HALF",
            "start" | "min" => low,
            "stop" | "end" | "max" | "threshold" => high,
            "member" | "field" | "element" | "item" if self.adds_elements() => "$X",
            "member" | "member1" | "field" | "element" | "item" | "pivot" => "$M",
            "member2" => "$MID",
            "value" if self.row.group == "string" => "$VALUE",
            "score" | "offset" | "id" => "$S",
            "index" if self.row.name.starts_with("ft.") => "index",
            "index" if self.row.group == "list" => "-$S",
            "longitude" => "$LON",
            "latitude" => "$LAT",
            "radius" => "30000",
            "group" if other == "1" => "group",
            "consumer" => "consumer",
            "timeout" | "error_rate" => "0.001",
            "unix-time-seconds" => "4000000000",
            "unix-time-milliseconds" => "4000000000000",
            "seconds" | "milliseconds" | "ttl" => "3600000",
            "cursor" | "min-idle-time" => "0",
            "pattern" => "*:*9",
            "path" => "$.*",
            "username" => "default",
            "command" => "GET",
            "parameter" => "maxmemory",
            "script" => "$SCRIPT",
            "sha1" => "$SHA",
            "node-id" => "$ID",
            "token" | "fresh-until" => "12345678",
            _ => other,
        }
    }

    fn adds_elements(&self) -> bool {
        self.row.has("denyoom")
            && !self.row.arguments.iter().any(|argument| text(argument, "name") == "radius")
    }
}

fn is_key(argument: &Reply) -> bool {
    text(argument, "type") == "key" || text(argument, "name") == "src"
}

fn names_a_host(argument: &Reply) -> bool {
    ["host", "ip", "port"].contains(&text(argument, "name").as_str())
        || parts(argument).iter().any(names_a_host)
}

fn parts(map: &Reply) -> &[Reply] {
    map.get("arguments").and_then(Reply::as_array).unwrap_or_default()
}

fn text(map: &Reply, name: &str) -> String {
    map.get(name).map(Reply::text).unwrap_or_default()
}
