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
fn mget_and_cache_get_mix_large_values_with_other_replies() {
    for (workers, maxmemory) in [(1, "0"), (2, "0"), (1, "100mb"), (2, "100mb")] {
        let server = larder().option("workers", workers).option("maxmemory", maxmemory).start();
        let (mut client, mut large, medium) = (server.connect(), value(999_999), value(40_000));
        let entry = value(100_000);
        client.ask([b"MSET".as_slice(), b"large", &large, b"medium", &medium, b"number", b"7"]);
        assert_eq!(client.ask([b"CACHE.SET".as_slice(), b"entry", &entry, b"TTL", b"9999999"]), 1);
        let (mut requests, mut wanted) = (String::new(), Vec::new());
        for (times, letter) in [1, 2, 12, 1, 3].into_iter().zip(b'a'..) {
            let keys = " medium large absent number".repeat(times);
            requests += &[
                "CACHE.GET entry\r\nCLIENT REPLY SKIP\r\nMGET large\r\n",
                &format!("MGET{keys}\r\nSETRANGE large 999998 {}\r\n", char::from(letter)),
            ]
            .concat();
            wanted.extend([&b"*3\r\n$3\r\nhit\r\n"[..], &bulk(&entry), b"$-1\r\n"].concat());
            wanted.extend(format!("*{}\r\n", 4 * times).bytes());
            wanted.extend(
                [&bulk(&medium)[..], &bulk(&large), b"$-1\r\n$1\r\n7\r\n"].concat().repeat(times),
            );
            wanted.extend(b":999999\r\n");
            large[999_998] = letter;
        }
        client.send_bytes(requests.as_bytes());
        let mut replies = vec![0; wanted.len()];
        client.read_exact(&mut replies).unwrap();
        assert!(replies == wanted, "{workers} workers, maxmemory {maxmemory}");
    }
}

#[test]
fn an_mget_of_large_values_takes_no_memory_or_thread_and_is_logged_with_its_size() {
    // The reply is larger than the whole budget for working memory.
    let server = larder().option("workers", 2).option("maxmemory", "32mb").start();
    let (mut client, value) = (server.connect(), value(1_000_000));
    client.ask([b"SET".as_slice(), b"a", &value]);
    let long_requests = server.figure("long_requests_started");
    client.send(format!("MGET{}", " a".repeat(40)));
    assert!(client.has_input_within(larder_testing::PATIENCE).unwrap());
    assert!(server.figure("mem_working_replies") < 1_000_000);
    assert_eq!(server.figure("long_requests_started"), long_requests);
    assert!(client.read().array().iter().all(|it| it.bytes() == value));
    let logged = server.ask("COMMANDLOG GET 1 LARGE-REPLY").leaves()[2].integer();
    assert_eq!(usize::try_from(logged), Ok("*40\r\n".len() + 40 * bulk(&value).len()));
}

#[test]
fn a_long_script_delivers_a_reply_that_the_socket_does_not_take_at_once() {
    let server = larder().option("workers", 2).start();
    let script = "for i = 1, 3e6 do end return string.rep('x', 20e6)";
    assert_eq!(server.ask(["EVAL", script, "1", "key"]).bytes().len(), 20_000_000);
}

#[test]
fn a_request_may_have_over_a_million_arguments_within_the_limit_on_input() {
    use std::io::{Read, Write};

    let server = larder().option("client-query-buffer-limit", "32mb").start();
    let delete = |count: usize| {
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        let request = format!("*{}\r\n$3\r\nDEL\r\n{}", count + 1, "$1\r\nk\r\n".repeat(count));
        let mut reply = [0; 4];
        socket
            .write_all(request.as_bytes())
            .and_then(|()| socket.read_exact(&mut reply))
            .map(|()| reply)
    };
    server.ask("SET k v");
    assert_eq!(&delete(1_100_000).unwrap(), b":1\r\n");
    // These are 28 MB, but the list of their places takes more.
    assert!(delete(4_000_000).is_err());
    assert_eq!(server.figure("client_query_buffer_limit_disconnections"), 1);
}
