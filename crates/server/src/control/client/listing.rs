//! CLIENT LIST and CLIENT KILL. They reach the connections of all workers, and those that threads of their own serve.

use std::sync::Arc;

use larder_base::sort::CompactSort;
use larder_commands::{Args, CommandError};

use super::filter::Filter;
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::session::Via;
use crate::client::view::ClientView;
use crate::control::valkey_fields::client_line;
use crate::dispatch::runner::Call;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::Address;
use crate::replication::replicas::Replica;
use crate::server::{Server, leaving};

pub(super) fn list(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let filter = Filter::for_list(args)?;
    check_users(call, &filter)?;
    let now = call.runner.now;
    let own = Some(call.client()).filter(|_| !filter.skip_me);
    let others = call.others.iter().flat_map(|others| others.iter());
    let others = others
        .flat_map(|state| state.clients.iter())
        .filter_map(|client_slot| client_slot.client.as_deref());
    let others = others.filter(|client| !client.session.is_gone());
    let (replicas, primary) = links(call.runner.server);
    let links = replicas.iter().map(|replica| &replica.client).chain(primary.as_deref());
    let handed_over = call.runner.server.node.connected.handed_over.all();
    let links = links.chain(handed_over.iter().map(|it| &it.client));
    let mut chosen: Vec<ClientView<'_>> = own
        .into_iter()
        .chain(others.chain(links).map(Client::view))
        .filter(|client| filter.has(*client, now))
        .collect();
    if call.session.via != Via::Direct {
        // The lists of all nodes are joined, and each of these connections is listed by its other end.
        chosen
            .retain(|client| client.session.via != Via::Link && client.session.kind() != "master");
    }
    chosen.compact_sort_by_key(|client| client.session.id);
    let mut text = String::new();
    for client in chosen {
        text.push_str(&client_line(&call.runner.server.node, client.describe(now)));
        text.push('\n');
    }
    call.reply().verbatim(text.as_bytes());
    Ok(())
}

fn check_users(call: &Call<'_, '_, '_>, filter: &Filter<'_>) -> Result<(), CommandError> {
    let users = call.runner.server.users.all();
    filter.check_users(|name| users.find(name).is_some())
}

/// The connections of replication, which no worker has.
fn links(server: &Server) -> (Vec<Arc<Replica>>, Option<Arc<Client>>) {
    (server.replication.replicas.all(), server.replication.state().peer.clone())
}

pub(super) fn kill(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let old_form = args.len() == 3;
    let filter = if old_form { Filter::address(args.at(2)) } else { Filter::for_kill(args)? };
    check_users(call, &filter)?;
    let now = call.runner.now;
    let mut killed = end_others(call, |client| filter.has(client, now));
    if !filter.skip_me && filter.has(call.client(), now) {
        call.session.close();
        killed += 1;
    }
    match (old_form, killed) {
        (true, 0) => return Err(CommandError::text("ERR No such client")),
        (true, _) => call.reply().ok(),
        (false, count) => call.reply().integer(count),
    }
    Ok(())
}

/// Closes the other connections that are meant, and returns their number.
pub(super) fn end_others(
    call: &mut Call<'_, '_, '_>,
    is_meant: impl Fn(ClientView<'_>) -> bool,
) -> i64 {
    let mut killed = 0;
    if let Some(others) = &mut call.others {
        for (worker, state) in others.iter_mut().enumerate() {
            for (at, client_slot) in state.clients.iter_mut().enumerate() {
                let generation = client_slot.generation();
                if let Some(client) = client_slot
                    .client
                    .as_mut()
                    .filter(|c| !c.session.is_gone() && is_meant(c.view()))
                {
                    let token = u64::from(generation) << 32 | at as u64;
                    end(call.runner.server, Address { worker, token }, client);
                    killed += 1;
                }
            }
        }
    }
    let (replicas, primary) = links(call.runner.server);
    for replica in replicas.iter().filter(|replica| is_meant(replica.client.view())) {
        replica.close();
        killed += 1;
    }
    if let Some(primary) = primary.filter(|primary| is_meant(primary.view())) {
        primary.connection.stream.shutdown();
        killed += 1;
    }
    let handed_over = call.runner.server.node.connected.handed_over.all();
    for connection in handed_over.iter().filter(|it| is_meant(it.client.view())) {
        connection.close();
        killed += 1;
    }
    killed
}

/// The owner of a blocked request hears of the kill a moment later. An element that it takes until then must still reach the client.
fn end(server: &Server, at: Address, client: &mut Client) {
    if !client.connection.replies.only_blocks() || client.session.is_closing() {
        return leaving::dismiss(server, at, client);
    }
    client.session.close();
    client.connection.flow.note_peer(Peer::HungUp);
    server.node.post(at.worker, WorkerMessage::Interrupted(at.token));
}
