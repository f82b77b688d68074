//! Reads the users, options and functions of nodes, and finds the nodes that differ. Digests in INFO tell cheaply that all is
//! well; the definitions themselves are read only to name what differs, or where digests are missing. It must never change
//! anything, or put a value into a finding.

use std::collections::{BTreeMap, BTreeSet};

use larder_cluster::NodeId;
use larder_cluster::layout::{
    Address, Definitions, Difference, Health, Layout, Node, Topic, differences,
};
use larder_config::options::{self, Kind};
use larder_protocol::response::Value;
use larder_remote::{Connection, Error};

use crate::info::{Info, SettingsState};
use crate::pool::Pool;
use crate::replies::{self, lossy};
use crate::survey::Survey;

/// The option in which `apply` records the revision of a profile. It belongs to one cluster, so no backup has it.
pub(crate) const PROFILE_REVISION: &str = "profile-revision";

/// The options that all products and versions show in the same form, and with the same default.
const PORTABLE: [&str; 7] = [
    "maxmemory",
    "maxmemory-policy",
    "min-replicas-to-write",
    "timeout",
    "appendonly",
    "masteruser",
    "masterauth",
];

/// The options in which shards may differ, because their machines do.
const SIZES: [&str; 2] = ["maxmemory", "maxstorage"];

/// A kind of definitions that every node holds for itself.
pub(crate) struct Subject {
    topic: Topic,
    /// The field of INFO with its digest.
    digest: &'static str,
    request: &'static [&'static str],
    parse: fn(&Value) -> Definitions,
}

pub(crate) const USERS: Subject = Subject {
    topic: Topic::Users,
    digest: "users_digest",
    request: &["ACL", "LIST"],
    parse: users,
};
pub(crate) const OPTIONS: Subject = Subject {
    topic: Topic::Options,
    digest: "options_digest",
    request: &["CONFIG", "GET", "*"],
    parse: option_values,
};
const FUNCTIONS: Subject = Subject {
    topic: Topic::Functions,
    digest: "functions_digest",
    request: &["FUNCTION", "LIST", "WITHCODE"],
    parse: libraries,
};

/// The definitions of several nodes.
pub(crate) type ByNode = Vec<(NodeId, Definitions)>;

/// Whether the value of an option must not be shown. The name decides, because another product may have further secrets.
#[must_use]
pub fn is_secret_option(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_switch = options::find(&name)
        .is_some_and(|(_, row, _)| matches!(row.kind, Kind::Bool | Kind::Choice(_)));
    !is_switch && ["pass", "auth", "secret"].iter().any(|ending| name.ends_with(ending))
}

/// The rules of each user in a reply to ACL LIST.
pub(crate) fn users(reply: &Value) -> Definitions {
    let user = |line: &Value| {
        let line = lossy(line);
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rules.to_owned()))
    };
    replies::items(reply).iter().filter_map(user).collect()
}

/// The values in a reply to CONFIG GET, under the main name of each option.
pub(crate) fn option_values(reply: &Value) -> Definitions {
    let pairs = replies::items(reply).as_chunks().0.iter();
    pairs.map(|[name, value]| (main_name(replies::text(name)), lossy(value))).collect()
}

/// The name of an option that may be given by its alias, or in upper case.
pub(crate) fn main_name(name: &str) -> String {
    options::find(name).map_or(name, |(_, row, _)| row.name).to_ascii_lowercase()
}

fn libraries(reply: &Value) -> Definitions {
    let part = |library, name| replies::field(library, name).map(lossy).unwrap_or_default();
    let all = replies::items(reply).iter();
    all.map(|library| (part(library, "library_name"), part(library, "library_code"))).collect()
}

/// A user's rules in a form that is equal for equal users. Products describe commands and channels differently, so across
/// products only the login and the keys count.
pub(crate) fn comparable_rules(rules: &str, is_across_products: bool) -> String {
    let words = rules.split(' ').filter(|word| !word.ends_with("sanitize-payload"));
    let (mut passwords, mut rights): (Vec<_>, Vec<_>) = words.partition(|it| it.starts_with('#'));
    if is_across_products {
        rights.retain(|it| ["on", "off", "nopass"].contains(it) || it.starts_with(['~', '%']));
    }
    passwords.sort_unstable();
    [rights, passwords].concat().join(" ")
}

impl Subject {
    /// Asks these nodes. Those that do not answer are left out.
    ///
    /// # Errors
    /// A node refuses the command.
    pub(crate) fn read(&self, pool: &mut Pool, nodes: &[&Node]) -> Result<ByNode, Error> {
        let replies = ask(pool, nodes, |connection| connection.call(self.request))?;
        Ok(replies.into_iter().map(|(id, reply)| (id, (self.parse)(&reply))).collect())
    }

    /// Compares all nodes in what their products have in common, and the nodes of one product in the rest.
    pub(crate) fn compare(
        &self,
        survey: &Survey,
        nodes: &[(NodeId, Definitions)],
    ) -> Vec<Difference> {
        let nodes = match self.topic {
            Topic::Options => with_relative_sizes(&survey.layout, nodes),
            _ => nodes.to_vec(),
        };
        let mut products: BTreeMap<String, ByNode> = BTreeMap::new();
        for (id, own) in &nodes {
            let product = survey.info(*id).map(Info::product).unwrap_or_default();
            products.entry(product).or_default().push((*id, self.comparable(survey, own, false)));
        }
        let mut found = Vec::new();
        if products.len() > 1 {
            let common = nodes.iter().map(|(id, own)| (*id, self.comparable(survey, own, true)));
            found = differences(self.topic, &common.collect::<ByNode>());
        }
        let named: BTreeSet<String> = found.iter().flat_map(|it| it.names.clone()).collect();
        for mut group in products.into_values() {
            group.iter_mut().for_each(|(_, own)| own.retain(|name, _| !named.contains(name)));
            found.extend(differences(self.topic, &group));
        }
        found
    }

    fn comparable(&self, survey: &Survey, own: &Definitions, is_across: bool) -> Definitions {
        let is_shared = |name: &str| {
            let row = options::find(name).map(|(_, row, _)| row);
            row.is_some_and(|row| options::is_shared(row, !survey.layout.is_standalone))
                && (!is_across || PORTABLE.contains(&name))
        };
        let comparable = own.iter().filter_map(|(name, value)| match self.topic {
            Topic::Users => Some((name.clone(), comparable_rules(value, is_across))),
            Topic::Options if !is_shared(name) => None,
            _ => Some((name.clone(), value.clone())),
        });
        comparable.collect()
    }
}

/// The primary of a node's shard.
fn leader(layout: &Layout, id: NodeId) -> NodeId {
    layout.node(id).and_then(Node::primary).unwrap_or(id)
}

/// Gives the usual size of each shard one value, so that only a node that is unlike its own shard differs. The lack of a limit is no size.
fn with_relative_sizes(layout: &Layout, nodes: &[(NodeId, Definitions)]) -> ByNode {
    let mut shards: BTreeMap<NodeId, Vec<&Definitions>> = BTreeMap::new();
    for (id, own) in nodes {
        shards.entry(leader(layout, *id)).or_default().push(own);
    }
    let mut relative = nodes.to_vec();
    for (id, own) in &mut relative {
        let shard = shards.get(&leader(layout, *id)).map_or(&[][..], Vec::as_slice);
        for name in SIZES {
            let values = || shard.iter().filter_map(|member| member.get(name));
            // The earlier node wins a tie.
            let usual =
                values().rev().max_by_key(|value| values().filter(|it| it == value).count());
            if let Some(value) = own.get_mut(name).filter(|it| Some(&**it) == usual && *it != "0") {
                "that of its shard".clone_into(value);
            }
        }
    }
    relative
}

/// A digest of options includes `maxmemory`, so it can be compared only among shards of one size.
fn differences_by_size(layout: &Layout, digests: &[(NodeId, Definitions)]) -> Vec<Difference> {
    let mut groups: BTreeMap<Option<NodeId>, ByNode> = BTreeMap::new();
    for entry in digests {
        let own = layout.node(leader(layout, entry.0)).map(|it| it.memory).unwrap_or_default();
        let is_alike = |other: &&Node| {
            let other = &other.memory;
            own.limit.zip(other.limit).is_none()
                || !(own.is_smaller_than(other) || other.is_smaller_than(&own))
        };
        let first = layout.owners().find(is_alike).map(|it| it.id);
        groups.entry(first).or_default().push(entry.clone());
    }
    groups.values().flat_map(|group| differences(Topic::Options, group)).collect()
}

/// The answers of those nodes that answer.
///
/// # Errors
/// A node replies with an error that does not pass by itself.
pub(crate) fn ask<T: Send>(
    pool: &mut Pool,
    nodes: &[&Node],
    question: impl Fn(&mut Connection) -> Result<T, Error> + Sync,
) -> Result<Vec<(NodeId, T)>, Error> {
    let addresses: Vec<Address> = nodes.iter().map(|node| node.address.clone()).collect();
    let mut answers = Vec::new();
    for (node, answer) in nodes.iter().zip(pool.each(&addresses, question)) {
        match answer {
            Ok(answer) => answers.push((node.id, answer)),
            Err(error) if error.reply().is_some() && !error.has_code("LOADING") => {
                return Err(error);
            }
            Err(_) => {}
        }
    }
    Ok(answers)
}

/// Whether the user may run a command. A refused command would show in the node's ACL log.
type MayRun<'a> = &'a dyn Fn(&[&str]) -> bool;

impl Pool {
    /// Adds to a survey which nodes have other users, options, functions or settings than the rest. The findings name what
    /// differs as far as `may_run` allows reading it.
    pub fn compare(&mut self, survey: &mut Survey, may_run: MayRun<'_>) {
        let nodes = survey.answering();
        let mut found = Vec::new();
        if nodes.len() > 1 {
            let digests = ask(self, &nodes, |connection| connection.text(&["INFO", "definitions"]));
            let digests = digests.into_iter().flatten().map(|(id, text)| (id, Info::parse(&text)));
            let digests = digests.collect();
            for subject in [USERS, OPTIONS, FUNCTIONS] {
                found.extend(self.compare_subject(survey, &subject, &digests, may_run));
            }
        }
        found.extend(without_settings(survey));
        found.extend(crate::module_types::unreadable(survey));
        if may_run(&["SETTINGS", "CONFLICTS"]) {
            found.extend(self.conflicts(survey));
        }
        survey.layout.differences = found;
        survey.layout.unlinked_region =
            self.expected_region.as_ref().and_then(|it| it.fault(survey));
        // A plan cannot rely on a node that it has not inspected, but a verdict knows that a starting node does not serve.
        for node in survey.layout.nodes.iter_mut().filter(|node| node.health == Health::Unknown) {
            if survey.states.get(&node.id).is_some_and(|state| state.is_starting) {
                (node.health, node.has_never_synced) = (Health::Unready, !node.is_primary());
            }
        }
    }

    fn compare_subject(
        &mut self,
        survey: &Survey,
        subject: &Subject,
        digests: &BTreeMap<NodeId, Info>,
        may_run: MayRun<'_>,
    ) -> Vec<Difference> {
        let mut nodes = survey.answering();
        if subject.topic == Topic::Functions {
            // A new shard gets the functions with its first slots, and a replica with its sync.
            let has_slots = |node: &Node| {
                survey.layout.node(node.primary().unwrap_or(node.id)).is_some_and(Node::owns_slots)
            };
            nodes.retain(|node| node.health == Health::Up && has_slots(node));
        }
        let digest = |node: &&Node| {
            let digest = digests.get(&node.id)?.number(subject.digest)?;
            Some((node.id, Definitions::from([(String::new(), digest.to_string())])))
        };
        let known: ByNode = nodes.iter().filter_map(digest).collect();
        let by_digest = differences(subject.topic, &known);
        let are_equal = by_digest.is_empty() && known.len() == nodes.len();
        // Passwords count in a digest only on a node that has the cluster's secret.
        let has_key = |node: &&&Node| survey.info(node.id).is_some_and(Info::has_cluster_secret);
        let keyed = nodes.iter().filter(has_key).count();
        let has_secrets = subject.topic != Topic::Functions;
        if are_equal && (keyed == nodes.len() || !has_secrets) {
            return Vec::new();
        }
        match may_run(subject.request).then(|| subject.read(self, &nodes)) {
            Some(Ok(mut all)) => {
                // `maxmemory 80%` is one setting, but CONFIG GET shows the bytes of each machine.
                if are_equal && subject.topic == Topic::Options {
                    all.iter_mut().for_each(|(_, own)| own.retain(|it, _| is_secret_option(it)));
                }
                subject.compare(survey, &all)
            }
            _ if has_secrets && keyed > 0 && keyed < known.len() => Vec::new(),
            _ if subject.topic == Topic::Options => differences_by_size(&survey.layout, &known),
            _ => by_digest,
        }
    }

    /// The settings that nodes hold and do not apply. A change by plain CONFIG SET or ACL SETUSER shows in the comparison.
    fn conflicts(&mut self, survey: &Survey) -> Vec<Difference> {
        let mut nodes = survey.answering();
        nodes.retain(|it| {
            survey.info(it.id).and_then(|it| it.number("settings_conflicts")) > Some(0)
        });
        let replies = ask(self, &nodes, |connection| connection.call(&["SETTINGS", "CONFLICTS"]));
        let mut found: BTreeMap<(Topic, Vec<String>), Vec<NodeId>> = BTreeMap::new();
        for (id, reply) in replies.into_iter().flatten() {
            for (topic, wanted) in
                [(Topic::Overridden, "command-line"), (Topic::Refused, "refused")]
            {
                let names =
                    replies::items(&reply).iter().filter_map(|row| match replies::items(row) {
                        [_, name, cause, ..] if replies::text(cause) == wanted => Some(lossy(name)),
                        _ => None,
                    });
                // The stored default user decides the password, whatever the command line says.
                let names: Vec<String> = names.filter(|name| name != "requirepass").collect();
                if !names.is_empty() {
                    found.entry((topic, names)).or_default().push(id);
                }
            }
        }
        found
            .into_iter()
            .map(|((topic, names), nodes)| Difference { topic, nodes, names })
            .collect()
    }
}

/// The nodes that cannot get, compare or store the settings, or were told to ignore them. A standalone replica without the secret does
/// not know that its primary holds any.
fn without_settings(survey: &Survey) -> Vec<Difference> {
    let infos =
        survey.layout.nodes.iter().filter_map(|node| Some((node.id, survey.info(node.id)?)));
    let need_secret = infos.clone().any(|(_, info)| info.number("settings_need_secret") == Some(1));
    let mut found: BTreeMap<Topic, Vec<NodeId>> = BTreeMap::new();
    for (id, info) in infos {
        if info.number("settings_stored") == Some(0) {
            found.entry(Topic::Unstored).or_default().push(id);
        }
        let topic = match info.settings_state() {
            Some(SettingsState::Ignored) => Topic::Ignored,
            Some(SettingsState::NoSecret) => Topic::NoSecret,
            Some(SettingsState::Unconfirmed) => Topic::Unconfirmed,
            Some(SettingsState::Diverged) => Topic::Diverged,
            Some(_) if need_secret && !info.has_cluster_secret() => Topic::NoSecret,
            _ => continue,
        };
        found.entry(topic).or_default().push(id);
    }
    found.into_iter().map(|(topic, nodes)| Difference { topic, nodes, names: Vec::new() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_that_count_as_secrets_are_those_that_hold_one() {
        for (_, row) in options::all().filter(|(_, row)| row.support == options::Support::Supported)
        {
            assert_eq!(is_secret_option(row.name), row.kind == Kind::Secret, "{}", row.name);
        }
        assert!(is_secret_option("PrimaryAuth") && is_secret_option("module.api-secret"));
    }

    #[test]
    fn sizes_count_as_a_difference_only_within_a_shard() {
        let id = |number: usize| NodeId::parse(format!("{number:040}").as_bytes()).unwrap();
        // The nodes that differ in two shards of three: by their options, and by their digests.
        let differing = |sizes: [u64; 6]| {
            let (mut layout, mut nodes) = (Layout::default(), ByNode::new());
            for (number, size) in sizes.into_iter().enumerate() {
                let mut node = Node::new(id(number), Address::new(format!("10.0.0.{number}"), 1));
                node.memory.limit = Some(size).filter(|size| *size > 0);
                layout.nodes.push(node);
                nodes.push((id(number), [("maxmemory".to_owned(), size.to_string())].into()));
            }
            for (first, slots) in [(0, 0..=9), (3, 10..=16383)] {
                layout.nodes[first].slots = larder_cluster::SlotSet::of_range(slots);
                (1..3).for_each(|next| layout.set_primary(id(first + next), id(first)));
            }
            let by_options = differences(Topic::Options, &with_relative_sizes(&layout, &nodes));
            [by_options, differences_by_size(&layout, &nodes)]
                .map(|found| found.into_iter().flat_map(|it| it.nodes).collect::<Vec<_>>())
        };
        assert_eq!(differing([80, 80, 80, 30, 30, 30]), [[], []]);
        assert_eq!(differing([80, 80, 80, 30, 80, 30]), [[id(4)], [id(4)]]);
        assert_eq!(differing([80, 80, 80, 0, 0, 0]), [[3, 4, 5].map(id); 2]);
    }

    #[test]
    fn equal_users_are_equal_in_any_notation() {
        let (file, command) = ("on #b #a ~app:* +@all", "on sanitize-payload #a #b ~app:* +@all");
        assert_eq!(comparable_rules(file, false), comparable_rules(command, false));
        let valkey = "on #a #b ~app:* resetchannels alldbs +@all";
        assert_eq!(comparable_rules(file, true), comparable_rules(valkey, true));
        for other in ["off #a #b ~app:* +@all", "on #a ~app:* +@all", "on #a #b ~* +@all"] {
            assert_ne!(comparable_rules(file, true), comparable_rules(other, true), "{other}");
        }
    }
}
