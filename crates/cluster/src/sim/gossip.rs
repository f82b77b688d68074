//! How much nodes tell each other when nothing happens:
//! `cargo test --release -p larder-cluster gossip -- --ignored --nocapture`.

use super::large::{Size, form};

/// So long after the start all links stand and the first pings are answered.
const CALM_MS: i64 = 30_000;
const MEASURED_MS: i64 = 60_000;

#[test]
#[ignore = "a thousand nodes take minutes"]
fn gossip_of_idle_clusters() {
    for count in [6, 100, 1000] {
        let mut world = form(1, Size::whole(count));
        world.run_until(CALM_MS);
        let (frames, bytes) = (world.frames, world.bytes);
        world.run_until(CALM_MS + MEASURED_MS);
        let each = |total: u64| total as f64 / count as f64 / (MEASURED_MS as f64 / 1000.0);
        println!(
            "{count} nodes: {:.1} messages and {:.1} kB sent per node and second",
            each(world.frames - frames),
            each(world.bytes - bytes) / 1000.0
        );
    }
}
