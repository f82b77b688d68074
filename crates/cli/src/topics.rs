//! What `help` says about Redis commands, their ACL categories and the options, at the prompt and on the command line. The texts
//! come from the program's own tables, so it must never ask a server.

use larder_base::sort::CompactSort;
use larder_server::config::{Row, Support, options, reference};
use larder_server::control::table::table;

/// Explains a topic such as `config get`, `@string` or `maxmemory`, in any case; `None` if there is no such topic. A word such as
/// `save` names a command and an option, and gets both texts.
pub fn explain(topic: &str) -> Option<String> {
    let topic = match topic.to_ascii_lowercase().as_str() {
        "eviction" => "maxmemory-policy".to_owned(),
        other => other.to_owned(),
    };
    let (wanted, below) = (topic.replace(' ', "|"), format!("{topic}|"));
    let commands = table().filter(|(name, row)| {
        *name == wanted || name.starts_with(&below) || row.all_categories().contains(&&*topic)
    });
    let mut texts: Vec<String> = commands
        .map(|(name, row)| {
            let syntax = format!("{} {}", name.replace('|', " ").to_ascii_uppercase(), row.usage);
            let categories = row.all_categories().join(" ");
            format!("{}\n    {}\n    ACL categories: {categories}", syntax.trim_end(), row.summary)
        })
        .collect();
    texts.compact_sort();
    texts.extend(options::find(topic.trim_start_matches("--")).map(|(_, row, _)| option(row)));
    (!texts.is_empty()).then(|| texts.join("\n\n"))
}

/// All topics, in lower case. Some occur more than once.
pub fn names() -> Vec<String> {
    let commands = table().map(|(name, _)| name.replace('|', " "));
    let categories = table().flat_map(|(_, row)| row.all_categories());
    let options = options::all().flat_map(|(_, row)| [Some(row.name), row.alias]).flatten();
    commands.chain(categories.chain(options).map(str::to_owned)).collect()
}

fn option(row: &Row) -> String {
    let alias = row.alias.map(|alias| format!(", also called {alias}")).unwrap_or_default();
    let (about, change) = (about_option(row), reference::change(row.change));
    format!("{} (option{alias})\n    {about}\n    {change}", row.name)
}

/// An option's meaning, limits, values and default, as one paragraph.
pub fn about_option(row: &Row) -> String {
    let limits = match row.support {
        Support::Supported => String::new(),
        Support::Harmless(reason) => format!(" Has no effect: {reason}."),
        Support::Later(reason) => format!(" Only the default is accepted: {reason}."),
    };
    let default = if row.default.is_empty() { "empty" } else { row.default };
    format!("{}{limits} Takes: {}. Default: {default}.", row.about, reference::takes(row.kind))
}
