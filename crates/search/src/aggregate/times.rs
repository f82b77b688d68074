//! Converts between Unix times, dates and text.
//!
//! It computes with civil times, because jiff's timestamps end before 9999-12-31, which applications use for "never".

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::{Offset, TimeZone};

use crate::value::Value;

/// The bytes of a time's format. A result can be the format of the next call, and must not grow without end.
const FORMAT_BYTES_MAX: usize = 256;
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

#[expect(clippy::cast_possible_truncation, reason = "a time that is out of range is refused")]
pub(super) fn from_seconds(value: &Value) -> Option<DateTime> {
    let seconds = value.to_number().filter(|it| it.is_finite())? as i64;
    EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok()
}

pub(super) fn to_seconds(time: DateTime) -> f64 {
    time.duration_since(EPOCH).as_secs() as f64
}

fn format_argument(args: &[Value]) -> Option<Vec<u8>> {
    args.get(1)
        .map_or(Some(b"%FT%TZ".to_vec()), Value::to_text)
        .filter(|format| format.len() <= FORMAT_BYTES_MAX)
}

/// The function `timefmt`.
pub(super) fn format(args: &[Value]) -> Option<Value> {
    let time = from_seconds(args.first()?)?;
    let zoned = Offset::UTC.to_timestamp(time).ok().map(|it| it.to_zoned_datetime(TimeZone::UTC));
    let mut parts = zoned.as_ref().map_or_else(|| time.into(), BrokenDownTime::from);
    parts.set_offset(Some(Offset::UTC));
    // A directive that needs the missing timestamp must fail, instead of being copied like an unknown one.
    let config = Config::new().custom(PosixCustom::new()).lenient(zoned.is_some());
    let text = parts.to_string_with_config(&config, format_argument(args)?).ok()?;
    Some(Value::Text(text.into_bytes()))
}

/// The function `parsetime`.
pub(super) fn parse(args: &[Value]) -> Option<Value> {
    let text = args.first()?.to_text()?;
    let format = fit_format(&format_argument(args)?, &text)?;
    let (parts, _) = BrokenDownTime::parse_prefix(format, text).ok()?;
    let offset = f64::from(parts.offset().map_or(0, Offset::seconds));
    Some(Value::Number(match parts.timestamp() {
        Some(time) => time.as_second() as f64,
        None => to_seconds(parts.to_datetime().ok()?) - offset,
    }))
}

/// The forms that C's `strptime` accepts for a directive, where jiff accepts only one or none. Longer forms come first.
fn forms(directive: u8) -> Option<&'static [&'static str]> {
    Some(match directive {
        b'a' | b'A' => &["%A", "%a"],
        b'b' | b'B' | b'h' => &["%B", "%b"],
        b'c' => &["%a %b %e %T %Y"],
        b'r' => &["%I:%M:%S %p"],
        b'x' => &["%D"],
        b'X' => &["%T"],
        b'z' => &["%z", "%:::z", "Z"],
        // Other abbreviations of zones are ambiguous.
        b'Z' => &["GMT", "UTC", "Z"],
        _ => return None,
    })
}

/// Replaces each directive that has [`forms`] by the form that the text uses.
fn fit_format(format: &[u8], mut text: &[u8]) -> Option<Vec<u8>> {
    let (mut fitted, mut pending) = (Vec::new(), Vec::new());
    let mut bytes = format.iter().copied();
    while let Some(byte) = bytes.next() {
        let directive = if byte == b'%' { bytes.next() } else { None };
        let Some(forms) = directive.and_then(forms) else {
            pending.push(byte);
            pending.extend(directive);
            continue;
        };
        text = skip(&pending, text)?;
        let (form, rest) = forms.iter().find_map(|it| Some((it, skip(it.as_bytes(), text)?)))?;
        fitted.append(&mut pending);
        fitted.extend(form.bytes());
        text = rest;
    }
    fitted.append(&mut pending);
    Some(fitted)
}

/// The rest of a text that begins in this format.
fn skip<'t>(format: &[u8], text: &'t [u8]) -> Option<&'t [u8]> {
    text.get(BrokenDownTime::parse_prefix(format, text).ok()?.1..)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: impl AsRef<[u8]>) -> Value {
        Value::Text(bytes.as_ref().to_vec())
    }

    #[test]
    fn a_time_is_read_in_the_forms_of_strptime() {
        for (time, form) in [
            ("Thu, 01 Apr 2021 10:00:00 GMT", "%a, %d %b %Y %T %Z"),
            ("Thursday 1 April 2021 10", "%a %d %b %Y %H"),
            ("Thu 1 Apr 2021 10", "%A %d %B %Y %H"),
            ("Thu Apr  1 10:00:00 2021", "%c"),
            ("04/01/21 10:00:00", "%x %X"),
            ("%b 2021-04-01 10:00:00 AM", "%%b %F %r"),
            ("2021-04-01T10:00:00Z", "%FT%T%z"),
            ("2021-04-01T15:30:00+05:30", "%FT%T%z"),
            ("2021-04-01T15:30:00+0530", "%FT%T%z"),
            ("2021-04-01T08:00:00-02", "%FT%T%z"),
            ("1617271200 +0200", "%s %z"),
        ] {
            let expected = Some(Value::Number(1_617_271_200.0));
            assert_eq!(parse(&[text(time), text(form)]), expected, "{time}");
        }
        assert_eq!(parse(&[text("2021-04-01 CST"), text("%F %Z")]), None);
    }

    #[test]
    fn times_reach_to_the_end_of_the_year_9999() {
        let last = [Value::Number(253_402_300_799.0)];
        assert_eq!(format(&last), Some(text("9999-12-31T23:59:59Z")));
        assert_eq!(parse(&[text("9999-12-31 23:59:59"), text("%F %T")]).as_ref(), last.first());
        for seconds in [253_402_300_800.0, 1e14, -1e14, f64::MAX, f64::MIN, f64::NAN] {
            assert_eq!(from_seconds(&Value::Number(seconds)), None, "{seconds}");
        }
    }
}
