//! Reads the rest of the stream when a link breaks or the replica is promoted. The primary may have acknowledged those writes.
//!
//! They can be in either socket: the kernel of a crashed primary goes on sending what it holds. Closing the connection for reading
//! would reset it and discard them, so the replica closes only its sending side. A live primary then ends the stream too.

use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::limits::MIB;
use larder_base::time::Millis;
use larder_cluster::replication::Output;
use larder_net::{ReadOutcome, Until};

use super::{Call, End, Wire};
use crate::system::clock::{Instant, uptime_ms};

/// The total time to wait for a stream that does not end, which covers one retransmission. A primary that has already been silent
/// for this long is not waited for.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// More than both sockets hold. It ends the stream of a live primary behind a proxy that ignores a half-close.
const BYTES_MAX: usize = 64 * MIB;

impl Call<'_, '_> {
    pub(super) fn drain(&mut self, wire: &mut Wire) -> Result<(), End> {
        wire.peer.connection.stream.half_close();
        let (mut patience, mut bytes) = (WAIT_MAX, 0);
        loop {
            while let Some(output) = wire.link.poll() {
                if !matches!(output, Output::Send(_)) {
                    self.obey(wire, output)?;
                }
            }
            if bytes >= BYTES_MAX {
                return Ok(());
            }
            match self.read(wire)? {
                ReadOutcome::Bytes(count) => bytes += count,
                ReadOutcome::WouldBlock if !patience.is_zero() && self.silence() < WAIT_MAX => {
                    let begun = Instant::now();
                    wire.peer.connection.stream.wait(
                        Until::Readable,
                        patience.min(WAIT_MAX.saturating_sub(self.silence())),
                    );
                    patience = patience.saturating_sub(begun.elapsed());
                }
                _ => return Ok(()),
            }
        }
    }

    pub(super) fn silence(&self) -> Duration {
        let heard = Millis(self.server.replication().heard.load(Ordering::Relaxed));
        Duration::from_millis(uptime_ms().since(heard).max(0).unsigned_abs())
    }
}
