//! The option `extended-redis-compatibility`: it hides the fields of replies that Valkey has and Redis 7.4 lacks. Older
//! versions of go-redis fail on a field that they do not know.

use crate::node::Node;

/// Such fields in the lines of CLIENT INFO, CLIENT LIST and ACL LOG.
const OF_CLIENTS: [&str; 4] = ["capa=", "tot-net-in=", "tot-net-out=", "tot-cmds="];
/// Such a field of a node in CLUSTER SHARDS and CLUSTER SLOTS.
const OF_NODES: &str = "availability-zone";

/// The description of a connection as clients are to see it.
pub fn client_line(node: &Node, line: String) -> String {
    if !node.config().extended_redis_compatibility {
        return line;
    }
    let is_shown = |field: &&str| !OF_CLIENTS.iter().any(|name| field.starts_with(name));
    line.split(' ').filter(is_shown).collect::<Vec<_>>().join(" ")
}

/// The name of the field that the replies of CLUSTER are to leave out, if any.
pub fn hidden_node_field(node: &Node) -> Option<&'static str> {
    node.config().extended_redis_compatibility.then_some(OF_NODES)
}
