//! Circles among the modules of a crate: files that use one another, directly or by way of others. Each makes the others hard to
//! read, to test and to take out. What is left of them stands in a list that may only shrink.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::foreign::root;

/// Modules that are still part of a circle, one a line.
const ALLOWED: &str = "xtask/tidy-circles.txt";

/// Modules with those that they use.
pub(super) type Uses = BTreeMap<String, BTreeSet<String>>;

/// What is wrong: modules in a circle that are not in the list, and modules in the list that are in none.
pub fn check(files: &[(String, String)]) -> Result<Vec<String>> {
    let found = in_circles(&uses(files));
    let text = std::fs::read_to_string(root().join(ALLOWED)).unwrap_or_default();
    let allowed: BTreeSet<&str> =
        text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    let fresh = found.iter().filter(|(module, _)| !allowed.contains(module.as_str()));
    let fresh = fresh.map(|(module, circle)| {
        let others: Vec<&str> =
            circle.iter().filter(|other| *other != module).map(String::as_str).take(5).collect();
        format!("{module} is in a circle with {}: let arrows run downwards", others.join(", "))
    });
    let gone = allowed.iter().filter(|module| !found.contains_key(**module));
    let gone = gone.map(|module| format!("{module} is in no circle: take it off {ALLOWED}"));
    Ok(fresh.chain(gone).collect())
}

/// Which modules use which within each crate. A test module is no part of the structure.
pub(super) fn uses(files: &[(String, String)]) -> Uses {
    let of_crates = |path: &&str| path.starts_with("crates/") && path.contains("/src/");
    let modules: BTreeSet<String> =
        files.iter().map(|(path, _)| path.as_str()).filter(of_crates).map(module).collect();
    let mut uses = Uses::new();
    for (path, text) in files.iter().filter(|(path, _)| of_crates(&path.as_str())) {
        let own = module(path);
        if own.ends_with("tests") || own.ends_with("testing") {
            continue;
        }
        let used = used_paths(&without_test_items(text), &own);
        let known = used.iter().filter_map(|path| nearest(path, &modules));
        // A module and its parts are one thing: the parent declares them.
        let apart = |other: &String| !is_part(other, &own) && !is_part(&own, other);
        uses.entry(own.clone()).or_default().extend(known.filter(apart));
    }
    uses
}

/// The text without the items that are compiled for tests only. Product code may follow such an item.
fn without_test_items(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.trim() != "#[cfg(test)]" {
            code.extend([line, "\n"]);
            continue;
        }
        // rustfmt starts the last line of an item at the indentation of its attribute.
        let indent = |line: &str| line.len() - line.trim_start().len();
        let is_last = |next: &&str| {
            let is_comment = next.trim_start().starts_with("//");
            indent(next) == indent(line) && !is_comment && next.ends_with([';', '}', ','])
        };
        lines.find(is_last);
    }
    code
}

/// `crates/store/src/value/packed.rs` is `store::value::packed`, and `lib.rs` is the crate.
fn module(path: &str) -> String {
    let path = path.trim_start_matches("crates/").trim_end_matches(".rs").replacen("/src/", "/", 1);
    let path = path.trim_end_matches("/mod").trim_end_matches("/lib").trim_end_matches("/main");
    path.replace('/', "::")
}

fn is_part(part: &str, whole: &str) -> bool {
    part == whole || part.strip_prefix(whole).is_some_and(|rest| rest.starts_with("::"))
}

/// The paths below `crate` and `super` that a text names.
fn used_paths(code: &str, own: &str) -> BTreeSet<String> {
    let (name, parent) = (own.split("::").next().unwrap_or(own), own.rsplit_once("::"));
    let parent = parent.map_or(own, |(parent, _)| parent);
    let mut paths = BTreeSet::new();
    let lines: Vec<&str> =
        code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    // By statements, because rustfmt spreads a long import over several lines.
    for line in lines.join(" ").split(';') {
        for (word, base) in [("crate::", name), ("super::", parent)] {
            for (at, _) in line.match_indices(word) {
                let rest = line.get(at + word.len()..).unwrap_or("");
                if let Some(group) = rest.strip_prefix('{') {
                    let parts = group.split(['{', '}', ',']).map(str::trim);
                    paths.extend(parts.map(|part| format!("{base}::{}", path_at(part))));
                } else {
                    paths.insert(format!("{base}::{}", path_at(rest)));
                }
            }
        }
    }
    paths
}

/// The path that a text begins with.
fn path_at(text: &str) -> &str {
    let end = text.find(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    text.get(..end.unwrap_or(text.len())).unwrap_or("").trim_end_matches(':')
}

/// The module that holds what a path names.
fn nearest(path: &str, modules: &BTreeSet<String>) -> Option<String> {
    let mut path = path;
    while path.contains("::") {
        if modules.contains(path) {
            return Some(path.to_owned());
        }
        path = path.rsplit_once("::")?.0;
    }
    None
}

/// The modules that can be reached from themselves, with all of their circle.
fn in_circles(uses: &Uses) -> BTreeMap<String, BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<String>> =
        uses.keys().map(|module| (module, reach(module, uses))).collect();
    let both_ways = |one: &String, other: &String| {
        let comes =
            |from: &String, to: &String| reached.get(from).is_some_and(|all| all.contains(to));
        comes(one, other) && comes(other, one)
    };
    let circles = uses.keys().map(|module| {
        let circle = uses.keys().filter(|other| both_ways(module, other)).cloned();
        (module.clone(), circle.collect::<BTreeSet<_>>())
    });
    circles.filter(|(module, circle)| circle.contains(module)).collect()
}

fn reach(from: &str, uses: &Uses) -> BTreeSet<String> {
    let (mut all, mut next) = (BTreeSet::new(), vec![from.to_owned()]);
    while let Some(module) = next.pop() {
        for used in uses.get(&module).into_iter().flatten() {
            if all.insert(used.clone()) {
                next.push(used.clone());
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circle_is_found_by_way_of_others() {
        let file = |name: &str, text: &str| (format!("crates/x/src/{name}.rs"), text.to_owned());
        let files = [
            file("lib", "pub mod a;"),
            file("a", "use crate::b::B;\nuse crate::d;"),
            file("b", "use super::{c::C, d};"),
            file("c/mod", "// crate::d\nfn f() { crate::a::f() }"),
            file("c/part", "use super::C;"),
            file("d", "#[cfg(test)]\nuse crate::a;"),
        ];
        let found = in_circles(&uses(&files));
        assert_eq!(found.keys().collect::<Vec<_>>(), ["x::a", "x::b", "x::c"]);
    }

    #[test]
    fn an_import_may_span_lines() {
        let used = used_paths("use super::{\n    a,\n    b::B,\n};\nfn f() { c() }", "x::own");
        assert!(
            used.contains("x::a") && used.contains("x::b::B") && !used.contains("x::c"),
            "{used:?}"
        );
    }

    #[test]
    fn code_after_a_test_item_is_read() {
        let text = "#[cfg(test)]\nmod tests;\nuse crate::a;\nimpl X {\n    #[cfg(test)]\n    fn f() {\n        \
                    crate::b::f();\n    }\n    fn g() { crate::c::g() }\n}\n#[cfg(test)]\nmod more {\n    use crate::d;\n}\n";
        let used = used_paths(&without_test_items(text), "x::own");
        assert_eq!(used.iter().collect::<Vec<_>>(), ["x::a", "x::c::g"]);
    }
}
