//! In the crate `server`, only `durability::files` renames and deletes data files. The rules of `persist::folder` reach the disk through
//! it, so the simulated disk sees all that can destroy data.

const SERVER: &str = "crates/server/src/";
const CALLS: [&str; 5] =
    ["fs::rename", "remove_file", "remove_dir", "hard_link", "rustix::fs::unlink"];
/// The modules that may, each with its files.
const ALLOWED: [(&str, &str); 7] = [
    ("durability/files.rs", "snapshots and the AOF"),
    ("cluster/conf_file.rs", "nodes.conf"),
    ("cluster/saver.rs", "the marker beside nodes.conf"),
    ("regions/file.rs", "regions.conf"),
    ("replication/spool.rs", "a file that never keeps its name"),
    ("startup.rs", "the pidfile"),
    ("tier/files.rs", "the storage tier, which no start reads"),
];

/// Reports each line of the product that renames or deletes a file elsewhere.
pub fn check(files: &[(String, String)]) -> Vec<String> {
    let mut wrong = Vec::new();
    for (path, text) in files {
        let Some(module) = path.strip_prefix(SERVER) else { continue };
        if module.contains("tests") || ALLOWED.iter().any(|(allowed, _)| module == *allowed) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines().take_while(|line| *line != "mod tests {")) {
            let code = line.split("//").next().unwrap_or(line);
            if CALLS.iter().any(|call| code.contains(call)) {
                wrong.push(format!(
                    "{path}:{number}: rename and delete data files through durability::files"
                ));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_modules_delete_files() {
        let text = "fs::rename(a, b);\nroles::rename(id); // remove_file\nmod tests {\nfs::remove_file(a);";
        let found = |path: &str| check(&[(format!("{SERVER}{path}"), text.to_owned())]).len();
        assert_eq!(
            ["durability/save.rs", "durability/files.rs", "durability/save_tests.rs"].map(found),
            [1, 0, 0]
        );
    }
}
