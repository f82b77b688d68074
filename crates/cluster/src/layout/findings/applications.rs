//! The findings about applications that a sound cluster does not serve.

use std::collections::BTreeSet;

use super::{Find, Kind, Verdict};

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "silent_proxy",
        verdict: Verdict::AtRisk,
        meaning: "A proxy has fallen silent without closing its connections, so its machine's applications may be cut off. The finding ends after five minutes.",
        cure: "Check that machine and its network, and read the proxy's log. If the machine was removed, do nothing.",
        find: Find::Names("silent_proxies_names", |names| {
            format!(
                "These proxies have fallen silent, so their applications may be cut off: {names}. Check their machines and the network."
            )
        }),
    },
    Kind {
        name: "follower_lapsed",
        verdict: Verdict::AtRisk,
        meaning: "No follower has confirmed a database within `cache-follow-bound`. Its entries stay correct, but live only that long, so the database gets more loads.",
        cure: "Start `larder follow`, or read its log. If you follow that database no longer, send `CACHE.MARK SOURCE FORGET`.",
        find: Find::SharedField("followers_lapsed", |nodes, sources| {
            format!(
                "On {nodes}, no follower confirms {}, so those entries live only for cache-follow-bound. Start larder follow, or read its log. CACHE.MARK SOURCE FORGET ends following for good.",
                sources.escape_debug()
            )
        }),
    },
    Kind {
        name: "stranded_proxy",
        verdict: Verdict::AtRisk,
        meaning: "A proxy cannot open a new connection, so its applications are cut off when the open ones end.",
        cure: "The proxy's log says why. Copy its folder again, or undo the last change of its user.",
        find: Find::Names("stranded_proxies_names", |names| {
            format!(
                "These proxies cannot connect again, so the next restart of a node cuts their applications off: {names}. Their logs say why."
            )
        }),
    },
    Kind {
        name: "refused_logins",
        verdict: Verdict::AtRisk,
        meaning: "The logins of a user from one address have been refused for ten seconds or more.",
        cure: "Give that application or proxy the present password. If you do not know the address, close the ports to it.",
        find: Find::Names("refused_applications_names", |names| {
            format!(
                "The logins of these users are being refused: {names}. Give them their present passwords."
            )
        }),
    },
    Kind {
        name: "many_errors",
        verdict: Verdict::Healthy,
        meaning: "The clients of a user at one address have been getting errors for ten seconds or more.",
        cure: "`INFO errorstats` and `ACL LOG` on the nodes say which errors, and so does the application's log.",
        find: Find::Names("failing_applications_names", |names| {
            format!("These users keep getting errors: {names}. `INFO errorstats` says which.")
        }),
    },
];

/// The names in several nodes' lists, each once and escaped; `None` if there are none.
pub(super) fn union<'l>(lists: impl Iterator<Item = &'l String>) -> Option<String> {
    let names: BTreeSet<&str> = lists.flat_map(|list| list.split(',')).collect();
    let names: Vec<String> = names.iter().map(|name| name.escape_debug().to_string()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
