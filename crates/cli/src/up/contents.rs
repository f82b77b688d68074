//! What a cluster's folder tells before any option is known: the ports of its nodes, and the default options that it was made with.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use larder_base::sort::CompactSort;

/// The options with which ordinary applications work on several shards. A new folder records them, so that a folder of an earlier
/// release, which has no such record, keeps the behaviour that it had.
const DEFAULTS: [(&str, &str); 3] = [
    ("cluster-databases", "16"),
    ("forward-split-transactions", "yes"),
    ("forward-rename-across-slots", "yes"),
];
const DEFAULTS_FILE: &str = "defaults.conf";

/// The options that the nodes of this folder have unless the user sets others.
pub fn defaults(folder: &Path) -> Result<Vec<(&'static str, String)>, String> {
    if node_ports(folder)?.is_empty() {
        return Ok(DEFAULTS.map(|(name, value)| (name, value.to_owned())).into());
    }
    let record = Some(folder.join(DEFAULTS_FILE)).filter(|path| path.is_file());
    Ok(record.map(|path| ("include", path.display().to_string())).into_iter().collect())
}

/// Writes the options of a new folder into it.
pub fn record_defaults(folder: &Path) -> Result<(), String> {
    let lines = DEFAULTS.map(|(name, value)| format!("{name} {value}\n")).concat();
    let text = format!(
        "# The nodes of this folder have these options, unless larder up is given others.\n{lines}"
    );
    let path = folder.join(DEFAULTS_FILE);
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(&path, text))
        .map_err(|error| format!("Can't write {}: {error}", path.display()))
}

/// The ports of the nodes that have a folder, ascending.
pub fn node_ports(folder: &Path) -> Result<Vec<u16>, String> {
    let failed = |error| format!("Can't use the folder {}: {error}", folder.display());
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed)?,
    };
    let mut ports = Vec::new();
    for entry in entries {
        let name = entry.map_err(failed)?.file_name();
        ports.extend(name.to_str().and_then(|name| name.parse::<u16>().ok()));
    }
    ports.compact_sort();
    Ok(ports)
}
