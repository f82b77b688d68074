//! regions.conf: the settings of this region and the servers that other regions have named. The settings are in the data too,
//! but a server that saves no data must not forget that it is a region.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use larder_regions::link::NodeAddress;
use larder_regions::{Settings, Slots};

use super::host::RegionHost;
use crate::durability::region_state::check_room;

const SEEN: &str = Settings::SEEN;

/// Reads the file, if there is one.
pub fn read(server: &dyn RegionHost) -> Result<Option<Settings>, String> {
    let path = server.config().region_config_file.clone();
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| format!("Cannot read {path}: {error}"))?,
    };
    let settings = Settings::from_file(&text).map_err(|error| error.to_string());
    let settings = settings.and_then(|settings| check_room(server).map(|()| settings));
    *server.links().saved.lock() = text;
    settings.map(Some).map_err(|reason| format!("Cannot use {path}: {reason}"))
}

/// The servers of a region that the file lists.
pub fn seen(server: &dyn RegionHost, region: &str) -> Vec<NodeAddress> {
    let saved = server.links().saved.lock();
    let pairs = saved.lines().filter_map(|line| line.strip_prefix(SEEN)?.split_once(' '));
    let node = |address: &str| NodeAddress { address: address.to_owned(), slots: Slots::default() };
    pairs.filter(|(name, _)| *name == region).map(|(_, address)| node(address)).collect()
}

/// Writes these settings, unless the file has them already.
pub fn write(server: &dyn RegionHost, settings: &Settings) -> Result<(), String> {
    let mut text = if settings.epoch == 0 { String::new() } else { settings.to_string() };
    for member in settings.peers() {
        let nodes = server.links().peer(&member.name).map(|peer| peer.state.lock().nodes.clone());
        for node in nodes.unwrap_or_else(|| seen(server, &member.name)) {
            text += &format!("{SEEN}{} {}\n", member.name, node.address);
        }
    }
    let mut saved = server.links().saved.lock();
    if *saved != text {
        let path = &server.config().region_config_file;
        let written = if text.is_empty() { fs::remove_file(path) } else { replace(path, &text) };
        written.map_err(|error| format!("cannot write {path}: {error}"))?;
        *saved = text;
    }
    Ok(())
}

fn replace(path: &str, text: &str) -> io::Result<()> {
    let temporary = format!("{path}.tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let folder = Path::new(path).parent().filter(|folder| !folder.as_os_str().is_empty());
    crate::config::folder::sync_folder(folder.unwrap_or(Path::new(".")))
}
