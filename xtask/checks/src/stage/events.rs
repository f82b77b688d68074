//! The table of events. Each begins with a healthy world, makes what else it needs, says which promises it weakens, and
//! leaves all nodes running.

pub mod cluster;
mod copies;
mod databases;
mod faults;
mod import;
pub mod regions;
mod settings;
pub mod snapshots;
pub mod storage;

use anyhow::Result;

use super::features::{
    AOF, CLUSTER, FULL, LONE, NO_LOSS, REGIONS, Row, STORAGE, THREE_SHARDS, USERS,
};
use super::world::World;

/// Something that happens to the servers.
pub struct Event {
    pub row: Row,
    pub play: fn(&mut World) -> Result<()>,
    /// The clients pause during the event in a round with one of these features.
    pub is_idle_with: &'static [&'static str],
    /// The servers must run under libfaketime.
    pub steps_clock: bool,
    /// The servers must run on disks that can fail.
    pub breaks_disk: bool,
}

const ALWAYS: &[&str] = &[LONE, CLUSTER[0], CLUSTER[1]];

/// All events. `larder cluster apply` or `create` and both `status` commands are part of every round.
pub const EVENTS: &[Event] = &[
    event("kill-primary", &[], faults::kill_primary),
    event("kill-replica", &[], faults::kill_replica),
    event("kill-cut-off-primary", &[], faults::kill_cut_off_primary),
    event("kill-sole-member", &[&[NO_LOSS], &[THREE_SHARDS], AOF], faults::kill_sole_member),
    event("kill-all", &[], faults::kill_all),
    event("pause", &[], faults::pause),
    Event { breaks_disk: true, ..event("hung-disk", &[CLUSTER, AOF], faults::hang_disk) },
    Event { breaks_disk: true, ..event("slow-disk", &[AOF], faults::slow_disk) },
    event("lagging-replicas", &[], faults::lag),
    event("shut-down", &[], faults::shut_down),
    event("restart-without-data", &[], faults::restart_without_data),
    event("restart-with-short-aof", &[AOF], faults::restart_with_short_aof),
    Event { steps_clock: true, ..event("clock-step", &[], faults::clock_step) },
    // Writes with a clock that is far ahead stop the links between regions for good, as the manual says.
    Event {
        steps_clock: true,
        is_idle_with: &[REGIONS],
        ..event("clock-jump", &[], faults::clock_jump)
    },
    event("swap-roles", &[&[LONE]], faults::swap_roles),
    event("pause-in-slot-move", &[CLUSTER], cluster::pause_in_slot_move),
    event("cluster-add", &[], cluster::add),
    event("cluster-remove", &[], cluster::remove),
    event("cluster-rebalance", &[], cluster::rebalance),
    event("cluster-failover", &[], cluster::failover),
    event("cluster-restart", &[], cluster::restart),
    event("cluster-fix", &[], cluster::fix),
    event("cluster-keepers", &[], cluster::keepers),
    event("cluster-no-loss", &[], cluster::no_loss),
    event("cluster-database", &[], databases::change_kind),
    event("cluster-config", &[], cluster::config),
    event("cluster-rotate-password", &[&[USERS]], cluster::rotate_password),
    event("settings-while-down", &[], settings::change_while_down),
    event("settings-while-cut-off", &[CLUSTER], settings::change_while_cut_off),
    event("slow-snapshots", &[FULL], snapshots::slow),
    event("bad-storage-disk", &[STORAGE], storage::bad_disk),
    event("import", &[], import::switch_clients),
    event("cluster-backup", &[], copies::backup),
    Event { is_idle_with: ALWAYS, ..event("cluster-restore", &[], copies::restore) },
    Event { is_idle_with: ALWAYS, ..event("geo-create", &[&[REGIONS]], regions::create_again) },
    event("geo-add-region", &[&[REGIONS]], regions::add),
    event("geo-change-prefixes", &[&[REGIONS]], regions::change_prefixes),
    event("geo-remove-region", &[&[REGIONS]], regions::remove),
    event("cut-region-link", &[&[REGIONS]], regions::cut),
    event("restart-region-empty", &[&[REGIONS]], regions::restart_empty),
    event("replica-changes-region", &[&[REGIONS], &[LONE]], regions::lend_replica),
    event("delete-link-user", &[&[REGIONS], &[USERS]], regions::delete_link_user),
];

const fn event(
    name: &'static str,
    needs: &'static [&'static [&'static str]],
    play: fn(&mut World) -> Result<()>,
) -> Event {
    Event {
        row: Row { name, needs },
        play,
        is_idle_with: &[],
        steps_clock: false,
        breaks_disk: false,
    }
}
