//! Rows: active-active regions. The members and prefixes are not options; `larder geo` sets them.

use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "region-config-file",
        Kind::Text,
        "regions.conf",
        "File in which the server keeps the names, addresses and prefixes of its group of regions.",
    )
    .immutable()
    .internal(),
    Row::new("region-user", Kind::Text, "", "User for links to other regions."),
    Row::new(
        "region-auth",
        Kind::Secret,
        "",
        "Password for links to other regions. If it is empty, `masteruser` and `masterauth` are used.",
    ),
    Row::new(
        "tls-regions",
        Kind::Bool,
        "no",
        "Links to other regions use TLS, and verify the name in the peer's certificate.",
    ),
    Row::new(
        "tls-region-ca",
        Kind::Text,
        "",
        "The CAs of the other regions in Base64, separated by spaces. Only outgoing links to regions trust them. If it is empty, those links trust `tls-ca-cert-file`.",
    ),
    Row::new(
        "region-tombstone-margin",
        Kind::Integer(1, 86_400),
        "10",
        "Seconds for which a tombstone is kept after every region has received it.",
    )
    .internal(),
];
