//! `LARDER_DELAYS=SEED` makes a debug build stay longer in states that usually pass within milliseconds. A test that
//! overlooks such a state then fails on most runs instead of rarely. Release builds do not read the variable.

use std::sync::LazyLock;
use std::time::Duration;

use larder_base::rng::Rng;
use parking_lot::Mutex;

use super::log::notice;

/// A state that can be stretched.
#[derive(Clone, Copy, Debug)]
pub enum Passing {
    /// Files or a primary's snapshot are being loaded.
    Load,
    /// A replica has no link yet, or waits for its snapshot.
    Sync,
    /// The cluster has decided on a role that the node does not have yet.
    RoleChange,
}

impl Passing {
    fn delay_max_ms(self) -> u64 {
        match self {
            Passing::Load => 400,
            Passing::Sync => 200,
            // The bus is silent meanwhile, so this stays far below the node timeouts of tests.
            Passing::RoleChange => 100,
        }
    }
}

/// Sleeps for the seed's next delay, if there is a seed. Any text is a seed.
pub fn stretch(state: Passing) {
    static DELAYS: LazyLock<Option<Mutex<Rng>>> = LazyLock::new(|| {
        let text = std::env::var("LARDER_DELAYS").ok().filter(|text| !text.is_empty())?;
        let seed = text.bytes().fold(0, |seed: u64, byte| seed.rotate_left(8) ^ u64::from(byte));
        Some(Mutex::new(Rng::new(seed)))
    });
    if cfg!(debug_assertions)
        && let Some(delays) = &*DELAYS
    {
        let delay = delays.lock().below(state.delay_max_ms());
        notice(&format!("LARDER_DELAYS stretches {state:?} by {delay} ms"));
        std::thread::sleep(Duration::from_millis(delay));
    }
}
