//! The findings about nodes whose users, options or functions are not those of the rest.

use super::{Find, Kind, Verdict};
use crate::layout::Topic;

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "users_differ",
        verdict: Verdict::AtRisk,
        meaning: "Some nodes have other users, passwords or permissions than the rest.",
        cure: "Set the user on all nodes with `larder cluster user set`.",
        find: Find::Difference(Topic::Users, |nodes, names| {
            format!(
                "The users of {nodes} differ from those of the other nodes{names}. `larder cluster user` shows and changes them on all nodes."
            )
        }),
    },
    Kind {
        name: "options_differ",
        verdict: Verdict::AtRisk,
        meaning: "Some nodes have other options than the rest.",
        cure: "Set the option on all nodes with `larder cluster config set`.",
        find: Find::Difference(Topic::Options, |nodes, names| {
            format!(
                "The options of {nodes} differ from those of the other nodes{names}. `larder cluster config` shows and changes them on all nodes."
            )
        }),
    },
    Kind {
        name: "functions_differ",
        verdict: Verdict::AtRisk,
        meaning: "Some nodes have other function libraries than the rest.",
        cure: "Load the same libraries on every primary.",
        find: Find::Difference(Topic::Functions, |nodes, names| {
            format!(
                "The functions of {nodes} differ from those of the other nodes{names}. Load the same libraries on every primary."
            )
        }),
    },
    Kind {
        name: "settings_overridden",
        verdict: Verdict::AtRisk,
        meaning: "A node's command line overrides settings of the cluster at each start.",
        cure: "Remove those arguments, or unset the settings.",
        find: Find::Difference(Topic::Overridden, |nodes, names| {
            format!(
                "The command line of {nodes} overrides the cluster's settings at each start{names}. Remove those arguments, or unset the settings."
            )
        }),
    },
    Kind {
        name: "settings_refused",
        verdict: Verdict::AtRisk,
        meaning: "A node cannot apply some of the cluster's settings.",
        cure: "Send `SETTINGS CONFLICTS` to that node, and remove the cause that it names.",
        find: Find::Difference(Topic::Refused, |nodes, names| {
            format!(
                "Some of the cluster's settings cannot be applied on {nodes}{names}. SETTINGS CONFLICTS tells why."
            )
        }),
    },
    Kind {
        name: "settings_ignored",
        verdict: Verdict::AtRisk,
        meaning: "A node ignores the cluster's settings.",
        cure: "Restart it without `stored-settings ignore`.",
        find: Find::Difference(Topic::Ignored, |nodes, _| {
            format!(
                "The cluster's settings are ignored on {nodes}. Restart without `stored-settings ignore`."
            )
        }),
    },
    Kind {
        name: "no_secret",
        verdict: Verdict::AtRisk,
        meaning: "A node lacks the cluster's secret, and so its settings too.",
        cure: "Run `larder cluster add` for that node, which hands the secret over.",
        find: Find::Difference(Topic::NoSecret, |nodes, _| {
            format!(
                "The cluster's secret is missing on {nodes}, so its settings are too. `larder cluster add` hands the secret over."
            )
        }),
    },
    Kind {
        name: "settings_unconfirmed",
        verdict: Verdict::AtRisk,
        meaning: "A node's users and options may be outdated, because no majority or primary has answered since its start.",
        cure: "Start or replace the nodes that are down.",
        find: Find::Difference(Topic::Unconfirmed, |nodes, _| {
            format!(
                "The users and options of {nodes} may be outdated, because no majority or primary has answered since the start. Start or replace the nodes that are down."
            )
        }),
    },
    Kind {
        name: "settings_unstored",
        verdict: Verdict::AtRisk,
        meaning: "A node applies the settings, but cannot store them.",
        cure: "Free space on its disk, or make its data folder writable.",
        find: Find::Difference(Topic::Unstored, |nodes, _| {
            format!(
                "The settings are in force on {nodes}, but cannot be stored there. Free space on the disk, or make the data folder writable."
            )
        }),
    },
    Kind {
        name: "settings_diverged",
        verdict: Verdict::AtRisk,
        meaning: "Outside a cluster, a replica holds settings that its primary lacks. Changes are blocked.",
        cure: "Choose whose settings stay, with `larder cluster settings keep NODE`.",
        find: Find::Difference(Topic::Diverged, |nodes, _| {
            format!(
                "The primary lacks settings that a replica holds, so changes are blocked on {nodes}. `larder cluster settings keep NODE` gives all nodes those of NODE."
            )
        }),
    },
    Kind {
        name: "types_unreadable",
        verdict: Verdict::AtRisk,
        meaning: "A node cannot read a value type that other nodes use, so replication and slot moves to it fail.",
        cure: "Upgrade Larder on that node. On Redis or Valkey, load the module.",
        find: Find::Difference(Topic::Unreadable, |nodes, names| {
            format!(
                "Other nodes use values that {nodes} cannot read{names}. Replication and slot moves to there fail. Upgrade Larder there, or load the module."
            )
        }),
    },
];
