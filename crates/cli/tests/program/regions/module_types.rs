//! Values of module types cannot be merged, so every way onto a shared prefix is refused before anything changes.

use larder_testing::Folder;

use super::{Site, create, geo};
use crate::harness::run;
use crate::module_types::store;

#[test]
#[ignore = "needs several servers"]
fn a_module_value_is_refused_on_a_shared_prefix() {
    let (a, b, folder) = (Site::start(&[]), Site::start(&[]), Folder::new("region-module"));
    let mut client = a.server.connect();
    assert_eq!(store(&mut client, "s:old", 3), "OK");
    let tool = |command: &str, flag: &[&str]| {
        let (address, backup) = (format!("127.0.0.1:{}", a.server.port), folder.path("backup"));
        run(&[&["cluster", command, &address, backup.to_str().unwrap(), "--yes"], flag].concat())
    };
    assert!(tool("backup", &[]).status.success());
    let (status, text) =
        geo(&format!("create --yes --shared s: r0={} r1={}", a.address(), b.address()));
    assert!(status == 1 && text.contains("'s:old' is a value of a module type"), "{text}");

    assert_eq!(a.ask("RENAME s:old local"), "OK");
    create("--shared s: --invalidate c:", &[&a, &b]);
    a.ask("SET s:kept x");
    let digest = a.ask("DEBUG DIGEST-VALUE local");
    let refusal = "values of module types cannot be merged between regions";
    for key in ["s:kept", "s:new"] {
        assert!(store(&mut client, key, 3).contains(refusal));
        assert!(a.ask_error(format!("BF.ADD {key} x")).contains("Bloom filters cannot be merged"));
        for line in [
            format!("RENAME local {key}"),
            format!("RENAMENX local {key}"),
            format!("COPY local {key} REPLACE"),
            format!("EVAL \"return redis.call('RENAME', 'local', '{key}')\" 2 local {key}"),
        ] {
            assert!(a.ask_error(&line).contains(refusal), "{line}");
        }
    }
    client.ask("SELECT 1");
    assert_eq!(store(&mut client, "s:new", 3), "OK");
    assert!(client.ask_error("MOVE s:new 0").contains("cannot be merged between regions"));
    let output = tool("restore", &["--replace"]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("'s:old' is a value of a module type"), "{output:?}");

    assert_eq!(a.ask("DBSIZE"), "2");
    assert_eq!(a.ask("DEBUG DIGEST-VALUE local"), digest);
    assert_eq!(a.ask("GET s:kept"), "x");
    b.until("GET s:kept", "x");
    // Only deletions travel on this prefix, so it takes any type.
    assert_eq!(a.ask("RENAME local c:page"), "OK");
    b.ask("DEL c:page");
    a.until("EXISTS c:page", "0");
}
