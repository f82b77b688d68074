//! The names that the configuration gives to commands.

use std::collections::HashSet;

use larder_engine::registry::Registry;

/// Returns a function that takes the `rename-command` lines (in lower case) in their order. It refuses one that names no command, or
/// takes a name that another command has.
pub fn checker(known: &Registry) -> impl FnMut([String; 2]) -> Result<(), String> + use<> {
    let mut names: HashSet<String> = known.original_names().map(str::to_owned).collect();
    move |[from, to]| {
        if !names.remove(&from) {
            // A command that Larder lacks is as unreachable as such a line wants it.
            if !larder_acl::is_known_elsewhere(&from) {
                return Err("No such command in rename-command".to_owned());
            }
        } else if !to.is_empty() && !names.insert(to) {
            return Err("Target command name already exists".to_owned());
        }
        Ok(())
    }
}
