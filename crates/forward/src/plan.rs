//! Turns a request that the entry node does not serve into parts for other nodes.

use larder_base::Slot;
use larder_base::databases::CURE;
use larder_commands::{CommandError, Flags};
use larder_protocol::Version;
use smallvec::smallvec;

pub use crate::join::CROSS_SLOT;
use crate::join::{Join, Plan, Splitter};
use crate::part::{Absence, Kind, Lane, Needs, Part, Target};
use crate::request::{Merge, Request, Route};
use crate::topology::{Topology, message_slot};
use crate::{rename, scan};

/// The same for a request that this option would allow.
pub(crate) fn cross_slot_without(option: &str) -> CommandError {
    let text = String::from_utf8_lossy(CROSS_SLOT.as_bytes()).into_owned();
    CommandError::new(format!("{text}, or set '{option} yes', which gives up atomicity"))
}

/// Whether an error of the planner says that the request needs a single shard.
pub fn needs_one_shard(error: &CommandError) -> bool {
    memchr::memmem::find(error.as_bytes(), CURE.as_bytes()).is_some()
}

pub(crate) const NO_SHARD: CommandError = CommandError::text("CLUSTERDOWN Hash slot not served");

/// The options that give up atomicity.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// `forward-split-transactions`.
    pub splits_transactions: bool,
    /// `forward-rename-across-slots`.
    pub renames_across_slots: bool,
}

/// The scripts that the entry node knows.
pub trait Scripts {
    /// The source of the script with this SHA-1 digest.
    fn source(&self, digest: &[u8]) -> Option<Vec<u8>>;
}

/// Everything but the request that a plan depends on.
pub struct Planner<'a> {
    /// The shards.
    pub topology: &'a Topology,
    /// The options.
    pub options: Options,
    /// The known scripts.
    pub scripts: &'a dyn Scripts,
    /// The client's protocol version.
    pub version: Version,
    /// The client's user may not do everything.
    pub is_limited: bool,
    /// The selected database is unsharded.
    pub is_unsharded: bool,
    /// CLIENT CACHING for this request.
    pub caching: Option<bool>,
    /// A random number.
    pub random: u64,
}

impl Planner<'_> {
    /// The plan for a request outside a transaction.
    ///
    /// # Errors
    /// The client's reply, if the request cannot be forwarded.
    pub fn request(&self, request: &Request<'_>) -> Result<Plan, CommandError> {
        let mut plan = match request.route() {
            Route::Owner | Route::Split(_) => self.of_keys(request)?,
            Route::Primary | Route::All { .. } if request.is_for_home() => {
                Plan::alone([whole(Slot::HOME, request)], Join::Only)
            }
            // A dead shard must not keep new scripts from the others. It gets the source with the first request that needs it.
            Route::All { .. } if request.caches_script() && !self.topology.is_one_shard => {
                self.of_reachable(request, Merge::OneSucceeded)
            }
            Route::All { merge, replicas } => self.of_all(request, merge, replicas)?,
            Route::Nodes(merge) => self.of_reachable(request, merge),
            Route::Scan => {
                let (part, slot) =
                    scan::part(request).ok_or(CommandError::text("ERR invalid cursor"))?;
                let (slot, join) = match self.is_unsharded {
                    true => (Slot::HOME, Join::HomeScan),
                    false => (slot, Join::Scan(slot)),
                };
                Plan::alone([Part { target: Target::Slot(slot), ..part }], join)
            }
            // The server plans a search itself, because only it can read one.
            Route::Entry | Route::Primary | Route::EverySlot => {
                Plan::alone([whole(self.topology.home.ok_or(NO_SHARD)?, request)], Join::Only)
            }
        };
        if (self.topology.is_one_shard || request.is_for_home())
            && (request.is_pipelined() || request.is_pipelined_in_one_shard())
            && let [only] = plan.parts.as_mut_slice()
        {
            (only.spans_slots, only.has_keyless) = (true, request.keys.is_empty());
            plan.is_alone = false;
        }
        Ok(self.finish(plan))
    }

    /// The plan for PUBLISH. The entry node itself has `receivers` for the message, which only a Larder node can count.
    pub fn message(&self, request: &Request<'_>, receivers: usize) -> Plan {
        let part = Part { kind: Kind::Message, ..whole(message_slot(), request) };
        let join = match self.topology.publisher_has_census {
            true => Join::AtLeast(receivers),
            false => Join::WithOwn(Merge::Sum, format!(":{receivers}\r\n").into_bytes()),
        };
        Plan::spanning(part, join)
    }

    /// Adds what depends on the client.
    pub(crate) fn finish(&self, mut plan: Plan) -> Plan {
        for part in &mut plan.parts {
            part.caching = self.caching;
            if self.is_limited && part.kind == Kind::Script {
                part.needs = Needs::Forwarding("to run a script with the rights of a limited user");
            }
        }
        plan
    }

    fn of_keys(&self, request: &Request<'_>) -> Result<Plan, CommandError> {
        let Some(slot) = request.slots().next() else { unreachable!("the request has keys") };
        if request.slots().all(|other| other == slot) {
            let is_alone = !request.is_pipelined();
            return Ok(Plan { parts: smallvec![whole(slot, request)], join: Join::Only, is_alone });
        }
        let splitter = Splitter { row: request.row, version: self.version, caching: self.caching };
        if self.topology.is_one_shard {
            let part = Part {
                has_several_slots: true,
                may_split: splitter.applies(request),
                ..whole(slot, request)
            };
            let join = if part.may_split { Join::OrSplit(splitter) } else { Join::Only };
            return Ok(Plan::alone([part], join));
        }
        match rename::begin(request) {
            Some((part, rename)) if self.options.renames_across_slots => {
                Ok(Plan::alone([part], Join::Rename(Box::new(rename))))
            }
            Some(_) => Err(cross_slot_without("forward-rename-across-slots")),
            None => splitter.plan(request),
        }
    }

    fn of_reachable(&self, request: &Request<'_>, merge: Merge) -> Plan {
        let ask = |node: &_| Part::for_node(*node, request.args.all(), Absence::Ignored);
        Plan::alone(self.topology.nodes.iter().map(ask), Join::All(merge, self.random))
    }

    /// Each shard is addressed by one of its slots, so that a part finds the new primary after a failover.
    fn of_all(
        &self,
        request: &Request<'_>,
        merge: Merge,
        replicas: bool,
    ) -> Result<Plan, CommandError> {
        if self.topology.shards.is_empty() {
            return Err(NO_SHARD);
        }
        let mut parts: Vec<Part> =
            self.topology.shards.iter().map(|(_, slot)| whole(*slot, request)).collect();
        if request.has(Flags::BLOCKING) {
            for part in &mut parts {
                part.needs = Needs::Forwarding("to wait for the writes of a shared link");
                // A promoted replica cannot vouch for what its former primary had.
                part.writes = true;
            }
        }
        let others = self.topology.others.iter().filter(|_| replicas);
        let absence = if request.changes_replicas() { Absence::Fails } else { Absence::Ignored };
        parts.extend(others.map(|node| Part::for_node(*node, request.args.all(), absence)));
        Ok(Plan::alone(parts, Join::All(merge, self.random)))
    }
}

/// The part that carries a request unchanged to the owner of a slot.
fn whole(slot: Slot, request: &Request<'_>) -> Part {
    let part = Part::of_request(Target::Slot(slot), request);
    if request.blocks() {
        Part { kind: Kind::Blocking, lane: Lane::Private, timeout: request.timeout(), ..part }
    } else if request.watches() {
        Part { kind: Kind::Watch, lane: Lane::Private, ..part }
    } else if request.has(Flags::ALLOW_BUSY) {
        part.on(Lane::Urgent)
    } else {
        part
    }
}

/// The name of the command that takes a script's source, for the one that takes its digest.
pub(crate) fn with_source(name: &[u8]) -> Option<&'static [u8]> {
    let pairs: [(&[u8], &'static [u8]); 2] = [(b"EVALSHA", b"EVAL"), (b"EVALSHA_RO", b"EVAL_RO")];
    pairs.into_iter().find(|(by_digest, _)| name.eq_ignore_ascii_case(by_digest)).map(|(_, to)| to)
}
