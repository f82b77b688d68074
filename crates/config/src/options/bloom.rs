//! Rows: Bloom filters, under the names of Redis 8 and of Valkey.

use super::{Kind, LONG, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "bf-error-rate",
        Kind::Rate,
        "0.01",
        "Error rate of a filter that is created without one.",
    )
    .alias("bf.bloom-fp-rate"),
    Row::new(
        "bf-initial-size",
        Kind::Integer(1, i64::MAX),
        "100",
        "Capacity of a filter that is created without one.",
    )
    .alias("bf.bloom-capacity"),
    Row::new(
        "bf-expansion-factor",
        Kind::Integer(0, 32_768),
        "2",
        "Expansion of a filter that is created without one; 0 = such a filter does not scale.",
    )
    .alias("bf.bloom-expansion"),
    Row::new(
        "bf.bloom-memory-usage-limit",
        Kind::Memory(0, LONG),
        "524288000",
        "Maximum size to which a command may create or grow a filter. The default lets a DUMP payload fit proto-max-bulk-len.",
    ),
];
