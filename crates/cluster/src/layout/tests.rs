//! Tests of findings: examples, and a comparison with losses that are played out.

use proptest::prelude::*;

use super::*;

fn id(number: usize) -> NodeId {
    NodeId::parse(format!("{number:040}").as_bytes()).unwrap()
}

/// Node `n` belongs to shard `n % shards`, and the first of each shard is its primary.
fn cluster(shards: usize, places: &[(&str, &str)]) -> Layout {
    let node = |(number, (zone, host)): (usize, &(&str, &str))| {
        let address = Address::new(*host, 7000 + u16::try_from(number).unwrap());
        let edge = |shard: usize| u16::try_from(16384 * shard / shards).unwrap();
        let (role, slots) = match number < shards {
            true => (Role::Primary, SlotSet::of_range(edge(number)..=edge(number + 1) - 1)),
            false => (Role::Replica(id(number % shards)), SlotSet::new()),
        };
        let zone = (!zone.is_empty()).then(|| (*zone).to_owned());
        Node { zone, role, slots, ..Node::new(id(number), address) }
    };
    Layout::new(places.iter().enumerate().map(node).collect())
}

fn three_zones() -> Layout {
    cluster(3, &["a", "b", "c", "b", "c", "a"].map(|zone| (zone, "127.0.0.1")))
}

fn sentences(layout: &Layout) -> Vec<String> {
    layout.findings().into_iter().map(|finding| finding.sentence).collect()
}

fn kinds(layout: &Layout) -> Vec<&'static str> {
    layout.findings().iter().map(|finding| finding.kind).collect()
}

#[test]
fn every_field_of_info_that_a_row_names_raises_a_finding() {
    for field in Kind::fields() {
        let mut layout = three_zones();
        layout.nodes[2].reports.insert(field, "one\ntwo".to_owned());
        let [sentence] = &sentences(&layout)[..] else { panic!("{field}") };
        // A finding about applications names those instead of the node.
        let has_subject = sentence.contains("127.0.0.1:7002") || sentence.contains(": one\\ntwo.");
        assert!(has_subject && !sentence.contains('\n'), "{sentence}");
    }
}

#[test]
fn a_failover_can_put_a_healthy_cluster_at_risk() {
    let mut layout = three_zones();
    assert_eq!((layout.verdict(), layout.findings()), (Verdict::Healthy, vec![]));
    layout.fail_over(id(3));
    assert_eq!(layout.verdict(), Verdict::AtRisk);
    assert_eq!(
        sentences(&layout),
        ["The cluster would not survive the loss of zone b: it holds 2 of the 3 primaries."]
    );
}

#[test]
fn a_failed_primary_is_named_without_its_consequences() {
    let mut layout = three_zones();
    layout.nodes[0].health = Health::Failed;
    layout.nodes[1].health = Health::Unready;
    assert_eq!(layout.verdict(), Verdict::Down);
    let [sentence] = &sentences(&layout)[..] else { panic!("one finding") };
    assert!(sentence.starts_with("Primary 127.0.0.1:7000 of slots 0-5460 does not answer."));
    assert!(sentence.ends_with("`larder cluster fix 127.0.0.1:7001 --accept-loss`."), "{sentence}");
}

#[test]
fn one_machine_is_a_risk_unless_it_is_loopback() {
    for (host, verdict) in [("10.0.0.1", Verdict::AtRisk), ("127.0.0.9", Verdict::Healthy)] {
        assert_eq!(cluster(3, &[("", host); 6]).verdict(), verdict);
    }
}

#[test]
fn addresses_are_read_as_they_are_written() {
    for text in ["cache-1.internal:6379", "[::1]:7000", "10.0.0.1:1"] {
        assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
    }
    assert_eq!("7000".parse(), Ok(Address::new("127.0.0.1", 7000)));
    for text in ["", "host", "host:0", "host:70000", "::1", "redis://host:1"] {
        assert!(text.parse::<Address>().is_err(), "{text}");
    }
}

/// Fails the domain's nodes, and holds the elections that are possible.
fn survives(layout: &Layout, domain: &Domain) -> bool {
    let mut layout = layout.clone();
    for node in layout.nodes.iter_mut().filter(|node| node.is_in(domain)) {
        node.health = Health::Failed;
    }
    let failed = layout.owners().filter(|node| node.health.is_down());
    let failed: Vec<NodeId> = failed.map(|node| node.id).collect();
    if 2 * failed.len() < layout.owners().count() {
        for primary in failed {
            let heir = layout.replicas_of(primary).find(|node| node.health == Health::Up);
            if let Some(heir) = heir.map(|node| node.id) {
                layout.fail_over(heir);
            }
        }
    }
    layout.verdict() != Verdict::Down
}

proptest! {
    #[test]
    fn exactly_the_fatal_losses_are_reported(
        shards in 1..6_usize,
        places in prop::collection::vec((0..4_usize, 0..6_usize, 0..6), 6..14),
    ) {
        let (zones, hosts) = (["a", "b", "c", ""], ["h0", "h1", "h2", "h3", "h4", "h5"]);
        let named: Vec<_> = places.iter().map(|(zone, host, _)| (zones[*zone], hosts[*host])).collect();
        let mut layout = cluster(shards, &named);
        for (node, _) in layout.nodes.iter_mut().zip(&places).skip(shards).filter(|(_, place)| place.2 == 0) {
            node.health = Health::Unready;
        }
        let reported: Vec<Domain> = layout.losses().into_iter().map(|loss| loss.domain).collect();
        let shared = hosts.iter().filter(|host| named.iter().filter(|place| place.1 == **host).count() > 1);
        let domains = layout.nodes.iter().map(|node| Domain::Node(node.id))
            .chain(shared.map(|host| Domain::Machine((*host).to_owned())))
            .chain(zones.map(|zone| Domain::Zone(zone.to_owned())));
        for domain in domains {
            prop_assert_eq!(reported.contains(&domain), !survives(&layout, &domain), "{:?}", domain);
        }
    }
}

#[test]
fn a_shard_under_pressure_and_a_hot_key_are_notices_and_crossslot_errors_a_risk() {
    let mut layout = three_zones();
    for (node, hit_percent) in layout.nodes.iter_mut().zip([28, 84, 84]) {
        node.traffic.reads = Some(Reads { per_second: 500, hit_percent });
    }
    assert_eq!(layout.findings(), [], "misses in a shard with room are not for lack of memory");
    layout.nodes.iter_mut().for_each(|node| node.traffic.evicts = true);
    let hot = HotSlot { slot: 9000, per_second: 900, percent: 60, cause: None };
    layout.nodes[1].traffic.hot_slot = Some(hot);
    assert_eq!(kinds(&layout), ["shard_under_pressure", "hot_slot"]);
    let [pressure, hot] = &sentences(&layout)[..] else { panic!() };
    assert!(pressure.contains("7000 evicts keys and hits 28 %") && pressure.contains("hit 84 %"));
    assert!(hot.contains("7001 gets 60 % of its requests, 900 a second"), "{hot}");
    assert_eq!(layout.verdict(), Verdict::Healthy);
    layout.nodes[4].traffic.refuses_cross_slot = true;
    assert!(sentences(&layout)[0].starts_with("Clients of 127.0.0.1:7004 keep getting CROSSSLOT"));
    assert_eq!(layout.verdict(), Verdict::AtRisk);
}
