//! Surveys servers that are not in cluster mode, by what a primary and its replicas say of each other. It must never
//! change anything.

use std::collections::BTreeMap;

use larder_base::Rng;
use larder_cluster::layout::{Address, Health, Layout, Node, Role};
use larder_cluster::{NodeId, SlotSet};
use larder_remote::Cause;

use crate::info::Info;
use crate::pool::Pool;
use crate::survey::{NodeState, Survey};

/// Bounds the search, whatever the servers claim.
const SERVERS_MAX: usize = 1000;

/// `first` is what the server at `seed` said.
pub(crate) fn survey(pool: &mut Pool, seed: &Address, first: NodeState) -> Survey {
    let seed_id = identity(seed, first.info.as_ref());
    let mut survey = Survey {
        layout: Layout { is_standalone: true, ..Layout::default() },
        states: BTreeMap::new(),
        seed: seed_id,
    };
    // One server may have several addresses, such as `localhost` and the one that its primary sees.
    let mut ids: BTreeMap<Address, NodeId> = BTreeMap::new();
    let mut found = vec![(seed.clone(), first, Health::Up)];
    while !found.is_empty() {
        let mut named = Vec::new();
        for (address, state, health) in found {
            let id = identity(&address, state.info.as_ref());
            ids.insert(address.clone(), id);
            if !survey.states.contains_key(&id) {
                let info = state.info.iter();
                named.extend(
                    info.flat_map(|info| info.replicas().into_iter().chain(info.primary())),
                );
                survey.layout.nodes.push(Node { health, ..Node::new(id, address) });
                survey.states.insert(id, state);
            }
        }
        named.sort();
        named.dedup();
        named.retain(|address| !ids.contains_key(address));
        named.truncate(SERVERS_MAX.saturating_sub(ids.len()));
        found = ask(pool, named);
    }
    assign_roles(&mut survey, &ids);
    survey.layout.nodes.sort_by(|a, b| a.address.cmp(&b.address));
    survey
}

fn ask(pool: &mut Pool, addresses: Vec<Address>) -> Vec<(Address, NodeState, Health)> {
    let answers = pool.each(&addresses, |connection| connection.text(&["INFO"]));
    let found = addresses.into_iter().zip(answers).map(|(address, answer)| {
        let (state, health) = match answer {
            Ok(text) => {
                (NodeState { info: Some(Info::parse(&text)), ..NodeState::default() }, Health::Up)
            }
            Err(error) => {
                let answers = matches!(error.cause, Cause::Reply(_));
                let health = if answers { Health::Unknown } else { Health::Suspected };
                (NodeState::failed(&error), health)
            }
        };
        (address, state, health)
    });
    found.collect()
}

fn assign_roles(survey: &mut Survey, ids: &BTreeMap<Address, NodeId>) {
    let mut primaries = BTreeMap::new();
    for (id, info) in
        survey.states.iter().filter_map(|(id, state)| Some((*id, state.info.as_ref()?)))
    {
        for replica in info.replicas().iter().filter_map(|address| ids.get(address)) {
            primaries.entry(*replica).or_insert(id);
        }
        if let Some(primary) = info.primary().and_then(|address| ids.get(&address)) {
            primaries.insert(id, *primary);
        }
    }
    for node in &mut survey.layout.nodes {
        match primaries.get(&node.id) {
            Some(primary) => node.role = Role::Replica(*primary),
            None => node.slots = SlotSet::all(),
        }
        if let Some(info) = survey.states.get(&node.id).and_then(|state| state.info.as_ref()) {
            node.health = if info.is_ready() { Health::Up } else { Health::Unready };
            info.describe(node);
        }
    }
}

/// The run ID of a server, or an ID that depends on its address alone if it does not answer.
pub(crate) fn identity(address: &Address, info: Option<&Info>) -> NodeId {
    info.and_then(|info| NodeId::parse(info.text("run_id").as_bytes())).unwrap_or_else(|| {
        let text = address.to_string();
        let seed = text.bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(257) ^ u64::from(byte));
        NodeId::random(&mut Rng::new(seed))
    })
}
