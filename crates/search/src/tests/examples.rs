//! Rules that a random comparison does not reach.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_protocol::{Reply, Version};

use super::{Hash, NOW, Store, flat_reply, words};
use crate::{Change, Definition, Kind, Prepared, Verb};

fn answer(store: &mut Store, kind: Kind, query: &str, options: &str) -> String {
    match store.parse(kind, query, options, &[f32::NAN, 0.0]) {
        Ok(request) => flat_reply(&request, vec![store.run(&request)]),
        Err(error) => error.to_string(),
    }
}

#[test]
fn rare_words_and_heavy_fields_score_higher() {
    let mut store = Store::new("SCHEMA title TEXT WEIGHT 5 body TEXT");
    store.set("a", &[("title", "other"), ("body", "common")]);
    store.set("b", &[("title", "common"), ("body", "other")]);
    store.set("c", &[("title", "other"), ("body", "rare")]);
    store.set("d", &[("title", "other"), ("body", "common and many more words")]);
    for scorer in ["BM25STD", "TFIDF"] {
        let options = format!("NOCONTENT SCORER {scorer}");
        assert_eq!(answer(&mut store, Kind::Search, "common", &options), "3 b a d");
        assert_eq!(answer(&mut store, Kind::Search, "@body:(common|rare)", &options), "3 c a d");
    }
}

#[test]
fn a_key_that_is_due_or_has_a_bad_field_is_not_found() {
    let mut store = Store::new("SCHEMA n NUMERIC");
    ["good", "bad", "due"].into_iter().for_each(|key| store.set(key, &[("n", "1")]));
    store.set("bad", &[("n", "one")]);
    store.index.set_deadline(b"due", Some(NOW));
    let later = Prepared::new(&store.index.schema, &Hash::default(), Some(Millis(NOW.0 + 1)));
    store.index.put(b"later", later);
    assert_eq!(answer(&mut store, Kind::Search, "*", "NOCONTENT"), "2 good later");
    assert_eq!(store.index.summary().failures, 1);
}

#[test]
fn a_pipeline_groups_filters_and_sorts() {
    let mut store = Store::new("SCHEMA g TAG n NUMERIC");
    for (key, (group, number)) in
        [("a", "1"), ("a", "3"), ("b", "10"), ("c", "4"), ("c", "8")].into_iter().enumerate()
    {
        store.set(&key.to_string(), &[("g", group), ("n", number)]);
    }
    let options = "APPLY -@n*-2 AS twice GROUPBY 1 @g REDUCE AVG 1 twice AS mean REDUCE STDDEV 1 n AS s \
                   FILTER (@g·==·'a'·&&·@mean<1e+1)||!(@g!=\"c\") SORTBY 2 @mean DESC MAX 5";
    let expected = "2 g c mean 12 s 2.82842712475 g a mean 4 s 1.41421356237";
    assert_eq!(answer(&mut store, Kind::Aggregate, "*", options), expected);
}

#[test]
fn a_pipeline_holds_only_the_rows_that_it_can_return() {
    let mut store = Store::new("SCHEMA n NUMERIC");
    let padding = "x".repeat(10_000);
    for number in (0..300).map(|at| (at * 7 % 300).to_string()) {
        store.set(&number, &[("n", &number), ("padding", &padding)]);
    }
    // All rows together exceed the limit of the tests' jobs.
    let options = "LOAD * FILTER @n<200 SORTBY 2 @n DESC LIMIT 1 2 APPLY 0 AS padding";
    let expected = "200 n 198 padding 0 n 197 padding 0";
    assert_eq!(answer(&mut store, Kind::Aggregate, "*", options), expected);
    let options = format!("LOAD * LIMIT 0 30 APPLY 1{} AS sum", "+1".repeat(10_000));
    let request = store.parse(Kind::Aggregate, "*", &options, &[]).unwrap();
    let mut out = Vec::new();
    let refusal =
        request.reply(vec![store.run(&request)], &mut Reply::new(&mut out, Version::Resp2));
    assert!(refusal.unwrap_err().to_string().contains("too much work"));
}

#[test]
fn every_step_of_a_pipeline_keeps_to_the_limit_of_memory() {
    let mut store =
        Store::new("SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    for number in (0..30).map(|number| number.to_string()) {
        store.set(&number, &[("n", &number), ("v", "AAAA"), ("text", &"x".repeat(20_000))]);
    }
    let mut run = |query, steps: &str| {
        let options = format!("DIALECT 2 LOAD 2 n text {steps}");
        let mut request = store.parse(Kind::Aggregate, query, &options, &[0.0]).unwrap();
        Arc::get_mut(&mut request).unwrap().growth_bytes_max = 100_000;
        let part = store.run_with(&request, &|_, _| true, &mut |_, _| {})?;
        request.reply(vec![part], &mut Reply::new(&mut Vec::new(), Version::Resp2))
    };
    run("*", "LIMIT 0 30 APPLY @n AS copy").unwrap();
    let copies: Vec<_> = (0..60).map(|number| format!("APPLY @text AS copy{number}")).collect();
    for (query, steps) in [
        ("*", "LIMIT 0 30 APPLY @text AS copy"),
        ("*", "LIMIT 0 30 GROUPBY 1 @n REDUCE FIRST_VALUE 3 text BY text"),
        ("*", "GROUPBY 0 REDUCE TOLIST 1 n AS all GROUPBY 3 @all @all @all"),
        ("*", &format!("{} FILTER 0", copies.join(" "))),
        ("*=>[KNN 30 @v $v]", "APPLY @text AS copy"),
        ("*=>[KNN 30 @v $v]", "GROUPBY 3 @n @text @text"),
    ] {
        let error = run(query, steps).expect_err(steps).to_string();
        assert!(error.contains("takes more than"), "{steps}: {error}");
    }
}

#[test]
fn requests_beyond_a_limit_are_refused() {
    let mut store =
        Store::new("SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2");
    for (query, options, expected) in [
        ("(".repeat(100_000), "", "64 levels"),
        ("-".repeat(100_000), "DIALECT 2", "64 levels"),
        ("@t:x|".repeat(1000), "", "64 levels"),
        ("word ".repeat(100_000), "", "16384 terms"),
        ("*=>[KNN 10001 @v $v]".into(), "DIALECT 2", "The limit is 10000"),
        ("*=>[KNN 1 @v $v]".into(), "DIALECT 2", "vector is invalid"),
        ("*".into(), "LIMIT 999999 2", "LIMIT exceeds"),
        ("@t:''".into(), "DIALECT 2", "Use `INDEXEMPTY`"),
        (format!("%{}%", "x".repeat(129)), "", "128 bytes"),
        (format!("w'*{}'", "x".repeat(1024)), "DIALECT 2", "1024 bytes"),
    ] {
        let error = answer(&mut store, Kind::Search, &query, options);
        assert!(error.contains(expected), "{error}");
    }
    let nested = format!("FILTER {}", "(".repeat(100_000));
    assert!(answer(&mut store, Kind::Aggregate, "*", &nested).contains("64 levels"));
    store.set("large", &[("other", &"x".repeat(2 << 20))]);
    let request = store.parse(Kind::Search, "*", "", &[]).unwrap();
    let error = store.run_with(&request, &|_, _| true, &mut |_, _| {}).unwrap_err();
    assert!(error.to_string().contains("takes more than"));
}

#[test]
fn the_effects_of_changes_repeat_them() {
    let (mut all, mut copy) = (Vec::new(), Vec::new());
    for (verb, line) in [
        (Verb::Create, "b SCHEMA t TEXT"),
        (Verb::Create, "a ON JSON SCHEMA $.n AS n NUMERIC"),
        (Verb::AddAlias, "x a"),
        (Verb::Alter, "x SCHEMA ADD $.g TAG"),
        (Verb::UpdateAlias, "x b"),
        (Verb::DeleteAlias, "x"),
        (Verb::Drop, "b"),
    ] {
        let change = Change::parse(verb, &words(line)).unwrap();
        assert!(!change.is_done(&all), "{line}");
        change.apply(&mut all).unwrap();
        assert!(change.is_done(&all), "{line}");
        Change::parse(verb, &change.effect()[1..]).unwrap().apply(&mut copy).unwrap();
        assert_eq!(Definition::decode_all(&Definition::encode_all(&copy)).unwrap(), all);
    }
    assert_eq!(all[0].schema.fields.len(), 2);
}

#[test]
fn the_stored_form_of_release_0_2_is_read() {
    let stored = b"\x01\x01\x16\x01\x01i\x01\x02al\x03\x06SCHEMA\x01t\x04TEXT";
    let schema = Arc::clone(&Store::new("SCHEMA t TEXT").index.schema);
    let expected = Definition { name: b"i".to_vec(), aliases: vec![b"al".to_vec()], schema };
    assert_eq!(Definition::decode_all(stored).unwrap(), [expected]);
}

/// The differential test leaves these cases out, because the reference lets excluded keys through or ends its reply early.
#[test]
fn a_filter_holds_where_the_reference_is_wrong() {
    let mut store = Store::new("SCHEMA t TEXT g TAG n NUMERIC");
    store.set("a", &[("t", "running\nfox"), ("g", "x.y"), ("n", "1")]);
    store.set("b", &[("t", "café"), ("g", "x y")]);
    store.set("c", &[("t", "fox"), ("g", "z"), ("n", "3")]);
    for (query, dialect, expected) in [
        ("-@g:{z} fo*", 2, "1 a"),
        ("@g:{x.y}", 2, "1 a"),
        ("@g:{z} | @g:{x y}", 1, "2 b c"),
        ("@g:{z}|café", 1, "2 b c"),
        ("*un", 2, "0"),
        ("%fxo%", 2, "0"),
        ("%cafe% w'caf?'", 2, "1 b"),
    ] {
        assert_eq!(
            answer(&mut store, Kind::Search, query, &format!("NOCONTENT DIALECT {dialect}")),
            expected,
            "{query}"
        );
    }
    for (steps, expected) in [
        ("FILTER @n!=1", "1 n 3"),
        ("FILTER !(@n==1)", "1 n 3"),
        ("APPLY @n*2 AS n FILTER @n<3", "1 n 2"),
        ("FILTER @n>5||@t=='café'", "1 t café"),
        ("GROUPBY 0 REDUCE FIRST_VALUE 3 g BY n AS g", "1 g x.y"),
    ] {
        assert_eq!(answer(&mut store, Kind::Aggregate, "*", steps), expected, "{steps}");
    }
}

#[test]
fn a_long_text_stays_indexed_until_it_changes() {
    let mut store = Store::new("SCHEMA t TEXT SORTABLE n NUMERIC");
    let mut found_after = |word: &str, number| {
        store.set("a", &[("t", &word.repeat(50)), ("n", number)]);
        answer(
            &mut store,
            Kind::Search,
            "\"red red\"",
            "NOCONTENT WITHSCORES WITHSORTKEYS SORTBY t",
        )
    };
    let first = found_after("red ", "1");
    assert!(first.starts_with("1 a"));
    assert_eq!(found_after("red ", "2"), first);
    assert_eq!(found_after("rod ", "2"), "0");
}
