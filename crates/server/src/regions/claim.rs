//! Whether this server is the region that its files name. Files are copied and replicas are detached, so a server in doubt
//! sends nothing until another region has linked to it. Other regions dial only the operator's addresses and the servers that
//! the live region has named, so such a link is proof.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::layout::Address;
use larder_engine::journal::Mode;
use larder_protocol::encode::encode_command;
use larder_regions::Settings;
use larder_store::DbIndex;
use larder_store::key_history::{Author, Reason};

use super::file::{self, Saved};
use super::host::{Claim, RegionHost};
use crate::durability::region_state;
use crate::node::Node;
use crate::replication::primary::{LinkState, Primary};
use crate::system::clock::now;
use crate::system::dialing;
use crate::system::log::{notice, warning};

/// A former primary that accepts no connection within this time is taken for dead.
const PROBE: Duration = Duration::from_secs(1);

/// Decides from regions.conf and the loaded data which region this server is. No client is served yet.
///
/// # Errors
/// The file cannot be read.
pub fn begin(server: &dyn RegionHost) -> Result<(), String> {
    let saved = file::read(server)?;
    server.node().exclusively(|states| {
        let loaded = &*server.engine().regions.settings;
        let Saved { settings, is_confirmed } = saved.unwrap_or_else(|| without_file(server));
        if !is_confirmed && settings.own().is_some() {
            *server.links().claim.lock() = Claim::Unconfirmed(None);
        }
        let is_same_region = settings.identity() == loaded.identity();
        if settings != *loaded && (!is_same_region || settings.epoch >= loaded.epoch) {
            if !is_same_region && is_foreign(server, loaded, &settings) {
                drop_travelling_keys(server.node(), &settings);
            }
            region_state::change_settings(server.node(), &settings);
            if !is_same_region && server.is_replica() {
                // The stream of its primary builds on stamps that the loaded data does not have.
                server.disown_history(states);
            }
        }
        server.engine().regions.begin_run(now());
        if server.engine().regions.is_on()
            && !server.is_replica()
            && !server.engine().journal.is_active()
        {
            server.set_journal(Mode::Own, None);
        }
    });
    Ok(())
}

/// The settings of a server that has data files and no regions.conf. It may be the region after the loss of a disk.
fn without_file(server: &dyn RegionHost) -> Saved {
    let (loaded, config) = (&*server.engine().regions.settings, server.node().config());
    let ports = [
        config.port,
        config.tls_port,
        config.replica_announce_port,
        config.cluster_announce_port,
        config.cluster_announce_tls_port,
        config.cluster_announce_client_port,
        config.cluster_announce_client_tls_port,
    ];
    let addresses = loaded.own().into_iter().flat_map(|own| &own.addresses);
    let is_listed =
        addresses.filter_map(|it| it.parse::<Address>().ok()).any(|it| ports.contains(&it.port));
    let has_cluster =
        server.engine().settings.in_cluster && Path::new(&config.cluster_config_file).exists();
    if loaded.own().is_none() || is_listed || has_cluster || server.is_replica() {
        return Saved { settings: loaded.clone(), is_confirmed: false };
    }
    warning(&format!(
        "The data is that of region '{}', but {} is missing and the region has no address with this port. \
         The server keeps the keys and is not a region",
        loaded.own_name, config.region_config_file
    ));
    Saved { settings: loaded.left(), is_confirmed: false }
}

/// Whether the loaded data is a backup or another region's, and not what this server held before it joined its group.
fn is_foreign(server: &dyn RegionHost, loaded: &Settings, settings: &Settings) -> bool {
    let backup = server.durability().saves.backup_origin.get().copied();
    let origin = backup.or(loaded.own().map(|_| loaded.origin()));
    settings.own().is_some() && origin.is_some_and(|origin| !origin.precedes(settings))
}

/// A value without its stamps would pass for one from before the group, and the increments in it would be added once more.
fn drop_travelling_keys(node: &Node, settings: &Settings) {
    let drop_in = |db| drop_keys(node, DbIndex(db), |key| settings.mode_at(db, key).is_some());
    let count: usize = settings.linked_databases().iter().map(drop_in).sum();
    warning(&format!(
        "The data has no stamps of region '{}', so its {count} keys with the group's prefixes are left out. \
         The other regions send theirs; `larder cluster restore` writes a backup to all regions",
        settings.own_name
    ));
}

/// Deletes some keys of a database here and on the replicas, and returns their number. Only in the exclusive section.
pub(super) fn drop_keys(node: &Node, db: DbIndex, is_chosen: impl Fn(&[u8]) -> bool) -> usize {
    let (mut count, mut effect) = (0, Vec::new());
    for slot in (0..).map_while(Slot::new) {
        let keys = node.engine.keyspace.keys_in_slot(db, slot, usize::MAX);
        for key in keys.iter().filter(|key| is_chosen(key)) {
            encode_command(&mut effect, &[&b"UNLINK"[..], key]);
        }
        let mut view =
            node.engine.keyspace.view_slots(&node.engine.settings, db, &[slot.get()], now());
        count += view.remove_where(slot.get(), &is_chosen);
        view.release();
        node.background.free(std::mem::take(&mut view.events.trash));
        if !effect.is_empty() && node.engine.journal.records_effects() {
            node.engine.journal.append(db, &effect);
        }
        effect.clear();
    }
    if count > 0 {
        node.engine.keyspace.history().record_mass(db, Reason::Region, Author::default(), now());
    }
    count
}

/// Notes that REPLICAOF NO ONE is about to promote this server. That is a failover only if the primary is gone or steps down.
pub fn note_promotion(server: &dyn RegionHost) {
    let former = server.replication().state().primary.clone();
    if server.engine().regions.is_on() {
        *server.links().claim.lock() = former.map_or(Claim::Unconfirmed(None), Claim::Promoted);
    }
}

/// Looks for the proof that a server in doubt lacks. The timekeeper calls this on every tick.
pub(super) fn review(server: &dyn RegionHost) {
    let claim = server.links().claim.lock().clone();
    if claim == Claim::Confirmed {
        return;
    }
    // A promotion sets the claim and then changes the role, both in the exclusive section.
    drop(server.node().applier_state.lock());
    let reason = match &claim {
        Claim::Confirmed => None,
        _ if server.engine().regions.settings.peers().next().is_none() => {
            Some("there is no other region")
        }
        _ if server.is_replica() => {
            let is_linked = server.replication().state().link == LinkState::Connected;
            is_linked.then_some("it replicates a server of that region")
        }
        _ if has_incoming_link(server) => Some("another region has linked to it"),
        Claim::Promoted(former) => {
            let source = server.node().config().bind_source_addr.clone();
            dialing::connect((former.host.as_str(), former.port), source.as_deref(), PROBE)
                .is_err()
                .then_some("its former primary is gone")
        }
        Claim::Unconfirmed(former) => former
            .as_ref()
            .is_some_and(|former| has_replica(server, former))
            .then_some("its former primary replicates it"),
    };
    // The role may have changed meanwhile, and the finding is about the claim that was read.
    let mut present = server.links().claim.lock();
    match (reason, claim) {
        (_, claim) if *present != claim => {}
        (Some(reason), _) => {
            *present = Claim::Confirmed;
            let name = &server.engine().regions.settings.own_name;
            if server.engine().regions.is_on() {
                notice(&format!("This server is region '{name}': {reason}"));
            }
        }
        (None, Claim::Promoted(former)) => *present = Claim::Unconfirmed(Some(former)),
        (None, _) => {}
    }
}

fn has_incoming_link(server: &dyn RegionHost) -> bool {
    let ledger = server.links().ledger.lock();
    let mut peers = server.engine().regions.settings.peers();
    peers.any(|peer| ledger.progress(peer.id).unlinked_slots < ledger.owned().len())
}

fn has_replica(server: &dyn RegionHost, wanted: &Primary) -> bool {
    server.replication().replicas.all().iter().any(|replica| {
        let state = replica.replica_state.lock().clone();
        let host = replica.host(&state);
        let resolves = || {
            let mut found = (&*wanted.host, wanted.port).to_socket_addrs().into_iter().flatten();
            found.any(|address| address.ip().to_canonical().to_string() == host)
        };
        state.port == wanted.port && (host == wanted.host || resolves())
    })
}

/// Why this server must not dial other regions, and what an operator can do about it.
pub(super) fn doubt(server: &dyn RegionHost) -> Option<String> {
    let name = &server.engine().regions.settings.own_name;
    (!server.links().is_confirmed()).then(|| {
        format!(
            "this server may be a copy of region '{name}' and waits until another region links to it. \
             If it is the region then give its address to `larder geo add-region`. \
             If it is a copy then run `larder geo remove-region` through it"
        )
    })
}
