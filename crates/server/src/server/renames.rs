//! The names that the configuration gives to commands.

use std::collections::HashSet;

use larder_engine::registry::Registry;

/// Whether the `rename-command` lines (in lower case) can be followed.
///
/// # Errors
/// For the first line that names no command, or takes a name that another command has.
pub fn check(known: &Registry, renamed: &[(String, String)]) -> Result<(), String> {
    let mut names: HashSet<&str> = known.original_names().collect();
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
