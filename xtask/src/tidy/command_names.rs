//! Refuses code that recognises a command by its name, since such a special case belongs in the command's row. The check reads the
//! text of the crates that can see the rows. It looks for a command's name as a literal in a comparison or a pattern, for
//! comparisons of a row's `name`, and for `args.is(0, …)`.

use std::collections::BTreeSet;

/// The file whose first column has the names of all public commands.
pub const TABLE: &str = "tests/commands.tsv";
/// The prefixes of Larder's own commands, some of which are internal and not in that file.
const PREFIXES: [&str; 4] = ["cache.", "lease.", "mc.", "region."];
const CRATES: [&str; 4] = ["commands", "engine", "forward", "server"];

const OWN_WORDS: &str = "a handler tells its own subcommands or options apart";
const STREAM: &str = "it parses a stream from another server or from the journal";

/// The file below `crates`, the words that it may compare with, and the reason.
const EXCEPTIONS: &[(&str, &[&str], &str)] = &[
    ("commands/src/cache/options.rs", &["WAIT"], "it is an option of CACHE.GET"),
    ("commands/src/sharing.rs", &["INCR"], "it is an option of ZADD"),
    ("engine/src/regions/effect.rs", &["args.is(0)"], STREAM),
    ("engine/src/registry.rs", &["command.name"], "the registry finds rows by their names"),
    ("server/src/cluster/slot_export.rs", &["CLUSTER"], STREAM),
    ("server/src/cluster/slot_import.rs", &["CLUSTER", "SELECT", "args.is(0)"], STREAM),
    ("server/src/cluster/slot_stream.rs", &["FLUSHALL", "FLUSHDB", "SELECT", "SWAPDB"], STREAM),
    ("server/src/control/acl.rs", &["RESET", "save"], OWN_WORDS),
    ("server/src/control/client.rs", &["info"], OWN_WORDS),
    ("server/src/control/client/filter.rs", &["TYPE"], OWN_WORDS),
    ("server/src/control/cluster.rs", &["failover", "info", "reset"], OWN_WORDS),
    ("server/src/control/command.rs", &["info"], OWN_WORDS),
    ("server/src/control/config.rs", &["get", "set"], OWN_WORDS),
    ("server/src/control/debug.rs", &["set"], OWN_WORDS),
    ("server/src/control/sentinel.rs", &["failover"], OWN_WORDS),
    ("server/src/control/functions.rs", &["dump", "restore"], OWN_WORDS),
    ("server/src/control/settings.rs", &["dump", "restore"], OWN_WORDS),
    (
        "server/src/control/latency.rs",
        &["command", "reset"],
        "they are an event and a subcommand of LATENCY",
    ),
    ("server/src/control/observe.rs", &["get", "reset"], OWN_WORDS),
    ("server/src/control/scripting.rs", &["debug", "exists"], OWN_WORDS),
    (
        "server/src/dispatch/gates.rs",
        &["args.is(0)"],
        "the first words of an HTTP request have no row",
    ),
    ("server/src/durability/apply.rs", &["REPLCONF", "args.is(0)"], STREAM),
    ("server/src/node/functions.rs", &["RESTORE"], OWN_WORDS),
    ("server/src/regions/outgoing.rs", &["args.is(0)"], STREAM),
    ("server/src/replication/feeding.rs", &["REPLCONF"], STREAM),
    ("server/src/server/client_limits.rs", &["pubsub"], "it is a class of clients in an option"),
];

/// Reports each comparison that is not an exception, and each exception that is no longer needed.
pub fn check(table: &str, files: &[(String, String)]) -> Vec<String> {
    let rows = table.lines().filter(|line| !line.starts_with('#')).skip(1);
    let names: BTreeSet<&str> = rows.filter_map(|line| line.split(['\t', '|']).next()).collect();
    let allowed: BTreeSet<(&str, &str)> = EXCEPTIONS
        .iter()
        .flat_map(|(file, words, _)| words.iter().map(move |word| (*file, *word)))
        .collect();
    let (mut wrong, mut unused) = (Vec::new(), allowed.clone());
    for (path, text) in files {
        let Some(file) = path.strip_prefix("crates/").filter(|file| is_checked(file)) else {
            continue;
        };
        for (line, word) in comparisons(&names, text) {
            unused.retain(|exception| *exception != (file, word));
            if !allowed.contains(&(file, word)) {
                wrong.push(format!(
                    "{path}:{line}: recognises a command by its name ({word}): add a rule to its row"
                ));
            }
        }
    }
    let stale = |(file, word)| format!("{file} does not compare with {word}: remove the exception");
    wrong.extend(unused.into_iter().map(stale));
    wrong
}

fn is_checked(file: &str) -> bool {
    let is_test = file.ends_with("tests.rs") || file.ends_with("/testing.rs");
    !is_test && CRATES.iter().any(|name| file.starts_with(&format!("{name}/src/")))
}

/// The line numbers and the words of all comparisons before the file's tests.
fn comparisons<'t>(names: &BTreeSet<&str>, text: &'t str) -> Vec<(usize, &'t str)> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let is_name = |word: &str| {
        let word = word.to_ascii_lowercase();
        names.contains(word.as_str()) || PREFIXES.iter().any(|prefix| word.starts_with(prefix))
    };
    let mut found = Vec::new();
    let mut offset = 0;
    for (number, line) in (1..).zip(code.split_inclusive('\n')) {
        let start = offset;
        offset += line.len();
        if line.trim_start().starts_with("//") {
            continue;
        }
        let before = found.len();
        let quotes: Vec<usize> = line.match_indices('"').map(|(at, _)| start + at).collect();
        for pair in quotes.windows(2) {
            let (head, word, tail) =
                (&code[..pair[0]], &code[pair[0] + 1..pair[1]], &code[pair[1] + 1..]);
            if is_name(word)
                && is_compared(head.trim_end_matches('b').trim_end(), tail.trim_start())
            {
                found.push((number, word));
            }
        }
        if found.len() == before {
            found.extend(compared_name(line).map(|word| (number, word)));
        }
    }
    found
}

/// Whether the literal between these two parts of a file is compared with something, or is a pattern.
fn is_compared(head: &str, tail: &str) -> bool {
    const BEFORE: [&str; 7] =
        ["==", "!=", ".is(0,", "_case(", "starts_with(", "strip_prefix(", ".eq("];
    const AFTER: [&str; 5] = ["=>", "| ", "==", "!=", "if "];
    // The literal may be one of several in a list, a tuple or `Some`.
    let is_item = |c: char| c.is_alphanumeric() || c.is_whitespace() || "\"_.,-".contains(c);
    let (opening, closing) = (head.trim_end_matches(is_item), tail.trim_start_matches(is_item));
    let after_group = closing.trim_start_matches([')', ']']).trim_start();
    let callee = opening.strip_suffix('(').filter(|callee| !callee.ends_with("Some"));
    let is_argument = callee.is_some_and(|callee| callee.ends_with(char::is_alphanumeric));
    BEFORE.iter().any(|it| head.ends_with(it))
        || !is_argument
            && AFTER.iter().any(|it| tail.starts_with(it) || after_group.starts_with(it))
        || ["== (", "!= (", "== Some(", "!= Some("].iter().any(|it| opening.ends_with(it))
        || closing.starts_with(']') && after_group.starts_with(".contains(")
        || closing.starts_with(']') && after_group.starts_with(".iter().any(")
        || is_within_matches(head)
}

/// Whether the text ends inside the parentheses of `matches!`, but not inside a call there.
fn is_within_matches(head: &str) -> bool {
    let Some((_, inside)) = head.rsplit_once("matches!(") else { return false };
    let depth = inside.chars().try_fold(0_u32, |depth, c| match c {
        '(' => Some(depth + 1),
        ')' => depth.checked_sub(1),
        _ => Some(depth),
    });
    depth == Some(0) || depth.is_some() && head.ends_with("Some(")
}

/// The expression, if a line compares the name of a row or of a request with something that need not be a literal.
fn compared_name(line: &str) -> Option<&'static str> {
    let is_used = |name: &&str| {
        let uses = [" ==", " !=", ".starts_with(", ".ends_with(", ".eq_ignore"];
        uses.iter().any(|it| line.contains(&format!("{name}{it}")))
            || line.contains("match ") && line.trim_end().ends_with(&format!("{name} {{"))
    };
    let row =
        ["command.name", "sub.name", "last_command.0", "last_command.1"].into_iter().find(is_used);
    row.or(line.contains("args.is(0,").then_some("args.is(0)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<&str> {
        let names = BTreeSet::from(["get", "set", "select"]);
        comparisons(&names, text).into_iter().map(|(_, word)| word).collect()
    }

    #[test]
    fn every_form_of_comparison_is_found() {
        for (text, wanted) in [
            (r#"if name == "get" {"#, &["get"][..]),
            (r#"if "get" != name {"#, &["get"]),
            (r#""get" | "set" => 1,"#, &["get", "set"]),
            (r#""set" if is_long(args) => 1,"#, &["set"]),
            (r#"("select", Some) => 1,"#, &["select"]),
            ("matches!(\n    name,\n    \"other\"\n        | \"set\"\n)", &["set"]),
            (r#"matches!(name, Some(b"GET"))"#, &["GET"]),
            (r#"["get", "other"].contains(&name)"#, &["get"]),
            (r#"(group, name) == (String, "get")"#, &["get"]),
            (r#"args.is(0, "SELECT")"#, &["SELECT"]),
            (r#"name.eq_ignore_ascii_case(b"SET")"#, &["SET"]),
            (r#"name.starts_with("mc.")"#, &["mc."]),
            ("args.is(0, NAME)", &["args.is(0)"]),
            ("entry.command.name == NAME", &["command.name"]),
            ("match entry.command.name {", &["command.name"]),
        ] {
            assert_eq!(words(text), wanted, "{text}");
        }
    }

    #[test]
    fn rows_options_requests_and_tests_are_no_comparisons() {
        for text in [
            r#"Command { name: "get", arity: 2 }"#,
            r#"if args.is(at, "GET") {"#,
            r#"() if args.is(at, "GET") => 3,"#,
            r#"matches!(mode, On) && send(&[b"SET", key])"#,
            r#"// name == "get""#,
            "#[cfg(test)]\nmod tests {\n    name == \"get\"",
        ] {
            assert!(words(text).is_empty(), "{text}");
        }
    }

    #[test]
    fn an_exception_covers_only_its_words_in_its_file() {
        let table = "name\tgroup\nget\tstring\nsave\tserver\n";
        let reports = |path: &str, text: &str| {
            let wrong = check(table, &[(path.to_owned(), text.to_owned())]);
            wrong.iter().filter(|report| report.starts_with(path)).count()
        };
        assert_eq!(reports("crates/server/src/control/acl.rs", r#""save" => 1,"#), 0);
        assert_eq!(reports("crates/server/src/control/acl.rs", r#""get" => 1,"#), 1);
        assert_eq!(reports("crates/server/src/worker.rs", r#""save" => 1,"#), 1);
        assert_eq!(reports("crates/client/src/lib.rs", r#""save" => 1,"#), 0);
        assert!(check(table, &[]).iter().any(|report| report.ends_with("remove the exception")));
    }
}
