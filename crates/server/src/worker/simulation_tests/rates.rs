//! The rate limits of users. In virtual time, a wait has an upper bound too.

use super::world::{SERVER, World, millis, seconds};

fn limited(rate: u32) -> World {
    let mut world = World::standalone("workers 2");
    world.ask(SERVER, "ACL SETUSER app on >pw ~* +@all");
    world.ask(SERVER, &format!("CONFIG SET user-limits 'app max-rate={rate}'"));
    world
}

fn figure(world: &mut World, name: &str) -> u64 {
    let (line, prefix) = (world.field(SERVER, "userstat_app"), format!("{name}="));
    line.split(',').find_map(|field| field.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[test]
fn a_flood_stays_in_its_socket_until_the_limit_is_lifted() {
    let mut world = limited(1);
    let [flood, admin] = [SERVER; 2].map(|node| world.connect(node));
    assert_eq!([flood, admin].map(|client| world.ask(client, "AUTH app pw")), ["OK"; 2]);
    world.write_bytes(flood, format!("SET key {}\r\n", "x".repeat(1000)).repeat(2000));
    world.advance(seconds(10));
    let served = world.replies(flood).matches("OK").count();
    assert!((9..=12).contains(&served), "{served}");
    assert!(world.figure(SERVER, "eventloop_cycles") < 500);
    assert!(world.figure(SERVER, "total_net_input_bytes") <= 128 << 10);
    world.ask(admin, "CONFIG SET user-limits ''");
    world.advance(seconds(1));
    assert_eq!(world.replies(flood).matches("OK").count(), 2000 - served);
    assert!(figure(&mut world, "throttled_usec") > 0);
}

#[test]
fn a_new_login_does_not_escape_the_rate_and_unknown_commands_count() {
    let mut world = limited(200);
    let client = world.send(SERVER, &["AUTH app pw; GET key; NOSUCH; RESET"; 30].join("; "));
    assert_eq!([(); 120].map(|()| world.read(client))[119], "RESET");
    // Of 90 requests after a login, two belong to the handshake and 20 are a burst.
    assert!((millis(330)..millis(500)).contains(&world.now()), "{:?}", world.now());
    assert_eq!(
        ["connections", "requests", "rejected_requests"].map(|name| figure(&mut world, name)),
        [0, 90, 30]
    );
}
