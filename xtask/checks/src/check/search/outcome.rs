//! A reply without what the manual leaves open, such as the order of a row's fields.

use anyhow::{Context, Result};
use larder_testing::Reply;

/// What a reply has after its total.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Keys,
    /// Keys with their fields.
    Documents,
    /// Keys with the values that they are sorted by. Only the values count, because equal ones may come in any order.
    SortKeys,
    Rows,
    Cursor,
}

/// How much of two outcomes must agree.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strictness {
    /// The number of rows, where a limit cuts through equal ones.
    Count,
    Set,
    Order,
    /// Also the text of an error and the total of a pipeline. That total is arbitrary in the reference.
    Whole,
}

pub enum Outcome {
    Refused(String),
    Found { shape: Shape, total: i64, rows: Vec<String> },
}

impl Outcome {
    /// `read_cursor` fetches the further replies of a cursor.
    pub fn read(
        shape: Shape,
        mut reply: Reply,
        read_cursor: &mut dyn FnMut(i64) -> Result<Reply>,
    ) -> Result<Outcome> {
        if let Some(error) = reply.first_error() {
            return Ok(Outcome::Refused(error.to_owned()));
        }
        let (mut total, mut rows) = (0, Vec::new());
        loop {
            let (page, cursor) =
                if shape == Shape::Cursor { (&reply[0], reply[1].integer()) } else { (&reply, 0) };
            let (count, items) =
                page.as_array().and_then(<[_]>::split_first).context("a reply has no total")?;
            total += count.integer();
            match shape {
                Shape::Keys => rows.extend(items.iter().map(Reply::text)),
                Shape::Documents => rows.extend(
                    items.chunks(2).map(|pair| pair[0].text() + " " + &fields(&pair[1], true)),
                ),
                Shape::SortKeys => rows.extend(items.chunks(2).map(|pair| value(&pair[1], false))),
                Shape::Rows | Shape::Cursor => {
                    rows.extend(items.iter().map(|row| fields(row, false)))
                }
            }
            if cursor == 0 {
                return Ok(Outcome::Found { shape, total, rows });
            }
            reply = read_cursor(cursor)?;
        }
    }

    pub fn has_rows(&self) -> bool {
        matches!(self, Outcome::Found { rows, .. } if !rows.is_empty())
    }

    pub fn text(&self, strictness: Strictness) -> String {
        match self {
            Outcome::Refused(error) if strictness == Strictness::Whole => error.clone(),
            Outcome::Refused(error) => {
                format!("error: {}", error.split(" at offset").next().unwrap_or_default())
            }
            Outcome::Found { rows, .. } if strictness == Strictness::Count => {
                format!("{} rows", rows.len())
            }
            Outcome::Found { shape, total, rows } => {
                let mut rows = rows.clone();
                if strictness == Strictness::Set {
                    rows.sort();
                }
                if strictness == Strictness::Whole || !matches!(shape, Shape::Rows | Shape::Cursor)
                {
                    rows.insert(0, format!("total {total}"));
                }
                rows.join(" | ")
            }
        }
    }
}

fn fields(row: &Reply, is_stored: bool) -> String {
    let mut pairs: Vec<String> = row
        .array()
        .chunks(2)
        .map(|pair| pair[0].text() + "=" + &value(&pair[1], is_stored))
        .collect();
    pairs.sort();
    pairs.join(" ")
}

/// FT.SEARCH shows a stored number as it was written, where the reference prints it again. The last digits of a computed one depend
/// on the order of the rows.
fn value(reply: &Reply, is_stored: bool) -> String {
    if let Some(items) = reply.as_array() {
        let mut items: Vec<String> = items.iter().map(|item| value(item, is_stored)).collect();
        items.sort();
        return format!("{{{}}}", items.join(", "));
    }
    let Some(bytes) = reply.as_bytes() else { return "(null)".to_owned() };
    let text = bytes.escape_ascii().to_string();
    match text.parse::<f64>() {
        Ok(number) if is_stored => number.to_string(),
        Ok(number) if text.len() > 11 => format!("{number:.9e}"),
        _ => text,
    }
}

/// A short form for the recording.
pub fn digest(text: &str) -> String {
    format!("{:05x}", larder_base::KeyHasher::new(0, 0).hash(text.as_bytes()) >> 44)
}
