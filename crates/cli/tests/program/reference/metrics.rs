//! The page of metrics. Most come from the rows that feed INFO and /metrics. The HTTP port adds others that have no row, so those
//! come from scrapes of real servers.

use std::collections::BTreeMap;
use std::net::TcpListener;

use larder_http::metrics::{self as exported, Sample, Value, name_of};
use larder_server::observe::metric::{Description, Kind, Unit};
use larder_server::observe::sections::SECTIONS;
use larder_testing::free_port;

use super::{escaped, head, keep_current};
use crate::harness::web::Web;

const INTRODUCTION: &str = "\
`INFO` and the path `/metrics` of `http-port` report these values. [Monitoring](../operate/monitoring.md) shows how to collect them.
A metric is absent while it does not apply, such as those of the storage tier on a node without one.

- The first name in a row is the field in `INFO`. Some values exist once for each database, command, replica, user or other item.
  Those have labels in Prometheus, and `INFO` prints them under shorter names, in a line for each item.
- The second name is that in Prometheus, and follows redis_exporter.
- The unit in parentheses is that of `INFO`. In Prometheus, a name with `_seconds` always has seconds.
- A *string* with two names is 1 in Prometheus for `ok` or `up`, and otherwise 0. Other strings with a few fixed values appear as
  the label `value` of `redis_NAME_info`, or as labels of `redis_instance_info`. Free text, such as a path, is only in `INFO`.
";

const FURTHER: &str = "
## Only in Prometheus

A scraper gets the metrics of the cluster, the slow log and latency spikes only if its user may run the commands that show them.
Each further number of `CLUSTER INFO` is exported like those below.

| Name | Meaning |
|---|---|
";

/// The name that /metrics gives to a row. For a string, that is the name which it gets if it is exported.
fn exported_name(row: &Description) -> Option<String> {
    let unit = match row.unit {
        Some(Unit::Bytes) => exported::Unit::Bytes,
        Some(Unit::Seconds) => exported::Unit::Seconds,
        Some(Unit::Milliseconds) => exported::Unit::Milliseconds,
        Some(Unit::Microseconds) => exported::Unit::Microseconds,
        _ => exported::Unit::Plain,
    };
    let value = match row.kind {
        Kind::Counter => Value::Counter(0.0),
        Kind::Gauge => Value::Gauge(0.0),
        Kind::Text => Value::Word(String::new()),
        Kind::Histogram => Value::Histogram { sum: 0.0, buckets: Vec::new() },
    };
    let (name, help, labels) = (row.name.to_owned(), String::new(), Vec::new());
    name_of(&Sample { name, help, unit, labels, value }).map(|(name, _)| name)
}

fn line(row: &Description) -> String {
    let kind = match row.kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Text => "string",
        Kind::Histogram => "histogram",
    };
    let unit = match row.unit {
        Some(Unit::Bytes) => ", bytes",
        Some(Unit::Seconds) => ", s",
        Some(Unit::Milliseconds) => ", ms",
        Some(Unit::Microseconds) => ", µs",
        Some(Unit::Percentage) => ", %",
        Some(Unit::Flag) => ", 0 or 1",
        Some(Unit::KibPerSecond) => ", KiB/s",
        Some(Unit::Number | Unit::Days | Unit::Ratio | Unit::PerSecond) | None => "",
    };
    let name = exported_name(row).filter(|name| row.kind != Kind::Text || !name.ends_with("_info"));
    // The names share a cell, because two columns of them would push the meaning off the page.
    let name = name.map(|name| format!("<br>`{name}`")).unwrap_or_default();
    format!("| `{}`{name} | {} ({kind}{unit}) |\n", row.name, escaped(row.help))
}

/// The type and the help of each metric of a cluster node that has had a latency spike, and of a replica.
fn scraped() -> BTreeMap<String, (String, String)> {
    let bus = free_port().to_string();
    let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let node = Web::start(&[&cluster[..], &["--enable-debug-command", "yes"]].concat());
    node.server.ask("CONFIG SET latency-monitor-threshold 1");
    node.server.ask("DEBUG SLEEP 0.01");
    let silent_primary = TcpListener::bind("127.0.0.1:0").unwrap();
    let replica = Web::start(&[]);
    let port = silent_primary.local_addr().unwrap().port();
    replica.server.ask(format!("REPLICAOF 127.0.0.1 {port}"));
    let mut metrics = BTreeMap::new();
    for (status, text) in [node.get("/metrics"), replica.get("/metrics")] {
        assert_eq!(status, 200, "{text}");
        let comments = |start: &'static str| {
            text.lines().filter_map(move |line| line.strip_prefix(start)?.split_once(' '))
        };
        for ((name, kind), (_, help)) in comments("# TYPE ").zip(comments("# HELP ")) {
            metrics.insert(name.to_owned(), (kind.to_owned(), help.to_owned()));
        }
    }
    metrics
}

#[test]
fn the_page_of_metrics_is_current() {
    let (mut page, mut further) = (head("Metrics", "the metrics' rows", INTRODUCTION), scraped());
    for section in SECTIONS {
        page += &format!("\n## {}\n\n", section.name);
        page += "| Names | Meaning |\n|---|---|\n";
        for row in section.descriptions() {
            page += &line(row);
            if let Some(name) = exported_name(row) {
                further.remove(&name);
            }
        }
    }
    page += FURTHER;
    for (name, (kind, help)) in further {
        page += &format!("| `{name}` | {} ({kind}) |\n", escaped(&help));
    }
    keep_current("metrics.md", &page);
}
