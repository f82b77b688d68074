//! The thread `region-in`, one for each incoming link. The connection leaves its worker after `REGION LINK`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::layout::Address;
use larder_regions::Slots;
use larder_regions::link::{Hello, LinkError, Message, NodeAddress, Receiver, Welcome};

use super::host::{Peer, RegionHost};
use super::primary::Primary;
use super::wire::{HANDSHAKE, Wire};
use crate::client::connection::Client;
use crate::system::clock::now;
use crate::system::log::warning;

/// A sender may be silent for this long while it reads a big slot.
const SILENCE: Duration = Duration::from_secs(30);

/// Takes over a connection from another region.
pub fn take_over(server: &Arc<dyn RegionHost>, mut client: Client) {
    let theirs = Arc::clone(server);
    let thread = std::thread::Builder::new().name("region-in".to_owned());
    let begun = thread.spawn(move || {
        let early = std::mem::take(&mut client.connection.input).into_bytes();
        let unsent = client.session.out.get(client.session.delivery.sent..).unwrap_or_default();
        let mut wire = Wire::new(&client.connection.stream, &early);
        let served = wire.send_raw(unsent).and_then(|()| serve(&*theirs, &mut wire));
        if let Err(LinkError(reason)) = served
            && wire.send_message(&Message::Refused(&reason)).is_ok()
        {
            // Closing over unread input would reset the connection, and the sender might never read the reason.
            let until = now().saturating_add(1000);
            while now() < until && wire.expect(Duration::from_secs(1)).is_ok() {}
        }
        theirs.connected.open.fetch_sub(1, Ordering::AcqRel);
    });
    if let Err(error) = begun {
        warning(&format!("No thread for a link from another region: {error}"));
        server.connected.open.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Serves a link. An error is a refusal that the sender is to hear.
fn serve(server: &dyn RegionHost, wire: &mut Wire<'_>) -> Result<(), LinkError> {
    let Message::Hello(hello) = Message::decode(&mut &wire.expect(HANDSHAKE)?[..])? else {
        return Err(LinkError::new("the peer sent a message out of turn"));
    };
    let peer = server.links().peer(&hello.settings.own_name);
    let served = receive(server, wire, &hello, peer.as_deref());
    if let (Err(LinkError(reason)), Some(peer)) = (&served, peer) {
        peer.state.lock().incoming_error = Some(reason.clone());
    }
    served
}

fn receive(
    server: &dyn RegionHost,
    wire: &mut Wire<'_>,
    hello: &Hello,
    peer: Option<&Peer>,
) -> Result<(), LinkError> {
    // Before the settings are read: if they change later, the first write fails.
    let mut data = Primary::new(server);
    let (links, settings) = (server.links(), &*server.regions.settings);
    let from = hello.check(settings, now())?;
    let nodes = other_nodes(server);
    let welcome = {
        let ledger = links.ledger.lock();
        let (owned, known) = (ledger.owned().clone(), ledger.known(from.id, hello.incarnation));
        Welcome { time: now(), incarnation: ledger.incarnation(), owned, known, nodes }
    };
    wire.send_message(&Message::Welcome(Box::new(welcome)))?;
    let mut receiver = Receiver::new(settings.clone(), from.clone(), hello.incarnation);
    let (mut out, mut result) = (Vec::new(), Ok(()));
    // A lost connection is the sender's to report.
    while let (Ok(()), Ok(frame)) = (&result, wire.expect(SILENCE)) {
        let only = links.receiving.lock();
        result = receiver.handle(&frame, &mut data, &mut out).and_then(|()| data.check());
        drop(only);
        server.journal.wake();
        server.wake_all();
        if let Some(peer) = peer {
            peer.received_bytes.fetch_add(std::mem::take(&mut wire.traffic)[1], Ordering::Relaxed);
        }
        if result.is_err() || wire.send(&mut out).is_err() {
            break;
        }
    }
    receiver.stop(&mut links.ledger.lock());
    result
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
    let (table, tls) = (server.cluster().table(), server.config().tls_regions);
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
