//! Steps of the wall clock. A step ends the links of this server, and its stamps keep to the earlier time. A handshake in which
//! the wall clocks agree confirms the new time.

use std::time::Duration;

use larder_engine::Engine;
use larder_regions::link::{AHEAD_MS_MAX, Hello, LinkError};
use larder_regions::{Marks, Reading, Stamp};

use super::host::RegionHost;
use crate::system::clock::{Instant, now, uptime_ms};

/// For this long after a step, the server confirms no other region's clock, since one faulty time source may have stepped both.
const DOUBT: Duration = Duration::from_secs(20);

/// Reads both clocks.
pub fn read() -> Reading {
    Reading { wall: now(), uptime: uptime_ms() }
}

/// Fails while the wall clock has taken a step that no other region has confirmed.
pub fn check(engine: &Engine) -> Result<(), LinkError> {
    check_reading(engine, read())
}

fn check_reading(engine: &Engine, reading: Reading) -> Result<(), LinkError> {
    match reading.wall.since(engine.regions.time.at(reading)) {
        0 => Ok(()),
        step => Err(LinkError(format!(
            "the clock of region '{}' has jumped by {step} ms: synchronize the clocks",
            engine.regions.settings.own_name
        ))),
    }
}

/// Notes when a step began. The timekeeper calls this on every tick.
pub fn watch(server: &dyn RegionHost) {
    if server.engine().regions.settings.peers().next().is_none() {
        // No region is left that could confirm a step.
        server.engine().regions.time.reset();
    }
    let (has_stepped, mut since) = (check(server.engine()).is_err(), server.links().stepped.lock());
    *since = has_stepped.then(|| since.unwrap_or_else(Instant::now));
}

/// Another region has welcomed a `Hello` with the time of this reading.
pub fn confirm(engine: &Engine, reading: Reading) {
    engine.regions.uptime.get_or_init(|| uptime_ms);
    engine.regions.time.confirm(reading);
}

/// Raises the stamps of a server that has started empty to the time of another region, even if the clocks differ. This server's
/// clock may be the wrong one, and writes below the other region's `settled` mark would be dropped as dead.
pub fn catch_up(engine: &Engine, hello: &Hello, reading: Reading) {
    let regions = &engine.regions;
    let is_member = hello.check(&regions.settings, hello.time).is_ok();
    let is_empty = !regions.time.is_confirmed() && regions.marks() == Marks::default();
    if is_member && is_empty && hello.time.since(reading.wall) <= AHEAD_MS_MAX {
        regions.clock.observe(Stamp::at(hello.time));
    }
}

/// The time in another region's `Hello` agrees with this reading. Fails if this server's clock has only just stepped.
pub fn confirm_by_sender(server: &dyn RegionHost, reading: Reading) -> Result<(), LinkError> {
    if server.links().stepped.lock().is_none_or(|since| since.elapsed() < DOUBT) {
        check_reading(server.engine(), reading)?;
    }
    confirm(server.engine(), reading);
    Ok(())
}
