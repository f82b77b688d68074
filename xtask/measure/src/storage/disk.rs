//! The disk by itself: a probe that reads random blocks directly, and a way to keep a file out of the page cache.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use larder_base::Rng;
use larder_testing::Folder;

use super::load::{Timed, timed};

const BLOCK_BYTES: usize = 4096;
/// In this time a server reads at most a few hundredths of its file.
const DROP_PERIOD: Duration = Duration::from_millis(50);

#[cfg(target_os = "linux")]
const DIRECT: Option<i32> = Some(libc::O_DIRECT);
#[cfg(not(target_os = "linux"))]
const DIRECT: Option<i32> = None;

/// A file of random bytes.
pub struct Probe {
    file: File,
    blocks: u64,
    _folder: Folder,
}

impl Probe {
    pub fn create(bytes: u64) -> Result<Probe> {
        let (folder, mut rng) = (Folder::new("probe"), Rng::new(1));
        let (path, mebibytes) = (folder.path("blocks"), bytes.div_ceil(1 << 20));
        let piece: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let mut file = File::create(&path)?;
        (0..mebibytes).try_for_each(|_| file.write_all(&piece))?;
        file.sync_all()?;
        drop_pages(&path)?;
        let direct = DIRECT.context("the probe needs Linux")?;
        let file = OpenOptions::new().read(true).custom_flags(direct).open(&path);
        let file = file.context("the folder for temporary files must allow direct I/O")?;
        Ok(Probe { file, blocks: (mebibytes << 20) / BLOCK_BYTES as u64, _folder: folder })
    }

    /// Reads random blocks on so many threads.
    pub fn read(&self, threads: usize, duration: Duration) -> Result<Timed> {
        timed(threads, duration, Duration::ZERO, || {
            let mut buffer = vec![0_u8; 2 * BLOCK_BYTES];
            let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
            Ok(move |rng: &mut Rng| {
                let offset = rng.below(self.blocks) * BLOCK_BYTES as u64;
                self.file.read_exact_at(&mut buffer[start..start + BLOCK_BYTES], offset)?;
                Ok(1)
            })
        })
    }
}

fn drop_pages(file: &Path) -> Result<()> {
    let mut command = Command::new("dd");
    command.arg(format!("if={}", file.display())).args(["iflag=nocache", "count=0", "status=none"]);
    ensure!(command.status().context("dd does not start")?.success(), "dd has failed");
    Ok(())
}

/// Does some work while a file that another process reads is dropped from the page cache again and again.
pub fn without_page_cache<T>(file: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    // Dirty pages cannot be dropped.
    File::open(file)?.sync_all()?;
    drop_pages(file)?;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let dropping = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                std::thread::sleep(DROP_PERIOD);
                drop_pages(file)?;
            }
            anyhow::Ok(())
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        dropping.join().map_err(|_| anyhow!("a thread panicked"))??;
        result
    })
}
