//! The server's metrics in Prometheus's text format. Names and labels are those of redis_exporter where it has the metric.

mod names;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use larder_admin::Info;
use larder_cluster::layout::Layout;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

pub use self::names::of as name_of;
pub use self::sample::{Labels, Sample, Unit, Value};

pub(crate) const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Fields of INFO that are labels of `redis_instance_info`.
const INSTANCE: &[&str] = &[
    "availability_zone",
    "larder_version",
    "maxmemory_policy",
    "os",
    "process_id",
    "redis_build_id",
    "redis_mode",
    "redis_version",
    "role",
    "run_id",
    "tcp_port",
];

/// Metrics of a replica that are labelled with the address of its primary.
const OF_PRIMARY_LINK: &[&str] = &[
    "master_link_status",
    "master_last_io_seconds_ago",
    "master_sync_in_progress",
    "slave_repl_offset",
];

/// Encodes the samples of one scrape.
pub(crate) fn encode(samples: Vec<Sample>) -> Result<String, fmt::Error> {
    let mut families = Families::default();
    for sample in &samples {
        families.add(sample, &samples);
    }
    families.add_summaries(&samples);
    let mut registry = Registry::default();
    registry.register_collector(Box::new(families));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}

/// Encodes counters and gauges without labels, under their own names.
pub(crate) fn encode_plain(samples: &[Sample]) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    for Sample { name, help, value, .. } in samples {
        let help = help.trim_end_matches('.');
        match *value {
            Value::Counter(count) => registry.register(name, help, ConstCounter::new(count)),
            Value::Gauge(level) => registry.register(name, help, ConstGauge::new(level)),
            Value::Word(_) | Value::Text(_) | Value::Histogram { .. } => return Err(fmt::Error),
        }
    }
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}

/// The figure behind the finding `mostly_kept`. It is 0 without `maxmemory`.
pub(crate) fn unevictable_ratio(info: &Info) -> Sample {
    Sample {
        name: "unevictable_ratio".to_owned(),
        help: "The share of the room for data that is taken by keys which cannot be evicted."
            .to_owned(),
        unit: Unit::Plain,
        labels: Labels::new(),
        value: Value::Gauge(info.kept().share.unwrap_or(0.0)),
    }
}

/// The figure behind the finding `small_replica`. A node knows only its own, so the label lets an alert compare those of a shard.
pub(crate) fn data_room(info: &Info) -> Option<Sample> {
    Some(Sample {
        name: "data_room_bytes".to_owned(),
        help: "The lower of maxmemory and the machine's memory, plus the storage tier. The nodes of a shard have the same replid."
            .to_owned(),
        unit: Unit::Plain,
        labels: vec![("replid", info.text("master_replid").to_owned())],
        value: Value::Gauge(info.memory().room()? as f64),
    })
}

/// The verdict and the findings of `larder cluster status`, as far as this node can tell them.
pub(crate) fn of_layout(layout: &Layout) -> Vec<Sample> {
    let gauge = |name: &str, help: &str, labels, value| Sample {
        name: name.to_owned(),
        help: help.to_owned(),
        unit: Unit::Plain,
        labels,
        value: Value::Gauge(value),
    };
    let mut counts: BTreeMap<_, f64> = BTreeMap::new();
    for finding in layout.findings() {
        *counts.entry((finding.kind, finding.verdict.name())).or_default() += 1.0;
    }
    let findings = counts.into_iter().map(|((kind, verdict), count)| {
        let labels = vec![("kind", kind.to_owned()), ("verdict", verdict.to_owned())];
        gauge("cluster_findings", "Findings about the cluster, by kind.", labels, count)
    });
    let help = "0 if the cluster is healthy, 1 if it is at risk, 2 if it is down.";
    let verdict =
        gauge("cluster_verdict", help, Labels::new(), layout.verdict().exit_code().into());
    findings.chain([verdict]).collect()
}

/// Series by the name of their metric. The format wants those of one name together.
#[derive(Debug, Default)]
struct Families(BTreeMap<String, Family>);

#[derive(Debug)]
struct Family {
    help: String,
    series: Vec<(Labels, Point)>,
}

#[derive(Debug)]
enum Point {
    Counter(f64),
    Gauge(f64),
    /// A counter whose established name lacks the suffix `_total`.
    Untyped(f64),
    Histogram {
        sum: f64,
        buckets: Vec<(f64, u64)>,
    },
}

impl Families {
    fn push(&mut self, name: String, help: &str, labels: Labels, point: Point) {
        let family = || Family { help: help.to_owned(), series: Vec::new() };
        self.0.entry(name).or_insert_with(family).series.push((labels, point));
    }

    fn add(&mut self, sample: &Sample, all: &[Sample]) {
        let Some((name, factor)) = names::of(sample) else { return };
        // Without a certificate, INFO reports 0 seconds, which would look like an expired one.
        if sample.name == "tls_cert_expires_in"
            && text(all, "tls_cert_serial", &sample.labels) == "none"
        {
            return;
        }
        let mut labels = labels_of(sample, all);
        let point = match &sample.value {
            Value::Counter(count) if name.ends_with("_total") => Point::Counter(count * factor),
            Value::Counter(count) => Point::Untyped(count * factor),
            Value::Gauge(number) if name.ends_with("_total") => Point::Untyped(number * factor),
            Value::Gauge(number) => Point::Gauge(number * factor),
            Value::Word(word) if names::is_status(&sample.name) => {
                Point::Gauge(matches!(word.as_str(), "ok" | "up").into())
            }
            Value::Word(word) if !INSTANCE.contains(&sample.name.as_str()) => {
                labels.push(("value", word.clone()));
                Point::Gauge(1.0)
            }
            Value::Word(_) | Value::Text(_) => return,
            Value::Histogram { sum, buckets } => {
                // The time of a command's calls is known exactly.
                let exact = find(all, "command_time", &sample.labels)
                    .filter(|_| sample.name == "command_latency")
                    .and_then(Value::number);
                let buckets = buckets.iter().map(|(bound, count)| (bound * factor, *count));
                Point::Histogram { sum: exact.unwrap_or(*sum) * factor, buckets: buckets.collect() }
            }
        };
        self.push(name, &sample.help, labels, point);
    }

    /// Adds the metrics that redis_exporter derives from others.
    fn add_summaries(&mut self, all: &[Sample]) {
        let mut gauge = |name: &str, help, labels, value| {
            self.push(name.to_owned(), help, labels, Point::Gauge(value));
        };
        gauge("redis_up", "Always 1: the server answered.", Labels::new(), 1.0);
        let instance = INSTANCE.iter().map(|name| (*name, text(all, name, &[]))).collect();
        gauge("redis_instance_info", "The version, mode and role of the server.", instance, 1.0);
        if find(all, "master_host", &[]).is_some() {
            let fields = [
                ("master_host", "master_host"),
                ("master_port", "master_port"),
                ("read_only", "slave_read_only"),
            ];
            let labels = fields.map(|(label, field)| (label, text(all, field, &[]))).to_vec();
            gauge("redis_slave_info", "The primary of this replica.", labels, 1.0);
        }
        let number = |name| find(all, name, &[]).and_then(Value::number);
        for (name, help, field) in [
            ("redis_config_maxclients", "The option maxclients.", "maxclients"),
            ("redis_config_maxmemory", "The option maxmemory.", "maxmemory"),
        ] {
            if let Some(value) = number(field) {
                gauge(name, help, Labels::new(), value);
            }
        }
        // Dashboards show 0 for an empty server only if the series exists.
        if find(all, "db_keys", &[("db", "0".to_owned())]).is_none() {
            let first = || vec![("db", "db0".to_owned())];
            gauge("redis_db_keys", "Keys.", first(), 0.0);
            gauge("redis_db_keys_expiring", "Keys with a TTL.", first(), 0.0);
        }
    }
}

fn labels_of(sample: &Sample, all: &[Sample]) -> Labels {
    let own = |name| text(all, name, &sample.labels);
    match sample.name.as_str() {
        "replica_offset" | "replica_lag" => vec![
            ("slave_ip", own("replica_ip")),
            ("slave_port", own("replica_port")),
            ("slave_state", own("replica_state")),
        ],
        name if OF_PRIMARY_LINK.contains(&name) => {
            vec![("master_host", own("master_host")), ("master_port", own("master_port"))]
        }
        _ => {
            let rename = |(name, value): &(&'static str, String)| match *name {
                "command" => ("cmd", value.clone()),
                "error" => ("err", value.clone()),
                "db" => ("db", format!("db{value}")),
                name => (name, value.clone()),
            };
            sample.labels.iter().map(rename).collect()
        }
    }
}

fn find<'s>(all: &'s [Sample], name: &str, labels: &[(&str, String)]) -> Option<&'s Value> {
    let sample = all.iter().find(|sample| sample.name == name && sample.labels == labels)?;
    Some(&sample.value)
}

/// A sample as the value of a label; empty if there is none.
fn text(all: &[Sample], name: &str, labels: &[(&str, String)]) -> String {
    match find(all, name, labels) {
        Some(Value::Word(text) | Value::Text(text)) => text.clone(),
        other => other.and_then(Value::number).map(|number| number.to_string()).unwrap_or_default(),
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, Family { help, series }) in &self.0 {
            let (name, kind) = match series.first() {
                // The encoder appends the suffix again.
                Some((_, Point::Counter(_))) => {
                    (name.strip_suffix("_total").unwrap_or(name), MetricType::Counter)
                }
                Some((_, Point::Gauge(_))) => (name.as_str(), MetricType::Gauge),
                Some((_, Point::Histogram { .. })) => (name.as_str(), MetricType::Histogram),
                Some((_, Point::Untyped(_))) | None => (name.as_str(), MetricType::Unknown),
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (at, (labels, point)) in series.iter().enumerate() {
                // Two replicas behind one address can have equal labels. Prometheus refuses repeated series.
                if series.iter().take(at).any(|(earlier, _)| earlier == labels) {
                    continue;
                }
                let mut one = family.encode_family(labels)?;
                match point {
                    Point::Counter(count) => {
                        one.encode_counter::<NoLabelSet, _, f64>(count, None)?
                    }
                    Point::Gauge(number) | Point::Untyped(number) => one.encode_gauge(number)?,
                    Point::Histogram { sum, buckets } => {
                        let count = buckets.iter().map(|(_, count)| count).sum();
                        one.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}
