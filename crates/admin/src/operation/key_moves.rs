//! Moves slots key by key, which all servers can do, and closes slots that were left open. The order of the commands keeps
//! every key reachable at every instant. It must never mark a migrating slot as stable while its target can be reached.

use std::time::Duration;

use larder_base::Slot;
use larder_cluster::layout::Address;
use larder_cluster::{NodeId, SlotSet};
use larder_remote::{Connection, Error};

use super::failure::Failure;
use super::measure::{in_each_database, key_counts};
use super::session::Session;
use crate::replies;

/// The keys per MIGRATE. Redis serves nobody else while it sends them.
const KEYS_PER_CALL: &str = "64";
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(60);

/// How a source reaches a target with MIGRATE.
struct Route {
    target: Address,
    login: Vec<String>,
}

/// Moves the slots, from whatever stage an earlier attempt has reached.
pub(super) fn move_slots(
    session: &mut Session,
    from: NodeId,
    to: NodeId,
    slots: &SlotSet,
) -> Result<(), Failure> {
    let route = route(session, from, to)?;
    // The target must accept redirected clients before the source redirects any.
    set_slots(session, to, slots, &["IMPORTING", from.as_str()], &["already the owner"])?;
    set_slots(session, from, slots, &["MIGRATING", to.as_str()], &["not the owner"])?;
    let source = session.node(from)?.address.clone();
    // While a key is on the source, clients see that copy. A copy on the target stems from an interrupted MIGRATE.
    for_each_key(session.pool.connection(&source)?, slots, |connection, database, keys| {
        route.migrate(connection, database, keys, true)
    })?;
    set_slots(session, to, slots, &["NODE", to.as_str()], &[])?;
    // A source that has lost its last slot may have become a replica.
    set_slots(session, from, slots, &["NODE", to.as_str()], &["only with"])
}

/// Removes the marks of a node that takes no part in a move of these slots.
pub(super) fn close(session: &mut Session, id: NodeId, slots: &SlotSet) -> Result<(), Failure> {
    session.refresh()?;
    let address = session.node(id)?.address.clone();
    let Some(line) = session.survey().state(id).and_then(|state| state.myself()) else {
        let failure = Failure::new(format!("Node {address} is unreachable."));
        return Err(failure.advise("Start it, and run the command again."));
    };
    let migrating: SlotSet =
        line.migrating.iter().filter_map(|(slot, _)| Slot::new(*slot)).collect();
    let others =
        session.layout().owners().filter(|owner| owner.id != id && owner.slots.intersects(slots));
    for (owner, owned) in others.map(|it| (it.id, it.slots.intersection(slots))).collect::<Vec<_>>()
    {
        let route = route(session, id, owner)?;
        for_each_key(session.pool.connection(&address)?, &owned, |connection, database, keys| {
            keys.iter().try_for_each(|key| route.return_key(connection, database, key))
        })?;
        // A former source that has not heard of the new owner would serve the slot again after STABLE.
        let left = owned.intersection(&migrating);
        set_slots(session, id, &left, &["NODE", owner.as_str()], &["only with"])?;
    }
    set_slots(session, id, slots, &["STABLE"], &["only with"])
}

/// Sends SETSLOT for each slot. Refusals that contain one of the `harmless` phrases mean that the step is done.
fn set_slots(
    session: &mut Session,
    id: NodeId,
    slots: &SlotSet,
    change: &[&str],
    harmless: &[&str],
) -> Result<(), Failure> {
    let numbers: Vec<String> = slots.iter().map(|slot| slot.get().to_string()).collect();
    let commands = numbers.iter().map(|slot| [&["CLUSTER", "SETSLOT", slot][..], change].concat());
    let address = session.node(id)?.address.clone();
    let connection = session.pool.connection(&address)?;
    for reply in connection.pipeline(&commands.collect::<Vec<_>>())? {
        if !harmless.iter().any(|phrase| replies::text(&reply).contains(phrase)) {
            connection.checked(reply)?;
        }
    }
    Ok(())
}

/// Calls `send` with portions of keys until the slots are empty in all databases.
fn for_each_key(
    connection: &mut Connection,
    slots: &SlotSet,
    send: impl Fn(&mut Connection, &str, &[&[u8]]) -> Result<(), Error>,
) -> Result<(), Error> {
    connection.set_timeout(2 * MIGRATE_TIMEOUT);
    in_each_database(connection, |connection, database| {
        for (slot, _) in key_counts(connection, slots)? {
            let list = ["CLUSTER", "GETKEYSINSLOT", &slot.get().to_string(), KEYS_PER_CALL];
            loop {
                let reply = connection.call(&list)?;
                let keys: Vec<&[u8]> =
                    replies::items(&reply).iter().filter_map(|key| key.as_bytes()).collect();
                if keys.is_empty() {
                    break;
                }
                send(connection, database, &keys)?;
            }
        }
        Ok(())
    })
}

fn route(session: &mut Session, from: NodeId, to: NodeId) -> Result<Route, Failure> {
    let access = session.pool.access().clone();
    let user = access.user.unwrap_or_else(|| "default".to_owned());
    let login = access.password.map(|password| vec!["AUTH2".to_owned(), user, password]);
    let mut target = session.node(to)?.address.clone();
    // MIGRATE uses TLS if the bus does, whichever kind of port this session uses. A node may refuse CONFIG.
    if let Ok(Some(bus_tls)) = session.option(from, "tls-cluster")
        && (bus_tls == "yes") != access.tls.is_some()
    {
        let name = if bus_tls == "yes" { "tls-port" } else { "port" };
        let port = session.option(to, name)?.and_then(|port| port.parse().ok());
        target.port = port.filter(|port| *port != 0).unwrap_or(target.port);
    }
    Ok(Route { target, login: login.unwrap_or_default() })
}

impl Route {
    fn migrate(
        &self,
        connection: &mut Connection,
        database: &str,
        keys: &[&[u8]],
        replaces: bool,
    ) -> Result<(), Error> {
        let (port, timeout) =
            (self.target.port.to_string(), MIGRATE_TIMEOUT.as_millis().to_string());
        let mut words = vec!["MIGRATE", &self.target.host, &port, "", database, &timeout];
        words.extend(replaces.then_some("REPLACE"));
        words.extend(self.login.iter().map(String::as_str));
        words.push("KEYS");
        let words: Vec<&[u8]> =
            words.into_iter().map(str::as_bytes).chain(keys.iter().copied()).collect();
        connection.call(&words).map(drop)
    }

    /// Sends a stray key to the owner of its slot. If the owner has the key too, clients have seen only the owner's.
    fn return_key(
        &self,
        connection: &mut Connection,
        database: &str,
        key: &[u8],
    ) -> Result<(), Error> {
        match self.migrate(connection, database, &[key], false) {
            Err(error) if error.reply().is_some_and(|text| text.contains("BUSYKEY")) => {
                let replies =
                    connection.pipeline(&[vec![b"ASKING".as_slice()], vec![b"DEL", key]])?;
                replies.into_iter().try_for_each(|reply| connection.checked(reply).map(drop))
            }
            result => result,
        }
    }
}
