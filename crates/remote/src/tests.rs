//! The connection against mock servers on the loopback interface.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(100);

/// A connection, and the server's end of it.
fn pair(timeout: Duration) -> (Connection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = Address::from(listener.local_addr().unwrap());
    let mut connection = Connection::connect(&address, LONG).unwrap();
    connection.set_timeout(timeout);
    (connection, listener.accept().unwrap().0)
}

#[test]
fn a_reply_may_come_after_a_timeout() {
    let (mut connection, mut server) = pair(SHORT);
    server.write_all(b"$2\r\na").unwrap();
    assert!(matches!(connection.receive().unwrap_err().cause, Cause::TimedOut));
    server.write_all(b"b\r\n:1\r\n").unwrap();
    connection.set_timeout(LONG);
    assert_eq!(connection.receive().unwrap(), Value::Bulk(b"ab".to_vec()));
    assert_eq!(connection.receive().unwrap(), Value::Integer(1));
    assert!(!connection.is_stale());
}

#[test]
fn the_time_limit_stops_a_server_that_is_never_silent() {
    let (mut connection, mut server) = pair(LONG);
    let dripping = std::thread::spawn(move || {
        while server.write_all(b"+").is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    let reply = connection.receive_within(SHORT, usize::MAX);
    assert_eq!(reply.unwrap_err().kind(), io::ErrorKind::TimedOut);
    drop(connection);
    dripping.join().unwrap();
}

#[test]
fn a_long_or_foreign_reply_is_none_and_a_close_is_an_error() {
    let answer = |bytes: &[u8]| {
        let (mut connection, mut server) = pair(LONG);
        server.write_all(bytes).unwrap();
        drop(server);
        connection.receive_within(LONG, 16)
    };
    assert_eq!(answer(b"+OK\r\n").unwrap(), Some(Value::Simple(b"OK".to_vec())));
    assert_eq!(answer(b"$99\r\n0123456789abcdef").unwrap(), None);
    assert_eq!(answer(b"HTTP/1.1 400").unwrap(), None);
    assert_eq!(answer(b"+O").unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_long_write_arrives_whole_or_times_out() {
    let bytes: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(256 * 1024);
    let (connection, _deaf) = pair(LONG);
    let error = connection.stream().write_all(&bytes, SHORT).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);

    let (connection, mut server) = pair(LONG);
    let reader = std::thread::spawn(move || {
        let mut received = Vec::new();
        server.read_to_end(&mut received).unwrap();
        received
    });
    connection.into_stream().write_all(&bytes, LONG).unwrap();
    assert!(reader.join().unwrap() == bytes);
}
