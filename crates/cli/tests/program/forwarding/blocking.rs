//! Blocking commands on the forwarding port behave as on a lone server.

use std::collections::BTreeSet;
use std::thread;

use super::{Cluster, SLOT_OF_A, until};

#[test]
#[ignore = "needs several servers"]
fn a_pop_across_slots_takes_from_the_first_list_that_has_an_element() {
    let cluster = Cluster::of_two(0, &[]);
    let [mut client, mut other] = [0, 1].map(|entry| cluster.connect(entry));
    client.expect("RPUSH a 1 2; RPUSH b 3 4; SET d text", "2; 2; OK");
    client.expect(
        "BLPOP c b a 0; BRPOP a b 0; BLPOP c a b 0; BRPOP a b d 0",
        "[b 3]; [a 2]; [a 1]; [b 4]",
    );
    client.expect_in_last("BLPOP a b d 0", "WRONGTYPE");
    client.expect(
        "RPUSH b kept; BLPOP a b soon; LPOP b",
        "1; ERR timeout is not a float or out of range; kept",
    );
    client.expect("BLPOP a b 0.05", "nil");
    for (key, owner) in [("a", 1), ("b", 0)] {
        client.send("BLPOP a b c 0");
        cluster.until_blocked(1, 1);
        other.expect(&format!("RPUSH {key} x y"), "2");
        assert_eq!(client.next(), format!("[{key} x]"));
        assert_eq!(cluster[owner].ask(format!("LPOP {key} 9")).text().trim(), "y");
        cluster.until_blocked(1, 0);
    }
    for at in 0..2 {
        assert_eq!(cluster[at].ask("ACL SETUSER worker on >secret ~* +brpop"), "OK");
    }
    client.send("AUTH worker secret; BRPOP b a 0");
    cluster.until_blocked(1, 1);
    other.expect("RPUSH a job", "1");
    assert_eq!([client.next(), client.next()], ["OK", "[a job]"]);
}

#[test]
#[ignore = "needs several servers"]
fn pops_across_slots_lose_and_double_nothing_while_a_slot_moves() {
    const JOBS: usize = 300;
    let cluster = &Cluster::of_two(0, &[]);
    let consume = |entry: u16| {
        let mut client = cluster.connect(entry);
        let jobs = std::iter::repeat_with(|| client.ask("BRPOP a b d 0"));
        jobs.take_while(|job| job != "[d end]").collect::<Vec<_>>()
    };
    let taken: Vec<String> = thread::scope(|scope| {
        let consumers = [0, 1, 0, 1].map(|entry| scope.spawn(move || consume(entry)));
        let mover = scope.spawn(|| {
            cluster.move_slot(SLOT_OF_A, 1, 0);
            cluster.move_slot(SLOT_OF_A, 0, 1);
        });
        let mut producer = cluster.connect(0);
        for job in 0..JOBS {
            producer.ask(format!("LPUSH {} {job}", ["a", "b"][job % 2]));
        }
        mover.join().unwrap();
        until("the lists are empty", || producer.ask_any("EXISTS a b") == "0");
        producer.ask("LPUSH d end end end end");
        consumers.into_iter().flat_map(|consumer| consumer.join().unwrap()).collect()
    });
    let wanted: BTreeSet<_> =
        (0..JOBS).map(|job| format!("[{} {job}]", ["a", "b"][job % 2])).collect();
    assert_eq!((taken.len(), BTreeSet::from_iter(taken)), (JOBS, wanted));
}
