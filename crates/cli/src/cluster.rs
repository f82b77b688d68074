//! `larder cluster`: the arguments of the commands that build and operate a cluster. The crate `admin` does the work. It must
//! never decide what happens to a cluster.

mod apply;
mod backup;
pub mod console;
mod databases;
mod exec;
mod settings;
mod status;
mod watch_pods;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use larder_admin::operation::{
    self, AddOptions, CreateOptions, Harm, NodeLogin, Outcome, Promotion, RestartOptions, Session,
};
use larder_admin::plan::FailoverMode;
use larder_admin::{Access, Address, Pool};
use larder_cluster::layout::Node;

use crate::finish;
use crate::login::{self, Login};
use console::Conduct;

/// The exit status for wrong arguments. `status` exits with 1 and 2 for a cluster that is at risk or down.
pub const USAGE_STATUS: u8 = 3;
const NODE_PASSWORD_VARIABLE: &str = "LARDER_NODE_PASSWORD";

#[derive(Args)]
pub struct Arguments {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    login: Login,
}

#[derive(Subcommand)]
enum Action {
    /// Bring nodes to a declared shape: create, grow, shrink, change roles and replace
    Apply(apply::Arguments),
    /// Form a cluster of empty nodes, placed by zone and machine
    Create(Create),
    /// Show shards, zones, lag, memory and risks; exit with 0 if healthy, 1 if at risk, 2 if down
    Status(status::Arguments),
    /// Add empty nodes as shards or replicas, and move a fair share of the slots
    Add(Add),
    /// Take nodes out, after moving their slots and roles away
    Remove(Remove),
    /// Move slots so that the cache misses less, and spread the primaries over the zones
    Rebalance(Rebalance),
    /// Make a replica the primary of its shard
    Failover(Failover),
    /// Complete interrupted slot moves, and cover slots that have no owner
    Fix(Fix),
    /// Restart all nodes in turn while the cluster serves
    Restart(Restart),
    /// Stop all nodes at once without losing a write, for example to switch TLS on
    Shutdown(Target),
    /// Let a few nodes decide failovers, so that one or two shards can fail over too
    Keepers(Switch),
    /// Acknowledge a write only when every in-sync replica has it
    NoLoss {
        #[command(flatten)]
        switch: Switch,
        /// Do not set `appendfsync always`; a shard then needs an operator after a crash of all its nodes
        #[arg(long)]
        keep_appendfsync: bool,
    },
    /// Show the databases, or choose which of them stay whole on one shard
    #[command(subcommand)]
    Database(databases::Action),
    /// Show or change the users of all nodes
    #[command(subcommand)]
    User(settings::User),
    /// Show or change the options of all nodes
    #[command(subcommand)]
    Config(settings::Config),
    /// Add or remove a group of keys that eviction treats differently
    #[command(subcommand)]
    KeyGroup(settings::KeyGroup),
    /// Choose between settings that have diverged, or separate a copy of a cluster from its original
    #[command(subcommand)]
    Settings(settings::Settings),
    /// Change a password on all nodes without interrupting replication
    RotatePassword(settings::RotatePassword),
    /// Save a snapshot of each shard in a folder or an S3 bucket, from replicas where possible
    Backup(backup::Backup),
    /// Write a backup with its users and options, or plain RDB files, into a cluster of any shape, or into a single server
    Restore(backup::Restore),
    /// Take the pods of a lost machine out of the Helm chart's Services within seconds
    WatchPods(watch_pods::Arguments),
}

#[derive(Args)]
struct Target {
    /// Any node of the cluster, as HOST:PORT or a redis:// URL
    address: Address,
    #[command(flatten)]
    conduct: Conduct,
}

#[derive(Args)]
struct Moves {
    /// Move slots key by key, for a slot that does not fit into its target at once
    #[arg(long)]
    key_by_key: bool,
}

#[derive(Args)]
struct Sizes {
    /// Accept a new replica that is too small for its primary's maxmemory
    #[arg(long)]
    allow_small_replica: bool,
}

#[derive(Args)]
struct Create {
    /// The nodes, as HOST:PORT
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<Address>,
    /// Replicas per shard [default: 2 with three nodes, otherwise 1; with Redis, Valkey or --no-keepers, 0 below six nodes]
    #[arg(long, value_name = "N")]
    replicas: Option<u16>,
    /// Create the cluster even if it would not survive the loss of a zone
    #[arg(long)]
    allow_risk: bool,
    /// Lose no acknowledged write in a failover
    #[arg(long)]
    no_loss: bool,
    /// Let the primaries vote on failovers, so that nodes of Redis or Valkey can join later
    #[arg(long, conflicts_with = "no_loss")]
    no_keepers: bool,
    #[command(flatten)]
    sizes: Sizes,
    #[command(flatten)]
    conduct: Conduct,
}

#[derive(Args)]
struct Add {
    #[command(flatten)]
    target: Target,
    /// The new nodes, as HOST:PORT
    #[arg(required = true)]
    new: Vec<Address>,
    /// Replicas per shard [default: as many as the cluster has]
    #[arg(long, value_name = "N")]
    replicas: Option<u16>,
    /// Make all new nodes replicas in the shard of this node
    #[arg(long, value_name = "NODE", conflicts_with = "replicas")]
    replica_of: Option<String>,
    /// The user to log in as on new nodes that refuse the cluster's login
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    node_user: Option<String>,
    /// The password in the files of those nodes; prefer the environment variable LARDER_NODE_PASSWORD
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    node_pass: Option<String>,
    /// Accept a second shard although it would refuse requests that the nodes have seen
    #[arg(long)]
    allow_crossslot: bool,
    #[command(flatten)]
    sizes: Sizes,
    #[command(flatten)]
    moves: Moves,
}

#[derive(Args)]
struct Remove {
    #[command(flatten)]
    target: Target,
    /// The nodes to take out, as HOST:PORT or node ID
    #[arg(required = true, value_name = "NODE")]
    old: Vec<String>,
    /// The number of shards to keep [default: as many as have nodes and replicas left]
    #[arg(long, value_name = "N")]
    shards: Option<u16>,
    #[command(flatten)]
    sizes: Sizes,
    #[command(flatten)]
    moves: Moves,
}

#[derive(Args)]
struct Rebalance {
    #[command(flatten)]
    target: Target,
    /// Accept a second shard although it would refuse requests that the nodes have seen
    #[arg(long)]
    allow_crossslot: bool,
    #[command(flatten)]
    sizes: Sizes,
    #[command(flatten)]
    moves: Moves,
}

#[derive(Args)]
struct Failover {
    #[command(flatten)]
    target: Target,
    /// The replica to promote, as HOST:PORT or node ID [default: the node at ADDRESS]
    #[arg(value_name = "NODE")]
    replica: Option<String>,
    /// Promote the best replica of this primary instead
    #[arg(long, value_name = "NODE", conflicts_with = "replica")]
    from: Option<String>,
    /// Do not wait for the primary, which is down; its latest writes may be lost
    #[arg(long)]
    force: bool,
    /// Like --force, and hold no election, because most primaries are gone
    #[arg(long)]
    takeover: bool,
    /// Promote a replica that has dropped writes, because it lacks their module
    #[arg(long)]
    accept_loss: bool,
}

#[derive(Args)]
struct Fix {
    #[command(flatten)]
    target: Target,
    /// Give up the writes or keys that only the missing nodes have, or accept data that is marked as incomplete
    #[arg(long)]
    accept_loss: bool,
    /// An empty node that is no member yet, to take the place of a lost shard; may be repeated
    #[arg(long = "with", value_name = "NODE")]
    spare: Vec<Address>,
}

#[derive(Args)]
struct Restart {
    #[command(flatten)]
    target: Target,
    /// A shell command that stops and starts one node; {host}, {port} and {id} stand for the node's
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Also restart primaries that have no replica, and nodes whose proxies cannot connect again
    #[arg(long)]
    allow_downtime: bool,
    /// Restart all nodes, also those that an interrupted run has restarted
    #[arg(long)]
    start_over: bool,
}

#[derive(Args)]
struct Switch {
    #[command(flatten)]
    target: Target,
    /// The wanted state
    #[arg(value_parser = ["on", "off"])]
    state: String,
}

/// Runs the subcommand.
pub fn run(arguments: &Arguments) -> ExitCode {
    let access = arguments.login.access();
    finish(match &arguments.action {
        Action::Status(status) => return status::run(status, access, &arguments.login),
        Action::Apply(apply)
            if apply.needs_profile() && matches!(arguments.login.profile(), Ok(None)) =>
        {
            crate::complain(&apply::NO_NODES);
            return ExitCode::from(USAGE_STATUS);
        }
        Action::Apply(apply) => access.and_then(|access| apply.run(&access, &arguments.login)),
        Action::WatchPods(watch) => watch.run(),
        Action::Create(create) => access.and_then(|access| create.run(access)),
        Action::Add(add) => {
            access.and_then(|access| add.run(pool_for_new_nodes(access, &arguments.login)?))
        }
        Action::Remove(remove) => access.and_then(|access| remove.run(access)),
        Action::Rebalance(Rebalance { target, sizes, moves, allow_crossslot }) => {
            access.and_then(|access| {
                target.conduct.run(access, &target.address, |session| {
                    session.options.key_by_key = moves.key_by_key;
                    session.accept(Harm::CrossSlot, *allow_crossslot);
                    session.accept(Harm::SmallReplica, sizes.allow_small_replica);
                    operation::rebalance(session)
                })
            })
        }
        Action::Failover(failover) => access.and_then(|access| failover.run(access)),
        Action::Fix(Fix { target, accept_loss, spare }) => access.and_then(|access| {
            target.conduct.run_with(
                pool_for_new_nodes(access, &arguments.login)?,
                &target.address,
                |session| {
                    session.accept(Harm::Loss, *accept_loss);
                    operation::fix(session, spare)
                },
            )
        }),
        Action::Restart(restart) => access.and_then(|access| restart.run(access)),
        Action::Shutdown(target) => access.and_then(|access| target.shut_down(access)),
        Action::Keepers(Switch { target, state }) => access.and_then(|access| {
            target.conduct.run(access, &target.address, |it| operation::keepers(it, state == "on"))
        }),
        Action::NoLoss { switch: Switch { target, state }, keep_appendfsync } => {
            access.and_then(|access| {
                target.conduct.run(access, &target.address, |it| {
                    operation::no_loss(it, state == "on", *keep_appendfsync)
                })
            })
        }
        Action::Database(action) => access.and_then(|access| action.run(access)),
        Action::User(user) => access.and_then(|access| user.run(access)),
        Action::Config(config) => access.and_then(|access| config.run(access)),
        Action::KeyGroup(group) => access.and_then(|access| group.run(access)),
        Action::Settings(settings) => access.and_then(|access| settings.run(access)),
        Action::RotatePassword(rotate) => {
            access.and_then(|access| rotate.run(access, arguments.login.profile()?))
        }
        Action::Backup(backup) => access.and_then(|access| backup.run(access)),
        Action::Restore(restore) => access.and_then(|access| restore.run(access, &arguments.login)),
    })
}

/// Connections that also reach a new node whose files have an earlier password of the profile.
fn pool_for_new_nodes(access: Access, login: &Login) -> Result<Pool, String> {
    let mut pool = console::pool(access);
    if let Some(profile) = login.profile()? {
        profile.retired_passwords()?.into_iter().for_each(|it| pool.set_second_password(it));
    }
    Ok(pool)
}

impl Target {
    /// Unlike the other commands, it leaves no cluster whose state could be reported.
    fn shut_down(&self, access: Access) -> Result<(), String> {
        let (options, operator) = self.conduct.operator();
        let outcome = Session::open(console::pool(access), &self.address, options, operator)
            .and_then(|mut session| operation::shutdown(&mut session))
            .map_err(|failure| console::explain(&failure, "The shutdown is not complete."))?;
        console::say(match outcome {
            Outcome::DryRun => "This was a dry run: nothing was changed.",
            Outcome::Done | Outcome::NothingToDo => "Done. All nodes have stopped.",
        });
        Ok(())
    }
}

impl Create {
    fn run(&self, access: Access) -> Result<(), String> {
        let seed = self.addresses.first().ok_or("Name at least one node.")?;
        self.conduct.run(access, seed, |session| {
            session.accept(Harm::SmallReplica, self.sizes.allow_small_replica);
            let replicas = self.replicas.map(usize::from);
            let (allows_risk, no_loss, no_keepers) =
                (self.allow_risk, self.no_loss, self.no_keepers);
            operation::create(
                session,
                &self.addresses,
                CreateOptions { replicas, allows_risk, no_loss, no_keepers },
            )
        })
    }
}

impl Add {
    fn run(&self, pool: Pool) -> Result<(), String> {
        let (replicas, replica_of) = (self.replicas.map(usize::from), self.replica_of.clone());
        self.node_pass.iter().for_each(|secret| login::hide_argument(secret));
        let password =
            self.node_pass.clone().or_else(|| std::env::var(NODE_PASSWORD_VARIABLE).ok());
        let login = NodeLogin { user: self.node_user.clone(), password };
        self.target.conduct.run_with(pool, &self.target.address, |session| {
            session.options.key_by_key = self.moves.key_by_key;
            session.accept(Harm::SmallReplica, self.sizes.allow_small_replica);
            session.accept(Harm::CrossSlot, self.allow_crossslot);
            operation::add(session, &self.new, &AddOptions { replicas, replica_of, login })
        })
    }
}

impl Remove {
    fn run(&self, access: Access) -> Result<(), String> {
        self.target.conduct.run(access, &self.target.address, |session| {
            session.options.key_by_key = self.moves.key_by_key;
            session.accept(Harm::SmallReplica, self.sizes.allow_small_replica);
            operation::remove(session, &self.old, self.shards.map(usize::from))
        })
    }
}

impl Failover {
    fn run(&self, access: Access) -> Result<(), String> {
        let Target { address, conduct } = &self.target;
        let promotion = match (&self.from, &self.replica) {
            (Some(primary), _) => Promotion::From(primary.clone()),
            (None, Some(replica)) => Promotion::To(replica.clone()),
            (None, None) => Promotion::To(address.to_string()),
        };
        let mode = match (self.takeover, self.force) {
            (true, _) => FailoverMode::Takeover,
            (false, true) => FailoverMode::Force,
            (false, false) => FailoverMode::Coordinated,
        };
        conduct.run(access, address, |session| {
            session.accept(Harm::Loss, self.accept_loss);
            operation::failover(session, &promotion, mode)
        })
    }
}

impl Restart {
    fn run(&self, access: Access) -> Result<(), String> {
        let restarter = |node: &Node| exec::run(self.exec.as_deref().unwrap_or_default(), node);
        let options = RestartOptions {
            restarter: self.exec.is_some().then_some(&restarter),
            allows_downtime: self.allow_downtime,
            starts_over: self.start_over,
        };
        self.target.conduct.run(access, &self.target.address, |it| operation::restart(it, options))
    }
}
