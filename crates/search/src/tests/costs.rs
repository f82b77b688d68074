//! The work of a query, counted in steps, follows its result and not the size of the index.

use super::Store;
use crate::{Kind, Next};

fn filled(count: usize) -> Store {
    let mut store = Store::new("SCHEMA t TEXT id TAG WITHSUFFIXTRIE n NUMERIC p GEO");
    store.set("rare", &[("t", "smartphones word1"), ("id", "unique"), ("n", "1"), ("p", "10,50")]);
    for n in 0..count {
        let (text, place) =
            (format!("word{} word{}", n % 50, n % 7), format!("{},50", 20 + n % 100));
        store.set(
            &format!("k{n}"),
            &[("t", &text), ("id", &n.to_string()), ("n", &n.to_string()), ("p", &place)],
        );
    }
    store
}

#[test]
fn ten_times_the_keys_take_few_more_steps_for_the_same_result() {
    let mut stores = [filled(300), filled(3000)];
    for (query, options) in [
        ("*phone*", ""),
        ("%smartphone%", ""),
        ("@id:{*niq*}", ""),
        ("@p:[10 50 30 km]", ""),
        ("\"smartphones word1\"", ""),
        ("@n:[0 +inf] wor* @id:{unique}", ""),
        ("-@id:{0|1|2|3} @n:[0 3]", ""),
        ("*", "INKEYS 1 rare"),
    ] {
        let [few, many] = stores.each_mut().map(|store| {
            let request =
                store.parse(Kind::Search, query, &format!("DIALECT 2 {options}"), &[]).unwrap();
            let mut steps = 0;
            let part = store.run_with(&request, &|_, _| true, &mut |_, _| steps += 1).unwrap();
            assert_eq!(Vec::from_iter(part.keys()), [b"rare"], "{query}");
            steps
        });
        assert!(many <= few + 2, "{query} takes {few} and {many} steps");
    }
}

#[test]
fn a_pipeline_reads_only_the_records_that_it_needs() {
    let mut store = filled(300);
    for (steps, expected) in [
        ("LOAD * LIMIT 0 5", 5),
        ("LOAD 1 t SORTBY 2 @n DESC MAX 3", 3),
        ("GROUPBY 0 REDUCE SUM 1 n", 0),
    ] {
        let (request, mut reads) = (store.parse(Kind::Aggregate, "*", steps, &[]).unwrap(), 0);
        store
            .run_with(&request, &|_, _| true, &mut |_, next| {
                reads += usize::from(matches!(next, Next::Read(_)))
            })
            .unwrap();
        assert_eq!(reads, expected, "{steps}");
    }
}

#[test]
fn a_query_waits_only_for_the_fields_that_it_uses() {
    let store = filled(0);
    for (kind, query, options, needed) in [
        (Kind::Search, "*", "RETURN 1 p", 1),
        (Kind::Search, "word -@id:{1}", "", 2),
        (Kind::Search, "*", "SORTBY n", 3),
        (Kind::Aggregate, "*", "LOAD 1 n", 3),
        (Kind::Search, "*", "GEOFILTER p 1 2 3 m", 4),
        (Kind::TagValues, "id", "", 2),
    ] {
        assert_eq!(
            store.parse(kind, query, options, &[]).unwrap().fields_needed(),
            needed,
            "{query} {options}"
        );
    }
}
