//! Values that are too long for a record are read into their own buffer and sent from it. Their bytes and their order must
//! survive wherever a request is cut, and however much of a reply the socket takes.

use std::io::Read;

use crate::harness::larder;

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    let head = format!("*{}\r\n", words.len()).into_bytes();
    words.iter().fold(head, |all, word| [all, bulk(word)].concat())
}

fn value(len: usize) -> Vec<u8> {
    (0..=250u8).cycle().skip(len % 251).take(len).collect()
}

#[test]
fn a_large_value_arrives_whole_wherever_its_request_is_cut() {
    let server = larder().option("workers", "1").start();
    let (mut client, mut other) = (server.connect(), server.connect());
    for len in [61_440, 61_441, 65_500, 100_000, 1_200_000] {
        let (first, second) = (value(len), value(len + 1));
        let requests = [
            request(&[b"SET", b"a", &first, b"EX", b"1000"]),
            request(&[b"MSET", b"b", &second, b"c", &first]),
            request(&[b"MGET", b"b", b"c"]),
            request(&[b"GET", b"a"]),
        ];
        let head = format!("*5\r\n$3\r\nSET\r\n$1\r\na\r\n${len}\r\n").len();
        let wanted =
            [&b"+OK\r\n+OK\r\n*2\r\n"[..], &bulk(&second), &bulk(&first), &bulk(&first)].concat();
        let bytes = requests.concat();
        for cut in
            [head - 1, head, head + 1, head + len / 2, head + len, head + len + 1, head + len + 9]
        {
            client.send_bytes(&bytes[..cut]);
            // The one worker has read the first part when it answers.
            assert_eq!(other.ask("PING"), "PONG");
            client.send_bytes(&bytes[cut..]);
            let mut replies = vec![0; wanted.len()];
            client.read_exact(&mut replies).unwrap();
            assert!(replies == wanted, "{len} bytes, cut at {cut}");
        }
    }
}

#[test]
fn large_replies_keep_their_order_and_their_moment_when_the_socket_is_full() {
    let server = larder().option("workers", "1").start();
    let (mut client, mut value) = (server.connect(), value(700_000));
    let (mut requests, mut wanted) = (request(&[b"SET", b"a", &value]), b"+OK\r\n".to_vec());
    for letter in b'a'..=b'z' {
        requests.extend(request(&[b"GET", b"a"]));
        requests.extend(request(&[b"SETRANGE", b"a", b"699999", &[letter]]));
        wanted.extend([bulk(&value), b":700000\r\n".to_vec()].concat());
        value[699_999] = letter;
    }
    client.send_bytes(&requests);
    assert_eq!(server.ask("PING"), "PONG");
    let mut replies = vec![0; wanted.len()];
    client.read_exact(&mut replies).unwrap();
    assert!(replies == wanted);
}

#[test]
fn a_long_script_delivers_a_reply_that_the_socket_does_not_take_at_once() {
    let server = larder().option("workers", 2).start();
    let script = "for i = 1, 3e6 do end return string.rep('x', 20e6)";
    assert_eq!(server.ask(["EVAL", script, "1", "key"]).bytes().len(), 20_000_000);
}
