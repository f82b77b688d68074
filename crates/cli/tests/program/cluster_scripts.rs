//! Scripts at a node that has lost the majority of its cluster.

use larder_testing::{Client, Folder, free_ports, until};

use crate::harness::nodes::{ask, join};

#[test]
#[ignore = "needs several servers"]
fn a_node_that_is_cut_off_answers_scripts_that_read_and_none_that_wrote() {
    let folder = Folder::new("scripts-cut-off");
    let port = free_ports(2);
    let mut nodes = join(&folder, port, 2);
    let options = "cluster-allow-reads-when-down yes cluster-node-timeout 1000";
    assert_eq!(ask(port, "SET b old"), "OK");
    assert_eq!(ask(port, format!("CONFIG SET {options}")), "OK");
    // Its key is not declared, and it ends when the majority is gone.
    let writes = "redis.call('set', '{b}new', 1) local begun = os.clock() while os.clock() - begun < 3 do end return 1";
    let mut writer = Client::to(port);
    writer.send(format!("EVAL \"{writes}\" 0"));
    drop(nodes.pop());
    let answer = writer.read_unless_closed();
    assert!(answer.as_ref().is_none_or(|it| it.is_error("ERR Script attempted")), "{answer:?}");
    until("it is down", || ask(port, "CLUSTER INFO").contains("cluster_state:fail"));
    assert_eq!(ask(port, "EVAL \"return redis.call('get', KEYS[1])\" 1 b"), "old");
}
