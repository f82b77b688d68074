//! The generated files of the Helm chart. A chart cannot read outside its folder, and Flux drops symbolic links.

use std::fs;

use larder_server::config::options::{self, Kind, Row};
use larder_server::server::held_settings::options::shared_row;
use serde_json::json;

fn assert_current(name: &str, source: &str, text: &str) {
    let path = format!("{}/../../packaging/helm/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = format!("# Made from {source} by `cargo test --test program chart::`.\n{text}");
    if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
        fs::write(path, text).unwrap();
        panic!("packaging/helm/{name} was out of date and was rewritten");
    }
}

fn rule(row: &Row) -> serde_json::Value {
    let one_of = |words: &[&'static str]| {
        let synonyms = row.synonyms.iter().map(|(word, _)| *word);
        json!({ "pattern": words.iter().copied().chain(synonyms).collect::<Vec<_>>().join("|") })
    };
    let mut rule = match row.kind {
        Kind::Bool => one_of(&["yes", "no"]),
        Kind::Choice(words) => one_of(words),
        Kind::Integer(min, max) => {
            json!({ "pattern": "-?[0-9]+", "range": [min.to_string(), max.to_string()] })
        }
        Kind::Memory(..) => json!({ "pattern": "[0-9]+[kmg]?b?" }),
        Kind::MemoryOrPercent | Kind::MemoryOrShare => {
            json!({ "pattern": "[0-9]+[kmg]?b?|[0-9]{1,2}%|100%" })
        }
        _ => json!({}),
    };
    if shared_row(row.name.as_bytes()).is_err() || row.kind == Kind::Secret {
        rule["fileOnly"] = true.into();
    }
    rule
}

#[test]
fn it_knows_the_options() {
    let lines = options::all().flat_map(|(_, row)| {
        row.alias.into_iter().chain([row.name]).map(move |name| format!("{name}: {}\n", rule(row)))
    });
    assert_current("options.yaml", "the option table", &lines.collect::<String>());
}

#[test]
fn it_has_the_alerts() {
    let alerts = include_str!("../../../../packaging/monitoring/alerts.yml");
    assert_current("alerts.yml", "packaging/monitoring/alerts.yml", alerts);
}
