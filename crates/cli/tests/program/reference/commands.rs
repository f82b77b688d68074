//! The page of commands, from the rows that also feed COMMAND DOCS.

use std::collections::BTreeMap;

use larder_server::control::table::table;

use super::{escaped, head, keep_current};

const INTRODUCTION: &str = "\
This page lists every command by group. `larder help GETEX` prints one of them, and `larder help @string` prints those of an
ACL category. [Differences from Redis](../apps/differences.md) says what Larder lacks or does differently.

In the syntax, words in upper case are typed as shown. Square brackets enclose optional parts, `|` separates alternatives, and
`...` repeats a part. An [ACL rule](../operate/users-and-options.md) such as `+@read` allows all commands of that category.

| Group | Name in `COMMAND DOCS` |
|---|---|
";

/// Each group's name in COMMAND DOCS with its heading, in the order of the page.
const GROUPS: [(&str, &str); 19] = [
    ("generic", "Keys of any type"),
    ("string", "Strings"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("stream", "Streams"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLogs"),
    ("geo", "Geo sets"),
    ("json", "JSON documents"),
    ("bf", "Bloom filters"),
    ("search", "Search indexes"),
    ("pubsub", "Publish and subscribe"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts and functions"),
    ("connection", "Connections"),
    ("server", "Server administration"),
    ("cluster", "Cluster administration"),
];

#[test]
fn the_page_of_commands_is_current() {
    let mut groups: BTreeMap<&str, BTreeMap<(bool, String), String>> = BTreeMap::new();
    for (name, row) in table() {
        let name = name.replace('|', " ").to_ascii_uppercase();
        let is_container = row.usage.is_empty() && !row.subcommands.is_empty() && row.arity < -1;
        let syntax = format!("{name} {}", if is_container { "subcommand" } else { row.usage });
        let (syntax, summary) = (syntax.trim_end(), escaped(row.summary));
        let categories = row.all_categories().join(" ");
        // A heading gives each command an anchor, and its own result in the site's search.
        let entry =
            format!("\n### {name}\n\n`{syntax}`\n\n{summary} ACL categories: `{categories}`.\n");
        let is_internal = name.contains("._");
        groups.entry(row.group.name()).or_default().insert((is_internal, name), entry);
    }
    let mut page = head("Commands", "the command table", INTRODUCTION);
    for (group, title) in GROUPS {
        page +=
            &format!("| [{title}](#{}) | `{group}` |\n", title.to_lowercase().replace(' ', "-"));
    }
    for (group, title) in GROUPS {
        page += &format!("\n## {title}\n");
        page.extend(groups.remove(group).unwrap().into_values());
    }
    assert!(groups.is_empty(), "these groups need a heading: {:?}", groups.keys());
    keep_current("commands.md", &page);
}
