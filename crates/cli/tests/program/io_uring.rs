//! Many connections in one loop turn, with and without io_uring. The server is stopped while they send, so it finds all at once.

use larder_testing::signal;

use crate::harness::larder;

#[test]
fn a_crowd_is_served_in_its_order_either_way() {
    let is_allowed =
        std::env::var_os("LARDER_REFUSE_IO_URING").is_none() && larder_net::Ring::new().is_ok();
    for (option, state) in [("yes", if is_allowed { "on" } else { "refused" }), ("no", "off")] {
        let server = larder().option("workers", "1").option("io-uring", option).start();
        assert!(server.ask("INFO server").text().contains(&format!("io_uring:{state}\r")));
        let mut clients: Vec<_> = (0..150).map(|_| server.connect()).collect();
        clients.iter_mut().for_each(|client| assert_eq!(client.ask("PING"), "PONG"));
        let text =
            |number: usize| format!("{number:04}").repeat([1, 1, 900, 1100, 1, 9000][number % 6]);

        signal(server.child.id(), "-STOP").unwrap();
        for (number, client) in clients.iter_mut().enumerate() {
            // The last request lacks its end, and so outlasts the turn.
            client.send_bytes(format!("INCR order\r\nECHO {}\r\nECHO {number}", text(number)));
        }
        signal(server.child.id(), "-CONT").unwrap();

        for (number, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.read(), i64::try_from(number + 1).unwrap());
            assert_eq!(client.read().text(), text(number));
            client.send_bytes("!\r\n");
            assert_eq!(client.read().text(), format!("{number}!"));
        }
    }
}
