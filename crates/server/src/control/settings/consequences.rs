//! What else a change would break: forwarding, region links, TLS clients, or all clients at once. Open connections hide most of
//! that until a restart. This node refuses what is certain, and warns of what depends on others.

use larder_acl::User;
use larder_settings::{Kind, Map};

use super::applying::has_lost_a_login;
use super::lockout::{Login, Setup, may_run};
use crate::config::{Config, TlsAuthClients};
use crate::node::listening::has_port_that_forwards;
use crate::server::Server;
use crate::server::client_limits::CLIENTS_BYTES_MIN;

/// Room for the replies to INFO and CONFIG GET, without which no tool could undo the change.
const REPLY_BYTES_MIN: u64 = 64 * 1024;
/// Room for a few replicas and tools, on a node that has no reserve for administrators.
const CLIENTS_MIN: u32 = 16;

/// Returns the warnings, or the reason for a refusal.
pub fn check(
    server: &Server,
    map: &Map,
    before: &Setup,
    after: &Setup,
) -> Result<Vec<String>, String> {
    if let Some(reason) =
        too_small(server, after).find(|reason| too_small(server, before).all(|it| it != *reason))
    {
        return Err(reason.to_owned());
    }
    let warnings = [
        forwarding(server, map, before, after)?,
        outgoing_links(server, before, after),
        incoming_links(server, before, after),
        tls_clients(&before.config, &after.config),
    ];
    Ok(warnings.into_iter().flatten().chain(lost_basics(server, before, after)).collect())
}

/// A warning for each user that loses a command which tools send without being asked.
fn lost_basics(server: &Server, before: &Setup, after: &Setup) -> Vec<String> {
    let in_cluster =
        ["CLUSTER NODES", "CLUSTER SLOTS"].into_iter().filter(|_| server.cluster.is_on());
    let basics: Vec<&str> = ["INFO", "PING"].into_iter().chain(in_cluster).collect();
    let allows = |user: &User, line: &str| {
        may_run(server, user, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    };
    let warnings = before.users.iter().filter_map(|old| {
        let new = after.user(old.name()).filter(|new| old.is_enabled() && new.is_enabled())?;
        let lost: Vec<&str> = basics.iter().copied().filter(|it| allows(old, it) && !allows(new, it)).collect();
        let name = old.name().escape_ascii();
        (!lost.is_empty()).then(|| format!(
            "The user '{name}' loses {}. `larder cluster`, monitoring and some client libraries may then fail as that user. \
             `larder cli SETTINGS CHANGE USER {name} 1 +COMMAND` returns a right",
            lost.join(", ")
        ))
    });
    warnings.collect()
}

fn too_small(server: &Server, setup: &Setup) -> impl Iterator<Item = &'static str> {
    let config = &setup.config;
    let has_reserve =
        setup.users.iter().any(|user| user.is_enabled() && server.users.proves_privilege(user));
    let limits = [
        (
            config
                .maxmemory_clients
                .resolve(config.maxmemory)
                .is_some_and(|it| it < CLIENTS_BYTES_MIN),
            "A maxmemory-clients below 128kb would close nearly all connections. Add its unit, or %",
        ),
        (
            (1..REPLY_BYTES_MIN).contains(&config.client_output_buffer_limit.normal.hard),
            "A client-output-buffer-limit below 64kb for normal clients would shut out the tools too. Add its unit",
        ),
        (
            config.maxclients < CLIENTS_MIN && !has_reserve,
            "A maxclients below 16 would shut out administrators, who have a reserve only if they have a password",
        ),
    ];
    limits.into_iter().filter_map(|(is_too_small, reason)| is_too_small.then_some(reason))
}

fn forwarding(
    server: &Server,
    map: &Map,
    before: &Setup,
    after: &Setup,
) -> Result<Option<String>, String> {
    let may_forward = |user: &User| {
        server.users.may_forward(user)
            && may_run(server, user, &[b"CLIENT", b"FORWARDING", b"user"])
    };
    let works = |setup: &Setup| setup.admitted(Login::of_forwarding).is_some_and(may_forward);
    if !server.cluster.is_on() || !works(before) || works(after) {
        return Ok(None);
    }
    let text = format!(
        "The nodes could no longer forward requests, which the forwarding port, the memcached port and search need. The user \
         '{}' must keep +client|forwarding, and masterauth must be its password",
        Login::of_forwarding(&after.config).user.escape_debug()
    );
    let has_indexes =
        map.iter().any(|(key, entry)| key.kind == Kind::INDEX && entry.value.is_some());
    let is_used = has_indexes || has_port_that_forwards(&after.config);
    if is_used { Err(text) } else { Ok(Some(text)) }
}

fn outgoing_links(server: &Server, before: &Setup, after: &Setup) -> Option<String> {
    let changes = Login::of_region_links(&before.config) != Login::of_region_links(&after.config);
    (changes && server.node.engine.regions.is_on()).then(|| {
        "Links to other regions get a new login. They cannot reconnect until all regions accept it".to_owned()
    })
}

/// A link that is down at present probably logs in as this node's own links do.
fn incoming_links(server: &Server, before: &Setup, after: &Setup) -> Option<String> {
    if !server.node.engine.regions.is_on() {
        return None;
    }
    let (links, own) =
        (server.node.connected.handed_over.all(), Login::of_region_links(&before.config));
    let names =
        links.iter().map(|link| link.client.session.username()).chain([own.user.as_bytes()]);
    let may_link = |user: &&User| may_run(server, user, &[b"REGION", b"LINK", b"1"]);
    let is_cut = |old: &&User| {
        after.user(old.name()).filter(may_link).is_none_or(|new| has_lost_a_login(old, new))
    };
    let user = names.filter_map(|name| before.user(name)).filter(may_link).find(is_cut)?;
    Some(format!(
        "Links from other regions may no longer get in as the user '{}'. Give those regions a login that stays valid first, \
         with region-user and region-auth",
        user.name().escape_ascii()
    ))
}

fn tls_clients(before: &Config, after: &Config) -> Option<String> {
    let demands =
        |config: &Config| config.tls_port != 0 && config.tls_auth_clients == TlsAuthClients::Yes;
    (demands(after) && (!demands(before) || before.tls_ca_cert_file != after.tls_ca_cert_file)).then(|| {
        "TLS clients and nodes can connect only with a certificate from the CA that is then in force. That includes this tool".to_owned()
    })
}
