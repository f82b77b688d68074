//! Lists in INFO whose items are JSON, in lines such as `event_0:{...}`.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The lines, each ended as in INFO.
pub fn write(name: &str, items: impl Iterator<Item = impl Serialize>) -> String {
    let texts = items.filter_map(|item| serde_json::to_string(&item).ok());
    texts.enumerate().map(|(number, json)| format!("{name}{number}:{json}\r\n")).collect()
}

/// The items among any lines. Those that are damaged, or that only a later release knows, are left out.
pub fn read<T: DeserializeOwned>(name: &str, text: &str) -> impl Iterator<Item = T> {
    let jsons = text.lines().filter_map(move |line| line.strip_prefix(name)?.split_once(':'));
    jsons.filter_map(|(_, json)| serde_json::from_str(json).ok())
}
