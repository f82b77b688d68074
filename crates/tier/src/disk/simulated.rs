//! A disk in memory that fails on demand, for tests.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::{Disk, File};
use crate::entry::BLOCK;

/// The simulated disk. Its clones share the files.
#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<State>);

#[derive(Default)]
struct State {
    files: Mutex<BTreeMap<u64, Arc<Mutex<Vec<u8>>>>>,
    fails_reads: AtomicBool,
    fails_writes: AtomicBool,
}

struct SimulatedFile {
    disk: SimulatedDisk,
    bytes: Arc<Mutex<Vec<u8>>>,
}

impl SimulatedDisk {
    /// Lets reads fail from now on, or no longer.
    pub fn fail_reads(&self, fails: bool) {
        self.0.fails_reads.store(fails, Relaxed);
    }

    /// The same for writes. A write that fails leaves its first half in the file.
    pub fn fail_writes(&self, fails: bool) {
        self.0.fails_writes.store(fails, Relaxed);
    }

    /// Lets `change` edit each file, the oldest first.
    pub fn edit(&self, mut change: impl FnMut(&mut Vec<u8>)) {
        self.0.files.lock().values().for_each(|file| change(&mut file.lock()));
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.0.files.lock().values().map(|file| file.lock().len() as u64).sum()
    }
}

impl Disk for SimulatedDisk {
    fn create(&self, serial: u64) -> io::Result<Box<dyn File>> {
        let bytes = Arc::<Mutex<Vec<u8>>>::default();
        let earlier = self.0.files.lock().insert(serial, Arc::clone(&bytes));
        assert!(earlier.is_none(), "a serial number is used once");
        Ok(Box::new(SimulatedFile { disk: self.clone(), bytes }))
    }

    fn remove(&self, serial: u64) -> io::Result<()> {
        self.0.files.lock().remove(&serial).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl File for SimulatedFile {
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        if self.disk.0.fails_reads.load(Relaxed) {
            return Err(io::Error::other("simulated read error"));
        }
        let bytes = self.bytes.lock();
        let rest = usize::try_from(offset).ok().and_then(|at| bytes.get(at..)).unwrap_or_default();
        Ok(rest.get(..len).unwrap_or(rest).to_vec())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        assert!((offset | bytes.len()).is_multiple_of(BLOCK), "writes are aligned");
        let (mut file, fails) = (self.bytes.lock(), self.disk.0.fails_writes.load(Relaxed));
        assert!(offset >= file.len(), "nothing is overwritten");
        file.resize(offset, 0);
        file.extend(bytes.iter().take(bytes.len() >> u8::from(fails)));
        if fails { Err(io::Error::other("simulated write error")) } else { Ok(()) }
    }
}
