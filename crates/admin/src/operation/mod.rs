//! The commands that change a running cluster. Each reads the state, makes a plan, has the operator confirm it, and takes
//! steps that can be repeated. None keeps state of its own, so running a command again continues it. It must never know the
//! terminal.
//!
//! A command is a function that takes a [`Session`]: it calls [`Session::lock`], builds a [`Plan`] of [`Task`]s from
//! [`Session::survey`], and passes it to [`Session::execute`].

mod conditions;
mod consent;
mod cut_off;
mod database_kinds;
mod database_usage;
mod dead_links;
mod exposure;
mod failure;
mod first_split;
mod keepers;
mod key_moves;
mod lock;
mod lost_shards;
mod measure;
mod membership;
mod node_login;
pub(crate) mod protection;
mod readers;
mod repair;
mod reshape;
mod resizing;
mod restart;
mod restart_risks;
mod revival;
mod room;
mod session;
mod settings;
mod shutdown;
mod slot_moves;
mod small_replicas;
mod steps;
mod weighing;
pub(crate) mod window;

pub use self::cut_off::EMBEDDED_PROXY;
pub use consent::{Consents, Harm, Named, Risk};
pub use database_kinds::set_databases;
pub(crate) use database_kinds::{KindChange, unable_member};
pub use database_usage::{Database, Request, list_databases};
pub use failure::{Failure, Remedy};
pub use keepers::{keepers, no_loss};
pub(crate) use lost_shards::MEMORY_ONLY;
pub(crate) use measure::in_each_database;
pub use membership::{AddOptions, CreateOptions, add, create, remove};
pub use repair::{Promotion, failover, rebalance};
pub(crate) use reshape::{Wish, reshape, unrest};
pub use restart::{RestartOptions, restart};
pub use revival::fix;
pub use session::{Confirmed, Operator, Options, Outcome, Plan, Session, Task};
pub use settings::deleted_users;
pub use settings::joining::NodeLogin;
pub use settings::secret::new_secret;
pub use settings::{
    Change, Listed, Rotation, add_key_group, change_settings, keep_settings, list_options,
    list_users, plan_changes, remove_key_groups, renew_settings, rotate_password,
};
pub(crate) use settings::{Origin, chosen_options, declared, plan_further};
pub use shutdown::shutdown;
