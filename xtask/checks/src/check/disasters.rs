//! `cargo xtask check disasters`: stored users must cost no availability. Each disaster strikes Valkey, which has the users in its
//! files, and then Larder, which has them only in its settings. Both get the same number of commands. Larder must serve the
//! application's user again, at most five seconds later than Valkey, and must refuse a deleted user.

mod site;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, is_chosen};
use larder_testing::{Peer, checks_timing};

use self::site::Shape::{Cluster, Keepers, Pair, Watched};
use self::site::Step::{
    Join, Kill, Move, Override, Reads, Rewind, Rotate, Send, Start, Synced, Wipe, Writes,
};
use self::site::{Shape, Step};
use crate::foreign;

const DELAY_MAX: Duration = Duration::from_secs(5);
const TAKEOVER: &str = "CLUSTER FAILOVER TAKEOVER";
const PROMOTE: &str = "REPLICAOF NO ONE";
const MEET_FIRST: &str = "CLUSTER MEET 127.0.0.1 @0";

/// The primaries have the first numbers, and the key of the application belongs to node 0.
const DISASTERS: [(&str, Shape, &[Step]); 19] = [
    ("power-cut", Cluster(3, 0), &[Kill(&[0, 1, 2]), Start(&[0, 1, 2]), Writes(0)]),
    (
        "only-the-replica-returns",
        Cluster(1, 1),
        &[Kill(&[0, 1]), Start(&[1]), Send(1, TAKEOVER), Writes(1)],
    ),
    (
        "all-primaries-lost",
        Cluster(2, 1),
        &[Kill(&[0, 1, 2, 3]), Start(&[2, 3]), Send(2, TAKEOVER), Send(3, TAKEOVER), Writes(2)],
    ),
    (
        "most-shards-lost",
        Cluster(3, 0),
        &[
            Kill(&[0, 1, 2]),
            Start(&[0]),
            Send(0, "CLUSTER FORGET #1"),
            Send(0, "CLUSTER FORGET #2"),
            Send(0, "CLUSTER FLUSHSLOTS"),
            Send(0, "CLUSTER ADDSLOTSRANGE 0 16383"),
            Writes(0),
        ],
    ),
    (
        "shard-with-empty-folder",
        Cluster(2, 0),
        &[
            Kill(&[0, 1]),
            Wipe(0),
            Start(&[0, 1]),
            Send(1, "CLUSTER FORGET #0"),
            Send(1, MEET_FIRST),
            Send(0, "CLUSTER ADDSLOTSRANGE 0 8191"),
            Writes(0),
        ],
    ),
    (
        "most-folders-old",
        Cluster(3, 0),
        &[Kill(&[0, 1, 2]), Rewind(0), Rewind(1), Start(&[0, 1, 2]), Writes(0)],
    ),
    (
        "all-addresses-new",
        Cluster(2, 0),
        &[Kill(&[0, 1]), Move(0), Move(1), Start(&[0, 1]), Send(1, MEET_FIRST), Writes(0)],
    ),
    (
        "replica-by-meet",
        Cluster(3, 0),
        &[
            Join,
            Send(3, MEET_FIRST),
            Send(3, "CLUSTER REPLICATE #0"),
            Synced(3),
            Kill(&[0]),
            Writes(3),
        ],
    ),
    ("power-cut-with-keepers", Keepers(3, 0), &[Kill(&[0, 1, 2]), Start(&[0, 1, 2]), Writes(0)]),
    ("most-keepers-lost", Keepers(1, 2), &[Kill(&[0, 1, 2]), Start(&[2]), Override(2), Writes(2)]),
    (
        "replica-restarts-alone",
        Pair,
        &[Kill(&[0, 1]), Start(&[1]), Reads(1), Send(1, PROMOTE), Writes(1)],
    ),
    ("primary-with-empty-folder", Pair, &[Kill(&[0]), Wipe(0), Start(&[0]), Writes(0)]),
    ("primary-with-old-folder", Pair, &[Kill(&[0, 1]), Rewind(0), Start(&[0, 1]), Writes(0)]),
    (
        "primary-with-new-address",
        Pair,
        &[
            Kill(&[0, 1]),
            Move(0),
            Start(&[0, 1]),
            Send(1, "REPLICAOF 127.0.0.1 @0"),
            Synced(1),
            Reads(1),
        ],
    ),
    (
        "replica-by-replicaof",
        Pair,
        &[
            Join,
            Send(2, "REPLICAOF 127.0.0.1 @0"),
            Reads(2),
            Kill(&[0, 1]),
            Send(2, PROMOTE),
            Writes(2),
        ],
    ),
    ("sentinel-failover", Watched, &[Kill(&[0]), Writes(1)]),
    (
        "sentinel-replica-with-empty-folder",
        Watched,
        &[Kill(&[1]), Wipe(1), Start(&[1]), Synced(1), Reads(1), Kill(&[0]), Writes(1)],
    ),
    (
        "sentinel-primary-misses-rotation",
        Watched,
        &[Kill(&[0]), Writes(1), Rotate(1), Start(&[0]), Synced(0), Reads(0)],
    ),
    (
        "sentinel-primary-returns-empty",
        Watched,
        &[Kill(&[0]), Writes(1), Wipe(0), Start(&[0]), Synced(0), Reads(0)],
    ),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The disasters to play; all by default.
    #[arg(value_parser = DISASTERS.map(|(name, ..)| name))]
    disasters: Vec<String>,
}

/// Plays the disasters that the arguments name, or all.
pub fn run(args: &Args) -> Result<()> {
    let (larder, valkey) = (args.subject.tested(), foreign::peer(Peer::Valkey91)?);
    println!("{:36} {:>8} {:>8}", "Seconds until it serves", "Valkey", "Larder");
    for (name, shape, steps) in
        DISASTERS.iter().filter(|(name, ..)| is_chosen(&args.disasters, name))
    {
        let play = |server: &str| {
            site::play(server, [&larder, &valkey], *shape, steps)
                .with_context(|| format!("{name} on {server}"))
        };
        let (theirs, ours) = (play(&valkey)?, play(&larder)?);
        println!("{name:36} {:8.1} {:8.1}", theirs.as_secs_f64(), ours.as_secs_f64());
        ensure!(!checks_timing() || ours <= theirs + DELAY_MAX, "{name}: Larder serves too late");
    }
    Ok(())
}
