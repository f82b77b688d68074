//! Clients that wait for working memory, or hold it while others wait.

use super::world::{Client, ENTRY, SERVER, World, millis, seconds};

const MIB: usize = 1 << 20;
/// The budget for working memory is then 32 MiB.
const SMALL: &str = "maxmemory 48mb";

/// Sends the start of a SET whose value has `size` bytes, or all of it.
fn upload(world: &mut World, size: usize, sent: usize) -> Client {
    let client = world.write_bytes(SERVER, format!("*3\r\n$3\r\nSET\r\n$1\r\nb\r\n${size}\r\n"));
    world.write_bytes(client, vec![0; sent]);
    world.write_bytes(client, if sent == size { "\r\n" } else { "" });
    world.settle();
    client
}

#[test]
fn a_quiet_server_closes_a_stalled_client_for_one_that_waits() {
    let mut world = World::standalone(SMALL);
    let stalled = upload(&mut world, 20 * MIB + 1, 20 * MIB);
    let waiting = upload(&mut world, 20 * MIB, 20 * MIB);
    world.advance(seconds(1));
    assert_eq!([stalled, waiting].map(|client| world.replies(client)), ["", ""]);
    world.advance(seconds(10));
    assert_eq!([stalled, waiting].map(|client| world.replies(client)), ["closed", "OK"]);
    assert_eq!(world.figure(SERVER, "working_memory_disconnections"), 1);
}

/// Its requests wait for room that another client frees without waking it.
#[test]
fn a_half_closed_client_runs_all_its_requests_when_there_is_room_for_replies() {
    let mut world = World::standalone("");
    world.ask(SERVER, "SETRANGE huge 99999999 x; SETRANGE long 999999 x");
    let other = world.write(SERVER, "GETRANGE huge 0 -1");
    world.stop_reading(other);
    world.advance(millis(300));
    let client = world.write(SERVER, &format!("{}SET late 1", "GET long; ".repeat(30)));
    world.stop_reading(client);
    world.advance(millis(300));
    assert_eq!(world.ask(SERVER, "EXISTS late"), "0");
    world.hang_up(other);
    world.half_close(client);
    assert_eq!([(); 31].map(|()| world.read(client))[30], "OK");
}

#[test]
fn a_half_closed_client_gets_its_whole_reply() {
    let mut world = World::standalone(SMALL);
    world.ask(SERVER, "SETRANGE page 7999999 x");
    let client = world.write(SERVER, "GET page");
    world.stop_reading(client);
    world.half_close(client);
    world.advance(seconds(1));
    assert_eq!(world.read(client).bytes().len(), 8_000_000);
    assert!(world.is_closed(client));
}

#[test]
fn an_entry_node_that_is_short_of_memory_keeps_its_trunks() {
    let mut world = World::two_shards(SMALL);
    let client = world.connect(ENTRY);
    world.ask(client, "INCR a");
    upload(&mut world, 24_000_000, 20_000_000);
    assert!(world.server(ENTRY).node.ledger.is_short());
    // Each tick frees the worker's buffers.
    world.advance(seconds(1));
    assert_eq!(world.ask(client, "INCR a"), "2");
}

/// The entry node gathers the replies, and must also find room to answer its own parts.
#[test]
fn large_reads_of_both_shards_do_not_wait_for_each_other() {
    let mut world = World::two_shards(SMALL);
    let keys: Vec<String> = (0..300).map(|number| format!("{number:05}")).collect();
    let clients = [ENTRY; 4].map(|node| world.connect(node));
    for key in &keys {
        world.ask(clients[0], &format!("SETRANGE {key} 50000 {key}"));
    }
    for client in clients.map(|client| world.write(client, &format!("MGET {}", keys.join(" ")))) {
        let values = world.read(client);
        assert!(
            values
                .array()
                .iter()
                .map(|it| &it.bytes()[50_000..])
                .eq(keys.iter().map(String::as_bytes))
        );
    }
    assert!(world.now() < seconds(2));
}

#[test]
fn large_writes_to_both_shards_do_not_wait_for_each_other() {
    let mut world = World::two_shards(SMALL);
    let (value, mut request) = ("x".repeat(10_000_000), Vec::new());
    larder_protocol::encode_command(&mut request, &["MSET", "a", &value, "b", &value, "c", &value]);
    let clients = [ENTRY; 4].map(|node| world.connect(node));
    for client in clients.map(|client| world.write_bytes(client, &request)) {
        assert_eq!(world.read(client), "OK");
    }
    assert_eq!(world.ask(ENTRY, "STRLEN a; STRLEN b; STRLEN c"), "10000000; 10000000; 10000000");
    assert!(world.now() < seconds(2));
}
