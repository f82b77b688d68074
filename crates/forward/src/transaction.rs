//! Plans EXEC. The entry node has queued the commands, and sends them all at once.
//!
//! Some clients ignore an error in the reply to EXEC. So the [`Outlook`] finds the same refusals while the commands are queued.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_base::databases::CURE;
use larder_cluster::NodeId;
use larder_commands::rules::{Forwarding, Special};
use larder_commands::{CommandError, Flags, Group};

use crate::join::{Join, Plan, SplitCommand};
use crate::part::{Absence, Part, Target, Watched};
use crate::plan::{CROSS_SLOT, NO_SHARD, Planner, cross_slot_without, with_source};
use crate::request::{Request, Route};
use crate::split::Split;
use crate::topology::{may_stay_home, message_slot};

const SPLIT_OPTION: &str = "forward-split-transactions";

/// The keys that a client watches.
#[derive(Clone, Copy, Debug)]
pub struct Watch<'a> {
    /// Their slots; empty without WATCH.
    pub slots: &'a [Slot],
    /// The link that watches all of them. `None` if it is lost, or if they were watched in several places.
    pub place: Option<Watched>,
}

/// The reply to EXEC after the owner refused a queued command with this error. The client got QUEUED for that command.
pub(crate) fn aborted_by(error: &[u8]) -> Vec<u8> {
    let cause = error.strip_prefix(b"-ERR ").or(error.get(1..)).unwrap_or_default();
    [b"-EXECABORT Transaction discarded because of: ", cause].concat()
}

/// Whether a transaction without WATCH is pipelined with several shards too, unless it is split.
pub fn is_pipelined(requests: &[Request<'_>]) -> bool {
    !requests.is_empty() && requests.iter().all(Request::is_pipelined)
}

/// Whether a transaction consists of messages, and so belongs on the node that orders them.
pub fn only_publishes(requests: &[Request<'_>]) -> bool {
    !requests.is_empty() && requests.iter().all(Request::publishes)
}

/// Passes on the SCRIPT FLUSH of a transaction, or these nodes would supply the scripts again. If the transaction is aborted, they
/// have only lost copies of the primary's scripts. A node that is down cannot change the reply to EXEC.
pub fn script_flushes(nodes: impl Iterator<Item = NodeId>) -> Vec<Part> {
    nodes.map(|node| Part::for_node(node, &[b"SCRIPT", b"FLUSH"], Absence::Ignored)).collect()
}

/// What decides whether a transaction can be forwarded, apart from its commands.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// One shard owns all slots, and none of them is migrating.
    pub is_one_shard: bool,
    /// The selected database is unsharded.
    pub is_unsharded: bool,
    /// `forward-split-transactions`.
    pub splits: bool,
    /// The client watches keys.
    pub watches: bool,
}

/// What the commands that are queued so far mean for forwarding. It grows command by command, because a queue may be long.
#[derive(Debug, Default)]
pub struct Outlook {
    first: Option<Slot>,
    has_several_slots: bool,
    /// One command needs keys of several slots at once.
    is_atomic: bool,
    /// The transaction cannot run on the entry node.
    leaves: bool,
    /// The refusal of the first command that cannot be forwarded.
    barred: Option<CommandError>,
}

impl Outlook {
    /// The outlook of an empty transaction, whose client watches keys of these slots. `leaves`: they are on another node.
    pub fn new(watched: impl Iterator<Item = Slot>, leaves: bool) -> Outlook {
        let mut outlook = Outlook { leaves, ..Outlook::default() };
        watched.for_each(|slot| outlook.add_slot(slot));
        outlook
    }

    fn add_slot(&mut self, slot: Slot) {
        self.has_several_slots |= *self.first.get_or_insert(slot) != slot;
    }

    /// Adds the next command. `leaves`: the entry node cannot run it.
    ///
    /// # Errors
    /// The transaction can no longer run, whichever commands follow.
    pub fn add(
        &mut self,
        request: &Request<'_>,
        leaves: bool,
        setting: Setting,
    ) -> Result<(), CommandError> {
        request.slots().for_each(|slot| self.add_slot(slot));
        let first = request.slots().next();
        self.is_atomic |= request.slots().any(|slot| Some(slot) != first)
            && !matches!(request.route(), Route::Split(_));
        let is_spread = self.has_several_slots && !setting.is_one_shard;
        self.leaves |= leaves || is_spread;
        if self.barred.is_none() {
            self.barred = check(request, setting.is_one_shard, setting.is_unsharded).err();
        }
        match &self.barred {
            Some(refusal) if self.leaves => Err(refusal.clone()),
            _ if is_spread && (setting.watches || self.is_atomic) => Err(CROSS_SLOT),
            _ if is_spread && !setting.splits => Err(cross_slot_without(SPLIT_OPTION)),
            _ => Ok(()),
        }
    }
}

/// Refuses a command that would change the link instead of the client's connection, or would miss the other shards.
fn check(
    request: &Request<'_>,
    is_one_shard: bool,
    is_unsharded: bool,
) -> Result<(), CommandError> {
    let is_allowed = match request.route() {
        Route::Owner | Route::Split(_) | Route::Primary => true,
        Route::All { .. } | Route::Scan | Route::EverySlot | Route::Nodes(_) => {
            is_one_shard || is_unsharded && may_stay_home(request.row)
        }
        // The node that runs the transaction may not hold the cursor.
        Route::Entry if matches!(request.row.rules.forwarding, Forwarding::Search(_)) => false,
        Route::Entry => {
            let subscribes = request.has(Flags::PUBSUB.or(Flags::NOSCRIPT));
            let is_of_connection = matches!(request.row.group, Group::Connection | Group::Cluster)
                && !request.row.rules.has(Special::SelfContained);
            !(subscribes || is_of_connection || request.has(Flags::ADMIN))
        }
    };
    if is_allowed {
        return Ok(());
    }
    let name = String::from_utf8_lossy(request.args.at(0)).to_ascii_uppercase();
    let cure = match request.route() != Route::Entry && may_stay_home(request.row) {
        true => format!("{CURE}, or send"),
        false => "Send".to_owned(),
    };
    Err(CommandError::new(format!(
        "EXECABORT Transaction discarded because of: {name} cannot be part of a forwarded transaction. \
             {cure} it outside MULTI"
    )))
}

impl Planner<'_> {
    /// The plan for a transaction; `None` if it is aborted because its watch is lost.
    ///
    /// # Errors
    /// The reply to EXEC, if the transaction cannot be forwarded.
    pub fn transaction(
        &self,
        requests: &[Request<'_>],
        exec: &Request<'_>,
        watch: Watch<'_>,
    ) -> Result<Option<Plan>, CommandError> {
        requests
            .iter()
            .try_for_each(|it| check(it, self.topology.is_one_shard, self.is_unsharded))?;
        let is_guarded = !watch.slots.is_empty() || !exec.keys.is_empty();
        let guarded = watch.slots.iter().copied().chain(exec.slots());
        let mut slots = requests.iter().flat_map(Request::slots).chain(guarded);
        let home = only_publishes(requests).then(message_slot);
        let home = home.or(self.is_unsharded.then_some(Slot::HOME)).or(self.topology.home);
        let slot = slots.next().or(home).ok_or(NO_SHARD)?;
        let has_several_slots = slots.any(|other| other != slot);
        let is_one_shard = self.topology.is_one_shard
            || self.is_unsharded && slot == Slot::HOME && !has_several_slots;
        if has_several_slots && !is_one_shard {
            if is_guarded {
                return Err(CROSS_SLOT);
            }
            return match self.split(requests, slot) {
                plan if self.options.splits_transactions => plan.map(Some),
                Ok(_) => Err(cross_slot_without(SPLIT_OPTION)),
                Err(_) => Err(CROSS_SLOT),
            };
        }
        let (target, join) = match watch.place {
            _ if watch.slots.is_empty() => (Target::Slot(slot), Join::Only),
            Some(place) => (Target::Watched(place), Join::Watched(self.version)),
            None => return Ok(None),
        };
        let mut part = Part {
            spans_slots: is_one_shard,
            has_several_slots,
            ..Part::of_words(target, &[b"MULTI"])
        };
        requests.iter().for_each(|request| self.add(&mut part, request));
        part.add_keys_of(exec);
        part.add_words(&[&[&b"EXEC"[..]], exec.args.from(1)].concat());
        let is_alone = is_guarded || !is_one_shard && !is_pipelined(requests);
        let mut plan = self.finish(Plan { is_alone, ..Plan::alone([part], join) });
        if requests.iter().any(Request::changes_replicas) {
            plan.is_alone = true;
            plan.wait_for(script_flushes(self.topology.others.iter().copied()));
        }
        Ok(Some(plan))
    }

    /// NOSCRIPT within a transaction cannot be repaired afterwards, so a known script is sent with its source.
    fn add(&self, part: &mut Part, request: &Request<'_>) {
        part.add_keys_of(request);
        let args = request.args;
        match with_source(args.at(0))
            .and_then(|name| Some((name, self.scripts.source(args.at(1))?)))
        {
            Some((name, source)) => {
                part.add_request(request, &[&[name, &source], args.from(2)].concat());
            }
            None => part.add_request(request, args.all()),
        }
    }

    /// One transaction for each slot. Commands without keys join that of `first`.
    fn split(&self, requests: &[Request<'_>], first: Slot) -> Result<Plan, CommandError> {
        let mut parts: BTreeMap<Slot, (usize, Part)> = BTreeMap::new();
        let mut commands = Vec::with_capacity(requests.len());
        for request in requests {
            let mut places = Vec::new();
            let mut add = |slot: Slot, write: &dyn Fn(&mut Part)| {
                let number = parts.len();
                let begin = || (number, Part::of_words(Target::Slot(slot), &[b"MULTI"]));
                let (number, part) = parts.entry(slot).or_insert_with(begin);
                places.push((*number, part.commands - 1));
                write(part);
            };
            let slot = request.slots().next().unwrap_or(first);
            let split = match request.route() {
                _ if request.slots().all(|other| other == slot) => {
                    add(slot, &|part| self.add(part, request));
                    None
                }
                Route::Split(merge) => {
                    let split = Split::of(request)?;
                    for (slot, words) in split.commands() {
                        add(slot, &|part| split.add(part, request, words));
                    }
                    Some((merge, split.order))
                }
                _ => return Err(CROSS_SLOT),
            };
            commands.push(SplitCommand { places, split });
        }
        let mut parts: Vec<_> = parts.into_values().collect();
        parts.sort_unstable_by_key(|(number, _)| *number);
        parts.iter_mut().for_each(|(_, part)| part.add_words(&[b"EXEC"]));
        let parts = parts.into_iter().map(|(_, part)| part);
        Ok(self.finish(Plan::alone(parts, Join::Transaction(commands))))
    }
}
