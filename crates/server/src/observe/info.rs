//! Prints metrics as the text of INFO. It computes no figure.

use std::fmt::Write;

use larder_commands::{Args, fixed};

use crate::observe::metric::{Group, Layout, Sample, Value};
use crate::observe::sections::{SECTIONS, Section, Shown};
use crate::observe::snapshot::Snapshot;

/// The text of the sections that a request names from its first argument on, or of the usual sections if it names none.
/// Unknown names are ignored.
pub fn text(snapshot: &Snapshot<'_>, args: Args<'_>) -> String {
    let shares = snapshot.options.latency_tracking_info_percentiles.iter();
    let percentiles: Vec<_> = shares.map(|share| (*share, share.to_string())).collect();
    let mut text = String::with_capacity(8 << 10);
    for section in SECTIONS.iter().filter(|section| is_wanted(section, args)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        text.extend(["# ", section.name, "\r\n"]);
        for group in section.read(snapshot) {
            write_group(&mut text, &group, &percentiles);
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

fn write_group(text: &mut String, group: &Group, percentiles: &[(f64, String)]) {
    match group.layout {
        Layout::Lines => {
            for Sample { field, value, .. } in &group.samples {
                text.push_str(&group.line);
                text.push_str(field);
                text.push(':');
                let mut separator = "";
                write_value(text, value, percentiles, |text| {
                    text.push_str(std::mem::replace(&mut separator, ","));
                });
                text.push_str("\r\n");
            }
        }
        Layout::Fields => {
            text.extend([&group.line, ":"]);
            let mut separator = "";
            for Sample { field, value, .. } in &group.samples {
                // A percentile continues the name of its field: `p99=3.000`.
                let sign = if matches!(value, Value::Distribution(_)) { "" } else { "=" };
                write_value(text, value, percentiles, |text| {
                    text.extend([std::mem::replace(&mut separator, ","), field, sign]);
                });
            }
            text.push_str("\r\n");
        }
    }
}

/// Appends a value, and calls `begin` before each of its parts. Only a list and a distribution have several.
fn write_value(
    text: &mut String,
    value: &Value,
    percentiles: &[(f64, String)],
    mut begin: impl FnMut(&mut String),
) {
    if !matches!(value, Value::Texts(_) | Value::Distribution(_) | Value::Absent) {
        begin(text);
    }
    // Writing to a string cannot fail.
    match value {
        Value::Count(count) => text.push_str(itoa::Buffer::new().format(*count)),
        Value::Signed(number) => text.push_str(itoa::Buffer::new().format(*number)),
        Value::Decimal(number, digits) => fixed::write(text, *number, *digits),
        Value::Percent(number) => {
            fixed::write(text, *number, 2);
            text.push('%');
        }
        Value::Size(bytes @ ..1024) => _ = write!(text, "{bytes}B"),
        Value::Size(bytes) => {
            let (size, letter) = in_largest_unit(*bytes);
            fixed::write(text, size, 2);
            text.push(letter);
        }
        Value::Text(own) => text.push_str(own),
        Value::Word(word) => text.push_str(word),
        Value::Texts(parts) => {
            for part in parts {
                begin(text);
                text.push_str(part);
            }
        }
        Value::Distribution(histogram) => {
            for (share, name) in percentiles {
                begin(text);
                text.extend([
                    name,
                    "=",
                    itoa::Buffer::new().format(histogram.percentile(*share)),
                    ".000",
                ]);
            }
        }
        Value::Absent => {}
    }
}

fn in_largest_unit(bytes: u64) -> (f64, char) {
    let mut size = bytes as f64 / 1024.0;
    for letter in ['K', 'M', 'G', 'T'] {
        if size < 1024.0 {
            return (size, letter);
        }
        size /= 1024.0;
    }
    (size, 'P')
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
        .map(|value| {
            let mut text = String::new();
            write_value(&mut text, &value, &[], |_| {});
            text
        });
        assert_eq!(shown, ["1023B", "1.50K", "23.54G", "3.00P", "0.500000", "100.00%", "-1"]);
    }
}
