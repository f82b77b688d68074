//! Samples go in, and the lines that Prometheus reads come out.

use super::Unit::{Bytes, Microseconds, Milliseconds, Plain, Seconds};
use super::Value::{Counter, Gauge, Histogram, Text, Word};
use super::{Sample, Unit, Value, encode};

fn sample(name: &str, unit: Unit, labels: &[(&'static str, &str)], value: Value) -> Sample {
    let labels = labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    Sample { name: name.to_owned(), help: "Help.".to_owned(), unit, labels, value }
}

fn assert_lines(samples: Vec<Sample>, lines: &[&str]) {
    let text = encode(samples).unwrap();
    for line in lines {
        assert_eq!(text.lines().filter(|found| found == line).count(), 1, "{line} in\n{text}");
    }
}

#[test]
fn established_names_and_labels_are_kept() {
    let get = [("command", "get")];
    let buckets = vec![(1.0, 2), (2.0, 1), (f64::INFINITY, 0)];
    let samples = vec![
        sample("used_memory", Bytes, &[], Gauge(5.0)),
        sample("used_cpu_sys", Seconds, &[], Counter(0.5)),
        sample("total_commands_processed", Plain, &[], Counter(3.0)),
        sample("total_net_input_bytes", Bytes, &[], Counter(7.0)),
        sample("sync_full", Plain, &[], Counter(1.0)),
        sample("command_time", Microseconds, &get, Counter(4e6)),
        sample("command_latency", Microseconds, &get, Histogram { sum: 9.0, buckets }),
        sample("db_avg_ttl", Milliseconds, &[("db", "3")], Gauge(2000.0)),
        sample("master_host", Plain, &[], Text("a".to_owned())),
        sample("master_port", Plain, &[], Gauge(7000.0)),
        sample("master_link_status", Plain, &[], Word("down".to_owned())),
    ];
    let lines = [
        "redis_up 1.0",
        "redis_memory_used_bytes 5.0",
        "redis_cpu_sys_seconds_total 0.5",
        "# TYPE redis_commands_processed_total counter",
        "redis_net_input_bytes_total 7.0",
        "# TYPE redis_replica_resyncs_full untyped",
        "redis_commands_duration_seconds_total{cmd=\"get\"} 4.0",
        "redis_commands_latencies_usec_sum{cmd=\"get\"} 4000000.0",
        "redis_commands_latencies_usec_count{cmd=\"get\"} 3",
        "redis_db_avg_ttl_seconds{db=\"db3\"} 2.0",
        "redis_db_keys{db=\"db0\"} 0.0",
        "redis_master_link_up{master_host=\"a\",master_port=\"7000\"} 0.0",
    ];
    assert_lines(samples, &lines);
}

#[test]
fn a_new_metric_gets_a_conventional_name() {
    let samples = vec![
        sample("link_lag_ms", Milliseconds, &[("region", "eu")], Gauge(1500.0)),
        sample("total_waits_usec", Microseconds, &[], Counter(2e6)),
        sample("member_count", Plain, &[], Gauge(3.0)),
        sample("link_state", Plain, &[], Word("syncing".to_owned())),
    ];
    let lines = [
        "redis_link_lag_seconds{region=\"eu\"} 1.5",
        "redis_waits_seconds_total 2.0",
        "redis_member_count_now 3.0",
        "redis_link_state_info{value=\"syncing\"} 1.0",
    ];
    assert_lines(samples, &lines);
}

#[test]
fn labels_from_clients_are_escaped_and_never_repeated() {
    let error = || sample("error_replies", Plain, &[("error", "a\"\\\nb")], Counter(1.0));
    assert_lines(vec![error(), error()], &[r#"redis_errors_total{err="a\"\\\nb"} 1.0"#]);
}

#[test]
fn defragmentation_has_the_names_of_redis_exporter() {
    let samples = vec![
        sample("active_defrag_running", Plain, &[], Gauge(5.0)),
        sample("active_defrag_hits", Plain, &[], Counter(1.0)),
        sample("active_defrag_key_misses", Plain, &[], Counter(2.0)),
    ];
    let lines =
        ["redis_active_defrag_running 5.0", "redis_defrag_hits 1.0", "redis_defrag_key_misses 2.0"];
    assert_lines(samples, &lines);
}
