//! Digests of values and of the whole data, as DEBUG DIGEST shows them: equal data gives the digest that
//! Redis gives, whatever the forms in memory, so that two servers can be compared.
//! Knows no command and no reply.

use larder_base::number;
use larder_base::time::Millis;
use larder_store::value::stream::StreamId;
use larder_store::{Kind, Payload, Readable, Text, ValueRef};
use sha1::{Digest as _, Sha1};

/// Twenty bytes of SHA-1, joined from parts: `add` does not depend on the order of the parts, `then` does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest([u8; 20]);

impl Digest {
    /// A part of something without order.
    pub fn add(&mut self, part: &[u8]) {
        let hash: [u8; 20] = Sha1::digest(part).into();
        self.0.iter_mut().zip(hash).for_each(|(byte, other)| *byte ^= other);
    }

    /// The next part of a sequence.
    pub fn then(&mut self, part: &[u8]) {
        self.add(part);
        self.0 = Sha1::digest(self.0).into();
    }

    fn then_text(&mut self, text: Text<'_>) {
        text.with_bytes(|bytes| self.then(bytes));
    }

    /// A whole key of the database: its name, its value and whether it expires.
    pub fn add_record(&mut self, record: Readable<'_>, now: Millis) {
        let mut digest = Digest::default();
        digest.then(record.key());
        digest.then_value(record, now);
        self.add(&digest.0);
    }

    /// A value, and whether it expires.
    pub fn then_value(&mut self, record: Readable<'_>, now: Millis) {
        let kind: u32 = match record.kind() {
            Kind::String => 0,
            Kind::List => 1,
            Kind::Set => 2,
            Kind::SortedSet => 3,
            Kind::Hash => 4,
            Kind::Module => 5,
            Kind::Stream => 6,
        };
        self.then(&kind.to_be_bytes());
        match record.payload() {
            Payload::Text(text) => self.then(text),
            Payload::Int(value) => self.then_text(Text::Int(value)),
            Payload::Json(text) => {
                self.then(record.type_name().as_bytes());
                self.then(text);
            }
            Payload::Boxed(value) => self.then_contents(value, now),
        }
        if record.deadline().is_some() {
            self.add(b"!!expire!!");
        }
    }

    fn then_contents(&mut self, value: ValueRef<'_>, now: Millis) {
        match value {
            ValueRef::Text(text) => self.then(text),
            ValueRef::List(list) => list.iter().for_each(|element| self.then_text(element)),
            ValueRef::Set(set) => {
                set.iter().for_each(|member| member.with_bytes(|bytes| self.add(bytes)))
            }
            ValueRef::SortedSet(sorted) => {
                for (member, score) in sorted.iter() {
                    let mut text = Vec::new();
                    number::write_f64_short(&mut text, score);
                    let mut digest = Digest::default();
                    digest.then_text(member);
                    digest.then(&text);
                    self.add(&digest.0);
                }
            }
            ValueRef::Hash(hash) => {
                let live = |when: &Option<Millis>| when.is_none_or(|when| when > now);
                for (field, value, when) in hash.entries().filter(|(_, _, when)| live(when)) {
                    let mut digest = Digest::default();
                    digest.then_text(field);
                    digest.then_text(value);
                    if when.is_some() {
                        digest.add(b"!!hexpire!!");
                    }
                    self.add(&digest.0);
                }
            }
            ValueRef::Stream(stream) => {
                for entry in stream.range(StreamId::MIN, StreamId::MAX) {
                    self.then(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
                    for (name, value) in entry.fields() {
                        self.then_text(name);
                        self.then_text(value);
                    }
                }
            }
            // Each of Redis's modules has its own digest, or none, so this one is only comparable among Larder servers.
            ValueRef::Module(module) => {
                self.then(value.type_name().as_bytes());
                module.get().digest(&mut |part| self.then(part));
            }
        }
    }

    /// Forty hexadecimal digits.
    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }
}
