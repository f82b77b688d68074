//! Prints metrics as the text of INFO. It computes no figure.

use larder_commands::Args;

use crate::observe::metric::{Group, Layout, Sample, Value};
use crate::observe::sections::{SECTIONS, Section, Shown};
use crate::observe::snapshot::Snapshot;

/// The text of the sections that a request names from its first argument on, or of the usual sections if it names none.
/// Unknown names are ignored.
pub fn text(snapshot: &Snapshot<'_>, args: Args<'_>) -> String {
    let percentiles = &snapshot.options.latency_tracking_info_percentiles;
    let mut text = String::new();
    for section in SECTIONS.iter().filter(|section| is_wanted(section, args)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        text.extend(["# ", section.name, "\r\n"]);
        for group in section.read(snapshot) {
            write_group(&mut text, &group, percentiles);
        }
    }
    text
}

fn is_wanted(section: &Section, args: Args<'_>) -> bool {
    let named = |name: &str| args.from(1).iter().any(|s| s.eq_ignore_ascii_case(name.as_bytes()));
    let all = named("all") || named("everything");
    let shown = match section.shown {
        Shown::Usually => all || args.len() == 1 || named("default"),
        Shown::WithAll => all,
        Shown::Alone => false,
    };
    shown || named(section.name)
}

fn write_group(text: &mut String, group: &Group, percentiles: &[f64]) {
    match group.layout {
        Layout::Lines => {
            for Sample { field, value, .. } in &group.samples {
                let value = printed(value, percentiles).join(",");
                text.extend([group.line.as_str(), field, ":", &value, "\r\n"]);
            }
        }
        Layout::Fields => {
            let mut fields = Vec::new();
            for Sample { field, value, .. } in &group.samples {
                // A percentile continues the name of its field: `p99=3.000`.
                let sign = if matches!(value, Value::Distribution(_)) { "" } else { "=" };
                let values = printed(value, percentiles).into_iter();
                fields.extend(values.map(|value| format!("{field}{sign}{value}")));
            }
            text.extend([group.line.as_str(), ":", &fields.join(","), "\r\n"]);
        }
    }
}

/// A value as text. A list and a distribution have several parts.
fn printed(value: &Value, percentiles: &[f64]) -> Vec<String> {
    let one = match value {
        Value::Count(count) => count.to_string(),
        Value::Signed(number) => number.to_string(),
        Value::Decimal(number, digits) => format!("{number:.digits$}"),
        Value::Percent(number) => format!("{number:.2}%"),
        Value::Size(bytes) => size(*bytes),
        Value::Text(text) => text.clone(),
        Value::Word(word) => (*word).to_owned(),
        Value::Texts(texts) => return texts.clone(),
        Value::Distribution(histogram) => {
            let part = |share: &f64| format!("{share}={}.000", histogram.percentile(*share));
            return percentiles.iter().map(part).collect();
        }
        Value::Absent => return Vec::new(),
    };
    vec![one]
}

fn size(bytes: u64) -> String {
    let mut unit = 1024.0;
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    for letter in ['K', 'M', 'G', 'T'] {
        if (bytes as f64) < unit * 1024.0 {
            return format!("{:.2}{letter}", bytes as f64 / unit);
        }
        unit *= 1024.0;
    }
    format!("{:.2}P", bytes as f64 / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_look_as_redis_writes_them() {
        let shown = [
            Value::Size(1023),
            Value::Size(1536),
            Value::Size(25_276_510_208),
            Value::Size(3 << 50),
            Value::Decimal(0.5, 6),
            Value::Percent(99.999),
            Value::Signed(-1),
        ]
        .map(|value| printed(&value, &[]).concat());
        assert_eq!(shown, ["1023B", "1.50K", "23.54G", "3.00P", "0.500000", "100.00%", "-1"]);
    }
}
