//! Reads one node's reply to KEYHISTORY.

use larder_remote::{Cause, Connection, Error};

use super::Removal;
use crate::Value;
use crate::keys::printable;
use crate::replies::{field, field_text, items};

/// What a node is to the key's slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// Its only primary.
    Owner,
    /// One end of a move that goes key by key.
    Moving,
    #[default]
    Other,
}

/// A key that a node holds.
#[derive(Clone, Debug, Default)]
pub(super) struct Stored {
    /// Negative without a TTL.
    pub ttl_ms: i64,
    /// Why a cache entry has no value.
    pub note: String,
}

/// What one node knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    pub node: String,
    pub role: Role,
    pub now_ms: i64,
    pub stored: Option<Stored>,
    pub is_recording: bool,
    /// When it began to record the slot, and from when on it has forgotten nothing.
    pub since_ms: i64,
    pub reach_ms: i64,
    pub removal: Option<Removal>,
    /// Its records are complete from that removal on.
    pub is_last: bool,
    pub mass_removals: Vec<Removal>,
    /// The databases in which the user may ask about the key. Release 0.8 does not tell them.
    pub databases: Option<Vec<u8>>,
}

fn integer(map: &Value, name: &str) -> Option<i64> {
    field(map, name)?.as_integer()
}

/// Clients choose their names, so the text is made harmless for a terminal.
fn shown(map: &Value, name: &str) -> Option<String> {
    field(map, name)?.as_bytes().filter(|text| !text.is_empty()).map(printable)
}

impl Report {
    pub fn read(reply: &Value, node: String) -> Option<Report> {
        let removal = |map: &Value| {
            Some(Removal {
                time_ms: integer(map, "time")?,
                reason: shown(map, "reason")?,
                command: shown(map, "command").map(|name| name.to_uppercase()),
                in_script: integer(map, "script") == Some(1),
                user: shown(map, "user"),
                client: shown(map, "address"),
                client_name: shown(map, "name"),
                node: node.clone(),
            })
        };
        let stored = |map: &Value| {
            Some(Stored {
                ttl_ms: integer(map, "ttl")?,
                note: shown(map, "note").unwrap_or_default(),
            })
        };
        Some(Report {
            role: match field_text(reply, "role") {
                "owner" => Role::Owner,
                "moving" => Role::Moving,
                _ => Role::Other,
            },
            now_ms: integer(reply, "now")?,
            stored: stored(field(reply, "key")?),
            is_recording: integer(reply, "recording")? == 1,
            since_ms: integer(reply, "since")?,
            reach_ms: integer(reply, "reach")?,
            removal: removal(field(reply, "removal")?),
            is_last: integer(reply, "last")? == 1,
            mass_removals: items(field(reply, "mass-removals")?)
                .iter()
                .filter_map(removal)
                .collect(),
            databases: field(reply, "databases").map(|list| {
                items(list).iter().filter_map(|db| u8::try_from(db.as_integer()?).ok()).collect()
            }),
            node,
        })
    }
}

pub(super) fn unexpected(connection: &Connection) -> Error {
    connection.error(Cause::Unexpected("it is no reply to KEYHISTORY".to_owned()))
}

/// Whether a node is Redis, Valkey or an earlier release.
pub(super) fn lacks_command(error: &Error) -> bool {
    error.reply().is_some_and(|reply| reply.starts_with("ERR unknown command"))
}
