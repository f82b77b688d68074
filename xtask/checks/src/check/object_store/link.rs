//! A relay to the store that fails after fixed numbers of bytes, so that a fault strikes in mid-transfer at any speed.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use larder_testing::free_port;

/// A little more than one part of an upload. The fault strikes when all connections together have carried this much in one
/// direction, and again whenever that amount has doubled.
const FIRST_FAULT_BYTES: u64 = 9 << 20;

/// What happens to the connection that the fault strikes.
#[derive(Clone, Copy)]
pub enum Fault {
    Closes,
    Hangs,
}

/// The running relay. Its threads last as long as the check.
pub struct Link {
    pub port: u16,
    uploaded: Arc<AtomicU64>,
    downloaded: Arc<AtomicU64>,
}

impl Link {
    pub fn to(target: u16, fault: Fault) -> Result<Link> {
        let link = Link { port: free_port(), uploaded: Arc::default(), downloaded: Arc::default() };
        let listener = TcpListener::bind(("127.0.0.1", link.port))?;
        let (uploaded, downloaded) = (Arc::clone(&link.uploaded), Arc::clone(&link.downloaded));
        std::thread::spawn(move || -> io::Result<()> {
            loop {
                let client = listener.accept()?.0;
                let store = TcpStream::connect(("127.0.0.1", target))?;
                let up = (client.try_clone()?, store.try_clone()?, Arc::clone(&uploaded));
                for (from, to, total) in [up, (store, client, Arc::clone(&downloaded))] {
                    std::thread::spawn(move || carry(&from, &to, fault, &total));
                }
            }
        });
        Ok(link)
    }

    pub fn has_struck_upload(&self) -> bool {
        self.uploaded.load(Ordering::Relaxed) >= FIRST_FAULT_BYTES
    }

    pub fn has_struck_download(&self) -> bool {
        self.downloaded.load(Ordering::Relaxed) >= FIRST_FAULT_BYTES
    }
}

fn carry(mut from: &TcpStream, mut to: &TcpStream, fault: Fault, total: &AtomicU64) {
    let faults = |bytes: u64| (bytes / FIRST_FAULT_BYTES).checked_ilog2();
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let before = total.fetch_add(count as u64, Ordering::Relaxed);
        if faults(before) != faults(before + count as u64) {
            if let Fault::Hangs = fault {
                let _ = io::copy(&mut from, &mut io::sink());
            }
            break;
        }
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = [from, to].map(|stream| stream.shutdown(Shutdown::Both));
}
