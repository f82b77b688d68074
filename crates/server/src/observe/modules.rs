//! The metrics of the section Modules. Clients look for a module's line before they use its commands.

use larder_base::modules::{self, PROVIDED, Provided};

use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{Absent, Signed, Text, Word};
use crate::observe::metric::{Column, Layout, Metric, Table};

/// The modules whose commands are built in.
pub const MODULES: Table<&Provided> = Table {
    items: |_| PROVIDED.iter().collect(),
    labels: |module| vec![("module", module.name.to_owned())],
    line: |_| "module".to_owned(),
    layout: Layout::Fields,
    columns: &[
        ("name", Column::text("module_name", "The name of a built-in module.", |it| Word(it.name))),
        (
            "ver",
            Column::gauge("module_version", Number, "The release that a module follows.", |it| {
                Signed(it.version)
            }),
        ),
        ("api", Column::text("module_api", "Always 1, as in Redis.", |_| Word("1"))),
        ("filters", Column::text("module_filters", "Always 0.", |_| Word("0"))),
        ("usedby", Column::text("module_used_by", "Always empty.", |_| Word("[]"))),
        ("using", Column::text("module_using", "Always empty.", |_| Word("[]"))),
        ("options", Column::text("module_options", "Always empty.", |_| Word("[]"))),
    ],
};

/// What the tools need to find the nodes that could not read this node's data.
pub const USE: &[Metric] = &[Metric::text(
    "module_types_used",
    "The module types of which this node has had a value since it started.",
    |_| match modules::used().map(|it| it.name).collect::<Vec<_>>().join(" ") {
        names if names.is_empty() => Absent,
        names => Text(names),
    },
)];
