//! Any bytes as the messages of PostgreSQL's stream, or as a record of marks. A follower refuses them, or makes a request that the server accepts.

#![no_main]

use larder_follow::catalog::Row;
use larder_follow::{Catalog, Follower, Snapshot, Start};
use larder_marks::{Outcome, record, request};
use libfuzzer_sys::fuzz_target;

const SOURCE: &str = "pg/a";

fn follower() -> Follower {
    let row = |(name, is_string): (&str, bool)| Row {
        relation: 0,
        table: ("s".to_owned(), "t".to_owned()),
        is_complete: true,
        has_old_rows: false,
        version: String::new(),
        column: Some((name.to_owned(), is_string)),
    };
    let start = Start { id: "f".to_owned(), history: 1, position: 0, has_company: false };
    let mut follower = Follower::new(start);
    follower.set_catalog(Catalog::new(SOURCE, [("i", false), ("s", true)].map(row).into()), 0);
    // A first beat, without which it makes no request.
    let begin = [&b"B"[..], &[0; 20]].concat();
    let beat = [&b"M\x01"[..], &[0; 8], b"larder\0\0\0\0\x03f 1"].concat();
    let commit = [&b"C"[..], &[0; 16], &[1], &[0; 8]].concat();
    for message in [&begin, &beat, &commit, &begin] {
        follower.take(message).unwrap();
    }
    follower
}

fuzz_target!(|input: &[u8]| {
    if let Ok(updates) = record::decode(input) {
        assert_eq!(record::decode(&record::encode(&updates)), Ok(updates));
    }
    let (mut follower, mut rest) = (follower(), input);
    while let Some((message, more)) =
        rest.split_first().and_then(|(len, it)| it.split_at_checked((*len).into()))
    {
        rest = more;
        if follower.take(message).is_err() {
            return;
        }
        follower.release(&Snapshot { xmin: 1 << 30, xmax: 1 << 30, running: Vec::new() }, 0);
        if let Some(it) = follower.request().filter(|it| i64::try_from(it.advance.to).is_ok()) {
            let words = request::words(SOURCE, &it.advance, it.tags.iter().map(String::as_str));
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            assert!(request::Request::parse(&words).is_ok());
            follower.answer(Outcome::reaching(it.advance.to));
        }
    }
});
