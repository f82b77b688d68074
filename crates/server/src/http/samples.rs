//! Hands every row of `observe` to the HTTP port, with the figures of CLUSTER INFO and the slow log.

use larder_cluster::membership::{self, Query};
use larder_http::Duty;
use larder_http::metrics::{Sample, Unit, Value};

use super::readiness;
use crate::node::Node;
use crate::observe::metric::{self, Kind, Labels};
use crate::observe::sections::SECTIONS;
use crate::observe::snapshot::Snapshot;
use crate::server::{Server, liveness};

/// All samples for a user who may run INFO. `may_run` tells which other commands the user may run.
pub fn all(server: &Server, may_run: &dyn Fn(&[&str]) -> bool) -> Vec<Sample> {
    let snapshot = Snapshot::take(server);
    let mut samples = Vec::new();
    for group in SECTIONS.iter().flat_map(|section| section.read(&snapshot)) {
        samples.extend(
            group.samples.iter().flat_map(|one| percentiles(&snapshot, one, &group.labels)),
        );
        samples.extend(group.samples.into_iter().filter_map(|one| convert(one, &group.labels)));
    }
    let is_ready = Value::Gauge(readiness::of(server, Duty::Data).is_ok().into());
    samples.push(plain("ready", "Whether /readyz reports the node as ready.", is_ready));
    let started = Value::Gauge((server.started.0 / 1000) as f64);
    samples.push(plain("start_time_seconds", "The Unix time of the server's start.", started));
    if may_run(&["SLOWLOG", "LEN"]) {
        let [slow, ..] = &server.logs;
        let length = Value::Gauge(slow.len() as f64);
        samples.push(plain("slowlog_length", "Entries in the slow log.", length));
    }
    if may_run(&["SLOWLOG", "GET"]) {
        samples.extend(last_slow_command(server));
    }
    if may_run(&["LATENCY", "LATEST"]) {
        samples.extend(latency_spikes(&server.node));
    }
    if may_run(&["CONFIG", "GET", "client-output-buffer-limit"]) {
        samples.extend(output_limits(&server.node));
    }
    if may_run(&["CLUSTER", "INFO"])
        && let Ok(membership::Value::Verbatim(text)) =
            server.cluster.query(&Query::Info, liveness::is_stuck_without_lease(server))
    {
        samples.extend(text.lines().filter_map(cluster_field));
    }
    samples
}

fn plain(name: &str, help: &str, value: Value) -> Sample {
    let (name, help) = (name.to_owned(), help.to_owned());
    Sample { name, help, unit: Unit::Plain, labels: Labels::new(), value }
}

fn gauge(name: &str, help: &str, labels: Labels, value: f64) -> Sample {
    Sample { labels, ..plain(name, help, Value::Gauge(value)) }
}

/// The percentiles that INFO shows of a command's run times.
fn percentiles(snapshot: &Snapshot<'_>, sample: &metric::Sample, labels: &Labels) -> Vec<Sample> {
    let histogram = match &sample.value {
        metric::Value::Distribution(all) if sample.metric.name == "command_latency" => all,
        _ => return Vec::new(),
    };
    let one = |share: &f64| {
        let labels = [labels.as_slice(), &[("quantile", share.to_string())]].concat();
        let usec = histogram.percentile(*share) as f64;
        gauge("latency_percentiles_usec", "Percentiles of the run times of calls.", labels, usec)
    };
    snapshot.options.latency_tracking_info_percentiles.iter().map(one).collect()
}

fn last_slow_command(server: &Server) -> [Sample; 2] {
    let [slow, ..] = &server.logs;
    let (id, usec) = slow.newest(1).first().map_or((0, 0), |last| (last.id, last.amount));
    let help = "The run time of the newest entry in the slow log.";
    [
        gauge(
            "slowlog_last_id",
            "The ID of the newest entry in the slow log.",
            Labels::new(),
            id as f64,
        ),
        gauge("last_slow_execution_duration_seconds", help, Labels::new(), usec as f64 / 1e6),
    ]
}

fn latency_spikes(node: &Node) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (name, event) in node.latency.events() {
        let Some((at_s, ms)) = event.samples.back() else { continue };
        for (metric, help, value) in [
            ("latency_spike_last", "The Unix time of an event's last spike.", *at_s as f64),
            (
                "latency_spike_duration_seconds",
                "The length of an event's last spike.",
                *ms as f64 / 1e3,
            ),
        ] {
            samples.push(gauge(metric, help, vec![("event_name", name.to_owned())], value));
        }
    }
    samples
}

fn output_limits(node: &Node) -> Vec<Sample> {
    const BYTES: &str = "config_client_output_buffer_limit_bytes";
    const SECONDS: &str = "config_client_output_buffer_limit_overcome_seconds";
    let limits = node.config().client_output_buffer_limit;
    let mut samples = Vec::new();
    for (class, of) in
        [("normal", limits.normal), ("slave", limits.replica), ("pubsub", limits.pubsub)]
    {
        for (metric, limit, value) in
            [(BYTES, "hard", of.hard), (BYTES, "soft", of.soft), (SECONDS, "soft", of.soft_seconds)]
        {
            let labels = vec![("class", class.to_owned()), ("limit", limit.to_owned())];
            samples.push(gauge(
                metric,
                "The option client-output-buffer-limit.",
                labels,
                value as f64,
            ));
        }
    }
    samples
}

fn cluster_field(line: &str) -> Option<Sample> {
    let (name, text) = line.split_once(':')?;
    let counts = name.starts_with("cluster_stats_") || name.starts_with("total_");
    let value = match text.parse() {
        Ok(count) if counts => Value::Counter(count),
        Ok(number) => Value::Gauge(number),
        Err(_) => Value::Word(text.to_owned()),
    };
    Some(plain(name, &format!("The field {name} of CLUSTER INFO."), value))
}

fn convert(sample: metric::Sample, labels: &Labels) -> Option<Sample> {
    let metric = sample.metric;
    let value = match sample.value {
        metric::Value::Word(word) => Value::Word(word.to_owned()),
        metric::Value::Text(text) => Value::Text(text),
        metric::Value::Distribution(histogram) => {
            let buckets = histogram
                .doublings()
                .map(|(limit, count)| (limit.map_or(f64::INFINITY, |limit| limit as f64), count));
            Value::Histogram { sum: histogram.approximate_sum(), buckets: buckets.collect() }
        }
        value if metric.kind == Kind::Counter => Value::Counter(value.number()?),
        value => Value::Gauge(value.number()?),
    };
    let unit = match metric.unit {
        Some(metric::Unit::Bytes) => Unit::Bytes,
        Some(metric::Unit::Seconds) => Unit::Seconds,
        Some(metric::Unit::Milliseconds) => Unit::Milliseconds,
        Some(metric::Unit::Microseconds) => Unit::Microseconds,
        _ => Unit::Plain,
    };
    Some(Sample { unit, labels: labels.clone(), ..plain(metric.name, metric.help, value) })
}
