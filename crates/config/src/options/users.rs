//! Rows: passwords and users. They must never know sessions.

use super::super::values::PubsubDefault;
use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new("requirepass", Kind::Secret, "", "Password of the default user; empty = none."),
    Row::new(
        "aclfile",
        Kind::Text,
        "",
        "File of users, for ACL LOAD and ACL SAVE, in place of lines `user` here; empty = none.",
    )
    .immutable(),
    Row::new(
        "acl-pubsub-default",
        Kind::Choice(PubsubDefault::NAMES),
        "resetchannels",
        "Channels that a new user may use.",
    ),
    Row::new("acllog-max-len", Kind::Integer(0, i64::MAX), "128", "Entries kept by ACL LOG."),
    Row::new(
        "user-limits",
        Kind::UserLimits,
        "",
        "Connections and requests a second that a user may have on this node; one line for each user. CONFIG SET replaces all lines.",
    ),
];
