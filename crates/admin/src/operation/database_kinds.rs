//! Changes databases between sharded and unsharded. It must never delete a key unless the operator has accepted that.
//!
//! With one shard, no key changes its place. With several, a database is closed to writes, emptied or found empty, switched and
//! opened again. The nodes store each of those states, so an interrupted change can be continued or taken back.

use larder_base::{DatabaseSet, Slot};
use larder_cluster::NodeId;
use larder_cluster::layout::{Databases, Layout};

use super::conditions;
use super::database_usage::list_databases;
use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::settings::{secret, stored};
use crate::backup::counted;
use crate::info::Info;
use crate::survey::Survey;

const CLUSTER_CLIENTS: &str = "With several shards, clients with cluster support get ASK in an unsharded database, which many do not \
    follow in transactions, in pipelines or with client-side caching. Let such programs use the forwarding port, without cluster support.";

/// Makes these databases unsharded, or sharded. With `accepts_loss`, a cluster of several shards deletes their keys for that.
///
/// # Errors
/// A member is unfit or unreachable, slots are moving, a database has keys that may not be deleted, or a step fails.
pub fn set_databases(
    session: &mut Session,
    numbers: DatabaseSet,
    is_unsharded: bool,
    accepts_loss: bool,
) -> Result<Outcome, Failure> {
    session.require_cluster()?;
    session.lock()?;
    let mut wanted = session.layout().unsharded();
    numbers.iter().for_each(|db| wanted.set(db, is_unsharded));
    let change = KindChange::towards(session.layout(), wanted, numbers);
    if !accepts_loss {
        change.require_empty(session.survey())?;
    }
    let plan = change.plan(session, accepts_loss)?;
    session.execute(&plan)
}

/// The first member that answers and cannot have these databases unsharded, as a sentence.
pub(crate) fn unable_member(survey: &Survey, unsharded: DatabaseSet) -> Option<String> {
    survey.answering().into_iter().find_map(|node| {
        let (info, address) = (survey.info(node.id)?, &node.address);
        let linked = info.region_databases();
        if let Some(db) = unsharded.iter().find(|db| linked.contains(*db)) {
            return Some(format!(
                "Node {address} belongs to a region, and database {db} must stay sharded because its keys travel."
            ));
        }
        node.databases.is_none().then(|| {
            format!(
                "Node {address} runs {}, and unsharded databases need Larder on all nodes.",
                info.product()
            )
        })
    })
}

/// The difference between a cluster's list and a wanted one.
#[derive(Clone, Copy)]
pub(crate) struct KindChange {
    pub wanted: DatabaseSet,
    /// The databases that change their kind.
    switched: DatabaseSet,
    /// Those, and the databases that an interrupted change has left closed.
    concerned: DatabaseSet,
    has_one_shard: bool,
}

impl KindChange {
    /// Leaves all databases but the `named` ones as they are.
    pub fn towards(layout: &Layout, wanted: DatabaseSet, named: DatabaseSet) -> KindChange {
        let (present, closed) = (layout.unsharded(), layout.closed());
        let differs = |db: &u8| present.contains(*db) != wanted.contains(*db);
        KindChange {
            wanted,
            switched: named.iter().filter(differs).collect(),
            concerned: named.iter().filter(|db| differs(db) || closed.contains(*db)).collect(),
            has_one_shard: layout.owners().any(|node| node.slots.len() == Slot::COUNT),
        }
    }

    /// The change to exactly this list.
    pub fn to(layout: &Layout, wanted: DatabaseSet) -> KindChange {
        KindChange::towards(layout, wanted, (0..=u8::MAX).collect())
    }

    pub fn is_needed(self) -> bool {
        !self.concerned.is_empty()
    }

    /// Refuses a change that would have to delete keys.
    pub fn require_empty(self, survey: &Survey) -> Result<(), Failure> {
        let occupied = self.switched.iter().find(|db| keys_in(survey, *db) > 0);
        let Some(db) = occupied.filter(|_| !self.has_one_shard) else { return Ok(()) };
        let (keys, verb) = (counted(keys_in(survey, db), "key"), self.verb(db));
        let seed = survey.layout.name(survey.seed);
        Err(Failure::new(format!(
            "Database {db} has {keys}, and with several shards only an empty database can become {verb}ed."
        ))
        .advise(format!(
            "Use another database, or delete its keys with `larder cluster database {verb} {seed} {db} --accept-loss`. To keep them, \
             shrink to one shard first."
        )))
    }

    /// Refuses to shard a database that has clients or keys. The nodes do not record which of its requests need a single shard.
    pub fn require_unused(self, session: &mut Session) -> Result<(), Failure> {
        let becomes_sharded = |db: u8| self.switched.contains(db) && !self.wanted.contains(db);
        if !self.switched.iter().any(becomes_sharded) {
            return Ok(());
        }
        let mut databases = list_databases(session)?.into_iter();
        let used = databases
            .find(|it| becomes_sharded(it.number) && (it.keys > 0 || !it.users.is_empty()));
        let Some(database) = used else { return Ok(()) };
        let (db, seed) = (database.number, session.seed());
        Err(Failure::new(format!(
            "{database} unshardedDatabases no longer lists it, so its requests with keys of several slots would get CROSSSLOT."
        ))
        .advise(format!(
            "Add {db} to that list, which must name all unsharded databases. If it is to be sharded, run `larder cluster database \
             shard {seed} {db}` first."
        )))
    }

    fn verb(self, db: u8) -> &'static str {
        if self.wanted.contains(db) { "unshard" } else { "shard" }
    }

    /// The steps, after all checks but [`KindChange::require_empty`]. With `deletes`, they empty the databases where needed.
    pub fn plan(self, session: &mut Session, deletes: bool) -> Result<Plan<'static>, Failure> {
        let mut plan = Plan::default();
        if !self.is_needed() {
            return Ok(plan);
        }
        self.check(session)?;
        plan.tasks.extend(secret::task(session, &[])?);
        if self.switched.iter().any(|db| self.wanted.contains(db)) {
            plan.warnings.push(CLUSTER_CLIENTS.to_owned());
        }
        for db in self.concerned.iter() {
            let switches = self.switched.contains(db);
            let closes = switches && !self.has_one_shard;
            let keys = keys_in(session.survey(), db);
            if closes && deletes && keys > 0 {
                plan.warnings
                    .push(format!("Database {db} loses its {} for good.", counted(keys, "key")));
            }
            let how = match (closes, deletes) {
                (false, _) => "",
                (true, false) => ", refusing its writes for a moment",
                (true, true) => ", refusing its writes while all its keys are deleted",
            };
            let text = match switches {
                true => format!("Make database {db} {}ed{how}", self.verb(db)),
                false => format!("Let database {db} take writes again"),
            };
            plan.tasks.push(Task::new(text, move |session| self.run(session, db, closes, deletes)));
        }
        Ok(plan)
    }

    fn check(self, session: &mut Session) -> Result<(), Failure> {
        let survey = session.survey();
        if let Some(problem) = unable_member(survey, self.wanted) {
            let is_region = survey.info(survey.seed).is_some_and(Info::is_region);
            return Err(Failure::new(problem).advise(match is_region {
                true => "Give such programs a database outside the group of regions.",
                false => {
                    "Replace or remove that node, or keep such programs on a cluster of one shard."
                }
            }));
        }
        if let Some(problem) = conditions::serving(survey) {
            return Err(Failure::passing(problem));
        }
        stored::require_majority(session)?;
        if self.switched.is_empty() {
            return Ok(());
        }
        if let Some(problem) = conditions::all_answer(survey).filter(|_| !self.has_one_shard) {
            return Err(Failure::new(problem).advise(
                "With several shards, every node has to take part. Start or remove that node, and run the command again.",
            ));
        }
        if !survey.layout.moves.is_empty() {
            return Err(Failure::new("Slots are moving, so no database can change its kind.")
                .advise("Wait for the move, or complete it with `larder cluster fix`. Then run the command again."));
        }
        self.require_numbers(session)
    }

    fn require_numbers(self, session: &mut Session) -> Result<(), Failure> {
        let count = session.option(session.survey().seed, "cluster-databases")?;
        let Some(count) = count.and_then(|it| it.parse::<u16>().ok()) else { return Ok(()) };
        let Some(db) = self.switched.iter().find(|db| u16::from(*db) >= count) else {
            return Ok(());
        };
        Err(Failure::new(format!(
            "The cluster has no database {db}: cluster-databases is {count}."
        ))
        .advise("Name a lower number, or restart the nodes with a higher cluster-databases."))
    }

    fn run(
        self,
        session: &mut Session,
        db: u8,
        closes: bool,
        deletes: bool,
    ) -> Result<(), Failure> {
        if closes {
            store(session, db, "CLOSED")?;
            if deletes {
                flush(session, db)?;
            }
            session.refresh()?;
            let only = KindChange { switched: [db].into_iter().collect(), ..self };
            if let Err(failure) = only.require_empty(session.survey()) {
                store(session, db, "OPEN")?;
                return Err(failure);
            }
            // A replica that still had keys could take over with them in the wrong place.
            session.wait_until(|survey| {
                conditions::all_answer(survey).or_else(|| holder(survey, db))
            })?;
        }
        if self.switched.contains(db) {
            store(session, db, if self.wanted.contains(db) { "UNSHARDED" } else { "SHARDED" })?;
        }
        if session.layout().closed().contains(db) { store(session, db, "OPEN") } else { Ok(()) }
    }

    /// The step for a new cluster whose only slots so far are those of `founder`. No other node can have taken a key by then.
    pub fn founding(
        self,
        session: &mut Session,
        founder: NodeId,
    ) -> Result<Task<'static>, Failure> {
        if let Some(problem) = unable_member(session.survey(), self.wanted) {
            return Err(
                Failure::new(problem).advise("Upgrade that node, or leave out unshardedDatabases.")
            );
        }
        self.require_numbers(session)?;
        let text = format!("Make these databases unsharded: {}", self.wanted);
        Ok(Task::new(text, move |session| {
            for db in self.concerned.iter() {
                for mode in ["CLOSED", "UNSHARDED", "OPEN"] {
                    stored::submit(session, |_, _| Ok((founder, request(db, mode))))?;
                }
            }
            Ok(())
        }))
    }
}

fn keys_on(survey: &Survey, id: NodeId, db: u8) -> u64 {
    let keys = survey.info(id).and_then(|info| info.part(&format!("db{db}"), "keys")?.parse().ok());
    keys.unwrap_or(0)
}

fn keys_in(survey: &Survey, db: u8) -> u64 {
    survey.layout.owners().map(|node| keys_on(survey, node.id, db)).sum()
}

fn holder(survey: &Survey, db: u8) -> Option<String> {
    let node = survey.layout.nodes.iter().find(|node| keys_on(survey, node.id, db) > 0)?;
    Some(format!("Node {} still has keys in database {db}.", node.address))
}

fn flush(session: &mut Session, db: u8) -> Result<(), Failure> {
    for owner in session.layout().clone().owners() {
        let connection = session.pool.connection(&owner.address)?;
        connection.call(&["SELECT", &db.to_string()])?;
        let flushed = connection.call(&["FLUSHDB", "ASYNC"]);
        connection.call(&["SELECT", "0"])?;
        flushed?;
    }
    Ok(())
}

fn request(db: u8, mode: &str) -> Vec<String> {
    ["SETTINGS", "CHANGE", "DATABASE", &db.to_string(), mode].map(str::to_owned).to_vec()
}

/// Stores a state through the owner of slot 0, and waits until all nodes that answer have put it in force.
fn store(session: &mut Session, db: u8, mode: &str) -> Result<(), Failure> {
    let home = |session: &mut Session, _: &[NodeId]| {
        let owner = session.layout().owners().find(|node| node.slots.contains(Slot::HOME));
        Ok((owner.ok_or_else(|| Failure::passing("Slot 0 has no owner."))?.id, request(db, mode)))
    };
    let source = stored::submit(session, home)?;
    session.wait_until(|survey| {
        let state = |it: Databases| (it.unsharded, it.closed);
        let wanted = survey.layout.node(source)?.databases.map(state);
        let mut nodes = survey.answering().into_iter();
        let late = nodes.find(|node| node.databases.map(state) != wanted);
        let late = late.map(|node| format!("Node {} does not have the change yet.", node.address));
        stored::spread(survey, source).or(late)
    })
}
