//! regions.conf: the settings of this region and the servers that other regions have named. The settings are in the data too,
//! but only this file says that the server is the region and not a copy of it.
//!
//! A `seen` line for the own region holds the port at which this server was confirmed.

use std::fs::{self};
use std::io;
use std::path::Path;

use larder_regions::link::NodeAddress;
use larder_regions::{Settings, Slots};

use super::host::RegionHost;
use crate::config::folder::{Draft, SHARED};
use crate::durability::region_state::check_room;
use crate::node::Node;
use crate::system::log::warning;

const SEEN: &str = Settings::SEEN;

/// Stands in place of the port while the server is in doubt.
const UNCONFIRMED: &str = "unconfirmed";

/// What a server knows of its region when it starts.
pub struct Saved {
    pub settings: Settings,
    /// Whether the server was sure to be the region, and still has the port that it had then.
    pub is_confirmed: bool,
}

/// Reads the file, if there is one.
pub fn read(server: &dyn RegionHost) -> Result<Option<Saved>, String> {
    let path = server.node().config().region_config_file.clone();
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| format!("Cannot read {path}: {error}"))?,
    };
    let settings = Settings::from_file(&text).map_err(|error| error.to_string());
    let settings =
        settings.and_then(|settings| check_room(server.node(), &settings).map(|()| settings));
    let settings = settings.map_err(|reason| format!("Cannot use {path}: {reason}"))?;
    let is_confirmed = lines_of(&text, &settings.own_name).all(|line| line == home(server.node()));
    *server.links().saved.lock() = text;
    Ok(Some(Saved { settings, is_confirmed }))
}

/// The port that tells this server from a copy of its folder.
fn home(node: &Node) -> String {
    let config = node.config();
    format!(":{}", if config.port == 0 { config.tls_port } else { config.port })
}

/// The servers of a region that the file lists.
pub fn seen(server: &dyn RegionHost, region: &str) -> Vec<NodeAddress> {
    let saved = server.links().saved.lock();
    let node = |address: &str| NodeAddress { address: address.to_owned(), slots: Slots::default() };
    // The file may stem from a time when that region was this server's own.
    let is_server = |text: &&str| *text != UNCONFIRMED && !text.starts_with(':');
    lines_of(&saved, region).filter(is_server).map(node).collect()
}

fn lines_of<'t>(text: &'t str, region: &str) -> impl Iterator<Item = &'t str> {
    let pairs = text.lines().filter_map(|line| line.strip_prefix(SEEN)?.split_once(' '));
    pairs.filter(move |(name, _)| *name == region).map(|(_, rest)| rest)
}

/// Brings regions.conf up to date, and logs a failure unless the last attempt had the same.
pub fn save(server: &dyn RegionHost) {
    let error = write(server, None).err();
    let mut last = server.links().file_error.lock();
    if let Some(reason) = error.as_ref().filter(|_| error != *last) {
        warning(&format!("The settings of this region are not saved: {reason}"));
    }
    *last = error;
}

/// Writes the `coming` settings, or else the present ones, unless the file has them already.
pub fn write(server: &dyn RegionHost, coming: Option<&Settings>) -> Result<(), String> {
    // The settings are read under this lock, so that no thread replaces the file with older ones.
    let _writing = server.links().writing.lock();
    let settings = coming.unwrap_or(&server.engine().regions.settings);
    let mut text = if settings.epoch == 0 { String::new() } else { settings.to_string() };
    if let Some(own) = settings.own() {
        let home = if server.links().is_confirmed() { &home(server.node()) } else { UNCONFIRMED };
        text += &format!("{SEEN}{} {home}\n", own.name);
    }
    for member in settings.peers() {
        let nodes = server.links().peer(&member.name).map(|peer| peer.state.lock().nodes.clone());
        for node in nodes.unwrap_or_else(|| seen(server, &member.name)) {
            text += &format!("{SEEN}{} {}\n", member.name, node.address);
        }
    }
    let mut saved = server.links().saved.lock();
    if *saved != text {
        let path = &server.node().config().region_config_file;
        let written = if text.is_empty() { fs::remove_file(path) } else { replace(path, &text) };
        written.map_err(|error| format!("cannot write {path}: {error}"))?;
        *saved = text;
    }
    Ok(())
}

fn replace(path: &str, text: &str) -> io::Result<()> {
    let temporary = format!("{path}.tmp");
    Draft::write(Path::new(&temporary), SHARED, text.as_bytes())?.commit(Path::new(path))
}
