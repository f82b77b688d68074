//! The thread `region-in`, one for each incoming link. The connection leaves its worker after `REGION LINK`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::layout::Address;
use larder_regions::Slots;
use larder_regions::link::{Hello, LinkError, Message, NodeAddress, PROTOCOL, Receiver, Welcome};
use parking_lot::MutexGuard;

use super::host::RegionHost;
use super::primary::Primary;
use super::time;
use super::wire::{HANDSHAKE, Wire};
use crate::client::connection::Client;
use crate::node::handed_over::HandedOver;
use crate::system::clock::{Instant, now};
use crate::system::log::warning;
use crate::system::threads;

/// A sender may be silent for this long while it reads a big slot.
const SILENCE: Duration = Duration::from_secs(30);
/// The bytes of messages that are handled before the other links get a turn.
const PORTION: usize = 64 << 10;
/// How often a link that waits for its turn checks whether it has ended.
const LOOK: Duration = Duration::from_millis(100);
const REQUEST: &[&[u8]] = &[b"REGION", b"LINK", PROTOCOL.as_bytes()];

/// Takes over a connection from another region.
pub fn take_over(server: &Arc<dyn RegionHost>, client: Client) {
    let (client, buffered) = server.node().connected.handed_over.add(client, REQUEST);
    let theirs = Arc::clone(server);
    let begun = threads::spawn("region-in", move || {
        let mut wire = Wire::new(client.stream(), &buffered.input);
        let served =
            wire.send_raw(&buffered.output).and_then(|()| serve(&*theirs, &client, &mut wire));
        if let Err(LinkError(reason)) = served
            && wire.send_message(&Message::Refused(&reason)).is_ok()
        {
            // Closing over unread input would reset the connection, and the sender might never read the reason.
            let (begun, limit) = (Instant::now(), Duration::from_secs(1));
            while begun.elapsed() < limit && wire.expect(limit).is_ok() {}
        }
        theirs.node().connected.open.fetch_sub(1, Ordering::AcqRel);
    });
    if let Err(error) = begun {
        warning(&format!("No thread for a link from another region: {error}"));
        server.node().connected.open.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Serves a link. An error is a refusal that the sender is to hear.
fn serve(
    server: &dyn RegionHost,
    client: &HandedOver,
    wire: &mut Wire<'_>,
) -> Result<(), LinkError> {
    let Message::Hello(hello) = Message::decode(&mut &wire.expect(HANDSHAKE)?[..])? else {
        return Err(LinkError::new("the peer sent a message out of turn"));
    };
    let served = receive(server, client, wire, &hello);
    let peer = server.links().peer(&hello.settings.own_name);
    if let (Err(LinkError(reason)), Some(peer)) = (&served, peer) {
        peer.state.lock().incoming_error = Some(reason.clone());
    }
    served
}

fn receive(
    server: &dyn RegionHost,
    client: &HandedOver,
    wire: &mut Wire<'_>,
    hello: &Hello,
) -> Result<(), LinkError> {
    // Before the settings are read: if they change later, the first write fails.
    let mut data = Primary::new(server);
    let (links, settings) = (server.links(), &*server.engine().regions.settings);
    let reading = time::read();
    time::catch_up(server.engine(), hello, reading);
    let from = hello.check(settings, reading.wall)?;
    time::confirm_by_sender(server, reading)?;
    let nodes = other_nodes(server);
    let welcome = {
        let ledger = links.ledger.lock();
        let (owned, known) = (ledger.owned().clone(), ledger.known(from.id, hello.incarnation));
        Welcome { time: now(), incarnation: ledger.incarnation(), owned, known, nodes }
    };
    wire.send_message(&Message::Welcome(Box::new(welcome)))?;
    let mut receiver = Receiver::new(settings.clone(), from.clone(), hello.incarnation);
    // The dialer discards what it reads behind the `Welcome`, so keep-alives begin when the sender has spoken again.
    wire.wait(SILENCE);
    let mut was_linked = false;
    let result = wire.keeping_alive(|wire| {
        let mut out = Vec::new();
        // A lost connection is the sender's to report.
        while let Ok(frame) = wire.expect(SILENCE) {
            was_linked = true;
            // A link can be older than the entry of its region, which the timekeeper adds.
            if let Some(peer) = links.peer(&from.name) {
                let received = std::mem::take(&mut wire.received);
                peer.received_bytes.fetch_add(received, Ordering::Relaxed);
            }
            let mut rest = &frame[..];
            while !rest.is_empty() {
                let Some(only) = take_turn(server, client, wire) else { return Ok(()) };
                time::check(server.engine())?;
                // A link that was greeted under the former settings must not count as up.
                if !data.is_current() {
                    return Err(LinkError::new("the server there restarts its links"));
                }
                let portion;
                (portion, rest) = Message::split(rest, PORTION)?;
                let handled = receiver.handle(portion, &mut data, &mut out);
                drop(only);
                server.engine().journal.wake();
                server.node().wake_all();
                handled.and_then(|()| data.check())?;
            }
            if wire.send(&mut out).is_err() {
                break;
            }
        }
        Ok(())
    });
    // An idle outgoing link notices a cut later, when INFO already shows it.
    if was_linked {
        server.engine().regions.note_cut(now());
    }
    receiver.stop(&mut links.ledger.lock());
    result
}

/// Waits until no other link handles messages. A link that is closed, or whose sender has given up, gets no turn, so copies of
/// one write do not queue up behind a pause.
fn take_turn<'s>(
    server: &'s dyn RegionHost,
    client: &HandedOver,
    wire: &Wire<'_>,
) -> Option<MutexGuard<'s, ()>> {
    loop {
        let turn = server.links().receiving.try_lock_for(LOOK);
        if client.is_closed() || (turn.is_none() && wire.is_lost()) {
            return None;
        }
        if turn.is_some() {
            return turn;
        }
    }
}

/// The other nodes of this cluster as clients are told of them, or else the replicas.
fn other_nodes(server: &dyn RegionHost) -> Vec<NodeAddress> {
    let node = |host: &str, port, slots| NodeAddress {
        address: Address::new(host, port).to_string(),
        slots,
    };
    if !server.cluster().is_on() {
        let replicas = server.replication().replicas.all();
        let states = replicas.iter().map(|replica| (replica, replica.replica_state.lock().clone()));
        let listening = states.filter(|(_, state)| state.port != 0);
        return listening
            .map(|(it, state)| node(&it.host(&state), state.port, Slots::default()))
            .collect();
    }
    let (table, tls) = (server.cluster().table(), server.node().config().tls_regions);
    let (mut runs, mut next) = (Vec::new(), Slot::new(0));
    while let Some(first) = next {
        let last = table.end_of_run(first).get();
        runs.extend(table.owner(first).map(|owner| (owner.id, first.get()..=last)));
        next = Slot::new(last + 1);
    }
    let others = table.nodes.iter().filter(|it| table.myself().is_none_or(|me| me.id != it.id));
    let describe = |other: &Arc<larder_cluster::routing::RoutingNode>| {
        let ranges = runs.iter().filter(|run| run.0 == other.id).map(|run| run.1.clone());
        let host = other.endpoint.as_deref().filter(|host| !matches!(*host, "" | "?"));
        node(host.unwrap_or(&other.host), other.client_ports.choose(tls), Slots::of_ranges(ranges))
    };
    others.map(describe).collect()
}
