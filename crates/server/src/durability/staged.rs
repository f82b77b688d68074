//! Bytes of a snapshot on their way to a disk or to replicas. A long value is in here as a whole, so the server
//! knows what that takes: no key must go for it.

use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Room that is kept for the next bytes.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// See the head of this file.
pub struct Staged<'a> {
    bytes: Vec<u8>,
    held: Held<'a>,
}

impl<'a> Staged<'a> {
    /// Nothing yet; `sum` counts what all of them take.
    pub fn new(sum: &'a AtomicUsize) -> Staged<'a> {
        Staged { bytes: Vec::new(), held: Held::new(sum, 0) }
    }

    /// What is here, to append about so many bytes.
    pub fn room_for(&mut self, more: usize) -> &mut Vec<u8> {
        // Counted before it is taken: keys could go for it in between.
        self.held.set(self.bytes.capacity().max(self.bytes.len() + more));
        self.bytes.reserve(more);
        self.held.set(self.bytes.capacity());
        &mut self.bytes
    }

    /// Writes all to its place if there are so many bytes, and is empty then.
    ///
    /// # Errors
    /// If the sink fails.
    pub fn pour(&mut self, sink: &mut dyn Write, at_least: usize) -> io::Result<()> {
        if self.bytes.len() >= at_least {
            sink.write_all(&self.bytes)?;
            self.bytes.clear();
            self.shrink_to(KEPT_BYTES_MAX);
        }
        Ok(())
    }

    /// What is here.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// Keeps room for at most so many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.bytes.shrink_to(bytes);
        self.held.set(self.bytes.capacity());
    }
}

/// Bytes of memory that count in a sum for as long as this lives.
pub struct Held<'a> {
    bytes: usize,
    sum: &'a AtomicUsize,
}

impl<'a> Held<'a> {
    /// So many.
    pub fn new(sum: &'a AtomicUsize, bytes: usize) -> Held<'a> {
        sum.fetch_add(bytes, Ordering::Relaxed);
        Held { bytes, sum }
    }

    fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.sum.fetch_add(bytes, Ordering::Relaxed);
            self.sum.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
        }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use larder_persist::rdb::Options;
    use larder_store::snapshot::Snapshot;

    use crate::config::Config;
    use crate::durability::apply::tests::{play, server_with};
    use crate::durability::{aof_base, rdb_file};
    use crate::server::Server;

    /// A disk that notes how much was not counted whenever it took something.
    struct Disk<'a>(&'a Server, usize);

    impl std::io::Write for Disk<'_> {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.1 = self.1.max(self.0.node.uncounted());
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn what_a_save_holds_does_not_count() {
        const LONG: usize = 10 << 20;
        let server = server_with(Config::default());
        play(&server, &[&format!("SET a {}", "x".repeat(LONG)), "SET b 1"]);
        let before = server.node.uncounted();
        let write = |write: &dyn Fn(&mut Snapshot, &mut Disk<'_>)| {
            let snapshot =
                server.node.exclusively(|_| server.node.engine.keyspace.begin_snapshot());
            let (mut snapshot, mut disk) = (snapshot.expect("a lane"), Disk(&server, 0));
            write(&mut snapshot, &mut disk);
            assert!(disk.1 >= before + LONG, "{} bytes", disk.1);
            assert_eq!(server.node.uncounted(), before, "until it is written");
        };
        write(&|snapshot, disk| {
            let options = Options { compress: false, ..Options::default() };
            rdb_file::write(&server, snapshot, options, &[], disk, |_, _| Ok(())).expect("written");
        });
        write(&|snapshot, disk| {
            aof_base::write(&server, snapshot, disk, |_, _| Ok(())).expect("written");
        });
    }
}
