//! The kinds of data whose memory is measured. Keys have 16 bytes.

use larder_base::rng::Rng;

/// One kind of key.
pub struct Shape {
    pub name: &'static str,
    /// The words before the members. KEY stands for the key, and a number for a text of that length.
    command: &'static str,
    /// How many members there are, and the words of each.
    members: (usize, &'static str),
    /// How many keys make about 60 MB.
    pub keys: u64,
}

const fn shape(
    name: &'static str,
    command: &'static str,
    members: (usize, &'static str),
    keys: u64,
) -> Shape {
    Shape { name, command, members, keys }
}

const NONE: (usize, &str) = (0, "");
/// A record with short values, whose field names have 100 bytes in all.
const ORDER: &str = "HSET KEY customer_id 6 status 4 total_cents 5 currency 3 created_at 10 \
                     item_count 1 shipping_method 7 country 2 payment_method 4 discount 2";

/// The last five were chosen after the layout was settled, to show how it does on data that it was not tuned for.
pub const SHAPES: &[Shape] = &[
    shape("string of 32 B", "SET KEY 32", NONE, 750_000),
    shape("string of 32 B, TTL", "SET KEY 32 EX TTL", NONE, 600_000),
    shape("string of 300 B, TTL", "SET KEY 300 EX TTL", NONE, 150_000),
    shape("string of 1,100 B", "SET KEY 1100", NONE, 45_000),
    shape("string of 4,200 B", "SET KEY 4200", NONE, 12_000),
    shape("hash of 20", "HSET KEY", (20, "NAME 8"), 140_000),
    shape("hash of 1,000", "HSET KEY", (1000, "NAME 10"), 1500),
    shape("order of 10 fields", ORDER, NONE, 300_000),
    shape("set of 200 UUIDs", "SADD KEY", (200, "36"), 5500),
    shape("sorted set of 200", "ZADD KEY", (200, "SCORE 10"), 4200),
    shape("list of 50 x 200 B", "RPUSH KEY", (50, "200"), 5600),
    shape("string of 1 to 2,000 B", "SET KEY ANY", NONE, 50_000),
    shape("hash of 10 x 100 B", "HSET KEY", (10, "NAME 100"), 42_000),
    shape("set of 20,000 x 12 B", "SADD KEY", (20_000, "12"), 100),
    shape("sorted set of 5,000 x 24 B", "ZADD KEY", (5000, "SCORE 24"), 140),
    shape("list of 300 x 20 B", "RPUSH KEY", (300, "20"), 8000),
];

fn letters(len: usize, rng: &mut Rng) -> Vec<u8> {
    let mut text = Vec::with_capacity(len + 8);
    while text.len() < len {
        text.extend(rng.next_u64().to_le_bytes().map(|byte| b'a' + byte % 26));
    }
    text.truncate(len);
    text
}

impl Shape {
    /// The request that makes a key, and the bytes of the key and its contents. A score or a TTL counts as 8.
    pub fn request(&self, number: u64, rng: &mut Rng) -> (Vec<Vec<u8>>, usize) {
        let (count, member) = self.members;
        let members = (0..count).flat_map(|at| member.split(' ').map(move |word| (word, at)));
        let words = self.command.split(' ').map(|word| (word, 0)).chain(members);
        let mut payload = 0;
        let make = |(word, at): (&str, usize)| {
            let (text, counted) = match (word, word.parse()) {
                (_, Ok(len)) => (letters(len, rng), None),
                ("ANY", _) => (letters(1 + rng.below_usize(2000), rng), None),
                ("KEY", _) => (format!("key:{number:012}").into(), None),
                ("NAME", _) => (format!("field{at:03}").into(), None),
                ("SCORE", _) => (rng.below(1_000_000).to_string().into(), Some(8)),
                ("TTL", _) => ((100_000 + number % 100_000).to_string().into(), Some(8)),
                _ => (word.into(), Some(0)),
            };
            payload += counted.unwrap_or(text.len());
            text
        };
        (words.map(make).collect(), payload)
    }
}
