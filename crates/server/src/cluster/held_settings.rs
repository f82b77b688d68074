//! Reports the members of the cluster to the state machine of the settings.

use larder_cluster::membership::{Core, SettingsPeer};
use larder_settings::{Heard, Member, Summary, View};

use super::host::ClusterHost;

/// Reports what the core knows at present.
pub(super) fn observe(server: &dyn ClusterHost) {
    let view = server.cluster().core.lock().as_ref().map(view_of);
    if let Some(view) = view {
        server.observe_members(view);
    }
}

fn view_of(core: &Core) -> View {
    let member = |peer: SettingsPeer| Member {
        name: *peer.id.as_bytes(),
        is_voter: peer.is_voter,
        is_reachable: peer.is_reachable,
        primary: peer.primary.map(|id| *id.as_bytes()),
        heard: peer.summary.map_or(Heard::Nothing, |bytes| {
            Summary::decode(&bytes).map_or(Heard::Unsupported, Heard::Summary)
        }),
    };
    let others = core.settings_peers().map(member).collect();
    View { me: *core.my_id().as_bytes(), is_voter: core.is_voter(), others }
}
