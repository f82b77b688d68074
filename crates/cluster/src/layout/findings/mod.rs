//! What an operator should know about a layout. It must never know where findings are shown.
//!
//! A finding is defined by one row, a [`Kind`], in one of this folder's tables. `larder cluster status`, `top`, the status page, the
//! metrics and the manual's page of findings all derive from the rows.

mod applications;
mod availability;
mod databases;
mod nodes;
mod notices;
mod settings;

use std::collections::BTreeMap;

use super::{Difference, Domain, Layout, Node, Topic, ranges_text};
use crate::{NodeId, SlotSet};

/// The state of a cluster in a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// All slots are served and accept writes, and the cluster would survive the loss of any node, machine or zone.
    Healthy,
    /// All slots are served, but something needs attention.
    AtRisk,
    /// Some slots are not served.
    Down,
}

/// The definition of a finding.
#[derive(Debug)]
pub struct Kind {
    /// A stable name for JSON and for the labels of metrics.
    pub name: &'static str,
    /// What the finding means for the cluster. `Healthy` marks a mere notice.
    pub verdict: Verdict,
    /// The manual's explanation, in Markdown.
    pub meaning: &'static str,
    /// The manual's advice, in Markdown.
    pub cure: &'static str,
    find: Find,
}

/// How the findings of a kind are detected, and put into sentences.
#[derive(Debug)]
enum Find {
    /// At most one for the whole layout.
    Once(fn(&Layout) -> Option<String>),
    /// Any number.
    Many(fn(&Layout) -> Vec<String>),
    /// At most one for each node.
    Node(fn(&Node) -> Option<String>),
    /// One for each node that has this field in INFO, with a value other than `0` or `none`. The function gets the node's name and the
    /// value, which is not yet escaped.
    Field(&'static str, fn(&str, &str) -> String),
    /// Like `Field`, but nodes with the same value share a finding.
    SharedField(&'static str, fn(&str, &str) -> String),
    /// One for all nodes, whose field of INFO is a list of names. The function gets all those names.
    Names(&'static str, fn(&str) -> String),
    /// One for each loss of such a domain that the cluster would not survive.
    Loss(fn(&Domain) -> bool),
    /// One for each difference of this topic. The function gets the names of the nodes, and a list of what differs after a colon.
    Difference(Topic, fn(&str, &str) -> String),
}

/// One fact about a cluster that deserves a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of its [`Kind`].
    pub kind: &'static str,
    /// What it means for the cluster.
    pub verdict: Verdict,
    /// The finding in plain words.
    pub sentence: String,
}

impl Kind {
    /// All kinds of findings.
    pub fn all() -> impl Iterator<Item = &'static Kind> {
        [
            availability::KINDS,
            nodes::KINDS,
            databases::KINDS,
            settings::KINDS,
            applications::KINDS,
            notices::KINDS,
        ]
        .into_iter()
        .flatten()
    }

    /// The fields of INFO that findings read from [`Node::reports`].
    pub fn fields() -> impl Iterator<Item = &'static str> {
        Kind::all().filter_map(|kind| match kind.find {
            Find::Field(field, _) | Find::SharedField(field, _) | Find::Names(field, _) => {
                Some(field)
            }
            Find::Once(_)
            | Find::Many(_)
            | Find::Node(_)
            | Find::Loss(_)
            | Find::Difference(..) => None,
        })
    }

    fn sentences(&self, layout: &Layout) -> Vec<String> {
        let reporting = |field| {
            layout.nodes.iter().filter_map(move |node| Some((node, node.reports.get(field)?)))
        };
        match self.find {
            Find::Once(find) => find(layout).into_iter().collect(),
            Find::Many(find) => find(layout),
            Find::Node(find) => layout.nodes.iter().filter_map(find).collect(),
            Find::Field(field, sentence) => {
                reporting(field).map(|(node, value)| sentence(&node.name(), value)).collect()
            }
            Find::SharedField(field, sentence) => {
                let mut groups = BTreeMap::<_, Vec<NodeId>>::new();
                for (node, value) in reporting(field) {
                    groups.entry(value).or_default().push(node.id);
                }
                groups.iter().map(|(value, ids)| sentence(&layout.names(ids), value)).collect()
            }
            Find::Names(field, sentence) => {
                let names = applications::union(reporting(field).map(|(_, list)| list));
                names.iter().map(|names| sentence(names)).collect()
            }
            // Further losses are left out while the cluster is down.
            Find::Loss(_) if availability::is_down(layout) => Vec::new(),
            Find::Loss(is_meant) => {
                let losses = layout.losses().into_iter().filter(|loss| is_meant(&loss.domain));
                losses.map(|loss| loss.sentence(layout)).collect()
            }
            Find::Difference(topic, _) => {
                let own = layout.differences.iter().filter(|it| it.topic == topic);
                own.map(|difference| difference.sentence(layout)).collect()
            }
        }
    }
}

impl Layout {
    /// All findings, the worst first.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for kind in Kind::all() {
            let finding = |sentence| Finding { kind: kind.name, verdict: kind.verdict, sentence };
            findings.extend(kind.sentences(self).into_iter().map(finding));
        }
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
        findings
    }

    /// The verdict of the worst finding.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.findings().first().map_or(Verdict::Healthy, |worst| worst.verdict)
    }

    /// The names of several nodes, separated by commas.
    #[must_use]
    pub fn names(&self, ids: &[NodeId]) -> String {
        ids.iter().map(|id| self.name(*id)).collect::<Vec<_>>().join(", ")
    }

    /// The names of the nodes that fit a condition; `None` if there are none.
    fn names_of(&self, fits: impl Fn(&Node) -> bool) -> Option<String> {
        let names: Vec<String> =
            self.nodes.iter().filter(|node| fits(node)).map(Node::name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}

impl Difference {
    /// The difference and its cure in plain words. `layout` provides the addresses of the nodes.
    #[must_use]
    pub fn sentence(&self, layout: &Layout) -> String {
        let names = match self.names.is_empty() {
            true => String::new(),
            false => format!(": {}", Difference::list(&self.names)),
        };
        for kind in settings::KINDS {
            if let Find::Difference(topic, sentence) = kind.find
                && topic == self.topic
            {
                return sentence(&layout.names(&self.nodes), &names);
            }
        }
        unreachable!("the topic {:?} has no row among the findings", self.topic)
    }
}

impl Verdict {
    /// `healthy`, `at risk` or `down`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::AtRisk => "at risk",
            Verdict::Down => "down",
        }
    }

    /// The exit code of `larder cluster status`.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Healthy => 0,
            Verdict::AtRisk => 1,
            Verdict::Down => 2,
        }
    }
}

fn slots_text(slots: &SlotSet) -> String {
    format!("{} {}", if slots.len() == 1 { "slot" } else { "slots" }, ranges_text(slots))
}
