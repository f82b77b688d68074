//! No input makes a parser or a decoder panic, and whatever is accepted runs.

use larder_base::modules::Dialect;
use larder_base::rng::Rng;
use larder_protocol::{Reply, Version};

use super::{Store, flat_reply, words};
use crate::{Change, Definition, InfoScope, Kind, Partial, Summary, Verb, write_info};

const SCHEMA: &str = "SCHEMA t TEXT SORTABLE INDEXEMPTY g TAG INDEXMISSING n NUMERIC p GEO v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE";

fn mix(rng: &mut Rng, pieces: &str, most: u64, glue: &str) -> String {
    let pieces: Vec<&str> = pieces.split(' ').collect();
    let picked: Vec<_> =
        (0..rng.below(most)).map(|_| pieces[rng.below_usize(pieces.len())]).collect();
    picked.join(glue)
}

#[test]
fn any_query_is_answered_or_refused() {
    const QUERY: &str = "( ) | - ~ * · · @t: @g: @n: @v: @x: @n>= { } [ ] \" \\ w' ' $v $x run ru 1 -inf é % %rum% 1.5 ? @p:[1·2·3·km] @p:[1·2· => \
        =>[KNN·2·@v·$v·AS·d] @v:[VECTOR_RANGE·1·$v] =>{$weight:2} @g:{a} @n:[1·2] ismissing(@g) \"\" ,";
    const OPTIONS: &str = "DIALECT·2 DIALECT·2 DIALECT·3 LIMIT·1·1 SORTBY·t SORTBY·d SORTBY·1·@n RETURN·1·g LOAD·* \
        LOAD·1·@g GROUPBY·1·@g GROUPBY·0·REDUCE·TOLIST·1·t WITHSCORES WITHSORTKEYS FILTER APPLY AS @n+1 APPLY·timefmt(@n,@t) APPLY·month(@n) GROUPBY·0·REDUCE·QUANTILE·2·n·1 !@t 1 INKEYS·1·a";
    let (mut store, mut rng) = (Store::new(SCHEMA), Rng::new(3));
    store.set("a", &[("t", "run ru 1"), ("g", "a"), ("n", "1"), ("v", "12345678")]);
    store.set("b", &[("t", ""), ("n", "-inf")]);
    let mut answered = 0;
    for _ in 0..20_000 {
        let query = mix(&mut rng, QUERY, 7, "").replace('·', " ");
        let options = mix(&mut rng, OPTIONS, 4, " ").replace('·', " ");
        for kind in [Kind::Search, Kind::Aggregate] {
            if let Ok(request) = store.parse(kind, &query, &options, &[1.0, 0.0]) {
                flat_reply(&request, vec![store.run(&request)]);
                answered += 1;
            }
        }
    }
    assert!(answered > 1000, "{answered}");
}

#[test]
fn any_definition_is_stored_or_refused() {
    const WORDS: &str =
        "a b AS TEXT TEXT TAG NUMERIC SORTABLE UNF WEIGHT SEPARATOR 1 0 NOINDEX VECTOR GEO";
    let (mut rng, mut accepted) = (Rng::new(4), 0);
    for _ in 0..10_000 {
        let line = format!(
            "i {} SCHEMA {}",
            mix(&mut rng, "ON JSON PREFIX STOPWORDS 0 1", 3, " "),
            mix(&mut rng, WORDS, 6, " ")
        );
        if let Ok(Change::Create(definition)) = Change::parse(Verb::Create, &words(&line)) {
            assert_eq!(Definition::decode(&definition.encode()).as_ref(), Ok(&definition));
            for dialect in [Dialect::Redis, Dialect::Valkey] {
                write_info(
                    (b"i", &definition.schema),
                    &[Summary::default()],
                    InfoScope::Whole,
                    dialect,
                    &mut Reply::new(&mut Vec::new(), Version::Resp3),
                );
            }
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn damaged_encodings_are_read_or_refused() {
    let (mut store, mut rng) = (Store::new(SCHEMA), Rng::new(5));
    store.set("a", &[("t", "run"), ("g", "a"), ("n", "1")]);
    store.set("b", &[("n", "none")]);
    let requests = [
        (Kind::Search, "SORTBY n"),
        (Kind::Aggregate, "GROUPBY 1 @g REDUCE TOLIST 1 n"),
        (Kind::Aggregate, "GROUPBY 0 REDUCE QUANTILE 2 n 1 REDUCE FIRST_VALUE 3 g BY n"),
    ];
    let requests = requests.map(|(kind, options)| store.parse(kind, "*", options, &[]).unwrap());
    let summary = store.index.summary();
    assert_eq!(Summary::decode(&summary.encode()).as_ref(), Ok(&summary));
    let definition =
        Definition { name: b"i".to_vec(), aliases: Vec::new(), schema: store.index.schema.clone() };
    let mut sound = vec![summary.encode(), Definition::encode_all(&[definition])];
    sound.extend(requests.iter().map(|request| store.run(request).encode()));
    for bytes in sound.iter().cycle().take(8000) {
        let (mut bytes, at) = (bytes.clone(), rng.below_usize(bytes.len()));
        bytes[at] = rng.next_u64().to_le_bytes()[0];
        drop((Summary::decode(&bytes), Definition::decode_all(&bytes)));
        for request in &requests {
            let parts = Partial::decode(&bytes).into_iter().chain([store.run(request)]).collect();
            drop(request.reply(parts, &mut Reply::new(&mut Vec::new(), Version::Resp2)));
        }
    }
}
