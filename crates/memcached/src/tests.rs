//! Tests of the codec: replies as memcached gives them, and any split of any input.

use proptest::prelude::*;

use super::*;

const LIMITS: Limits = Limits { item_bytes_max: 100, is_authenticated: true };
const HIT: Outcome<'static> = Outcome {
    status: Status::Done,
    facts: Facts::STALE,
    flags: 7,
    cas: 99,
    size: 2,
    idle_s: 3,
    old_ttl_s: -1,
    ttl_s: 30,
    value: b"42",
};

/// Feeds the input in pieces, and answers every operation with one outcome. Returns the requests and the replies.
fn play(
    input: &[u8],
    piece: usize,
    limits: &Limits,
    outcome: &Outcome<'_>,
) -> (Vec<String>, Vec<u8>) {
    let (mut decoder, mut buffer) = (Decoder::default(), Vec::new());
    let (mut actions, mut out) = (Vec::new(), Vec::new());
    for bytes in input.chunks(piece) {
        buffer.extend_from_slice(bytes);
        while let Some((Request { action, form }, used)) = decoder.next(&buffer, limits) {
            assert!((1..=buffer.len()).contains(&used));
            match &action {
                Action::Item { operation, key, value } => {
                    assert!(
                        (1..=KEY_BYTES_MAX).contains(&key.len())
                            && value.len() < limits.item_bytes_max
                    );
                    assert!(limits.is_authenticated);
                    let mut text = Vec::new();
                    operation.write(&mut text);
                    assert_eq!(Operation::parse(operation.verb, &text), Some(*operation));
                    form.to_owned().write_outcome(operation, outcome, &mut out);
                }
                Action::TooLarge(_) => form.write_failure(Failure::TooLarge, &mut out),
                _ => form.write_done(&mut out),
            }
            match action {
                Action::Close => return (actions, [&out[..], b"<closed>"].concat()),
                Action::Answer => {}
                action => actions.push(format!("{action:?}")),
            }
            buffer.drain(..used);
        }
        assert!(buffer.len() + decoder.wanted() < input.len() + 20_000, "no length is trusted");
    }
    (actions, out)
}

fn replies(input: &str, outcome: &Outcome<'_>) -> String {
    let (_, out) = play(input.replace('|', "\r\n").as_bytes(), 4096, &LIMITS, outcome);
    String::from_utf8(out).unwrap().replace("\r\n", "|")
}

fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let body = [extras, key, value].concat();
    let lengths =
        [0x80, opcode, 0, key.len().try_into().unwrap(), extras.len().try_into().unwrap(), 0, 0, 0];
    [&lengths[..], &u32::try_from(body.len()).unwrap().to_be_bytes(), &[9; 4], &[0; 8], &body]
        .concat()
}

#[test]
fn lines_get_the_replies_of_memcached() {
    let long = "x".repeat(60);
    for (input, wanted) in [
        ("gets a  b \n", "VALUE a 7 2 99|42|VALUE b 7 2 99|42|END|"),
        ("get|gat 1|gat x a||", "ERROR|END|CLIENT_ERROR invalid exptime argument|ERROR|"),
        ("set a 0 0 1|1|set a 0 0 1 noreply|1|incr a 1|", "STORED|42|"),
        ("set a 0 0 1|12|", "CLIENT_ERROR bad data chunk|ERROR|"),
        ("set a -1 0 1|1|", "CLIENT_ERROR bad command line format|ERROR|"),
        (&format!("set a 0 0 60|{long}|mn|"), "SERVER_ERROR object too large for cache|MN|"),
        ("mg a t T30 s Ox k v|", "VA 2 t-1 s2 Ox ka X|42|"),
        ("mg YQ== b k T30 t|", "HD kYQ== b t30 X|"),
        (
            "ms a 1 z|1|md a q q|",
            "CLIENT_ERROR invalid flag|CLIENT_ERROR invalid or duplicate flag|",
        ),
        ("POST / HTTP/1.1|flush_all|", "<closed>"),
        ("*1|$4|PING|", "ERROR|ERROR|ERROR|"),
        (&"x".repeat(3000), "<closed>"),
    ] {
        assert_eq!(replies(input, &HIT), wanted, "{input}");
    }
    let misses =
        replies("get a b|mg a q v|mg a k s|md a q|touch a 1|", &Outcome::of(Status::Missing));
    assert_eq!(misses, "END|EN ka|NF|NOT_FOUND|");
}

#[test]
fn a_failed_key_ends_its_line() {
    let (mut decoder, input) = (Decoder::default(), b"get a b c\r\nmn\r\n");
    let (_, used) = decoder.next(input, &LIMITS).unwrap();
    decoder.abandon_keys();
    let (skipped, more) = decoder.next(&input[used..], &LIMITS).unwrap();
    assert_eq!((skipped.action, &input[used + more..]), (Action::Answer, &b"mn\r\n"[..]));
}

#[test]
fn an_expiration_time_has_32_bits_with_a_sign() {
    assert_eq!(number::parse_exptime(b"4294967295"), Some(-1));
    assert_eq!(number::parse_exptime(b"2147483647"), Some(2_147_483_647));
}

#[test]
fn an_outcome_survives_its_journey() {
    assert_eq!(Outcome::parse(&[&HIT.head()[..], HIT.value].concat()), Some(HIT));
    assert_eq!(Outcome::parse(&[255; 60]), None);
}

fn lines() -> impl Strategy<Value = Vec<u8>> {
    let command = "(get|gets|gat|gats|set|add|append|cas|incr|delete|touch|mg|ms|md|ma|me|mn|stats|flush_all)";
    let word = "( {1,2}([a-c]|-?[0-3]|70|99999999999999999999|noreply|YQ==|\r|[TNRCEFDJMO][0-9AE]{0,2}|[bcfhklqstuvxI]))";
    let line =
        proptest::string::bytes_regex(&format!("{command}{word}{{0,6}} ?\r?\n([a-z]{{0,3}}\r\n)?"))
            .unwrap();
    prop::collection::vec(line, 0..8).prop_map(|lines| lines.concat())
}

fn packets() -> impl Strategy<Value = Vec<u8>> {
    let extras = prop::sample::select(vec![0, 4, 8, 20]);
    let value = prop::sample::select(vec![0, 0, 3, 80]);
    let one = (prop_oneof![9 => 0..0x26u8, 1 => Just(0x60)], extras, 0..3usize, value).prop_map(
        |(opcode, extras, key, value)| {
            packet(opcode, &vec![1; extras], &vec![b'k'; key], &vec![0; value])
        },
    );
    prop::collection::vec(one, 0..5).prop_map(|packets| packets.concat())
}

proptest! {
    #[test]
    fn the_requests_do_not_depend_on_how_the_bytes_arrive(
        mut input in prop_oneof![lines(), packets()],
        damage in prop::option::of(any::<(prop::sample::Index, u8)>()),
        piece in 1..40usize,
        is_authenticated in prop::bool::weighted(0.8),
    ) {
        if let Some((at, byte)) = damage.filter(|_| !input.is_empty()) {
            *at.get_mut(&mut input) = byte;
        }
        let limits = Limits { is_authenticated, ..LIMITS };
        prop_assert_eq!(play(&input, piece, &limits, &HIT), play(&input, usize::MAX, &limits, &HIT));
    }
}
