//! The values that a key gives to the fields of a schema. The caller lends the key's value as a [`Document`].

use larder_base::number::parse_f64;
use larder_base::time::Millis;
use larder_vector::Vector;
use serde_json::Value as Json;

use crate::error::shown;
use crate::schema::{Field, FieldKind, KeyType, VectorOptions};
use crate::value::Value;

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
    Numbers(Vec<f64>),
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
            Some(number) => Ok(Extracted::Numbers(vec![number])),
            None => Err(format!("Invalid numeric value: '{}'", shown(bytes))),
        },
        FieldKind::Vector(options) => vector_of_bytes(options, bytes).map(Extracted::Vector),
    }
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
            FieldKind::Numeric => Extracted::Numbers(Vec::new()),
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
            (Json::Number(number), Extracted::Numbers(all)) => all.extend(number.as_f64()),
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

/// A field as results show it: the first match of a path with strings unquoted, or with `as_array` all matches as JSON.
pub(crate) fn load(document: &dyn Document, identifier: &[u8], as_array: bool) -> Value {
    let is_json = document.key_type() == KeyType::Json;
    let mut value = Value::Null;
    document.visit(identifier, &mut |bytes| match (&mut value, bytes) {
        (Value::Null, _) if !is_json => value = Value::Text(bytes.to_vec()),
        (Value::Null, _) if as_array => value = Value::Text([b"[", bytes, b"]"].concat()),
        (Value::Text(array), _) if as_array => {
            array.pop();
            array.extend([b",", bytes, b"]"].concat());
        }
        (Value::Null, b"null") => {}
        (Value::Null, b"true" | b"false") => value = Value::Number(f64::from(bytes == b"true")),
        (Value::Null, [b'"', ..]) => {
            value = serde_json::from_slice::<String>(bytes)
                .map_or(Value::Null, |it| Value::Text(it.into()));
        }
        (Value::Null, _) => value = Value::Text(bytes.to_vec()),
        _ => {}
    });
    value
}
