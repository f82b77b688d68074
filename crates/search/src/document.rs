//! The values that a key gives to the fields of a schema. The caller lends the key's value as a [`Document`].

use larder_base::number::parse_f64;
use larder_base::time::Millis;
use larder_vector::Vector;
use serde_json::Value as Json;

use crate::error::shown;
use crate::geo;
use crate::schema::{Field, FieldKind, KeyType, VectorOptions};
use crate::value::{Value, ordered};

/// A hash or a JSON document.
pub trait Document {
    /// Which of the two it is.
    fn key_type(&self) -> KeyType;

    /// Visits the value of a hash's field, or the JSON text of each match of a path.
    fn visit(&self, identifier: &[u8], visit: &mut dyn FnMut(&[u8]));

    /// Visits the names and values of a hash. A JSON document is one field with the name `$`.
    fn visit_all(&self, visit: &mut dyn FnMut(&[u8], &[u8]));

    /// The numbers of an array, if it is the only match of a path.
    fn numbers(&self, _identifier: &[u8]) -> Option<Vec<f64>> {
        None
    }

    /// When a field of a hash expires.
    fn field_deadline(&self, identifier: &[u8]) -> Option<Millis>;
}

/// What a document holds for one field.
pub(crate) enum Extracted {
    Missing,
    Strings(Vec<Vec<u8>>),
    /// Numbers or places, as the integers that the index orders them by.
    Codes(Vec<u64>),
    Vector(Vector),
}

/// Reads a field. The error says why the document cannot be indexed.
pub(crate) fn extract(document: &dyn Document, field: &Field) -> Result<Extracted, String> {
    if let FieldKind::Vector(options) = &field.kind
        && let Some(numbers) = document.numbers(&field.identifier)
    {
        let vector = Vector::from_numbers(options.space, numbers);
        return vector.map(Extracted::Vector).map_err(|error| error.to_string());
    }
    let mut found = Ok(Extracted::Missing);
    let is_json = document.key_type() == KeyType::Json;
    document.visit(&field.identifier, &mut |bytes| {
        let Ok(so_far) = &mut found else { return };
        let added = match is_json {
            true => add_json(so_far, field, bytes),
            false => of_hash(field, bytes).map(|value| *so_far = value),
        };
        if let Err(reason) = added {
            found = Err(reason);
        }
    });
    found
}

fn of_hash(field: &Field, bytes: &[u8]) -> Result<Extracted, String> {
    match &field.kind {
        FieldKind::Text { .. } | FieldKind::Tag { .. } => {
            Ok(Extracted::Strings(vec![bytes.into()]))
        }
        FieldKind::Numeric => match parse_f64(bytes).filter(|number| !number.is_nan()) {
            Some(number) => Ok(Extracted::Codes(vec![ordered(number)])),
            None => Err(format!("Invalid numeric value: '{}'", shown(bytes))),
        },
        FieldKind::Geo => Ok(Extracted::Codes(vec![code_of_place(bytes)?])),
        FieldKind::Vector(options) => vector_of_bytes(options, bytes).map(Extracted::Vector),
    }
}

fn code_of_place(text: &[u8]) -> Result<u64, String> {
    geo::parse_place(text)
        .map(geo::code)
        .ok_or_else(|| format!("Invalid geo string: '{}'", shown(text)))
}

/// Adds one match of a field's path.
fn add_json(so_far: &mut Extracted, field: &Field, text: &[u8]) -> Result<(), String> {
    let wrong = || format!("Invalid JSON type for the {} field", field.kind.name());
    if text == b"null" {
        return Ok(());
    }
    if let FieldKind::Vector(_) = field.kind {
        return Err("the path of a VECTOR field must match one array of numbers".to_owned());
    }
    let items = match serde_json::from_slice(text).map_err(|_| wrong())? {
        Json::Array(items) => items,
        other => vec![other],
    };
    if let Extracted::Missing = so_far {
        *so_far = match field.kind {
            FieldKind::Numeric | FieldKind::Geo => Extracted::Codes(Vec::new()),
            _ => Extracted::Strings(Vec::new()),
        };
    }
    for item in items {
        match (item, &mut *so_far) {
            (Json::Null, _) => {}
            (Json::String(text), Extracted::Strings(all)) => all.push(text.into_bytes()),
            (Json::Bool(it), Extracted::Strings(all))
                if matches!(field.kind, FieldKind::Tag { .. }) =>
            {
                all.push(it.to_string().into_bytes());
            }
            (Json::Number(number), Extracted::Codes(all)) if field.kind == FieldKind::Numeric => {
                all.extend(number.as_f64().map(ordered))
            }
            (Json::String(text), Extracted::Codes(all)) if field.kind == FieldKind::Geo => {
                all.push(code_of_place(text.as_bytes())?)
            }
            _ => return Err(wrong()),
        }
    }
    Ok(())
}

/// Reads a vector in a hash or a parameter.
pub(crate) fn vector_of_bytes(options: &VectorOptions, bytes: &[u8]) -> Result<Vector, String> {
    let (size, expected) = (bytes.len(), options.space.bytes());
    if size != expected {
        return Err(format!(
            "vector blob size ({size}) does not match index's expected size ({expected})"
        ));
    }
    Vector::from_bytes(options.space, bytes).map_err(|error| format!("vector is invalid: {error}"))
}

/// How a document's field becomes a value of a row.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Form {
    /// Numbers become numbers. Otherwise they keep their text, with all its digits.
    pub has_numbers: bool,
    pub matches: Matches,
}

/// Which matches of a JSON path a row shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Matches {
    #[default]
    First,
    /// All of them, as a JSON array.
    All,
    /// The same, but a single plain value stands alone.
    AllUnlessPlain,
}

/// A field as results show it, unless the document lacks it.
pub(crate) fn load(document: &dyn Document, identifier: &[u8], form: Form) -> Option<Value> {
    let plain = |bytes: &[u8]| {
        let number = form.has_numbers.then(|| parse_f64(bytes)).flatten();
        number.map_or_else(|| Value::Text(bytes.to_vec()), Value::Number)
    };
    let typed = |bytes: &[u8]| match bytes {
        _ if document.key_type() == KeyType::Hash => plain(bytes),
        b"null" => Value::Null,
        b"true" | b"false" => Value::Number(f64::from(bytes == b"true")),
        [b'"', ..] => {
            serde_json::from_slice::<String>(bytes).map_or(Value::Null, |it| Value::Text(it.into()))
        }
        _ => plain(bytes),
    };
    let (mut first, mut all, mut is_plain) = (None, Vec::new(), true);
    document.visit(identifier, &mut |bytes| {
        if form.matches != Matches::First {
            is_plain = all.is_empty() && !bytes.starts_with(b"[");
            all.push(if all.is_empty() { b'[' } else { b',' });
            all.extend_from_slice(bytes);
        }
        first.get_or_insert_with(|| match bytes {
            [b'[', ..] if form.matches != Matches::First => {
                first_element(bytes).map_or(Value::Null, |it| typed(&it))
            }
            _ => typed(bytes),
        });
    });
    match (form.matches, first?) {
        (Matches::First, first) => Some(first),
        (_, Value::Null) if all == b"[null" || all == b"[[]" => None,
        (Matches::AllUnlessPlain, first) if is_plain => Some(first),
        (_, first) => {
            all.push(b']');
            Some(Value::Matches(Box::new((first, all))))
        }
    }
}

fn first_element(array: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(serde_json::from_slice::<Json>(array).ok()?.get(0)?).ok()
}
