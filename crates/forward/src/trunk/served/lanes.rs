//! What the owner's end does for the [lanes](crate::trunk::lanes) of a proxy.

use larder_cluster::NodeId;

use super::Streams;
use crate::trunk::lanes::{Signal, decode_nodes};
use crate::trunk::{Frame, StreamId, TrunkError, attach};

/// More nodes than any cluster has.
const WRITTEN_MAX: usize = 4096;

impl Streams {
    pub(super) fn take_signal(&mut self, id: StreamId, signal: Signal) -> Result<(), TrunkError> {
        if !self.is_upgraded() {
            return Err(TrunkError("it uses lanes without an upgrade"));
        }
        if signal == Signal::Open {
            self.open(id)?;
        }
        let attachment = self.decoder.take_attachment();
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        match signal {
            Signal::Open => stream.is_lane = true,
            Signal::Probe => stream.is_probed = true,
            Signal::Activity => {
                let written = stream.activity.get_or_insert_default();
                let nodes = decode_nodes(&attachment).ok().filter(|_| written.len() <= WRITTEN_MAX);
                written.extend(nodes.ok_or(TrunkError("its report of writes is malformed"))?);
            }
            Signal::Halt | Signal::Plain | Signal::Busy | Signal::Revoke | Signal::Unsharded => {
                return Err(TrunkError("a frame is out of place"));
            }
        }
        stream.note_change(id, &mut self.changed);
        Ok(())
    }

    /// Whether a stream was opened as a lane.
    pub fn is_lane(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|it| it.is_lane)
    }

    /// The number of streams that are no lanes.
    pub fn client_count(&self) -> usize {
        self.count() - self.streams.values().filter(|it| it.is_lane).count()
    }

    /// Whether a home was probed, and the nodes that its client has written to if it has used its lanes.
    pub fn take_lane_news(&mut self, id: StreamId) -> (bool, Option<Vec<NodeId>>) {
        let Some(stream) = self.streams.get_mut(&id) else { return (false, None) };
        (std::mem::take(&mut stream.is_probed), stream.activity.take())
    }

    /// Whether all bytes that have arrived on a stream are read.
    pub fn is_drained(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|it| it.input.bytes().is_empty())
    }

    /// Sends a signal after what was written to a stream. [`Signal::Halt`] ends it.
    pub fn signal(&mut self, id: StreamId, signal: Signal, attachment: &[u8]) {
        if !self.is_upgraded() || self.streams.get(&id).is_none_or(|it| it.is_cancelled) {
            return;
        }
        if signal == Signal::Halt {
            self.streams.remove(&id);
        }
        if !attachment.is_empty() {
            attach(attachment, &mut self.output);
        }
        Frame::Lanes(signal).encode(id, &mut self.output);
    }
}
