//! An index follows the writes of other regions. Its definition stays in its own region.

use super::{Site, create};

#[test]
#[ignore = "needs several servers"]
fn an_index_follows_the_writes_of_another_region() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    create("--shared s:", &[&a, &b]);
    assert_eq!(a.ask("FT.CREATE i PREFIX 1 s: SCHEMA g TAG"), "OK");
    let count = "FT.SEARCH i @g:{x} LIMIT 0 0";
    for (line, expected) in
        [("HSET s:1 g x", "1"), ("HSET s:2 g x", "2"), ("HSET s:1 g y", "1"), ("DEL s:2", "0")]
    {
        b.ask(line);
        a.until(count, expected);
    }
    assert_eq!(b.ask_error(count), "i: no such index");
    assert_eq!(a.ask("FT.DROPINDEX i DD"), "OK");
    b.until("EXISTS s:1", "0");
}
