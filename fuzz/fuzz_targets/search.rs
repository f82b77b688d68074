//! Any bytes as the arguments of the FT commands and as stored forms: no panic, and a definition that was accepted is read again
//! as the same.
#![no_main]

use std::sync::Arc;

use larder_search::{Change, Definition, Kind, Partial, Request, Schema, Summary, Verb};
use libfuzzer_sys::fuzz_target;

const SCHEMA: &str =
    "SCHEMA t TEXT g TAG n NUMERIC p GEO v VECTOR HNSW 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";

fuzz_target!(|bytes: &[u8]| {
    let _ = (Definition::decode_all(bytes), Partial::decode(bytes), Summary::decode(bytes));
    let words: Vec<&[u8]> = bytes.split(|byte| *byte == b'\n').collect();
    if let Ok(Change::Create(definition)) = Change::parse(Verb::Create, &words) {
        assert_eq!(Definition::decode(&definition.encode()), Ok(definition));
    }
    let schema: Vec<&[u8]> = SCHEMA.split(' ').map(str::as_bytes).collect();
    let schema = Arc::new(Schema::parse(&schema).unwrap());
    for kind in [Kind::Search, Kind::Aggregate, Kind::TagValues] {
        let _ = Request::parse(kind, &schema, &words, 1);
    }
});
