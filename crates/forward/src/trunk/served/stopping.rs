//! What the owner's end does for a proxy: it announces the nodes, and hands stopped streams back.

use super::{Stream, Streams};
use crate::trunk::proxied::Remains;
use crate::trunk::{Frame, Step, StreamId, TrunkError, attach};

/// The part of a trunk that only a proxy's has.
#[derive(Default)]
pub(super) struct OfProxy {
    directory: Vec<u8>,
    has_greeted: bool,
    /// Streams that were paused since the last rotation.
    paused: Vec<StreamId>,
    /// Streams whose stop is confirmed, and whose remains wait for room in the trunk.
    confirmed: Vec<(StreamId, Stream)>,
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

    /// The attachment with which a stream was opened.
    pub fn take_opening(&mut self, id: StreamId) -> Vec<u8> {
        self.streams.get_mut(&id).map(|it| std::mem::take(&mut it.opening)).unwrap_or_default()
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
    pub fn stop(&mut self, id: StreamId, ticket: Vec<u8>, unrun: Vec<u8>) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|it| !it.is_cancelled) {
            (stream.token, stream.stopped) = (None, Some(Box::new(Stopped { ticket, unrun })));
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
