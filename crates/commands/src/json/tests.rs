//! The replies of Valkey's dialect. `tests/conformance/modules/json.resp` has those of Redis's.

use larder_base::modules::Dialect;
use larder_protocol::Version;

use crate::testing::CommandHarness;

const SET: (&str, &str) = (r#"JSON.SET k $ {"n":1,"f":1.5,"a":[1],"o":{"x":1}}"#, "+OK");

fn valkey() -> CommandHarness {
    let mut harness = CommandHarness::new();
    (harness.dialect, harness.version) = (Dialect::Valkey, Version::Resp3);
    harness.script(&[SET]);
    harness
}

#[test]
fn valkey_has_the_shapes_of_resp2_and_null_for_a_missing_key() {
    valkey().script(&[
        ("JSON.TYPE k $.a", "*1 $5 array"),
        ("JSON.TYPE k .a", "$5 array"),
        ("JSON.NUMINCRBY k $.n 2", "$3 [3]"),
        ("JSON.NUMMULTBY k .n 2", "$1 6"),
        ("JSON.RESP k .f", "$3 1.5"),
        ("JSON.NUMINCRBY k $.f 0.5", "$3 [2]"),
        ("JSON.RESP k .o", "*2 +{ *2 $1 x :1"),
        ("JSON.ARRINDEX k .a 1 0 -1", ":0"),
        ("JSON.OBJKEYS k $.n", "*1 *0"),
        ("JSON.TYPE none $", "_"),
        ("JSON.STRLEN none $", "_"),
        ("JSON.ARRLEN none $", "_"),
        ("JSON.OBJLEN none $", "_"),
        ("JSON.OBJKEYS none $", "_"),
        ("JSON.DEBUG MEMORY none $", "_"),
        ("JSON.SET k $.n 1 NX", "_"),
    ]);
}

#[test]
fn valkey_has_its_own_error_codes() {
    let mut harness = valkey();
    for (line, start) in [
        ("JSON.GET k .none", "NONEXISTENT Path"),
        ("JSON.OBJLEN k .none", "NONEXISTENT"),
        ("JSON.SET k $.none.x 1", "NONEXISTENT"),
        ("JSON.NUMINCRBY none $ 1", "NONEXISTENT"),
        ("JSON.ARRAPPEND k .none 1", "NONEXISTENT"),
        ("JSON.ARRAPPEND k .n 1", "WRONGTYPE"),
        ("JSON.ARRLEN k .n", "WRONGTYPE"),
        ("JSON.STRLEN k .n", "WRONGTYPE wrong"),
        ("JSON.ARRINSERT k .a 5 1", "OUTOFBOUNDARIES"),
        ("JSON.SET k $ {", "SYNTAXERR"),
        (&format!("JSON.SET k $ {}", "[".repeat(200)), "LIMIT"),
        ("JSON.DEBUG FIELDS k", "ERR Larder does not support JSON.DEBUG FIELDS"),
    ] {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = String::from_utf8(harness.raw(&words)).unwrap();
        assert!(reply.starts_with(&format!("-{start}")), "{line}: {reply}");
    }
}
