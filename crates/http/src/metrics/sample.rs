//! A metric as the server reports it: under the server's own name, and in the server's own unit.

/// Names and values of labels.
pub type Labels = Vec<(&'static str, String)>;

/// The value of one metric with one set of labels.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The name in INFO or CLUSTER INFO.
    pub name: String,
    /// A sentence that explains the metric.
    pub help: String,
    /// What it measures.
    pub unit: Unit,
    /// Its labels.
    pub labels: Labels,
    /// Its value.
    pub value: Value,
}

/// The units that matter for a metric's name and scale in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Any other.
    Plain,
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
    /// Microseconds.
    Microseconds,
}

/// The kinds of values.
#[derive(Clone, Debug)]
pub enum Value {
    /// A number that only grows.
    Counter(f64),
    /// A number that goes up and down.
    Gauge(f64),
    /// One of a few fixed words, such as a state.
    Word(String),
    /// Any other string. It can only be a label of another metric.
    Text(String),
    /// A distribution.
    Histogram {
        /// The sum of all observations.
        sum: f64,
        /// Each upper bound, with the observations between it and the previous one. The last bound is infinite.
        buckets: Vec<(f64, u64)>,
    },
}

impl Value {
    pub(super) fn number(&self) -> Option<f64> {
        match self {
            Value::Counter(number) | Value::Gauge(number) => Some(*number),
            Value::Word(_) | Value::Text(_) | Value::Histogram { .. } => None,
        }
    }
}
