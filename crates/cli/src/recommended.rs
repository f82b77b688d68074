//! The options of the recommended set-up, which `larder init` and `larder up` both read from here.

/// The text of packaging/recommended/larder.conf.
pub const CONFIG: &str = include_str!("../../../packaging/recommended/larder.conf");
