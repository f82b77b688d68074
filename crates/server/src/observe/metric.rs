//! What a metric is: its description, its labels and its value, and the two kinds of rows that define metrics. No output
//! format is known here, except for the names that INFO gives to labelled metrics.

use crate::observe::snapshot::Snapshot;
use crate::telemetry::histogram::Histogram;

/// How a metric behaves over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A number that only grows, until CONFIG RESETSTAT or a restart.
    Counter,
    /// A number that goes up and down.
    Gauge,
    /// A name, a state, or a number that is formatted for people.
    Text,
    /// A distribution.
    Histogram,
}

/// What a metric's number measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Things or events, or a plain number.
    Number,
    /// 1 for yes and 0 for no.
    Flag,
    /// Bytes.
    Bytes,
    /// Days.
    Days,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
    /// Microseconds.
    Microseconds,
    /// A share from 0 to 100.
    Percentage,
    /// A quotient of two sizes.
    Ratio,
    /// Events per second.
    PerSecond,
    /// Units of 1,024 bytes per second.
    KibPerSecond,
}

/// Everything that is constant about a metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Description {
    /// The name, unique among all metrics. INFO uses it for metrics without labels.
    pub name: &'static str,
    /// How it behaves over time.
    pub kind: Kind,
    /// What it measures; `None` for text.
    pub unit: Option<Unit>,
    /// A sentence that explains it without the help of other rows.
    pub help: &'static str,
}

/// The value of a metric at one moment.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A whole number.
    Count(u64),
    /// A whole number that may be negative.
    Signed(i64),
    /// A number, and how many digits INFO prints after the point.
    Decimal(f64, usize),
    /// A share that INFO prints with a percent sign.
    Percent(f64),
    /// Bytes as text for people: `1.50K`.
    Size(u64),
    /// Text.
    Text(String),
    /// Constant text.
    Word(&'static str),
    /// Any number of texts.
    Texts(Vec<String>),
    /// A distribution.
    Distribution(Box<Histogram>),
    /// The metric does not apply at the moment, and has no sample.
    Absent,
}

impl Value {
    /// A count of things in memory.
    pub fn of(count: usize) -> Value {
        Value::Count(count as u64)
    }

    /// A count of bytes, for people.
    pub fn size(bytes: usize) -> Value {
        Value::Size(bytes as u64)
    }

    /// The value of a metric whose unit is [`Unit::Flag`].
    pub fn flag(is_set: bool) -> Value {
        Value::Count(is_set.into())
    }

    /// The number of a counter or a gauge; `None` for all other values.
    pub fn number(&self) -> Option<f64> {
        match self {
            Value::Count(count) => Some(*count as f64),
            Value::Signed(number) => Some(*number as f64),
            Value::Decimal(number, _) | Value::Percent(number) => Some(*number),
            Value::Size(_)
            | Value::Text(_)
            | Value::Word(_)
            | Value::Texts(_)
            | Value::Distribution(_)
            | Value::Absent => None,
        }
    }

    fn is_of(&self, kind: Kind) -> bool {
        let is_distribution = matches!(self, Value::Distribution(_));
        match kind {
            Kind::Counter | Kind::Gauge => self.number().is_some(),
            Kind::Text => self.number().is_none() && !is_distribution,
            Kind::Histogram => is_distribution,
        }
    }
}

/// A row that defines one metric. `F` reads its value.
pub struct Row<F> {
    /// What the metric is.
    pub description: Description,
    read: F,
}

/// A metric without labels, read from the snapshot.
pub type Metric = Row<fn(&Snapshot<'_>) -> Value>;

/// A metric with labels, read from one item of its [`Table`].
pub type Column<T> = Row<fn(&T) -> Value>;

impl<F> Row<F> {
    const fn new(name: &'static str, kind: Kind, unit: Unit, help: &'static str, read: F) -> Self {
        Row { description: Description { name, kind, unit: Some(unit), help }, read }
    }

    /// Defines a counter.
    pub const fn counter(name: &'static str, unit: Unit, help: &'static str, read: F) -> Self {
        Row::new(name, Kind::Counter, unit, help, read)
    }

    /// Defines a gauge.
    pub const fn gauge(name: &'static str, unit: Unit, help: &'static str, read: F) -> Self {
        Row::new(name, Kind::Gauge, unit, help, read)
    }

    /// Defines a histogram.
    pub const fn histogram(name: &'static str, unit: Unit, help: &'static str, read: F) -> Self {
        Row::new(name, Kind::Histogram, unit, help, read)
    }

    /// Defines a text.
    pub const fn text(name: &'static str, help: &'static str, read: F) -> Self {
        Row { description: Description { name, kind: Kind::Text, unit: None, help }, read }
    }
}

/// Metrics that exist once for each database, command, replica or other item.
pub struct Table<T: 'static> {
    /// Lists the items.
    pub items: fn(&Snapshot<'_>) -> Vec<T>,
    /// The labels that tell the items apart.
    pub labels: fn(&T) -> Labels,
    /// The name of an item's line in INFO.
    pub line: fn(&T) -> String,
    /// How INFO prints an item.
    pub layout: Layout,
    /// The metrics of an item, each with the name of its field in INFO.
    pub columns: &'static [(&'static str, Column<T>)],
}

/// Names and values of labels.
pub type Labels = Vec<(&'static str, String)>;

/// How INFO prints the samples of a [`Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One line for all: `<line>:<field>=<value>,<field>=<value>`.
    Fields,
    /// One line for each: `<line><field>:<value>`.
    Lines,
}

/// The value of one metric.
#[derive(Debug)]
pub struct Sample {
    /// The metric.
    pub metric: &'static Description,
    /// Its value, which fits the metric's kind and is never [`Value::Absent`].
    pub value: Value,
    /// The name of its field in INFO.
    pub field: &'static str,
}

impl Sample {
    #[inline]
    fn new(metric: &'static Description, field: &'static str, value: Value) -> Option<Sample> {
        if matches!(value, Value::Absent) {
            return None;
        }
        debug_assert!(value.is_of(metric.kind), "{metric:?} has the value {value:?}");
        Some(Sample { metric, value, field })
    }
}

/// Samples that have the same labels.
#[derive(Debug)]
pub struct Group {
    /// The labels.
    pub labels: Labels,
    /// The samples.
    pub samples: Vec<Sample>,
    /// The name of the group's line in INFO.
    pub line: String,
    /// How INFO prints the group.
    pub layout: Layout,
}

/// A list of rows, with or without labels.
pub trait Rows {
    /// The metrics that the rows define.
    fn descriptions(&self) -> Vec<&'static Description>;

    /// Reads the rows.
    fn read(&self, snapshot: &Snapshot<'_>) -> Vec<Group>;
}

impl Rows for &'static [Metric] {
    fn descriptions(&self) -> Vec<&'static Description> {
        self.iter().map(|row| &row.description).collect()
    }

    fn read(&self, snapshot: &Snapshot<'_>) -> Vec<Group> {
        let sample = |row: &'static Metric| {
            Sample::new(&row.description, row.description.name, (row.read)(snapshot))
        };
        let mut samples = Vec::with_capacity(self.len());
        samples.extend(self.iter().filter_map(sample));
        vec![Group { labels: Labels::new(), samples, line: String::new(), layout: Layout::Lines }]
    }
}

impl<T> Rows for Table<T> {
    fn descriptions(&self) -> Vec<&'static Description> {
        self.columns.iter().map(|(_, column)| &column.description).collect()
    }

    fn read(&self, snapshot: &Snapshot<'_>) -> Vec<Group> {
        let group = |item: &T| {
            let samples = self.columns.iter().filter_map(|(field, column)| {
                Sample::new(&column.description, field, (column.read)(item))
            });
            Group {
                labels: (self.labels)(item),
                samples: samples.collect(),
                line: (self.line)(item),
                layout: self.layout,
            }
        };
        (self.items)(snapshot).iter().map(group).collect()
    }
}
