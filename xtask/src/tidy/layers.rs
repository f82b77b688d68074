//! The shape of the crate `server`: its layers import downwards only.

use super::circles;

/// Reports imports that run upwards, and modules outside the layers.
pub fn check(architecture: &str, files: &[(String, String)]) -> Vec<String> {
    upward_imports(&layers(architecture), files)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_imports_of_higher_layers_are_reported() {
        let file =
            |name: &str, text: &str| (format!("crates/server/src/{name}.rs"), text.to_owned());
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
