//! The index against a plain scan of the originals.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::rng::Rng;

use super::*;

impl Filter for BTreeSet<u32> {
    fn count(&self) -> usize {
        self.len()
    }

    fn contains(&self, id: u32) -> bool {
        BTreeSet::contains(self, &id)
    }

    fn ids_from(&self, first: u32, limit: usize, ids: &mut Vec<u32>) {
        ids.extend(self.range(first..).take(limit));
    }
}

/// An index together with the originals, as a server holds them.
struct Model {
    index: Index,
    originals: BTreeMap<u32, Vector>,
    rng: Rng,
}

impl Model {
    fn new(dimensions: usize, metric: Metric, algorithm: Algorithm, count: u32) -> Model {
        let index =
            Index::new(Space::new(Element::Float32, dimensions, metric).unwrap(), algorithm);
        let mut model = Model { index, originals: BTreeMap::new(), rng: Rng::new(7) };
        (0..count).for_each(|id| model.insert_random(id));
        model
    }

    fn random(&mut self) -> Vector {
        let space = self.index.space();
        let numbers = (0..space.dimensions()).map(|_| self.rng.unit_f64() - 0.5);
        Vector::from_numbers(space, numbers).unwrap()
    }

    fn random_id(&mut self, below: u32) -> u32 {
        u32::try_from(self.rng.below(below.into())).unwrap()
    }

    fn insert(&mut self, id: u32, vector: Vector) {
        self.index.insert(id, &vector);
        self.originals.insert(id, vector);
    }

    fn insert_random(&mut self, id: u32) {
        let vector = self.random();
        self.insert(id, vector);
    }

    fn remove(&mut self, id: u32) {
        assert_eq!(self.index.remove(id), self.originals.remove(&id).is_some());
    }

    fn link_all(&mut self) {
        while self.index.link_next() {}
        self.index.graph.iter().for_each(graph::Graph::check);
    }

    /// Runs a search that drops the ids that are not `alive`. Also counts the checked originals.
    fn search(
        &self,
        query: &Vector,
        goal: Goal,
        filter: Option<&dyn Filter>,
        alive: &dyn Fn(u32) -> bool,
    ) -> (Vec<Hit>, usize) {
        let mut search = Search::new(query.clone(), goal);
        let mut checked = BTreeSet::new();
        loop {
            match search.step(&self.index, filter) {
                Step::Again => {}
                Step::Check(ids) => {
                    for id in ids {
                        assert!(checked.insert(id));
                        if alive(id) {
                            search.check(id, &self.originals[&id]);
                        }
                    }
                }
                Step::Done => return (search.into_hits(), checked.len()),
            }
        }
    }

    fn scan(&self, query: &Vector, admits: &dyn Fn(u32) -> bool) -> Vec<Hit> {
        let admitted = self.originals.iter().filter(|(id, _)| admits(**id));
        let mut hits: Vec<_> =
            admitted.map(|(id, it)| Hit { id: *id, distance: query.distance(it) }).collect();
        hits.sort();
        hits
    }

    fn recall(&mut self, filter: Option<&dyn Filter>) -> f64 {
        let mut found = 0;
        for _ in 0..50 {
            let query = self.random();
            let (hits, _) = self.search(&query, nearest(10), filter, &|_| true);
            let best = self.scan(&query, &|id| filter.is_none_or(|it| it.contains(id)));
            assert_eq!(hits.len(), 10);
            found += hits.iter().filter(|hit| hit.distance <= best[9].distance).count();
        }
        found as f64 / 500.0
    }
}

fn nearest(k: usize) -> Goal {
    Goal::Nearest { k, ef: 32 }
}

fn hnsw(m: usize) -> Algorithm {
    Algorithm::Hnsw(Hnsw::new(m, 40).unwrap())
}

fn distances(hits: &[Hit]) -> Vec<f64> {
    hits.iter().map(|hit| hit.distance).collect()
}

#[test]
fn distances_follow_their_definitions() {
    let distance = |metric, a: [f64; 2], b: [f64; 2]| {
        let space = Space::new(Element::Float32, 2, metric).unwrap();
        Vector::from_numbers(space, a).unwrap().distance(&Vector::from_numbers(space, b).unwrap())
    };
    assert_eq!(distance(Metric::L2, [1.0, 2.0], [4.0, 6.0]), 25.0);
    assert_eq!(distance(Metric::InnerProduct, [1.0, 2.0], [4.0, 6.0]), -15.0);
    assert_eq!(distance(Metric::Cosine, [1.0, 0.0], [-3.0, 0.0]), 2.0);
    assert_eq!(distance(Metric::Cosine, [0.1, 0.7], [0.1, 0.7]), 0.0);
    assert_eq!(distance(Metric::Cosine, [0.0, 0.0], [0.1, 0.7]), 1.0);
}

#[test]
fn numbers_and_bytes_give_the_same_vector() {
    let cases: [(Element, f64, &[u8]); 8] = [
        (Element::Float32, 0.1, &0.1f32.to_le_bytes()),
        (Element::Float64, 0.1, &0.1f64.to_le_bytes()),
        (Element::Float16, -0.1, &[0x66, 0xae]),
        (Element::Float16, 6e-8, &[1, 0]),
        (Element::Float16, 65510.0, &[0xff, 0x7b]),
        (Element::BFloat16, 0.1, &[0xcd, 0x3d]),
        (Element::Int8, -128.0, &[0x80]),
        (Element::Uint8, 255.0, &[0xff]),
    ];
    for (element, number, bytes) in cases {
        let space = Space::new(element, 1, Metric::L2).unwrap();
        let vector = Vector::from_bytes(space, bytes).unwrap();
        assert_eq!(Vector::from_numbers(space, [number]), Ok(vector), "{element:?}");
    }
}

#[test]
fn bad_vectors_and_options_are_refused() {
    for element in Element::ALL {
        let space = Space::new(element, 1, Metric::L2).unwrap();
        for number in [f64::NAN, f64::INFINITY, -1e39] {
            assert_eq!(Vector::from_numbers(space, [number]), Err(Error::Number));
        }
        let too_long = Vector::from_numbers(space, [1.0; 3]);
        assert_eq!(too_long, Err(Error::Length { expected: 1, found: 3 }));
        let expected = element.size();
        assert_eq!(Vector::from_bytes(space, &[0; 9]), Err(Error::Size { expected, found: 9 }));
        if expected > 1 {
            assert_eq!(Vector::from_bytes(space, &vec![0xff; expected]), Err(Error::Number));
        }
    }
    assert_eq!(Space::new(Element::Int8, 0, Metric::L2), Err(Error::Dimensions));
    assert_eq!(Hnsw::new(1, 10), Err(Error::M));
    assert_eq!(Hnsw::new(16, usize::MAX), Err(Error::EfConstruction));
}

#[test]
fn scans_are_exact_for_any_bytes() {
    let mut rng = Rng::new(3);
    for (element, metric) in Element::ALL.into_iter().flat_map(|e| Metric::ALL.map(|m| (e, m))) {
        for dimensions in [1, 2, 5] {
            let space = Space::new(element, dimensions, metric).unwrap();
            let index = Index::new(space, Algorithm::Flat);
            let mut model = Model { index, originals: BTreeMap::new(), rng: Rng::new(0) };
            model.insert(1000, Vector::from_bytes(space, &vec![0; space.bytes()]).unwrap());
            for id in 0..150 {
                let bytes: Vec<_> =
                    (0..space.bytes()).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
                Vector::from_bytes(space, &bytes).into_iter().for_each(|it| model.insert(id, it));
            }
            for query in model.originals.values().rev().take(10) {
                let all = model.scan(query, &|_| true);
                let (hits, _) = model.search(query, nearest(3), None, &|_| true);
                assert_eq!(distances(&hits), distances(&all[..3]), "{space:?}");
                let radius = all[2].distance;
                let (hits, _) =
                    model.search(query, Goal::Within { radius, epsilon: 0.0 }, None, &|_| true);
                assert_eq!(
                    hits,
                    all[..all.partition_point(|it| it.distance <= radius)],
                    "{space:?}"
                );
            }
        }
    }
}

#[test]
fn scans_are_exact_with_filters_and_dead_candidates() {
    for metric in Metric::ALL {
        let mut model = Model::new(40, metric, Algorithm::Flat, 9000);
        for (every, k, alive_every) in
            [(1, 10, 1), (2, 1, 100), (3, 300, 2), (500, usize::MAX, 1), (1, 0, 1)]
        {
            let filter: BTreeSet<u32> = (0..9500).filter(|id| id % every == 0).collect();
            let alive = |id| id % alive_every == 0;
            let query = model.random();
            let (hits, checked) = model.search(&query, nearest(k), Some(&filter), &alive);
            let mut best = model.scan(&query, &|id| id % every == 0 && alive(id));
            best.truncate(k);
            assert_eq!(hits, best);
            assert!(alive_every > 1 || checked <= 3 * best.len(), "{checked} originals were read");
        }
    }
}

#[test]
fn a_search_misses_no_lasting_vector_while_others_come_and_go() {
    let mut model = Model::new(8, Metric::L2, Algorithm::Flat, 13_000);
    let query = model.random();
    let mut search = Search::new(query.clone(), Goal::Within { radius: 0.5, epsilon: 0.0 });
    loop {
        match search.step(&model.index, None) {
            Step::Again => {}
            Step::Check(ids) => {
                ids.iter().for_each(|id| _ = search.check(*id, &model.originals[id]))
            }
            Step::Done => break,
        }
        for _ in 0..500 {
            let (gone, new) = (model.random_id(6500), model.random_id(9000));
            model.remove(gone * 2 + 1);
            model.insert_random(new * 2 + 1);
        }
    }
    let mut hits = search.into_hits();
    hits.retain(|hit| hit.id % 2 == 0);
    let mut expected = model.scan(&query, &|id| id % 2 == 0);
    expected.retain(|hit| hit.distance <= 0.5);
    assert!(expected.len() > 100);
    assert_eq!(hits, expected);
}

#[test]
fn the_graph_finds_linked_and_unlinked_vectors() {
    for metric in Metric::ALL {
        let mut model = Model::new(10, metric, hnsw(8), 2500);
        assert_eq!(model.recall(None), 1.0);
        model.link_all();
        (2500..3000).for_each(|id| model.insert_random(id));
        assert!(model.recall(None) >= 0.97, "{metric:?}");
        let filter: BTreeSet<u32> = (0..3000).filter(|id| id % 3 != 0).collect();
        assert!(model.recall(Some(&filter)) >= 0.97, "{metric:?}");

        let query = model.random();
        let all = model.scan(&query, &|_| true);
        let goal = Goal::Within { radius: all[99].distance, epsilon: DEFAULT_EPSILON };
        assert!((97..=100).contains(&model.search(&query, goal, None, &|_| true).0.len()));
        let (hits, _) = model.search(&query, nearest(10), None, &|id| id < 10);
        assert_eq!(hits, model.scan(&query, &|id| id < 10));
    }
}

#[test]
fn recall_and_memory_survive_ten_turnovers() {
    let mut model = Model::new(10, Metric::Cosine, hnsw(8), 1500);
    model.link_all();
    let memory = model.index.memory();
    for turn in 0..15_000 {
        let id = if turn % 2 == 0 { turn / 2 % 1500 } else { model.random_id(1500) };
        model.remove(id);
        model.insert_random(id);
        while model.index.link_next() {}
    }
    model.link_all();
    assert!(model.recall(None) >= 0.98);
    assert!(model.index.memory() <= memory + memory / 10);
    (0..1500).filter(|id| id % 2 == 0).for_each(|id| model.remove(id));
    assert!(model.recall(None) >= 0.98);
    assert!(model.index.memory() < memory * 3 / 4);
    (0..1500).for_each(|id| model.remove(id));
    assert_eq!(model.index.memory(), 0);
}

#[test]
fn plans_may_be_applied_after_any_change() {
    for m in [2, 3, 16] {
        let mut model = Model::new(3, Metric::L2, hnsw(m), 0);
        let mut plans = Vec::new();
        for turn in 0..4000 {
            let id = model.random_id(if turn < 2000 { 8 } else { 120 });
            match model.rng.below(6) {
                0 => model.remove(id),
                1 => model.insert_random(id),
                2 | 3 => plans.extend(model.index.plan_link()),
                _ => plans.pop().into_iter().for_each(|link| model.index.link(link)),
            }
            if turn % 16 == 0 {
                model.index.graph.iter().for_each(graph::Graph::check);
            }
        }
        model.link_all();
    }
}

#[test]
fn copies_of_one_vector_do_not_trap_a_walk() {
    let mut model = Model::new(10, Metric::L2, hnsw(8), 0);
    let copied: Vec<_> = (0..3).map(|_| model.random()).collect();
    for id in 0..3000 {
        match copied.get(id as usize % 10) {
            Some(vector) => model.insert(id, vector.clone()),
            None => model.insert_random(id),
        }
    }
    model.link_all();
    assert!(model.recall(None) >= 0.97);
    let (hits, checked) = model.search(&copied[0], nearest(10), None, &|_| true);
    assert_eq!((distances(&hits), checked), (vec![0.0; 10], 10));
}

#[test]
fn an_unchanged_vector_keeps_its_links() {
    let mut model = Model::new(4, Metric::L2, hnsw(4), 50);
    model.link_all();
    model.insert(7, model.originals[&7].clone());
    assert_eq!(model.index.unlinked(), 0);
    model.insert_random(7);
    assert!(model.index.unlinked() >= 1);
}

#[test]
fn an_embedding_takes_less_than_600_bytes() {
    let mut model = Model::new(384, Metric::Cosine, hnsw(16), 0);
    let vector = model.random();
    (0..3000).for_each(|id| model.index.insert(id, &vector));
    assert!(model.index.memory() < 3000 * 600, "{}", model.index.memory());
}

#[test]
fn vectors_far_from_the_origin_need_few_checks() {
    for metric in Metric::ALL {
        let mut model = Model::new(32, metric, Algorithm::Flat, 0);
        let far = |model: &mut Model| {
            let near = model.random();
            let numbers =
                near.numbers().iter().zip(0..).map(|(it, at)| it + f64::from(at % 5 * 40 - 60));
            Vector::from_numbers(near.space(), numbers).unwrap()
        };
        let zero = Vector::from_numbers(model.index.space(), [0.0; 32]).unwrap();
        for id in 0..2000 {
            let vector = if id == 3 { zero.clone() } else { far(&mut model) };
            model.insert(id, vector);
        }
        // The first vectors were stored before the centre was chosen.
        for query in [far(&mut model), far(&mut model), model.originals[&0].clone()] {
            let (hits, checked) = model.search(&query, nearest(10), None, &|_| true);
            assert_eq!(hits, model.scan(&query, &|_| true)[..10], "{metric:?}");
            assert!(checked < 50, "{metric:?} checked {checked} originals");
        }
    }
}
