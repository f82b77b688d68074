//! Finds all nodes from one address, asks each of them, and merges their views into one layout. A node is believed about
//! itself; the others speak only for nodes that do not answer. It must never change anything.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use larder_cluster::bus::flags;
use larder_cluster::layout::{Address, Health, Layout, Node, OpenMove, Role};
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_cluster::{NodeId, SlotSet};
use larder_remote::{Cause, Connection, Error};

use crate::info::Info;
use crate::pool::Pool;
use crate::replies::{self, Migration};
use crate::standalone;
use crate::survey::{NodeState, Survey};

impl Pool {
    /// Surveys the cluster of the node at `seed`, or the primary and replicas of a standalone server. If that node does not
    /// answer, a node of this pool's last survey takes its place.
    ///
    /// # Errors
    /// No node answers, or the user may not run INFO and CLUSTER NODES.
    pub fn survey(&mut self, seed: &Address) -> Result<Survey, Error> {
        let mut result = self.survey_from(seed);
        for member in self.members.clone() {
            if result.is_ok() {
                break;
            }
            result = self.survey_from(&member).or(result);
        }
        let survey = result?;
        let answering = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_some());
        self.members = answering.map(|node| node.address.clone()).collect();
        Ok(survey)
    }

    /// Inspects one node without contacting those that it knows. A standalone server has an empty view.
    ///
    /// # Errors
    /// The node does not answer, or the user may not run INFO and CLUSTER NODES.
    pub fn inspect_alone(&mut self, address: &Address) -> Result<(Node, NodeState), Error> {
        let with_migrations = self.asks_for_migrations;
        let connection = self.connection(address)?;
        let (state, peer) = (inspect(connection, with_migrations)?, connection.peer());
        let Some(line) = state.myself() else {
            let id = standalone::identity(address, state.info.as_ref());
            return Ok((Node::new(id, address.clone()), state));
        };
        let mut node = Node { slots: line.slots.clone(), ..self.locate(line, address, &peer) };
        describe(&mut node, line, &state);
        Ok((node, state))
    }

    /// The same without a substitute, for callers that visit several clusters.
    pub(crate) fn survey_from(&mut self, seed: &Address) -> Result<Survey, Error> {
        let with_migrations = self.asks_for_migrations;
        let connection = self.connection(seed)?;
        let first = inspect(connection, with_migrations)?;
        if let Some(info) = first.info.as_ref().filter(|info| info.is_forwarding_port()) {
            return self.survey_behind(seed, info);
        }
        let Some(me) = first.myself().map(|line| line.id) else {
            return Ok(standalone::survey(self, seed, first));
        };
        let peer = connection.peer();
        let lines = first.view.iter().filter(|line| line.flags & flags::HANDSHAKE == 0);
        let lines: Vec<NodeLine> = lines.cloned().collect();
        let mut nodes: Vec<Node> =
            lines.iter().map(|line| self.locate(line, seed, &peer)).collect();
        nodes.sort_by(|a, b| (&a.address, a.id).cmp(&(&b.address, b.id)));

        let mut states = BTreeMap::from([(me, first)]);
        let mut others: Vec<&mut Node> =
            nodes.iter_mut().filter(|node| node.id != me && node.address.is_known()).collect();
        let addresses: Vec<Address> = others.iter().map(|node| node.address.clone()).collect();
        let answers = self.each(&addresses, |it| inspect_member(it, with_migrations));
        for (node, answer) in others.iter_mut().zip(answers) {
            let state = accept(node, answer);
            states.insert(node.id, state);
        }
        if nodes.iter().any(|node| states.get(&node.id).is_none_or(|state| state.info.is_none())) {
            self.add_announced_zones(seed, &mut nodes);
        }
        Ok(merge(nodes, states, &lines, me))
    }

    /// A forwarding port shows a cluster as one server. A backup of that server would hold a single shard, so the survey
    /// starts again at the node's own port.
    fn survey_behind(&mut self, seed: &Address, info: &Info) -> Result<Survey, Error> {
        let own = self.own_address(seed, info);
        let there = self.text(&own, &["INFO"]).map(|text| Info::parse(&text));
        if there
            .is_ok_and(|it| it.text("run_id") == info.text("run_id") && !it.is_forwarding_port())
        {
            return self.survey_from(&own);
        }
        let reason =
            format!("this is its forwarding port, and the tools need its own port, {}", own.port);
        Err(Error { address: seed.clone(), cause: Cause::Io(std::io::Error::other(reason)) })
    }

    /// The cluster port of the node whose forwarding port has answered with `info`.
    pub(crate) fn own_address(&self, forwarding: &Address, info: &Info) -> Address {
        let [plain, tls] =
            ["tcp_port", "tls_port"].map(|name| info.text(name).parse().unwrap_or(0));
        let is_tls = tls != 0 && (plain == 0 || self.access().tls.is_some());
        Address::new(&forwarding.host, if is_tls { tls } else { plain })
    }

    /// A node as the seed describes it. A node that has met no other does not know its own host.
    fn locate(&mut self, line: &NodeLine, seed: &Address, peer: &Address) -> Node {
        let is_seed = line.flags & flags::MYSELF != 0;
        let address = match (is_seed, line.host.is_empty()) {
            (true, true) => peer.clone(),
            _ if line.flags & flags::NOADDR != 0 => Address::new("", 0),
            _ => Address::new(&line.host, line.port),
        };
        if is_seed {
            self.set_alternative(address.clone(), seed.clone());
        } else if !line.hostname.is_empty() {
            self.set_alternative(address.clone(), Address::new(&line.hostname, line.port));
        }
        let health = match line.flags {
            set if set & flags::FAIL != 0 => Health::Failed,
            set if set & (flags::PFAIL | flags::NOADDR) != 0 => Health::Suspected,
            _ => Health::Unknown,
        };
        Node { health, ..Node::new(line.id, address) }
    }

    /// Only the gossip tells the zone of a node that does not answer.
    fn add_announced_zones(&mut self, seed: &Address, nodes: &mut [Node]) {
        let Ok(shards) = self.call(seed, &["CLUSTER", "SHARDS"]) else { return };
        let members =
            replies::items(&shards).iter().filter_map(|shard| replies::field(shard, "nodes"));
        for member in members.flat_map(replies::items) {
            let id = replies::field_text(member, "id");
            let zone = replies::field_text(member, "availability-zone");
            if let Some(node) = nodes.iter_mut().find(|node| node.id.as_str() == id) {
                node.zone = (!zone.is_empty()).then(|| zone.to_owned());
            }
        }
    }
}

/// Asks one node about itself. The view of a standalone server is empty.
fn inspect(connection: &mut Connection, with_migrations: bool) -> Result<NodeState, Error> {
    let info = Info::parse(&connection.text(&["INFO"])?);
    if info.text("cluster_enabled") != "1" {
        return Ok(NodeState { info: Some(info), ..NodeState::default() });
    }
    let view = view(connection).map_err(|mut error| {
        if let (true, Some(work), Cause::Reply(text)) =
            (error.has_code("LOADING"), info.work().first(), &mut error.cause)
        {
            *text = format!("LOADING The node is {work}");
        }
        error
    })?;
    let is_serving =
        Info::parse(&connection.text(&["CLUSTER", "INFO"])?).text("cluster_state") == "ok";
    // Asking a server that lacks the command would raise its error counters with every survey.
    let valkey = info.text("valkey_version").split('.').next().and_then(|it| it.parse().ok());
    let may_know = !info.text("larder_version").is_empty() || valkey >= Some(9_u32);
    let asks = with_migrations && may_know;
    let migrations = match asks.then(|| connection.call(&["CLUSTER", "GETSLOTMIGRATIONS"])) {
        Some(Ok(reply)) => Some(Migration::list(&reply)),
        Some(Err(error)) if error.reply().is_none() => return Err(error),
        _ => None,
    };
    Ok(NodeState {
        info: Some(info),
        view,
        is_serving,
        moves_whole_slots: migrations.is_some(),
        migrations: migrations.unwrap_or_default(),
        ..NodeState::default()
    })
}

/// The same for a member that may be loading its files, and whose progress is then of interest.
fn inspect_member(connection: &mut Connection, with_migrations: bool) -> Result<NodeState, Error> {
    match inspect(connection, with_migrations) {
        Err(error) if error.has_code("LOADING") => {
            let starting_info = connection.text(&["INFO"]).ok().map(|text| Info::parse(&text));
            Ok(NodeState { starting_info, ..NodeState::failed(&error) })
        }
        result => result,
    }
}

/// The lines of CLUSTER NODES.
fn view(connection: &mut Connection) -> Result<Vec<NodeLine>, Error> {
    match NodesConf::parse_reply(&connection.text(&["CLUSTER", "NODES"])?) {
        Ok(Some(conf)) => Ok(conf.nodes),
        Ok(None) => Err("it is empty"),
        Err(error) => Err(error.reason),
    }
    .map_err(|reason| connection.error(Cause::Unexpected(format!("CLUSTER NODES: {reason}"))))
}

/// Checks that an answer comes from the node that was asked for.
fn accept(node: &mut Node, answer: Result<NodeState, Error>) -> NodeState {
    let (state, is_gone) = match answer {
        Ok(state) if state.myself().is_some_and(|line| line.id == node.id) => return state,
        Ok(state) if state.is_starting => return state,
        Ok(_) => {
            let error = Some("another node answers at its address".to_owned());
            (NodeState { error, ..NodeState::default() }, true)
        }
        Err(error) => (NodeState::failed(&error), matches!(error.cause, Cause::Refused)),
    };
    if is_gone && node.health == Health::Unknown {
        node.health = Health::Suspected;
    }
    state
}

/// Fills in all but the slots. `line` is the node's own if it answered.
fn describe(node: &mut Node, line: &NodeLine, state: &NodeState) {
    node.role = line.primary.map_or(Role::Primary, Role::Replica);
    node.may_fail_over = line.flags & flags::NOFAILOVER == 0;
    node.work = state.info.iter().chain(&state.starting_info).flat_map(Info::work).collect();
    if let Some(info) = &state.info {
        let is_ready = info.is_ready() && (state.is_serving || !node.is_primary());
        node.is_member = info.text("no_loss_in_sync") != "0";
        // A shard without slots has no members.
        let is_ready = is_ready && (node.is_member || info.text("no_loss_members") == "0");
        *node = node.clone().on_machine(info.text("machine"));
        node.health = if is_ready { Health::Up } else { Health::Unready };
        info.describe(node);
    }
}

/// `lines` is the view of the seed.
fn merge(
    mut nodes: Vec<Node>,
    mut states: BTreeMap<NodeId, NodeState>,
    lines: &[NodeLine],
    seed: NodeId,
) -> Survey {
    let mut claims = Vec::new();
    for node in &mut nodes {
        let state = states.entry(node.id).or_insert_with(|| NodeState {
            error: Some("its address is unknown".to_owned()),
            ..NodeState::default()
        });
        let hearsay = lines.iter().find(|line| line.id == node.id);
        let Some(line) = state.myself().or(hearsay) else { continue };
        describe(node, line, state);
        claims.push((Reverse(line.config_epoch), node.id, line.slots.clone()));
    }
    claims.sort_by_key(|(epoch, id, _)| (*epoch, *id));
    let mut layout = Layout::new(nodes);
    read_roster(&mut layout, &states);
    let mut free = SlotSet::all();
    // The nodes are not asked at one instant, so a slot that just moved may be claimed by neither side.
    let hearsay = states.values().flat_map(|state| &state.view).map(|line| (line.id, &line.slots));
    for (id, slots) in claims.iter().map(|(_, id, slots)| (*id, slots)).chain(hearsay) {
        if slots.intersects(&free)
            && let Some(node) = layout.node_mut(id).filter(|node| node.is_primary())
        {
            node.slots = node.slots.union(&slots.intersection(&free));
            free = free.difference(slots);
        }
    }
    let owners: BTreeMap<NodeId, SlotSet> =
        layout.owners().map(|node| (node.id, node.slots.clone())).collect();
    for node in &mut layout.nodes {
        let view = states.get(&node.id).map(|state| state.view.as_slice()).unwrap_or_default();
        let seen = view.iter().filter(|line| !line.slots.is_empty());
        let seen: BTreeMap<_, _> = seen.map(|line| (line.id, line.slots.clone())).collect();
        node.disagrees = !view.is_empty() && seen != owners;
        // A suspicion ends with the first answer, whereas a node that has returned stays marked as failed for a while.
        let suspected =
            view.iter().filter(|line| line.flags & flags::PFAIL != 0).map(|line| line.id);
        node.unreached =
            suspected.filter(|id| states.get(id).is_some_and(|it| it.info.is_some())).collect();
    }
    layout.moves = open_moves(&layout, &states);
    Survey { layout, states, seed }
}

/// The newest roster also names the keepers that do not answer.
fn read_roster(layout: &mut Layout, states: &BTreeMap<NodeId, NodeState>) {
    let infos = states.values().filter_map(|state| state.info.as_ref());
    let Some(info) = infos.max_by_key(|info| info.number("cluster_roster_number")) else { return };
    layout.is_no_loss = info.text("no_loss_enabled") == "1";
    for node in &mut layout.nodes {
        node.is_keeper = info.text("cluster_keepers").contains(node.id.as_str());
    }
}

/// Replicas mirror the marks of their primaries, so only primaries are read.
fn open_moves(layout: &Layout, states: &BTreeMap<NodeId, NodeState>) -> Vec<OpenMove> {
    let mut moves: BTreeMap<(NodeId, NodeId, bool), SlotSet> = BTreeMap::new();
    let mut add = |key, slots: &SlotSet| {
        let known = moves.entry(key).or_default();
        *known = known.union(slots);
    };
    for node in layout.nodes.iter().filter(|node| node.is_primary()) {
        let Some(state) = states.get(&node.id) else { continue };
        let Some(line) = state.myself() else { continue };
        for (slot, to) in &line.migrating {
            add((node.id, *to, false), &SlotSet::of_range(*slot..=*slot));
        }
        for (slot, from) in &line.importing {
            add((*from, node.id, false), &SlotSet::of_range(*slot..=*slot));
        }
        for migration in state.migrations.iter().filter(|migration| migration.is_running()) {
            add((migration.from, migration.to, true), &migration.slots);
        }
    }
    let moves = moves.into_iter();
    moves.map(|((from, to, is_atomic), slots)| OpenMove { slots, from, to, is_atomic }).collect()
}
