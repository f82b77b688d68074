//! Writes new keys with a TTL and random values, which neither a snapshot nor the AOF can compress.

use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use larder_base::rng::Rng;
use larder_testing::Client;

use crate::stage::shared::{Port, Stage};

pub const VALUE_BYTES: usize = 1000;
const BATCH: usize = 100;
const BATCH_BYTES: u64 = (BATCH * VALUE_BYTES) as u64;
/// One batch in this time makes 5 MB/s.
const PERIOD: Duration = Duration::from_millis(20);

/// Writes values of so many bytes in all, as fast as the server takes them.
pub fn fill(client: &mut Client, bytes: u64) -> Result<()> {
    (0..bytes.div_ceil(BATCH_BYTES)).try_for_each(|_| write_batch(client))
}

/// Writes steadily through the proxy while something happens. Returns the bytes that were acknowledged.
pub fn during(stage: &Stage, scene: impl FnOnce() -> Result<()>) -> Result<u64> {
    let is_over = AtomicBool::new(false);
    let write = || {
        let (mut written, mut client, mut due) = (0, None, Instant::now());
        while !is_over.load(Ordering::Relaxed) {
            client = client.or_else(|| stage.admin_at(0, Port::Entrance).ok());
            client.take_if(|client| write_batch(client).is_err());
            written += if client.is_some() { BATCH_BYTES } else { 0 };
            due += PERIOD;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        written
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let played = scene();
        is_over.store(true, Ordering::Relaxed);
        played.and(writer.join().map_err(|_| anyhow!("the writer panicked")))
    })
}

fn write_batch(client: &mut Client) -> Result<()> {
    static NEXT_KEY: AtomicUsize = AtomicUsize::new(0);
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut rng = Rng::new(1);
        (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
    });
    let mut bytes = Vec::new();
    for key in (NEXT_KEY.fetch_add(BATCH, Ordering::Relaxed)..).take(BATCH) {
        write!(
            bytes,
            "*4\r\n$5\r\nSETEX\r\n$14\r\nkey:{key:010}\r\n$5\r\n86400\r\n${VALUE_BYTES}\r\n"
        )?;
        bytes.extend_from_slice(&NOISE[key * 1009 % (NOISE.len() - VALUE_BYTES)..][..VALUE_BYTES]);
        bytes.extend_from_slice(b"\r\n");
    }
    client.try_send_bytes(&bytes)?;
    (0..BATCH).try_for_each(|_| Ok(client.try_read().map(drop)?))
}
