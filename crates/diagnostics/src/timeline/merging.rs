//! One timeline from those of all nodes.
//!
//! Each node records a change of the cluster when it learns of it, which is much later after a restart. So a record is matched with the
//! last change of the same aspect, and not by its time.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::sort::CompactSort;
use larder_cluster::NodeId;
use serde::Serialize;

use super::changes::health_of;
use super::{Event, Kind, LINE, Sight};
use crate::lines;

const SHOWN_MAX: usize = 400;

/// An event of the whole cluster, as `TimelineEvent` in the page's `types.d.ts`.
#[derive(Serialize)]
pub struct Merged {
    #[serde(flatten)]
    event: Event,
    /// The nodes that have recorded it.
    nodes: Vec<String>,
}

impl Merged {
    /// Whether it tells of the cluster's shape.
    pub fn is_of_cluster(&self) -> bool {
        self.event.fact.is_some()
    }
}

/// The events in a node's INFO.
pub fn events_in(text: &str) -> Vec<Event> {
    lines::read(LINE, text).collect()
}

/// The events of some nodes, the newest first. Each list comes with its node's ID and name.
pub fn merge(
    lists: impl Iterator<Item = (NodeId, String, Vec<Event>)>,
    sight: Sight,
) -> Vec<Merged> {
    let mut records: Vec<(Event, NodeId, String)> = Vec::new();
    for (id, node, events) in lists {
        records.extend(events.into_iter().map(|it| (it.seen_with(sight), id, node.clone())));
    }
    records.compact_sort_by_key(|(event, ..)| event.time_ms);
    let (mut all, mut last_of) = (Vec::<Merged>::new(), BTreeMap::new());
    let mut stopped = BTreeSet::new();
    for (event, id, node) in records {
        match (event.kind, &event.fact) {
            (Kind::Stop, _) => _ = stopped.insert(health_of(id)),
            (Kind::Start | Kind::Crash, _) => _ = stopped.remove(&health_of(id)),
            // The other nodes cannot tell a shutdown from a failure.
            (Kind::Failure, Some((aspect, _))) if stopped.contains(aspect) => {
                last_of.remove(&(aspect.clone(), None));
                continue;
            }
            _ => {}
        }
        let aspect = event.fact.as_ref().map_or(&event.text, |(aspect, _)| aspect);
        let last = last_of.entry((aspect.clone(), event.subject.clone())).or_insert(usize::MAX);
        let is_same = |known: &&mut Merged| match &event.fact {
            _ if known.nodes.contains(&node) => false,
            Some(fact) => known.event.fact.as_ref() == Some(fact),
            None => event.goes_on(&known.event),
        };
        if let Some(known) = all.get_mut(*last).filter(is_same) {
            known.event.absorb(&event);
            known.nodes.push(node);
        } else {
            *last = all.len();
            all.push(Merged { event, nodes: vec![node] });
        }
    }
    all.into_iter().rev().take(SHOWN_MAX).map(with_names).collect()
}

fn with_names(mut merged: Merged) -> Merged {
    let Merged { event, nodes } = &mut merged;
    let user = event.subject.take().map_or("A user".to_owned(), |name| format!("The user {name}"));
    let node = nodes.first().map_or("", String::as_str);
    event.text = event.text.replace("{node}", node).replace("{user}", &user);
    merged
}

#[cfg(test)]
mod tests {
    use super::super::{Cause, Timeline};
    use super::*;

    const ALL: Sight = Sight::ALL;

    fn id(number: usize) -> NodeId {
        NodeId::parse(format!("{number:040x}").as_bytes()).unwrap()
    }

    fn merged(nodes: &[&[(u64, Event)]], sight: Sight) -> Vec<Merged> {
        let text = |events: &&[(u64, Event)]| {
            let mut timeline = Timeline::default();
            events.iter().for_each(|(time, event)| timeline.add(event.clone(), *time));
            timeline.text(ALL)
        };
        let texts = nodes.iter().map(text).enumerate();
        merge(texts.map(|(at, text)| (id(at), at.to_string(), events_in(&text))), sight)
    }

    #[test]
    fn a_shutdown_is_no_failure_but_a_later_crash_is() {
        let health = |kind, state: &str| Event {
            fact: Some((health_of(id(0)), state.to_owned())),
            ..Event::new(kind, state.to_owned())
        };
        let own = [(10, Kind::Stop), (20, Kind::Start)]
            .map(|(time, kind)| (time, Event::new(kind, format!("{kind:?}"))));
        let (failed, back) = (health(Kind::Failure, "failed"), health(Kind::Recovery, "is back"));
        let all = merged(&[&own, &[(11, failed.clone()), (21, back), (30, failed)]], ALL);
        let kinds: Vec<Kind> = all.iter().rev().map(|it| it.event.kind).collect();
        assert_eq!(kinds, [Kind::Stop, Kind::Start, Kind::Recovery, Kind::Failure]);
    }

    #[test]
    fn a_failover_is_shown_once_however_late_a_node_learns_of_it() {
        let role = |state: &str| Event {
            fact: Some(("role b".to_owned(), state.to_owned())),
            ..Event::new(Kind::Failover, state.to_owned())
        };
        let witness = [(10, role("primary")), (20, role("replica")), (30, role("primary"))];
        let restarted = [(11, role("primary")), (900_000, role("primary"))];
        let all = merged(&[&restarted, &witness], ALL);
        let shown: Vec<_> = all.iter().map(|it| (it.event.time_ms, it.nodes.len())).collect();
        assert_eq!(shown, [(30, 2), (20, 1), (10, 2)]);
    }

    #[test]
    fn a_flush_of_all_shards_is_added_up_and_names_only_what_may_be_listed() {
        let cause = |port| Cause::new(b"app", format!("10.0.0.9:{port}"), b"cron");
        let first =
            [(10, Event::flush(None, 3).by(cause(1))), (20, Event::user("was set", b"ann"))];
        let second = [(15, Event::flush(None, 4).by(cause(2)))];
        let json = |sight| serde_json::to_string(&merged(&[&first, &second], sight)).unwrap();
        for (users, clients) in [(true, true), (true, false), (false, true), (false, false)] {
            let json = json(Sight { users, clients });
            assert!(json.contains(r#""keys":7"#), "{json}");
            let shown = ["app", "ann", "cron", "10.0.0.9"].map(|name| json.contains(name));
            assert_eq!(shown, [users, users, clients, clients], "{json}");
        }
    }
}
