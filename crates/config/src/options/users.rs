//! Rows: passwords and users. They must never know sessions.

use super::super::values::{PubsubDefault, StoredSettings};
use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new("requirepass", Kind::Secret, "", "Password of the default user; empty = none."),
    Row::new(
        "aclfile",
        Kind::Text,
        "",
        "File of users for ACL LOAD and ACL SAVE, instead of `user` lines; empty = none.",
    )
    .immutable(),
    Row::new(
        "acl-pubsub-default",
        Kind::Choice(PubsubDefault::NAMES),
        "resetchannels",
        "Channels that a new user may use.",
    ),
    Row::new(
        "acl-filter-listings",
        Kind::Bool,
        "no",
        "Commands that list keys or channels show only those that the user may read. So do SLOWLOG, COMMANDLOG, MONITOR and ACL LOG. CONFIG GET shows passwords only to administrators.",
    ),
    Row::new(
        "stored-settings",
        Kind::Choice(StoredSettings::NAMES),
        "compare",
        "What a starting node does with its stored users and options: compare them with the cluster's for up to 3 seconds, require that comparison before any login, trust them, or ignore them.",
    )
    .immutable(),
    Row::new(
        "profile-revision",
        Kind::Text,
        "",
        "Set by `larder cluster apply`, which refuses a profile from before the change of machines that this names.",
    ),
    Row::new(
        "settings-file",
        Kind::Text,
        "",
        "File of the users and options that the cluster holds; empty = settings.larder, with the name of a cluster-config-file other than nodes.conf in front.",
    )
    .immutable()
    .internal(),
    Row::new("acllog-max-len", Kind::Integer(0, i64::MAX), "128", "Entries kept by ACL LOG."),
    Row::new(
        "user-limits",
        Kind::UserLimits,
        "",
        "Connections and requests a second that a user may have on this node; one line for each user. CONFIG SET replaces all lines.",
    ),
];
