//! The names that the configuration gives to commands.

use std::collections::HashSet;

use crate::control::table::registry;

/// Whether the `rename-command` lines (in lower case) can be followed.
///
/// # Errors
/// For the first line that names no command, or takes a name that another command has.
pub fn check(renamed: &[(String, String)]) -> Result<(), String> {
    let known = registry(&[]);
    let mut names: HashSet<&str> = known.iter().map(|entry| entry.command.name).collect();
    for (from, to) in renamed {
        let reason = if !names.remove(from.as_str()) {
            // A command that Larder lacks is as unreachable as such a line wants it.
            if larder_acl::is_known_elsewhere(from) {
                continue;
            }
            "No such command in rename-command"
        } else if !to.is_empty() && !names.insert(to) {
            "Target command name already exists"
        } else {
            continue;
        };
        return Err(format!(
            "\n*** FATAL CONFIG FILE ERROR (Larder {}) ***\n>>> 'rename-command {from} {to}'\n{reason}",
            env!("CARGO_PKG_VERSION")
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_renamed_line_by_line() {
        let pair = |from: &str, to: &str| (from.to_owned(), to.to_owned());
        let lines = [pair("get", "fetch"), pair("set", "get"), pair("fetch", "f"), pair("del", "")];
        assert_eq!(check(&lines), Ok(()));
        let renamed = registry(&lines);
        let name = |called: &str| renamed.find(called.as_bytes()).map(|entry| entry.command.name);
        assert_eq!((name("f"), name("GET"), name("fetch")), (Some("get"), Some("set"), None));
        assert_eq!((name("del"), name("")), (None, None));
        // Logs and streams hold what any server records of itself.
        let recorded = |name: &[u8]| renamed.find_recorded(name).map(|entry| entry.command.name);
        assert_eq!((recorded(b"DEL"), recorded(b"get")), (Some("del"), Some("set")));
        assert_eq!(recorded(b"gett"), None);
        assert!(check(&[pair("gett", "x")]).is_err_and(|text| text.ends_with("rename-command")));
        assert!(check(&[pair("get", "set")]).is_err_and(|text| text.ends_with("already exists")));
    }
}
