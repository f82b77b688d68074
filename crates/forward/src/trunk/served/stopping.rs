//! What the owner's end does for a proxy: it announces the nodes, widens windows, and hands stopped streams back.

use super::{Stream, Streams};
use crate::trunk::proxied::Remains;
use crate::trunk::scripts::{self, Digest, Sources};
use crate::trunk::{Frame, Growth, Step, StreamId, TrunkError, WINDOW_BYTES_MAX, attach};

/// The bytes by which the windows for one trunk's requests may grow in all.
const GROWTH_BYTES_MAX: usize = 2 * WINDOW_BYTES_MAX;

const NO_PROXY: TrunkError = TrunkError("it sends the frames of a proxy");

/// The part of a trunk that only a proxy's has.
#[derive(Default)]
pub(super) struct OfProxy {
    directory: Vec<u8>,
    has_greeted: bool,
    /// Streams that were paused since the last rotation.
    paused: Vec<StreamId>,
    /// Streams whose stop is confirmed, and whose remains wait for room in the trunk.
    confirmed: Vec<(StreamId, Stream)>,
    /// `None` until the proxy's upgrade.
    growth: Option<Growth>,
    sent_scripts: scripts::Sent,
    received_scripts: scripts::Received,
    /// The scripts of the stream that opens next.
    pub sources: Sources,
}

/// What a stream keeps once its client is gone from this node.
pub(super) struct Stopped {
    ticket: Vec<u8>,
    unrun: Vec<u8>,
}

impl Streams {
    /// Makes this the trunk of a proxy.
    pub fn serve_proxy(&mut self) {
        self.proxy = Some(OfProxy::default());
    }

    /// Gives the proxy an encoded directory, unless it has that one. Nothing is sent before the proxy's first frame.
    pub fn announce(&mut self, directory: Vec<u8>) {
        if let Some(proxy) = self.proxy.as_mut().filter(|it| it.directory != directory) {
            proxy.directory = directory;
            self.send_directory();
        }
    }

    pub(super) fn take_greeting(&mut self) {
        if self.proxy.as_mut().is_some_and(|it| !std::mem::replace(&mut it.has_greeted, true)) {
            self.send_directory();
        }
    }

    fn send_directory(&mut self) {
        if let Some(proxy) = self.proxy.as_ref().filter(|it| it.has_greeted) {
            attach(&proxy.directory, &mut self.output);
            Frame::Directory.encode(0, &mut self.output);
        }
    }

    /// The number of streams that take memory here.
    pub fn count(&self) -> usize {
        self.streams.len() + self.proxy.as_ref().map_or(0, |it| it.confirmed.len())
    }

    pub(super) fn take_upgrade(&mut self, round_trip_us: usize) -> Result<(), TrunkError> {
        let proxy = self.proxy.as_mut().ok_or(NO_PROXY)?;
        proxy.growth.get_or_insert_with(|| Growth::new(round_trip_us, GROWTH_BYTES_MAX));
        Ok(())
    }

    /// Whether the proxy knows the frames from [`Frame::Upgrade`] on.
    pub fn is_upgraded(&self) -> bool {
        self.proxy.as_ref().is_some_and(|it| it.growth.is_some())
    }

    pub(super) fn take_scripts(&mut self) -> Result<(), TrunkError> {
        let proxy = self.proxy.as_mut().ok_or(NO_PROXY)?;
        proxy.sources = proxy.received_scripts.take(&self.decoder.take_attachment())?;
        Ok(())
    }

    /// A stream's client has read so many bytes.
    pub(super) fn review_window(&mut self, id: StreamId, read: usize) {
        let growth = self.proxy.as_mut().and_then(|it| it.growth.as_mut());
        let unread_of = |id| self.streams.get(&id).map(|it| it.input.bytes().len());
        if let Some((growth, now)) = growth.zip(self.pings.heard())
            && let Some(size) = growth.note_read((id, read), now, unread_of, &mut self.output)
            && let Some(stream) = self.streams.get_mut(&id)
        {
            stream.window.note_resized(size);
        }
    }

    /// The attachment with which a stream was opened, and the scripts that it has brought.
    pub fn take_opening(&mut self, id: StreamId) -> (Vec<u8>, Sources) {
        let opening = self.streams.get_mut(&id).and_then(|it| it.opening.take());
        *opening.unwrap_or_default()
    }

    /// Whether a stream's client had waited for a while when it hung up. Otherwise it may only have closed its sending side.
    pub fn has_given_up(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_none_or(|it| it.has_given_up)
    }

    /// Hides further input of a stream so that its client comes to rest, or shows it again. [`Streams::rotate`] ends all pauses.
    pub fn pause(&mut self, id: StreamId, is_paused: bool) {
        let Some((stream, proxy)) = self.streams.get_mut(&id).zip(self.proxy.as_mut()) else {
            return;
        };
        match (std::mem::replace(&mut stream.is_paused, is_paused), is_paused) {
            (false, true) => proxy.paused.push(id),
            (true, false) => stream.note_change(id, &mut self.changed),
            (true, true) | (false, false) => {}
        }
    }

    /// Returns whether there were any.
    pub(super) fn end_pauses(&mut self) -> bool {
        let paused = self.proxy.as_mut().map(|it| std::mem::take(&mut it.paused));
        paused.iter().flatten().for_each(|id| self.pause(*id, false));
        paused.is_some_and(|it| !it.is_empty())
    }

    /// Stops a stream after what was written to it. `unrun` has been read and has not run. The rest of its input joins that.
    pub fn stop(
        &mut self,
        id: StreamId,
        ticket: Vec<u8>,
        scripts: &[(Digest, &[u8])],
        unrun: Vec<u8>,
    ) {
        let stream = self.streams.get_mut(&id).filter(|it| !it.is_cancelled);
        if let Some((stream, proxy)) = stream.zip(self.proxy.as_mut()) {
            (stream.token, stream.stopped) = (None, Some(Box::new(Stopped { ticket, unrun })));
            proxy.sent_scripts.send(id, scripts, &mut self.output);
            Frame::Move(Step::Stop).encode(id, &mut self.output);
        }
    }

    /// The proxy sends no more bytes on a stopped stream.
    pub(super) fn take_confirmation(&mut self, id: StreamId) -> Result<(), TrunkError> {
        let is_stopped = self.streams.get(&id).is_some_and(|it| it.stopped.is_some());
        let Some(proxy) = self.proxy.as_mut().filter(|_| is_stopped) else {
            return Err(TrunkError("it confirms a stop that was not sent"));
        };
        proxy.confirmed.extend(self.streams.remove_entry(&id).filter(|(_, it)| !it.is_cancelled));
        self.return_remains();
        Ok(())
    }

    pub(super) fn return_remains(&mut self) {
        while !self.is_full()
            && let Some((id, stream)) = self.proxy.as_mut().and_then(|it| it.confirmed.pop())
            && let Some(Stopped { ticket, unrun }) = stream.stopped.as_deref()
        {
            let unrun = [unrun, stream.input.bytes()].concat();
            attach(&Remains { ticket, unrun: &unrun }.encode(), &mut self.output);
            Frame::Move(Step::Done).encode(id, &mut self.output);
        }
    }
}
