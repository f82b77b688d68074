//! The first line of a script or library: `#!lua name=... flags=...`.

use crate::error::{Cause, ScriptError};

/// What a script promises or asks for, by its shebang or by the flags of a function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// It writes nothing: it may run where writes are refused, and its own are.
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    /// It may run while memory is short.
    pub const ALLOW_OOM: ScriptFlags = ScriptFlags(2);
    /// It may run on a replica that has lost its primary.
    pub const ALLOW_STALE: ScriptFlags = ScriptFlags(4);
    /// It does not run in a cluster.
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(8);
    /// It may reach keys of several slots.
    pub const ALLOW_CROSS_SLOT_KEYS: ScriptFlags = ScriptFlags(16);
    /// The script has no shebang: it is judged command by command, as scripts were before Redis 7.
    pub const COMPATIBLE: ScriptFlags = ScriptFlags(32);

    /// The flags that can be written, with their names, in the order in which FUNCTION LIST tells them.
    pub const NAMED: [(&'static str, ScriptFlags); 5] = [
        ("no-writes", ScriptFlags::NO_WRITES),
        ("allow-oom", ScriptFlags::ALLOW_OOM),
        ("allow-stale", ScriptFlags::ALLOW_STALE),
        ("no-cluster", ScriptFlags::NO_CLUSTER),
        ("allow-cross-slot-keys", ScriptFlags::ALLOW_CROSS_SLOT_KEYS),
    ];

    /// The flag of that name.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<ScriptFlags> {
        Self::NAMED.iter().find(|(known, _)| known.as_bytes() == name).map(|&(_, flag)| flag)
    }

    /// Those of a script; `None` if its shebang is wrong.
    #[must_use]
    pub fn of_source(source: &[u8]) -> Option<ScriptFlags> {
        script_head(source).ok().map(|(flags, _)| flags)
    }

    /// Whether all of `flags` are set.
    #[must_use]
    pub fn has(self, flags: ScriptFlags) -> bool {
        self.0 & flags.0 == flags.0
    }

    /// These and those.
    #[must_use]
    pub fn with(self, flags: ScriptFlags) -> ScriptFlags {
        ScriptFlags(self.0 | flags.0)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED.iter().filter(move |&&(_, flag)| self.has(flag)).map(|&(name, _)| name)
    }
}

/// Splits a source into the words of its first line and the code, which begins with that line's end, so that lines count from 1.
/// `None` if it has no first line of its own, or one with an open quote.
fn split(source: &[u8]) -> Option<(Vec<Vec<u8>>, &[u8])> {
    let end = source.iter().position(|&byte| byte == b'\n')?;
    let (line, code) = source.split_at_checked(end)?;
    Some((larder_protocol::split_words(line)?, code))
}

/// The flags of an EVAL script, and its code without the shebang.
pub(crate) fn script_head(source: &[u8]) -> Result<(ScriptFlags, &[u8]), ScriptError> {
    if !source.starts_with(b"#!") {
        return Ok((ScriptFlags::COMPATIBLE, source));
    }
    if !source.contains(&b'\n') {
        return Err(refused(b"ERR Invalid script shebang", b""));
    }
    let Some((words, code)) = split(source) else {
        return Err(refused(b"ERR Invalid engine in script shebang", b""));
    };
    let mut words = words.iter();
    let engine = words.next().map_or(&[][..], Vec::as_slice);
    if engine != b"#!lua" {
        return Err(refused(b"ERR Unexpected engine in script shebang: ", engine));
    }
    let mut flags = ScriptFlags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(refused(b"ERR Unknown lua shebang option: ", word));
        };
        for name in names.split(|&byte| byte == b',').filter(|name| !name.is_empty()) {
            let flag = ScriptFlags::named(name)
                .ok_or_else(|| refused(b"ERR Unexpected flag in script shebang: ", name))?;
            flags = flags.with(flag);
        }
    }
    Ok((flags, code))
}

/// The name of a library of functions, and its code without the shebang.
pub(crate) fn library_head(source: &[u8]) -> Result<(Vec<u8>, &[u8]), ScriptError> {
    if !source.starts_with(b"#!") {
        return Err(refused(b"ERR Missing library metadata", b""));
    }
    let Some((words, code)) = split(source) else {
        return Err(refused(b"ERR Invalid library metadata", b""));
    };
    let mut words = words.iter();
    let engine = words.next().and_then(|word| word.get(2..)).unwrap_or_default();
    let mut name = None;
    for word in words {
        let is_name = word.get(..5).is_some_and(|key| key.eq_ignore_ascii_case(b"name="));
        if !is_name {
            return Err(refused(b"ERR Invalid metadata value given: ", word));
        }
        if name.is_some() {
            let reason = b"ERR Invalid metadata value, name argument was given multiple times";
            return Err(refused(reason, b""));
        }
        name = word.get(5..).map(<[u8]>::to_vec);
    }
    let name = name.ok_or_else(|| refused(b"ERR Library name was not given", b""))?;
    if !is_name(&name) {
        return Err(refused(b"ERR ", BAD_NAME.as_bytes()));
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(refused(b"ERR Engine '", &[engine, b"' not found"].concat()));
    }
    Ok((name, code))
}

/// What Redis says of a bad name of a library or a function.
pub(crate) const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Whether a library or a function may have that name.
pub(crate) fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn refused(reason: &[u8], what: &[u8]) -> ScriptError {
    ScriptError::new(Cause::Load, [reason, what].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(source: &str) -> String {
        let error = script_head(source.as_bytes()).expect_err("refused");
        String::from_utf8_lossy(error.text()).into_owned()
    }

    #[test]
    fn reads_flags_and_keeps_lines() {
        let (flags, code) =
            script_head(b"#!lua flags=no-writes,allow-oom\nreturn 1").expect("valid");
        assert_eq!(flags.names().collect::<Vec<_>>(), ["no-writes", "allow-oom"]);
        assert_eq!(code, b"\nreturn 1");
        assert!(script_head(b"return 1").expect("valid").0.has(ScriptFlags::COMPATIBLE));
    }

    #[test]
    fn refuses_in_the_words_of_redis() {
        assert_eq!(error("#!lua"), "ERR Invalid script shebang");
        assert_eq!(error("#!foo bar\n"), "ERR Unexpected engine in script shebang: #!foo");
        assert_eq!(error("#!lua name=x\n"), "ERR Unknown lua shebang option: name=x");
        assert_eq!(error("#!lua flags=bad\n"), "ERR Unexpected flag in script shebang: bad");
    }
}
