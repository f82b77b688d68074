//! An encoder for the simulator, and seeded tests of the decoder against it.

use larder_base::Rng;

use super::*;

/// The bytes that PostgreSQL sends for a message.
pub(crate) fn encode(message: &Message<'_>) -> Vec<u8> {
    let count = |len: usize| u32::try_from(len).unwrap().to_be_bytes();
    let row = |label: u8, fields: &[Field<'_>]| {
        let mut out = [&[label], &count(fields.len())[2..]].concat();
        for field in fields {
            out.extend(match field {
                Field::Null => b"n".to_vec(),
                Field::Unchanged => b"u".to_vec(),
                Field::Text(text) => [b"t", &count(text.len())[..], text].concat(),
            });
        }
        out
    };
    match message {
        Message::Begin(xid) => [&b"B"[..], &[0; 16], &xid.to_be_bytes()].concat(),
        Message::Commit(end) => [&b"C"[..], &[0; 9], &end.to_be_bytes(), &[0; 8]].concat(),
        Message::Relation(Relation { id, columns }) => {
            let mut out =
                [&b"R"[..], &id.to_be_bytes(), b"s\0t\0d", &count(columns.len())[2..]].concat();
            for (name, is_key) in columns {
                out.extend([&[u8::from(*is_key)], &name[..], &[0; 9]].concat());
            }
            out
        }
        Message::Change(Change { relation, is_insertion, old, new }) => {
            let kind = if *is_insertion {
                b'I'
            } else if new.is_some() {
                b'U'
            } else {
                b'D'
            };
            let rows = [(b'O', old), (b'N', new)]
                .map(|(label, it)| it.as_ref().map(|it| row(label, it)).unwrap_or_default());
            [&[kind], &relation.to_be_bytes()[..], &rows.concat()].concat()
        }
        Message::Truncate(ids) => {
            let ids: Vec<u8> = ids.iter().flat_map(|it| it.to_be_bytes()).collect();
            [b"T", &count(ids.len() / 4)[..], &[0], &ids].concat()
        }
        Message::Note(prefix, content) => {
            [&b"M\x01"[..], &[0; 8], prefix, &[0], &count(content.len()), content].concat()
        }
        Message::Other => b"O".to_vec(),
    }
}

fn random_message(rng: &mut Rng) -> Message<'static> {
    let text = |rng: &mut Rng| [&b""[..], b"7", b"N", b"larder", b"\xff t"][rng.below_usize(5)];
    let row = |rng: &mut Rng| {
        let field = |rng: &mut Rng| {
            [Field::Null, Field::Unchanged, Field::Text(text(rng))][rng.below_usize(3)]
        };
        Some((0..rng.below(5)).map(|_| field(rng)).collect())
    };
    let id = u32::try_from(rng.next_u64() >> 32).unwrap();
    let change =
        |is_insertion, old, new| Message::Change(Change { relation: id, is_insertion, old, new });
    match rng.below(9) {
        0 => Message::Begin(id),
        1 => Message::Commit(rng.next_u64()),
        2 => {
            let columns =
                (0..rng.below(4)).map(|_| (text(rng).to_vec(), rng.below(2) == 0)).collect();
            Message::Relation(Relation { id, columns })
        }
        3 => change(true, None, row(rng)),
        4 => change(false, None, row(rng)),
        5 => change(false, row(rng), row(rng)),
        6 => change(false, row(rng), None),
        7 => Message::Truncate(vec![id; rng.below_usize(3)]),
        _ => Message::Note(text(rng), text(rng)),
    }
}

#[test]
fn a_message_is_read_whole_or_refused() {
    let mut rng = Rng::new(1);
    for _ in 0..20_000 {
        let message = random_message(&mut rng);
        let mut bytes = encode(&message);
        assert_eq!(Message::decode(&bytes), Ok(message));
        assert_eq!(Message::decode(&bytes[..rng.below_usize(bytes.len())]), Err(Malformed));
        assert_eq!(Message::decode(&[&bytes[..], b"n"].concat()), Err(Malformed));
        let at = rng.below_usize(bytes.len());
        bytes[at] = rng.next_u64().to_le_bytes()[0];
        if let Ok(read) = Message::decode(&bytes) {
            assert_eq!(Message::decode(&encode(&read)), Ok(read));
        }
    }
}
