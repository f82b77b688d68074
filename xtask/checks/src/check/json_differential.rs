//! `cargo xtask check json-differential`: random JSON commands on Larder and on the reference, in RESP2 and RESP3. Every reply is
//! compared, and the documents after every write. [`Pair::excuse`] lists the deliberate differences.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, reference, servers};
use larder_store::json::{self, Budget, Node, Path};
use larder_testing::{Client, Reply};

const NAMES: &[&str] = &["a", "b", "c"];
/// The doubles are sums of few powers of two, because the reference's parser rounds long ones wrongly.
#[rustfmt::skip]
const SCALARS: &[&str] = &[
    "0", "1", "2", "-3", "1.0", "2.50", "-0.5", "1e2", "true", "false", "null", r#""""#, r#""a""#, r#""ab""#, r#""\u00e9\n\"]""#,
];
#[rustfmt::skip]
const STEPS: &[&str] = &[
    ".a", ".a", ".b", ".c", "['a']", "[\"b\",\"a\"]", "[0]", "[1]", "[-1]", "[-7]", "[0,2]", "[1,-1]", "[1:]", "[:-1]", "[::2]",
    ".*", "[*]", "..a", "..*", "..[0]", "[?(@>0)]", "[?(@.a)]", "[?(@.a==1||@.b!=null)]", "[?(@<='a'&&@!='')]", "[?(@=~'^a')]",
    "[?(@==$.a)]", "[?(@[0]<2.5)]",
];
/// K is a key, P a path, V a value, N a number, S a string and I an index. `!` marks a write.
#[rustfmt::skip]
const TEMPLATES: &[&str] = &[
    "GET K", "GET K P", "GET K P", "GET K P P", "GET K INDENT _ NEWLINE / SPACE ~ P", "MGET K K P", "TYPE K P", "TYPE K",
    "STRLEN K P", "ARRLEN K P", "ARRINDEX K P V", "ARRINDEX K P N I", "ARRINDEX K P N I I", "OBJLEN K P", "OBJKEYS K P", "RESP K P",
    "!SET K P V", "!SET K P V NX", "!SET K P V XX", "!MSET K P V K P V", "!MERGE K P V", "!MERGE K $ V", "!DEL K P", "!FORGET K P",
    "!CLEAR K P", "!NUMINCRBY K P N", "!NUMMULTBY K P N", "!NUMPOWBY K P 2", "!TOGGLE K P", "!STRAPPEND K P S", "!ARRAPPEND K P V V",
    "!ARRINSERT K P I V", "!ARRTRIM K P I I", "!ARRPOP K P", "!ARRPOP K P I",
];
/// The writes for which matches within each other give another result.
const REPLACING: &[&str] =
    &["JSON.SET", "JSON.MSET", "JSON.MERGE", "JSON.DEL", "JSON.FORGET", "JSON.CLEAR"];
const KEYS: [&str; 2] = ["one", "two"];
const COMMANDS_PER_ROUND: usize = 8;
const SHOWN_MAX: usize = 20;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of commands.
    #[arg(long, default_value_t = 500_000)]
    commands: usize,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Fails if a difference has no excuse.
pub fn run(args: &Args) -> Result<()> {
    let (commands, mut dice) = (args.commands, Dice(Rng::new(args.seed)));
    let (larder, reference) =
        (servers::start(&args.subject.tested(), &[])?, reference::start(&[])?);
    let mut pair = Pair { ours: larder.try_connect()?, theirs: reference.try_connect()? };
    let (mut excused, mut failures) = (BTreeMap::<&str, usize>::new(), 0);
    for number in 0..commands {
        if number % COMMANDS_PER_ROUND == 0 {
            pair.ask(&["HELLO", dice.pick(&["2", "3"])])?;
            for key in KEYS {
                pair.ask(&["JSON.SET", key, "$", &dice.container(3)])?;
            }
        }
        let template = dice.pick(TEMPLATES);
        let (is_write, before) = (template.starts_with('!'), documents(&mut pair.ours)?);
        let words = loop {
            let words = dice.command(template.trim_start_matches('!'));
            if !is_write || !may_filter_members(&words, &before) && !may_outdate(&words, &before) {
                break words;
            }
        };
        let replies = pair.ask(&words).with_context(|| shown(&words, &before))?;
        let is_equal = !is_write || pair.align()?;
        if is_equal && replies[0] == replies[1] {
            continue;
        }
        if let Some(excuse) = Pair::excuse(&words, is_write, &before, &replies) {
            *excused.entry(excuse).or_default() += 1;
            continue;
        }
        failures += 1;
        if failures <= SHOWN_MAX {
            let [ours, theirs] = replies.each_ref().map(super::conformance::render);
            println!("{}", shown(&words, &before));
            println!("  Larder: {ours}\n  reference: {theirs}\n  equal afterwards: {is_equal}");
        }
    }
    excused.iter().for_each(|(excuse, count)| println!("{count:>7} listed: {excuse}"));
    println!("{commands} commands, {failures} other differences");
    ensure!(failures == 0, "Larder and the reference differ");
    Ok(())
}

fn shown(words: &[String], documents: &[Reply]) -> String {
    let texts: Vec<String> = documents.iter().map(Reply::text).collect();
    format!("{}\n  on {}", words.join(" "), texts.join(" and "))
}

fn documents(client: &mut Client) -> Result<Vec<Reply>> {
    match client.try_ask(["JSON.MGET", KEYS[0], KEYS[1], "."])? {
        Reply::Array(documents) => Ok(documents),
        other => anyhow::bail!("JSON.MGET answered {other:?}"),
    }
}

/// Whether a filter may select members of an object. RedisJSON 2.8.3 cannot write to those, and may crash if it is asked to.
fn may_filter_members(words: &[String], documents: &[Reply]) -> bool {
    let texts: Vec<String> = documents.iter().map(Reply::text).collect();
    let are_arrays = texts.iter().all(|text| text.starts_with('['));
    words.iter().any(|word| match word.strip_prefix("$[?") {
        Some(rest) => !are_arrays || rest.contains('?') || words[0] == "JSON.MSET",
        None => word.contains('?'),
    })
}

/// Whether a write may replace or move a value in which it has a further match. RedisJSON 2.8.3 then follows the outdated path,
/// and may crash.
fn may_outdate(words: &[String], documents: &[Reply]) -> bool {
    let brings_array = words.iter().any(|word| word.starts_with(['[', '{']) && word.contains('['));
    match words[0].as_str() {
        "JSON.MSET" if words[1] == words[4] => brings_array,
        "JSON.SET" | "JSON.MSET" | "JSON.MERGE" => brings_array && has_overlap(words, documents),
        "JSON.ARRINSERT" | "JSON.ARRPOP" | "JSON.ARRTRIM" => has_overlap(words, documents),
        _ => false,
    }
}

/// Whether a path of a command [`overlaps`] in the document of the key before it.
fn has_overlap(words: &[String], documents: &[Reply]) -> bool {
    let document = |key: &String| KEYS.iter().position(|it| it == key).map(|at| &documents[at]);
    words.windows(2).any(|it| document(&it[0]).is_some_and(|text| overlaps(&it[1], text)))
}

/// Whether two replies are the same JSON, apart from the order of members.
fn is_same_json(ours: &Reply, theirs: &Reply) -> bool {
    let (Reply::Bulk(ours), Reply::Bulk(theirs)) = (ours, theirs) else { return false };
    let texts = (json::parse(ours), json::parse(theirs));
    matches!(texts, (Ok(ours), Ok(theirs)) if ours.node().equals(theirs.node()))
}

/// Whether a path matches a value twice, or a value and another within it.
fn overlaps(path: &str, document: &Reply) -> bool {
    let (Ok(path), Reply::Bulk(text)) = (Path::parse(path.as_bytes()), document) else {
        return false;
    };
    let mut budget = Budget::UNLIMITED;
    let mut matches = path.find(Node::of(text), &mut budget).unwrap_or_default();
    matches.sort_by(|left, right| left.location.cmp(&right.location));
    matches.windows(2).any(|pair| pair[1].location.starts_with(&pair[0].location))
}

struct Pair {
    ours: Client,
    theirs: Client,
}

impl Pair {
    fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<[Reply; 2]> {
        Ok([self.ours.try_ask_any(words)?, self.theirs.try_ask_any(words)?])
    }

    /// Gives the reference Larder's documents, and returns whether they were equal apart from the order of members.
    fn align(&mut self) -> Result<bool> {
        let both = documents(&mut self.ours)?.into_iter().zip(documents(&mut self.theirs)?);
        let mut is_equal = true;
        for (key, (ours, theirs)) in KEYS.into_iter().zip(both).filter(|(_, it)| it.0 != it.1) {
            is_equal &= is_same_json(&ours, &theirs);
            match ours {
                Reply::Nil => self.theirs.try_ask(["DEL", key])?,
                ours => self.theirs.try_ask(["JSON.SET", key, "$", &ours.text()])?,
            };
        }
        Ok(is_equal)
    }

    fn excuse(
        words: &[String],
        is_write: bool,
        before: &[Reply],
        [ours, theirs]: &[Reply; 2],
    ) -> Option<&'static str> {
        let (name, our_text) = (words[0].as_str(), ours.text());
        let has_several_paths = name == "JSON.GET" && words.len() == 4;
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        Some(match () {
            () if has_several_paths && is_same_json(ours, theirs) => "the order of several paths",
            () if has_several_paths && is_error(ours) && is_error(theirs) => {
                "which path is missing"
            }
            () if !is_write => return None,
            () if is_error(ours) && ours == theirs => "a write that fails changes nothing",
            () if our_text.contains("would overflow") => "integer overflow is an error",
            () if REPLACING.contains(&name) && has_overlap(words, before) => {
                "matches within each other are found before the write"
            }
            () if name == "JSON.MSET" && words[1] == words[4] => "JSON.MSET of one key twice",
            () => return None,
        })
    }
}

struct Dice(Rng);

impl Dice {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.0.below_usize(choices.len())]
    }

    fn value(&mut self, depth: usize) -> String {
        match depth > 0 && self.0.below(2) == 0 {
            true => self.container(depth),
            false => self.pick(SCALARS).to_owned(),
        }
    }

    fn container(&mut self, depth: usize) -> String {
        let is_object = self.0.below(2) == 0;
        let entries = (0..self.0.below(5)).map(|_| match is_object {
            true => format!("\"{}\": {}", self.pick(NAMES), self.value(depth - 1)),
            false => self.value(depth - 1),
        });
        let entries = entries.collect::<Vec<_>>().join(",");
        if is_object { format!("{{{entries}}}") } else { format!("[{entries}]") }
    }

    fn path(&mut self) -> String {
        let count = [0, 1, 1, 1, 1, 2, 2, 3][self.0.below_usize(8)];
        let steps: String = (0..count).map(|_| self.pick(STEPS)).collect();
        match (self.0.below(3), steps.is_empty()) {
            (0, true) => ".".to_owned(),
            (0, false) => steps,
            _ => format!("${steps}"),
        }
    }

    fn command(&mut self, template: &str) -> Vec<String> {
        let line = format!("JSON.{template}");
        let word = |word: &str| match word {
            "K" => self.pick(&KEYS).to_owned(),
            "P" => self.path(),
            "V" => self.value(2),
            "N" => self.pick(&SCALARS[..8]).to_owned(),
            "S" => self.pick(&SCALARS[10..]).to_owned(),
            "I" => self.pick(&["0", "1", "2", "7", "-1", "-2", "-7"]).to_owned(),
            other => other.to_owned(),
        };
        line.split(' ').map(word).collect()
    }
}
