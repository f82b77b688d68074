//! Generates the pages of docs/reference that derive from the program. Each test rewrites its page if that is out of date, and
//! then fails, so that the difference gets committed.

mod command_line;
mod commands;
mod findings;
mod metrics;

use std::fs;
use std::path::Path;

use larder_server::config::reference;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[track_caller]
fn keep_current(name: &str, page: &str) {
    let path = Path::new(ROOT).join("docs/reference").join(name);
    if fs::read_to_string(&path).ok().as_deref() != Some(page) {
        fs::write(path, page).unwrap();
        panic!("docs/reference/{name} was out of date, and has been rewritten; commit it");
    }
}

/// The beginning of a page. `source` tells a contributor what to edit.
fn head(title: &str, source: &str, introduction: &str) -> String {
    let note = format!("<!-- Made from {source} by a test; change that, not this page. -->");
    format!("# {title}\n\n{note}\n\n{introduction}")
}

/// Plain text as Markdown that also fits into a table's cell. Parts in backticks stay code.
fn escaped(text: &str) -> String {
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => part.replace('\\', "\\\\").replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(part).collect::<Vec<_>>().join("`").replace('|', "\\|")
}

#[test]
fn the_page_of_options_is_current() {
    keep_current("options.md", &reference::page());
}
