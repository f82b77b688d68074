//! The users and options that the cluster holds, as the rest of the server sees them. The crate `settings` has the rules, and the
//! thread in `control::settings::runtime` runs them. Here is the state that this thread shares, and its inbox.
//!
//! Settings override the node's files, and at each start the command line overrides the settings. [`options`] and
//! [`users`] compute the result, [`start`] does so before the server opens, and [`conflicts`] lists the entries that are not in force.

pub mod conflicts;
pub mod databases;
pub mod indexes;
pub mod options;
pub mod reset;
pub mod start;
pub mod users;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use larder_acl::Users;
use larder_base::limits::MIB;
use larder_commands::rules::Special;
use larder_commands::{Command, CommandError, Flags};
use larder_engine::restrictions::{Restriction, Restrictions};
use larder_settings::{Access, Heard, Key, NodeName, Peer, Policy, Secret, Standing, Stored, View};
use parking_lot::{Condvar, Mutex};

use crate::blocking::Waiter;
use crate::config::{Config, StoredSettings};

/// The bounds of the inbox. A message beyond them is dropped, and its sender tries again.
const INPUTS_MAX: usize = 4096;
const INPUT_BYTES_MAX: usize = 64 * MIB;

/// Why a node without its settings serves no data, and the cure.
pub const NO_SECRET: &str = "The cluster or primary holds users and options, but this node lacks the secret to get them. Give \
    it the secret with 'larder cluster add'. If all nodes that hold them are lost, restart it with --stored-settings trust";
const WAITS_FOR_MAJORITY: &str = "This node waits to compare its users and options with its cluster or primary. If those are \
    lost for good, restart it without 'stored-settings require'";

const OPEN: Access = Access {
    standing: Standing::Unused,
    waits: false,
    accepts_logins: true,
    is_electable: true,
    is_stored: true,
};

/// The state that the thread of the settings shares. Its locks are leaves.
#[derive(Default)]
pub struct HeldSettings {
    origins: OnceLock<Origins>,
    state: Mutex<Arc<State>>,
    /// The content of the file at the start, until the thread takes it.
    first: Mutex<Stored>,
    /// The users as the files declare them, which hold again when settings are discarded.
    pub(crate) file_users: Mutex<Option<Users>>,
    inbox: Mutex<Inbox>,
    arrived: Condvar,
    conflicts: conflicts::Cache,
}

/// What the node was started with.
#[derive(Default)]
pub struct Origins {
    /// The settings file.
    pub path: PathBuf,
    /// The options of the files and the command line.
    pub files: Config,
    /// The entries that the command line overrides.
    pub pinned: BTreeSet<Key>,
}

/// The settings that are stored and applied.
#[derive(Clone, Default)]
pub struct State {
    /// The content of the file, without the users that were unset.
    pub stored: Stored,
    /// The entries that this node could not apply, with the reasons.
    pub refused: BTreeMap<Key, String>,
}

/// Work for the thread.
pub enum Input {
    /// A message of the exchange.
    Message(Peer, Vec<u8>),
    /// The primary of this replica does not know the command SETTINGS.
    PrimaryUnsupported,
    /// No connection to the primary of this replica could be made.
    PrimaryDown,
    /// The former primary with this number does not answer.
    FormerPrimaryDown(u64),
    /// Another node has told this one the secret.
    FetchedSecret(Secret),
    /// The primary has said on the replication link whether it holds settings.
    PrimaryHolds(bool),
    /// A client waits for the answer to a subcommand.
    Request(Request, Arc<Waiter>),
}

/// The subcommands that the thread answers. Their arguments are in the waiter.
pub enum Request {
    /// SETTINGS CHANGE.
    Change(Caller),
    /// FT.CREATE, or another change of an index or alias.
    Index(Box<crate::search::rights::Proposal>),
    /// SETTINGS SECRET with a secret.
    Secret(Caller),
    /// SETTINGS DUMP.
    Dump,
    /// SETTINGS RESTORE.
    Restore(Caller),
    /// SETTINGS EXCHANGE.
    Exchange,
}

/// The client that asks for a change.
pub struct Caller {
    /// The name of its user.
    pub user: Vec<u8>,
    /// Where it connects from.
    pub address: larder_net::PeerAddr,
    /// Its user and address, for the log.
    pub actor: String,
    /// The same for the timeline.
    pub cause: larder_diagnostics::timeline::Cause,
}

/// What has happened since the thread last looked. It handles the fields in their order.
pub struct News {
    /// The cluster looks different.
    pub view: Option<View>,
    /// The node has left its cluster.
    pub must_reset: bool,
    /// The oldest input.
    pub input: Option<Input>,
}

#[derive(Default)]
struct Inbox {
    inputs: VecDeque<Input>,
    bytes: usize,
    view: Option<View>,
    is_view_new: bool,
    must_reset: bool,
    is_woken: bool,
    /// What clients may do. It shares this lock so that no view arrives unnoticed while the thread opens the node.
    access: Option<Access>,
    is_starting: bool,
}

impl Inbox {
    fn enact(&mut self, restrictions: &Restrictions, access: Access) -> bool {
        // In this order no request is refused that should wait, or served that should be refused.
        if access.waits {
            restrictions.set(Restriction::BrieflyComparing, true);
        }
        restrictions.set(Restriction::Comparing, !access.serves());
        restrictions.set(Restriction::BrieflyComparing, access.waits);
        self.access.replace(access) != Some(access)
    }
}

impl Input {
    fn bytes(&self) -> usize {
        if let Input::Message(_, message) = self { message.len() } else { 0 }
    }
}

/// Whether a command waits while the node compares its settings, and is refused while it lacks them.
pub fn needs_settings(command: &Command) -> bool {
    let uses_data = !command.flags.has(Flags::STALE) || command.flags.has(Flags::PUBSUB);
    (uses_data && !command.rules.has(Special::HealthCheck)) || command.rules.has(Special::Reveals)
}

impl HeldSettings {
    /// What the node was started with.
    pub fn origins(&self) -> &Origins {
        self.origins.get_or_init(Origins::default)
    }

    /// The settings that are stored and applied.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.lock())
    }

    /// The whole content of the file at the start. Only the first call gets it.
    pub fn take_first(&self) -> Stored {
        std::mem::take(&mut self.first.lock())
    }

    /// What the node does until it has compared its settings.
    pub fn policy(&self) -> Policy {
        match self.origins().files.stored_settings {
            StoredSettings::Compare => Policy::Compare,
            StoredSettings::Require => Policy::Require,
            StoredSettings::Trust | StoredSettings::Ignore => Policy::Trust,
        }
    }

    /// Publishes new settings.
    pub fn set_state(&self, state: State) {
        *self.state.lock() = Arc::new(state);
    }

    /// Whether the node was started with `stored-settings ignore`.
    pub fn is_ignored(&self) -> bool {
        self.origins().files.stored_settings == StoredSettings::Ignore
    }

    /// Remembers the users that the files declare.
    pub fn note_file_users(&self, users: &Users) {
        *self.file_users.lock() = Some(users.clone());
    }

    /// What clients may do.
    pub fn access(&self) -> Access {
        self.inbox.lock().access.unwrap_or(OPEN)
    }

    /// Refuses logins while the node may know outdated passwords.
    ///
    /// # Errors
    /// The reply to the login.
    pub fn check_login(&self) -> Result<(), CommandError> {
        if self.access().accepts_logins { Ok(()) } else { Err(self.refusal()) }
    }

    /// Refuses an operator's command to make this node a primary that could not serve.
    ///
    /// # Errors
    /// The reply to the command.
    pub fn check_promotion(&self) -> Result<(), CommandError> {
        match self.access().standing {
            Standing::NoSecret => Err(CommandError::new(format!("NOSECRET {NO_SECRET}"))),
            Standing::Unused
            | Standing::Current
            | Standing::Comparing
            | Standing::Unconfirmed
            | Standing::Diverged => Ok(()),
        }
    }

    /// The reply to requests that the node does not serve yet.
    #[cold]
    pub fn refusal(&self) -> CommandError {
        let reason = match self.policy() {
            _ if self.access().standing == Standing::NoSecret => NO_SECRET,
            Policy::Require => WAITS_FOR_MAJORITY,
            Policy::Compare | Policy::Trust => "This node is fetching newer users and options",
        };
        CommandError::new(format!("LOADING {reason}"))
    }

    /// A member that cannot hold settings, if this node has heard from one.
    pub fn unsupported_member(&self) -> Option<NodeName> {
        self.inbox.lock().view.as_ref()?.unsupported_member()
    }

    /// A member that has heard of other settings than those in force here. With `counts_silent`, also one that does not answer.
    pub fn member_with_other_map(&self, counts_silent: bool) -> Option<NodeName> {
        let (state, inbox) = (self.state(), self.inbox.lock());
        let view = inbox.view.as_ref()?;
        let silent = view.others.iter().find(|member| counts_silent && !member.is_reachable);
        let mut differing = view.members_without(&state.stored.map);
        let differing = differing.find(|it| it.is_reachable && it.heard != Heard::Unsupported);
        silent.or(differing).map(|member| member.name)
    }

    /// Takes over the bus's view of the cluster. If that shows settings to a node which has not compared yet, the node stops
    /// serving before this returns.
    pub fn observe(&self, restrictions: &Restrictions, view: View) {
        let mut inbox = self.inbox.lock();
        if inbox.view.as_ref() == Some(&view) {
            return;
        }
        let access = inbox.access.unwrap_or(OPEN);
        // The first view ends the load, during which the settings may have changed.
        let may_be_behind = match inbox.view {
            None => access.standing != Standing::Unused || view.shows_settings(),
            Some(_) => inbox.is_starting && view.shows_settings(),
        };
        inbox.is_starting |= inbox.view.is_none();
        if may_be_behind && access.serves() && self.policy() != Policy::Trust {
            let comparing = Access {
                standing: Standing::Comparing,
                waits: true,
                accepts_logins: false,
                ..access
            };
            inbox.enact(restrictions, comparing);
        }
        (inbox.view, inbox.is_view_new) = (Some(view), true);
        self.arrived.notify_one();
    }

    /// Takes over the thread's verdict, unless a newer view may contradict it. Returns whether anything has changed.
    pub fn set_access(
        &self,
        restrictions: &Restrictions,
        access: Access,
        is_starting: bool,
    ) -> bool {
        let mut inbox = self.inbox.lock();
        if inbox.is_view_new && access.serves() {
            return false;
        }
        inbox.is_starting = is_starting;
        inbox.enact(restrictions, access)
    }

    /// Hands a message of the exchange to the thread, or drops it if too many wait.
    pub fn receive(&self, from: Peer, message: Vec<u8>) {
        self.push(Input::Message(from, message));
    }

    /// Hands work to the thread; false if too much waits.
    pub fn push(&self, input: Input) -> bool {
        let mut inbox = self.inbox.lock();
        let has_room = inbox.inputs.len() < INPUTS_MAX && inbox.bytes < INPUT_BYTES_MAX;
        if has_room {
            inbox.bytes += input.bytes();
            inbox.inputs.push_back(input);
            self.arrived.notify_one();
        }
        has_room
    }

    /// Has the settings discarded before any later request is handled.
    pub fn request_reset(&self) {
        self.inbox.lock().must_reset = true;
        self.arrived.notify_one();
    }

    /// Lets the thread look at the configuration.
    pub fn wake(&self) {
        self.inbox.lock().is_woken = true;
        self.arrived.notify_one();
    }

    /// Waits for news, at most for this time if one is given.
    pub fn wait(&self, time: Option<Duration>) -> News {
        let mut inbox = self.inbox.lock();
        if inbox.inputs.is_empty() && !(inbox.is_view_new || inbox.must_reset || inbox.is_woken) {
            match time {
                Some(time) => drop(self.arrived.wait_for(&mut inbox, time)),
                None => self.arrived.wait(&mut inbox),
            }
        }
        inbox.is_woken = false;
        let input = inbox.inputs.pop_front();
        inbox.bytes -= input.as_ref().map_or(0, Input::bytes);
        let view = std::mem::take(&mut inbox.is_view_new).then(|| inbox.view.clone()).flatten();
        News { view, must_reset: std::mem::take(&mut inbox.must_reset), input }
    }
}
