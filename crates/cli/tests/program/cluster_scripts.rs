//! Scripts at a node that has lost the majority of its cluster.

use std::io::Write;

use crate::harness::nodes::{ask, join};
use crate::harness::{Client, Folder, until};
use larder_testing::free_ports;

#[test]
fn a_node_that_is_cut_off_answers_scripts_that_read_and_none_that_wrote() {
    let folder = Folder::new("scripts-cut-off");
    let port = free_ports(2);
    let mut nodes = join(&folder, port, 2);
    let options = "cluster-allow-reads-when-down yes cluster-node-timeout 1000";
    assert_eq!(ask(port, &format!("CONFIG SET {options}")), "OK");
    assert_eq!(ask(port, "SET b old"), "OK");
    // Its key is not declared, and it ends when the majority is gone.
    let writes = "redis.call('set', '{b}new', 1) local begun = os.clock() while os.clock() - begun < 3 do end return 1";
    let mut writer = Client::to(port);
    writer.0.get_mut().write_all(format!("EVAL \"{writes}\" 0\r\n").as_bytes()).unwrap();
    drop(nodes.pop());
    let mut answer = Vec::new();
    writer.reply(&mut answer);
    assert!(answer == ["closed"] || answer[0].starts_with("ERR Script attempted"), "{answer:?}");
    until("it is down", || ask(port, "CLUSTER INFO").contains("cluster_state:fail"));
    assert_eq!(ask(port, "EVAL \"return redis.call('get', KEYS[1])\" 1 b"), "old");
}
