//! Random queries on random data, compared with a scan that knows nothing of the index.

use std::collections::BTreeSet;

use larder_base::rng::Rng;

use super::{Hash, Store, blob, flat_reply};
use crate::{Kind, Next, Partial};

const SCHEMA: &str = "SCHEMA t TEXT WITHSUFFIXTRIE g TAG INDEXMISSING n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
/// The first three have one stem.
const WORDS: [&str; 7] = ["run", "runs", "running", "red", "green", "grey", "blue"];

/// A query, and whether a hash matches it.
type Condition = (String, Box<dyn Fn(&Hash) -> bool>);

fn pick(rng: &mut Rng) -> &'static str {
    WORDS[rng.below_usize(WORDS.len())]
}

fn point(rng: &mut Rng) -> [f32; 2] {
    [0; 2].map(|_| rng.below(64) as f32 / 4.0)
}

fn random_hash(rng: &mut Rng) -> Hash {
    let list =
        |rng: &mut Rng, glue| (0..=rng.below(3)).map(|_| pick(rng)).collect::<Vec<_>>().join(glue);
    let fields = [
        ("t", list(rng, " ").into_bytes()),
        ("g", list(rng, ",").into_bytes()),
        ("n", (rng.below(20) as f64 - 10.0).to_string().into_bytes()),
        ("v", blob(&point(rng))),
    ];
    Hash(fields.into_iter().filter(|_| rng.below(8) > 0).collect())
}

fn text<'h>(hash: &'h Hash, field: &str) -> &'h str {
    hash.0.get(field).map_or("", |value| std::str::from_utf8(value).unwrap())
}

fn distance(hash: &Hash, to: [f32; 2]) -> Option<f32> {
    let numbers = hash.0.get("v")?.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it));
    Some(numbers.zip(to).map(|(a, b)| (a - b) * (a - b)).sum())
}

fn random_condition(rng: &mut Rng, depth: u32, centre: [f32; 2]) -> Condition {
    let (a, b, low) = (pick(rng), pick(rng), rng.below(20) as f64 - 10.0);
    let has_word = |hash: &Hash, test: &dyn Fn(&str) -> bool| text(hash, "t").split(' ').any(test);
    let (prefix, suffix) = (&a[..2], &a[a.len() - 2..]);
    match rng.below(if depth == 0 { 8 } else { 14 }) {
        0 => (
            a.into(),
            Box::new(move |it| {
                has_word(it, &|word| word == a || word.starts_with("run") && a.starts_with("run"))
            }),
        ),
        1 => (
            format!("@t:{prefix}*"),
            Box::new(move |it| has_word(it, &|word| word.starts_with(prefix))),
        ),
        2 => {
            (format!("*{suffix}"), Box::new(move |it| has_word(it, &|word| word.ends_with(suffix))))
        }
        3 => (
            format!("\"{a} {b}\""),
            Box::new(move |it| format!(" {} ", text(it, "t")).contains(&format!(" {a} {b} "))),
        ),
        4 => (
            format!("@g:{{{a} | {b}}}"),
            Box::new(move |it| text(it, "g").split(',').any(|tag| tag == a || tag == b)),
        ),
        5 => (
            format!("@n:[({low} {}]", low + 5.0),
            Box::new(move |it| text(it, "n").parse().is_ok_and(|n: f64| low < n && n <= low + 5.0)),
        ),
        6 => ("ismissing(@g)".into(), Box::new(|it| !it.0.contains_key("g"))),
        7 => (
            "@v:[VECTOR_RANGE 25 $v]".into(),
            Box::new(move |it| distance(it, centre).is_some_and(|it| it <= 25.0)),
        ),
        kind => {
            let (left, is_left) = random_condition(rng, depth - 1, centre);
            let (right, is_right) = random_condition(rng, depth - 1, centre);
            match kind {
                8 | 9 => {
                    (format!("({left} {right})"), Box::new(move |it| is_left(it) && is_right(it)))
                }
                10 | 11 => {
                    (format!("({left} | {right})"), Box::new(move |it| is_left(it) || is_right(it)))
                }
                _ => (format!("-{left}"), Box::new(move |it| !is_left(it))),
            }
        }
    }
}

fn churn(store: &mut Store, rng: &mut Rng, changes: usize) {
    for _ in 0..changes {
        let key = format!("k{}", rng.below(150));
        if rng.below(4) == 0 { store.remove(&key) } else { store.put(&key, random_hash(rng)) }
    }
}

/// The reply of a lone node, which must equal that of two nodes that share the keys.
fn reply(store: &mut Store, kind: Kind, query: &str, options: &str, centre: [f32; 2]) -> String {
    let request = store.parse(kind, query, &format!("DIALECT 2 {options}"), &centre).unwrap();
    let halves = [0, 1].map(|half| {
        let part = store.run_with(&request, &|slot, _| slot.get() % 2 == half, &mut |_, _| {});
        Partial::decode(&part.unwrap().encode()).unwrap()
    });
    let alone = flat_reply(&request, vec![store.run(&request)]);
    // Which of two equally near keys is the last of KNN is open, so those replies are compared by the caller.
    if !query.contains("KNN") {
        assert_eq!(flat_reply(&request, halves.into()), alone, "{query} {options}");
    }
    alone
}

#[test]
fn queries_find_what_a_scan_finds() {
    let (mut store, mut rng) = (Store::new(SCHEMA), Rng::new(1));
    for _ in 0..200 {
        churn(&mut store, &mut rng, 30);
        let centre = point(&mut rng);
        let (query, matches) = random_condition(&mut rng, 3, centre);
        let mut found: Vec<(String, Hash)> =
            store.records.clone().into_iter().filter(|it| matches(&it.1)).collect();
        let total = found.len();

        let number = |hash: &Hash| text(hash, "n").parse::<i64>().ok();
        found.sort_by_key(|(key, hash)| (std::cmp::Reverse(number(hash)), key.clone()));
        let page =
            found.iter().skip(2).take(7).map(|(key, _)| format!(" {key}")).collect::<String>();
        let sorted =
            reply(&mut store, Kind::Search, &query, "NOCONTENT SORTBY n DESC LIMIT 2 7", centre);
        assert_eq!(sorted, format!("{total}{page}"), "{query}");

        let sum: i64 = found.iter().filter_map(|(_, hash)| number(hash)).sum();
        let options = "GROUPBY 0 REDUCE COUNT 0 AS c REDUCE SUM 1 @n AS s";
        let expected = if total == 0 { "0".to_owned() } else { format!("1 c {total} s {sum}") };
        assert_eq!(
            reply(&mut store, Kind::Aggregate, &query, options, centre),
            expected,
            "{query}"
        );

        let mut nearest: Vec<f32> =
            found.iter().filter_map(|(_, hash)| distance(hash, centre)).collect();
        nearest.sort_by(f32::total_cmp);
        nearest.truncate(5);
        let expected = nearest.iter().map(|it| format!(" d {it}")).collect::<String>();
        let knn = format!("{query}=>[KNN 5 @v $v AS d]");
        assert_eq!(
            reply(&mut store, Kind::Aggregate, &knn, "", centre),
            format!("{}{expected}", nearest.len()),
            "{knn}"
        );
    }
    for key in store.records.clone().keys() {
        store.remove(key);
    }
    let left = store.index.summary();
    assert_eq!((left.documents, left.terms, left.records, left.document_bytes), (0, 0, 0, 0));
}

#[test]
fn wide_conditions_take_many_steps() {
    let mut store = Store::new("SCHEMA g TAG n NUMERIC");
    for n in 0..20_000 {
        store.set(&format!("k{n}"), &[("g", &format!("id{n}")), ("n", &n.to_string())]);
    }
    for (query, total) in [
        ("@n:[1 19990]", "19990"),
        ("-@n:[1 19990]", "10"),
        ("@g:{id1*}", "11111"),
        ("@g:{*999}", "20"),
    ] {
        assert_eq!(reply(&mut store, Kind::Search, query, "LIMIT 0 0", [0.0; 2]), total, "{query}");
    }
}

#[test]
fn keys_that_go_or_change_during_a_query_are_replaced() {
    for (query, options) in
        [("@g:{red}", "SORTBY n"), ("@g:{red}", "SORTBY t"), ("@g:{red}=>[KNN 10 @v $v]", "")]
    {
        let (mut store, mut rng) = (Store::new(SCHEMA), Rng::new(2));
        churn(&mut store, &mut rng, 100);
        for n in 0..100 {
            let mut hash = random_hash(&mut rng);
            hash.0.extend([("g", b"red".to_vec()), ("v", blob(&point(&mut rng)))]);
            store.put(&format!("red{n}"), hash);
        }
        let request =
            store.parse(Kind::Search, query, &format!("DIALECT 2 {options}"), &[1.0, 1.0]).unwrap();
        let mut spoiled = Vec::new();
        let part = store.run_with(&request, &|_, _| true, &mut |store, next| {
            if let (Next::Read(key), ..60) = (next, spoiled.len()) {
                let key = String::from_utf8(key.clone()).unwrap();
                store.remove(&key);
                // The new key takes the number of the old one.
                let successor =
                    if spoiled.len() % 2 == 0 { key.clone() } else { format!("new{key}") };
                store.set(&successor, &[("g", "blue")]);
                spoiled.push(key);
            }
        });
        let part = part.unwrap();
        assert_eq!(part.keys().count(), 10, "{query} {options}");
        assert!(
            part.keys()
                .all(|key| !spoiled.iter().any(|it| it.as_bytes() == key)
                    && !key.starts_with(b"new"))
        );
    }
}

#[test]
fn a_key_that_matches_throughout_a_query_is_found_however_it_changes() {
    let (mut store, mut rng) = (Store::new(SCHEMA), Rng::new(6));
    churn(&mut store, &mut rng, 300);
    for _ in 0..300 {
        let (query, matches) = random_condition(&mut rng, 2, [0.0; 2]);
        if query.contains("VECTOR_RANGE") {
            continue;
        }
        let matching = store.records.iter().filter(|(_, hash)| matches(hash));
        let mut always: BTreeSet<String> = matching.map(|(key, _)| key.clone()).collect();
        let mut ever = always.clone();
        let request =
            store.parse(Kind::Search, &query, "NOCONTENT LIMIT 0 200 DIALECT 2", &[]).unwrap();
        let part = store.run_with(&request, &|_, _| true, &mut |store, _| {
            for _ in 0..3 {
                let (key, hash) = (format!("k{}", rng.below(150)), random_hash(&mut rng));
                if matches(&hash) {
                    ever.insert(key.clone());
                } else {
                    always.remove(&key);
                }
                store.put(&key, hash);
            }
        });
        let found: BTreeSet<String> =
            part.unwrap().keys().map(|key| String::from_utf8_lossy(key).into()).collect();
        assert!(always.is_subset(&found) && found.is_subset(&ever), "{query}");
    }
}
