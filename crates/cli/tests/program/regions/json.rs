//! A shared JSON document travels whole, and the later write wins.

use larder_testing::until;

use super::{Site, create, set_cut};
use crate::json::document;

#[test]
#[ignore = "needs several servers"]
fn documents_travel_whole() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    assert_eq!(a.ask("JSON.SET s:old $ [1]"), "OK");
    create("--shared s:", &[&a, &b]);
    b.until("JSON.GET s:old", "[1]");
    assert_eq!(a.server.connect().ask(["JSON.SET", "s:large", "$", &document(3000)]), "OK");
    a.ask("PEXPIREAT s:large 4000000000000");
    b.until("PEXPIRETIME s:large", "4000000000000");
    assert_eq!(b.ask("JSON.ARRAPPEND s:large $.items 7"), "3001");
    a.until("JSON.GET s:large $.items[-1]", "[7]");
    assert_eq!(a.ask("PEXPIRETIME s:large"), 4_000_000_000_000);

    set_cut(&[&a, &b], true);
    a.ask("JSON.ARRAPPEND s:old $ 2");
    b.ask("JSON.ARRAPPEND s:old $ 3");
    a.ask("JSON.DEL s:large");
    a.ask("JSON.MSET local $ true s:text $ 1");
    a.ask("RENAME local s:renamed");
    set_cut(&[&a, &b], false);
    b.until("JSON.MGET s:renamed s:text .", "true 1");
    b.until("EXISTS s:large", "0");
    until("both agree", || a.ask_any("JSON.GET s:old") == b.ask_any("JSON.GET s:old"));
    assert_eq!(a.ask("JSON.ARRLEN s:old"), "2");
    b.ask("SET s:text 1");
    a.until("TYPE s:text", "string");
    a.ask("DEL s:text");
    a.ask("JSON.SET s:text $ 1");
    b.until("TYPE s:text", "ReJSON-RL");
}
