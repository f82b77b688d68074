//! The thread `search`: it reads the keys that existed before an index, links vectors into their graphs, and frees dropped
//! indexes and old cursors. It keeps its normal priority, because writers wait for the locks that it takes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_search::shown;
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

use super::{LiveIndex, Progress, SearchHost};
use crate::system::clock::{Instant, now};
use crate::system::log::notice;
use crate::system::threads;

/// How long one index is worked on before the next gets its turn.
const TURN: Duration = Duration::from_millis(10);
/// The pause while there is nothing to do. Writers do not wake the thread, since they hold a slot.
const IDLE: Duration = Duration::from_millis(20);
/// The pause while there is no index.
const UNUSED: Duration = Duration::from_secs(1);
/// The pause after which a burst of writes counts as over, and how many such pauses may precede one link.
const LULL: Duration = Duration::from_micros(100);
const LULLS_MAX: usize = 8;
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Starts the thread, which ends with the server. It calls `drop_abandoned` while a TEMPORARY index is due, and `evict`
/// while a build lacks memory. That returns whether it has evicted a key.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: SearchHost>(
    server: &Arc<S>,
    drop_abandoned: fn(&S),
    evict: fn(&S) -> bool,
) -> io::Result<()> {
    let weak = Arc::downgrade(server);
    let work = move || {
        let mut reported = Instant::now();
        while let Some(server) = weak.upgrade().filter(|server| !server.node().is_stopping()) {
            let retired = std::mem::take(&mut *server.search().0.retired.lock());
            drop(retired);
            let moment = now();
            server.search().0.close_cursors(|cursor| cursor.is_due(moment));
            let all = server.search().all();
            let is_busy =
                all.iter().filter(|index| tend(&*server, index, &|| evict(&server))).count() > 0;
            if all.iter().any(|index| index.is_abandoned(now())) {
                drop_abandoned(&server);
            }
            if !is_busy || reported.elapsed() >= REPORT_EVERY {
                all.iter().filter(|_| is_busy).for_each(|index| report(index));
                reported = Instant::now();
            }
            let pause = if all.is_empty() { UNUSED } else { IDLE };
            drop((server, all));
            if !is_busy {
                std::thread::park_timeout(pause);
            }
        }
    };
    let thread = threads::spawn("search", work)?;
    server.search().0.thread.get_or_init(|| thread.thread().clone());
    Ok(())
}

/// Works on an index for one turn. Returns whether there is more to do.
fn tend(server: &dyn SearchHost, index: &LiveIndex, evict: &dyn Fn() -> bool) -> bool {
    let begun = Instant::now();
    while begun.elapsed() < TURN {
        let has_advanced = match index.scan_step(server, now(), true) {
            Progress::Partial => true,
            Progress::LacksMemory => evict(),
            Progress::Complete | Progress::Barred => false,
        };
        if !has_advanced {
            let writes = index.writes();
            if !link(index) {
                return false;
            }
            await_lull(index, writes);
        }
        // A worker that shares this core must not wait for the end of a time slice.
        std::thread::yield_now();
    }
    true
}

/// Pauses while keys are being written. A write waits for the link in progress, and so do the other clients of its worker.
/// Without the pause, a pipeline would wait for one link per write.
fn await_lull(index: &LiveIndex, mut writes: u64) {
    for _ in 0..LULLS_MAX {
        if std::mem::replace(&mut writes, index.writes()) == writes {
            return;
        }
        std::thread::sleep(LULL);
    }
}

/// Links one vector, if one waits.
fn link(index: &LiveIndex) -> bool {
    let data = index.data.read();
    let (planned, generation) = (data.plan_link(), index.generation());
    RwLockReadGuard::unlock_fair(data);
    let Some(planned) = planned else { return false };
    let mut data = index.data.write();
    if generation == index.generation() {
        data.link(planned);
    }
    RwLockWriteGuard::unlock_fair(data);
    true
}

fn report(index: &LiveIndex) {
    let summary = index.summary();
    if summary.slots_left > 0 {
        let (name, percent) = (shown(&index.name), 100.0 * summary.progress());
        notice(&format!("The search index '{name}' has read {percent:.0} % of the existing keys"));
    }
}
