//! The generated files of the Helm chart. A chart cannot read outside its folder, and Flux drops symbolic links.

use std::fs;

use larder_server::config::options::{self, Kind, Row};
use larder_server::server::held_settings::options::shared_row;
use serde_json::json;

const SIZE: &str = "[0-9]+[kmg]?b?";
const SIZES: &str = "512mb or 1gb";

fn assert_current(name: &str, source: &str, text: &str) {
    let path = format!("{}/../../packaging/helm/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = format!("# Made from {source} by `cargo test --test program chart::`.\n{text}");
    if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
        fs::write(path, text).unwrap();
        panic!("packaging/helm/{name} was out of date and was rewritten");
    }
}

/// A pattern and an example. The pattern may admit more than the server does, but must not refuse a value that is in use.
fn form(kind: Kind) -> Option<(String, &'static str)> {
    let list = |item: &str| format!(" *({item}( +|$))*");
    Some(match kind {
        Kind::MemoryOrPercent => (format!("{SIZE}|[0-9]{{1,2}}%|100%"), SIZES),
        Kind::MemoryOrShare => (format!("{SIZE}|[1-9][0-9]?%|100%"), SIZES),
        Kind::Octal(..) => ("0*[0-7]{1,3}".into(), "700"),
        Kind::Rate => ("0*[.]0*[1-9][0-9]*|[0-9.]+e-[0-9]+".into(), "0.01"),
        Kind::Name(_) => ("[^/]*".into(), "'name', without a folder"),
        Kind::Save => (list("[1-9][0-9]* [0-9]+"), "'3600 1 300 100'"),
        Kind::UserLimits => {
            (list("[^ =]+( +max-(connections|rate)=[0-9]+)+"), "'shop max-rate=5000'")
        }
        Kind::KeyGroups => {
            let keep = "keep(=[1-9][0-9]?%)?";
            let keys =
                r#"(prefix=[*]?([^ *"'%]|%[0-9a-f]{2})+|db=0*(25[0-5]|2[0-4][0-9]|1?[0-9]{1,2}))"#;
            (
                list(&format!(
                    "[-_.a-z0-9]+(( +{keep})*( +{keys}( +{keep})*)+|( +{keys})+ +evict)"
                )),
                "'jobs prefix=bull: db=0 keep', without quotes or a * within a prefix, and not with both keep and evict",
            )
        }
        Kind::OutputLimits => (
            list(&format!("(normal|replica|slave|pubsub) {SIZE} {SIZE} [0-9]+")),
            "'pubsub 32mb 8mb 60'",
        ),
        Kind::OomScores => ("(-?(1?[0-9]{1,3}|2000)( |$)){3}".into(), "'0 200 800'"),
        Kind::KeyspaceEvents => ("(?-i)[Ag$lshzxeKEtmdn]*".into(), "KEA or Ex"),
        Kind::Percentiles => (list("([0-9]{0,2}([.][0-9]*)?|100([.]0*)?)"), "'50 99 99.9'"),
        Kind::StorageProvider => ("none|flash .+".into(), "'flash /tier'"),
        _ => return None,
    })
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
        Kind::Memory(min, max) => {
            json!({ "pattern": SIZE, "example": SIZES, "range": [min.to_string(), max.to_string()] })
        }
        Kind::Words(words) => json!({ "pattern": format!("(({})( |$))+", words.join("|")) }),
        kind => form(kind).map_or(
            json!({}),
            |(pattern, example)| json!({ "pattern": pattern, "example": example }),
        ),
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

#[test]
fn its_login_for_on_call_staff_has_the_rules_of_a_profile() {
    let users = include_str!("../../../../packaging/recommended/system-users.acl");
    let template = include_str!("../../../../packaging/helm/templates/_files.tpl");
    let part = |name: &str| {
        let (_, rest) = template.split_once(&format!("${name} := \"")).unwrap();
        rest.split_once('"').unwrap().0
    };
    let line = format!("user oncall ONCALL_PASSWORD on {} {}", part("lists"), part("cluster"));
    assert!(users.lines().any(|it| it == line), "{line}");
}
