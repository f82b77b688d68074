//! Commands of Redis 8 and Valkey 9 that this server does not have, with their ACL categories. Rules may name them: a user who
//! was denied one elsewhere must load here, and still be denied it in a later version that has it. A command that the server's
//! own table has is passed over here.

/// Categories, and the commands that have exactly these.
pub const ABSENT: &[(&str, &[&str])] = &[
    (
        "admin dangerous slow",
        &["hotkeys|get", "hotkeys|reset", "module|load", "module|loadex", "module|unload"],
    ),
    ("slow", &["hotkeys", "hotkeys|help"]),
    ("fast pathhash read", &["phcard", "phexists", "phget"]),
    ("pathhash slow write", &["phdel", "phdelprefix", "phmset"]),
    ("pathhash read slow", &["phgetall", "phlongest", "phmget", "phprefixes", "phscan"]),
    ("fast pathhash write", &["phset"]),
    ("fast string write", &["delex"]),
];
