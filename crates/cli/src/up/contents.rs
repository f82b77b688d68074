//! What a cluster's folder tells before any option is known: the ports of its nodes, and the default options that it was made with.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use larder_base::sort::CompactSort;
use larder_server::config::split::quote;

use crate::recommended;

/// A new folder records its options here, so that a later release gives it no other limit or policy.
const DEFAULTS_FILE: &str = "defaults.conf";
const HEAD: &str = "# The nodes of this folder start with these options. Those of the command line override them.\n";

/// The file of 0.7 and earlier. Its last two options give up atomicity, and were not the user's choice.
const FORMER_TEXT: &str = "\
# The nodes of this folder have these options, unless larder up is given others.
cluster-databases 16
forward-split-transactions yes
forward-rename-across-slots yes
";

/// The recommended options that do not suit nodes on one machine, besides all ports. Clients have no load balancer here that would
/// lead them to a new primary, so a former primary keeps its clients.
const LEFT_OUT: [&str; 6] =
    ["aclfile", "bind", "dir", "forward-follow-primary", "masteruser", "maxmemory"];

/// A node needs about this much for itself and its replication backlog before it has room for keys.
const MAXMEMORY_MIN: u64 = 32 << 20;

/// The options that the nodes of a folder have unless the user sets others.
pub struct Defaults {
    /// The lines of a configuration file.
    pub text: String,
    origin: Origin,
}

#[derive(PartialEq, Eq)]
enum Origin {
    New,
    Stored,
    /// The folder's file is [`FORMER_TEXT`].
    Former,
}

impl Defaults {
    /// Those of an existing folder, or else the recommended ones for so many `nodes` on this machine. Nothing is written.
    pub fn of(folder: &Path, nodes: u64) -> Result<Defaults, String> {
        if node_ports(folder)?.is_empty() {
            let text = recommended_text(larder_server::config::machine::memory(), nodes);
            return Ok(Defaults { text, origin: Origin::New });
        }
        let path = folder.join(DEFAULTS_FILE);
        let (text, origin) = match fs::read(&path) {
            Ok(text) if text == FORMER_TEXT.as_bytes() => {
                (format!("{HEAD}cluster-databases 16\n"), Origin::Former)
            }
            Ok(_) => (format!("include {}\n", quote(&path.display().to_string())), Origin::Stored),
            Err(error) if error.kind() == ErrorKind::NotFound => (String::new(), Origin::Stored),
            Err(error) => return Err(format!("Can't read {}: {error}", path.display())),
        };
        Ok(Defaults { text, origin })
    }

    /// Writes them into the folder if it lacks them. Returns a notice if an existing cluster behaves differently from now on.
    pub fn record(&self, folder: &Path) -> Result<Option<String>, String> {
        let path = folder.join(DEFAULTS_FILE);
        if self.origin != Origin::Stored {
            let draft = path.with_extension("new");
            fs::create_dir_all(folder)
                .and_then(|()| fs::write(&draft, &self.text))
                .and_then(|()| fs::rename(&draft, &path))
                .map_err(|error| format!("Can't write {}: {error}", path.display()))?;
        }
        Ok((self.origin == Origin::Former).then(|| {
            format!(
                "Removed forward-split-transactions and forward-rename-across-slots from {}, because they give up atomicity.",
                path.display()
            )
        }))
    }
}

/// The `nodes` share a quarter of the machine's `memory`, which leaves the rest to the application and the developer's tools.
fn recommended_text(memory: Option<u64>, nodes: u64) -> String {
    let suits = |line: &&str| {
        let name = line.split(' ').next().unwrap_or_default();
        name.starts_with(char::is_alphabetic)
            && !name.ends_with("port")
            && !LEFT_OUT.contains(&name)
    };
    let mut text = HEAD.to_owned();
    text.extend(recommended::CONFIG.lines().filter(suits).flat_map(|line| [line, "\n"]));
    let share = memory.map(|bytes| (bytes / 4 / nodes.max(1)).max(MAXMEMORY_MIN));
    text.extend(share.map(|bytes| format!("maxmemory {bytes}\n")));
    text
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
