//! Data for the tests of the storage tier: numbered values that can be verified, and ways to move them to disk and damage them.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use larder_testing::{Client, Reply, Server, until};

/// Configuration with which every value moves to disk and stays there.
pub const ALL_COLD: &str =
    "storage-provider flash tier\nmaxstorage 64mb\nstorage-spill-all yes\nenable-debug-command yes";
const BATCH: usize = 50;

/// The value with this number: 4 KB of text that hardly compresses.
pub fn value(number: usize) -> String {
    let mut rng = larder_base::Rng::new(number as u64);
    (0..250).map(|_| format!("{:016x}", rng.next_u64())).collect()
}

/// Sends a command for each number, and returns the replies, errors included.
#[must_use]
pub fn ask_each(port: u16, numbers: Range<usize>, line: impl Fn(usize) -> String) -> Vec<Reply> {
    let (mut client, lines) = (Client::to(port), numbers.map(line).collect::<Vec<_>>());
    lines.chunks(BATCH).flat_map(|batch| client.pipeline_any(batch)).collect()
}

/// Writes the keys `PREFIX0` and so on, and returns the number that were refused for lack of memory.
pub fn try_fill(port: u16, prefix: &str, numbers: Range<usize>) -> usize {
    let replies = ask_each(port, numbers, |it| format!("SET {prefix}{it} {}", value(it)));
    let refusals = replies.iter().filter(|reply| *reply != "OK");
    refusals.inspect(|reply| assert!(reply.is_error("OOM"), "{reply}")).count()
}

#[track_caller]
pub fn fill(port: u16, prefix: &str, numbers: Range<usize>) {
    assert_eq!(try_fill(port, prefix, numbers), 0);
}

#[track_caller]
pub fn verify(port: u16, prefix: &str, numbers: Range<usize>) {
    let replies = ask_each(port, numbers.clone(), |it| format!("GET {prefix}{it}"));
    for (number, reply) in numbers.zip(replies) {
        assert!(reply == value(number), "{prefix}{number} is {reply:.100}");
    }
}

/// A field of INFO.
#[track_caller]
pub fn field(port: u16, name: &str) -> String {
    Client::to(port).field(name)
}

#[track_caller]
pub fn figure(port: u16, name: &str) -> u64 {
    Client::to(port).figure(name)
}

/// Moves all values to disk. Returns the file, offset and length of a key's value.
pub fn spill(server: &Server, key: &str) -> (String, u64, u64) {
    let mut place = String::new();
    until("the value is on disk", || {
        server.ask("DEBUG STORAGE SPILL");
        place = server.ask_any(format!("DEBUG STORAGE WHERE {key}")).text();
        place.starts_with("disk ")
    });
    let words: Vec<&str> = place.split(' ').collect();
    (words[1].to_owned(), words[2].parse().unwrap(), words[3].parse().unwrap())
}

/// Flips the bits of one byte of a key's value on disk.
pub fn damage(server: &Server, key: &str) {
    let (name, offset, length) = spill(server, key);
    let folder = Path::new(&server.ask("CONFIG GET dir")[1].text()).join("tier");
    let path = folder.join(Path::new(&name).file_name().unwrap());
    let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset + length / 2).unwrap();
    file.write_all_at(&[!byte[0]], offset + length / 2).unwrap();
    file.sync_all().unwrap();
}
