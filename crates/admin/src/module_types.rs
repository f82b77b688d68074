//! Finds the nodes that cannot read the JSON documents or Bloom filters of another node: Redis or Valkey without
//! the module. It must never change a node.

use larder_base::modules::{VALUE_TYPES, ValueType};
use larder_cluster::SlotSet;
use larder_cluster::layout::{Difference, Topic};
use larder_remote::{Connection, Error};

use crate::info::Info;
use crate::replies;
use crate::survey::Survey;

/// Whether a node can read values of this type.
pub(crate) fn reads(info: &Info, kind: &ValueType) -> bool {
    let has = |module: Option<&str>| module.is_some_and(|name| info.has_module(name));
    match (info.text("larder_version"), info.text("valkey_version")) {
        ("", "") => has(kind.in_redis),
        ("", _) => has(kind.in_valkey),
        _ => has(kind.in_redis) || has(kind.in_valkey),
    }
}

fn has_used(info: &Info, kind: &ValueType) -> bool {
    info.text("module_types_used").split(' ').any(|name| name == kind.name)
}

/// Whether a node may hold values of this type. Only Larder says which types it has used.
pub(crate) fn may_hold(info: &Info, kind: &ValueType) -> bool {
    if info.text("larder_version").is_empty() { reads(info, kind) } else { has_used(info, kind) }
}

/// The nodes that cannot read a type which another node has used.
pub(crate) fn unreadable(survey: &Survey) -> Vec<Difference> {
    let infos =
        survey.layout.nodes.iter().filter_map(|node| Some((node.id, survey.info(node.id)?)));
    let used = VALUE_TYPES.iter().filter(|kind| infos.clone().any(|(_, it)| has_used(it, kind)));
    let found = used.map(|kind| Difference {
        topic: Topic::Unreadable,
        nodes: infos.clone().filter(|(_, info)| !reads(info, kind)).map(|(id, _)| id).collect(),
        names: vec![kind.plural.to_owned()],
    });
    found.filter(|difference| !difference.nodes.is_empty()).collect()
}

/// A key of this type in one of the slots, in any database of the node.
pub(crate) fn find_key(
    connection: &mut Connection,
    info: &Info,
    kind: &ValueType,
    slots: &SlotSet,
) -> Result<Option<Vec<u8>>, Error> {
    let unsharded = info.unsharded();
    for db in (0..=u8::MAX).filter(|db| !info.text(&format!("db{db}")).is_empty()) {
        connection.call(&["SELECT", &db.to_string()])?;
        let found = scan(connection, kind, &|key| slots.contains(unsharded.routing_slot(db, key)));
        connection.call(&["SELECT", "0"])?;
        if !matches!(found, Ok(None)) {
            return found;
        }
    }
    Ok(None)
}

/// A wanted key of this type in the selected database.
pub(crate) fn scan(
    connection: &mut Connection,
    kind: &ValueType,
    is_wanted: &dyn Fn(&[u8]) -> bool,
) -> Result<Option<Vec<u8>>, Error> {
    let mut cursor = "0".to_owned();
    loop {
        let reply = connection.call(&["SCAN", &cursor, "COUNT", "5000", "TYPE", kind.name])?;
        let [next, keys] = replies::items(&reply) else { return Ok(None) };
        let mut keys = replies::items(keys).iter().filter_map(|key| key.as_bytes());
        let found = keys.find(|key| is_wanted(key));
        cursor = replies::text(next).to_owned();
        if found.is_some() || cursor == "0" {
            return Ok(found.map(<[u8]>::to_vec));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_reads_the_types_of_its_modules() {
        let both = "module:name=ReJSON,ver=1\nmodule:name=bf,ver=1";
        for (info, expected) in [
            (format!("larder_version:0.7.0\n{both}"), [true, true, true]),
            (both.to_owned(), [true, true, false]),
            ("valkey_version:9.0.0\nmodule:name=bf,ver=1".to_owned(), [false, false, true]),
        ] {
            assert_eq!(VALUE_TYPES.each_ref().map(|it| reads(&Info::parse(&info), it)), expected);
        }
    }
}
