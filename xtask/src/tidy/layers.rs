//! The shape of the crate `server`: its layers import downwards only, and none of its structs collects everything.

use super::circles;

const SERVER: &str = "crates/server/src/";
const FIELDS_MAX: usize = 25;

/// Reports imports that run upwards, modules outside the layers, and structs with too many fields.
pub fn check(architecture: &str, files: &[(String, String)]) -> Vec<String> {
    let mut wrong = upward_imports(&layers(architecture), files);
    for (path, text) in files.iter().filter(|(path, _)| path.starts_with(SERVER)) {
        let large = structs(text).into_iter().filter(|(_, fields)| *fields > FIELDS_MAX);
        wrong.extend(large.map(|(name, fields)| {
            format!(
                "{path}: {name} has {fields} fields, more than {FIELDS_MAX}: group them by meaning"
            )
        }));
    }
    wrong
}

/// The first column of the table "Map of `server`", the highest layer first.
fn layers(architecture: &str) -> Vec<&str> {
    let section = architecture.lines().skip_while(|line| *line != "## Map of `server`").skip(1);
    let rows = section.take_while(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect()
}

fn upward_imports(layers: &[&str], files: &[(String, String)]) -> Vec<String> {
    let depth =
        |module: &str| layers.iter().position(|layer| module.split("::").nth(1) == Some(layer));
    let mut wrong = Vec::new();
    for (module, used) in
        circles::uses(files).iter().filter(|(module, _)| module.starts_with("server::"))
    {
        let Some(own) = depth(module) else {
            wrong.push(format!("{module} is in none of the layers that ARCHITECTURE.md lists"));
            continue;
        };
        let above = used.iter().filter(|other| depth(other).is_some_and(|depth| depth < own));
        wrong.extend(
            above.map(|other| format!("{module} imports {other}, which is in a higher layer")),
        );
    }
    wrong
}

/// The structs with named fields, each with the number of its fields. It relies on rustfmt's layout.
fn structs(text: &str) -> Vec<(&str, usize)> {
    let mut found = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let head = without_visibility(line.trim_start())
            .strip_prefix("struct ")
            .filter(|_| line.ends_with('{'));
        let Some(name) = head.and_then(|head| head.split([' ', '<']).next()) else { continue };
        let indent = " ".repeat(line.len() - line.trim_start().len());
        let body = lines.by_ref().take_while(|line| line.strip_prefix(&indent) != Some("}"));
        let is_field = |line: &&str| {
            let own = line.strip_prefix(&indent).and_then(|line| line.strip_prefix("    "));
            let name = own.and_then(|line| without_visibility(line).split_once(':'));
            name.is_some_and(|(name, _)| {
                name.chars().all(|letter| letter.is_alphanumeric() || letter == '_')
            })
        };
        found.push((name, body.filter(is_field).count()));
    }
    found
}

fn without_visibility(line: &str) -> &str {
    ["pub ", "pub(crate) ", "pub(super) "]
        .iter()
        .find_map(|word| line.strip_prefix(word))
        .unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_without_comments_and_continued_types() {
        let text = "pub struct A<'a> {\n    /// Note: one.\n    pub(crate) a: u8,\n    b: Vec<\n        std::X,\n    >,\n}\nstruct B(u8);\n";
        assert_eq!(structs(text), [("A", 2)]);
    }

    #[test]
    fn only_imports_of_higher_layers_are_reported() {
        let file = |name: &str, text: &str| (format!("{SERVER}{name}.rs"), text.to_owned());
        let files = [
            file("high", "use crate::low;"),
            file("low", ""),
            file("low/part", "use crate::high::H;"),
            file("loose", ""),
        ];
        let architecture =
            "## Map of `server`\n| `high` | a |\n| `low` | b |\n## Threads\n| `loose` | c |";
        let wanted = [
            "server::loose is in none of the layers that ARCHITECTURE.md lists",
            "server::low::part imports server::high, which is in a higher layer",
        ];
        assert_eq!(check(architecture, &files), wanted);
    }
}
