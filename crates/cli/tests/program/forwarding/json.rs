//! JSON.MSET and JSON.MGET over several shards.

use super::Cluster;

#[test]
#[ignore = "needs several servers"]
fn each_part_of_a_split_request_gets_its_path() {
    let cluster = Cluster::of_two(0, &[]);
    let mut client = cluster.connect(0).0;
    assert_eq!(client.ask("JSON.MSET a $ [1] b $ [2] d $ [3]"), "OK");
    assert_eq!(client.ask("JSON.MGET d b c a d $[0]"), ["[3]", "[2]", "nil", "[1]", "[3]"]);
    assert!(client.ask_error("JSON.MSET a $ 0 b $").contains("wrong number of arguments"));
    cluster.move_slot(super::SLOT_OF_A, 1, 0);
    assert_eq!(client.ask("JSON.MGET a d ."), ["[1]", "[3]"]);
}
