//! The functions of expressions. Times are seconds since 1970, in UTC.

use std::ops::RangeInclusive;

use jiff::civil::Date;
use larder_base::geo::{Place, distance_m};

use super::times;
use crate::geo::parse_place;
use crate::text::to_lower;
use crate::value::Value;

const DAY_SECONDS: f64 = 86_400.0;

/// It returns `None` for an argument that it cannot use.
pub(super) type Function = fn(&[Value]) -> Option<Value>;

/// Names, numbers of arguments, and what the functions do.
pub(super) const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = &[
    ("abs", 1..=1, |args| numeric(args, f64::abs)),
    ("ceil", 1..=1, |args| numeric(args, f64::ceil)),
    ("floor", 1..=1, |args| numeric(args, f64::floor)),
    ("sqrt", 1..=1, |args| numeric(args, f64::sqrt)),
    ("exp", 1..=1, |args| numeric(args, f64::exp)),
    ("log", 1..=1, |args| numeric(args, f64::ln)),
    ("log2", 1..=1, |args| numeric(args, f64::log2)),
    ("to_number", 1..=1, |args| numeric(args, |number| number)),
    ("lower", 1..=1, |args| {
        or_null(args.first()?.to_text().map(|text| Value::Text(to_lower(&text))))
    }),
    ("upper", 1..=1, |args| {
        let text = args.first()?.to_text().and_then(|text| String::from_utf8(text).ok());
        or_null(text.map(|text| Value::Text(text.to_uppercase().into_bytes())))
    }),
    ("strlen", 1..=1, |args| Some(Value::Number(args.first()?.to_text()?.len() as f64))),
    ("startswith", 2..=2, |args| {
        Some(truth(args.first()?.to_text()?.starts_with(&args.get(1)?.to_text()?)))
    }),
    ("geodistance", 2..=4, geodistance),
    ("timefmt", 1..=2, |args| or_null(times::format(args))),
    ("parsetime", 2..=2, |args| or_null(times::parse(args))),
    ("minute", 1..=1, |args| of_time(args, |time, _| time - time % 60.0)),
    ("hour", 1..=1, |args| of_time(args, |time, _| time - time % 3600.0)),
    ("day", 1..=1, |args| of_time(args, |time, _| time - time % DAY_SECONDS)),
    ("month", 1..=1, |args| {
        of_time(args, |time, date| {
            time - time % DAY_SECONDS - f64::from(date.day() - 1) * DAY_SECONDS
        })
    }),
    ("year", 1..=1, |args| of_time(args, |_, date| date.year().into())),
    ("monthofyear", 1..=1, |args| of_time(args, |_, date| (date.month() - 1).into())),
    ("dayofyear", 1..=1, |args| of_time(args, |_, date| (date.day_of_year() - 1).into())),
    ("dayofmonth", 1..=1, |args| of_time(args, |_, date| date.day().into())),
    ("dayofweek", 1..=1, |args| {
        of_time(args, |_, date| date.weekday().to_sunday_zero_offset().into())
    }),
];

pub(super) fn numeric(args: &[Value], function: fn(f64) -> f64) -> Option<Value> {
    args.first()?.to_number().map(function).map(number)
}

/// The sign of NaN differs between processors, and must not decide how rows are sorted or grouped.
pub(super) fn number(number: f64) -> Value {
    Value::Number(if number.is_nan() { f64::NAN } else { number })
}

pub(super) fn truth(is_true: bool) -> Value {
    Value::Number(f64::from(is_true))
}

/// For the functions that give null where others fail, as in Redis.
fn or_null(result: Option<Value>) -> Option<Value> {
    Some(result.unwrap_or_default())
}

/// Metres, to the centimetre. Each place is one string or two numbers.
fn geodistance(args: &[Value]) -> Option<Value> {
    let mut args = args.iter();
    let mut place = || -> Option<Place> {
        let first = args.next()?;
        match first.to_number() {
            Some(lon) => Some((lon, args.next()?.to_number()?)),
            None => parse_place(&first.to_text()?),
        }
    };
    let metres = distance_m(place()?, place()?);
    args.next().is_none().then(|| number((metres * 100.0).round() / 100.0))
}

/// Applies a function to the whole seconds and the date of a time that is not before 1970.
fn of_time(args: &[Value], function: fn(f64, Date) -> f64) -> Option<Value> {
    let time = args.first().filter(|it| it.to_number() >= Some(0.0)).and_then(times::from_seconds);
    or_null(time.map(|time| Value::Number(function(times::to_seconds(time), time.date()))))
}
