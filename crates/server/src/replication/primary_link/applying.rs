//! Applies the part of the primary's stream that has arrived, in short batches between which the exclusive section can begin.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_commands::Args;
use larder_commands::rules::Replay;
use larder_engine::request::may_write;
use larder_engine::restrictions::Restriction;
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_protocol::framing::{Frame, Framer};
use larder_protocol::request::{ArgRange, Step};
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::{Call, End, READ_BYTES, check_wanted};
use crate::durability::apply::{Applied, ApplierGuard, ApplyError, Progress, Requests, Source};
use crate::durability::data_folder::restart;
use crate::replication::host::ReplicationHost;
use crate::system::clock::now;
use crate::system::log::warning;
use crate::telemetry::monitor;

/// The stream as the applier sees it. It leaves unusual requests to [`Call::apply_one`], and all of them while a pause or
/// MONITOR needs to see each.
struct Stream<'s> {
    server: &'s dyn ReplicationHost,
    generation: u64,
    /// Whatever the primary takes, its replicas must take, as far as they can keep it.
    framer: Framer,
    /// Where the next request begins.
    position: usize,
}

impl Stream<'_> {
    fn is_unwatched(&self) -> bool {
        let node = self.server.node();
        !node.engine.restrictions.has(Restriction::Paused) && node.monitors.is_idle()
    }
}

impl Requests for Stream<'_> {
    #[inline]
    fn next(&mut self, input: &[u8], words: &mut Vec<ArgRange>) -> Option<Range<usize>> {
        let Frame::Whole(end) = self.framer.frame(input, self.position, words) else { return None };
        Some(std::mem::replace(&mut self.position, end)..end)
    }
}

impl Source for Stream<'_> {
    fn is_journaled(&self) -> bool {
        true
    }

    fn may_go_on(&mut self, state: &mut ApplierGuard<'_>, _: usize) -> bool {
        MutexGuard::bump(state);
        // A write after the final snapshot would make the server save all its data again.
        check_wanted(self.server, self.generation).is_ok() && self.is_unwatched()
    }

    fn pass_over(&mut self, error: &ApplyError) {
        self.server.replication().counts.failed.fetch_add(1, Ordering::Relaxed);
        warning(&format!("The primary's stream could not be repeated: {error}"));
    }
}

impl Call<'_, '_> {
    /// Applies the whole requests of the input. `asked` is set if the primary asks for an acknowledgement.
    pub(super) fn repeat_input(&mut self, asked: &mut bool) -> Result<(), End> {
        let (input, mut progress) =
            (Arc::new(std::mem::take(&mut self.input)), Progress::default());
        let node = self.server.node();
        let commands = node.applier_state.lock().stats.commands;
        let result = self.apply_requests(&input, &mut progress);
        let mut state = node.applier_state.lock();
        if state.stats.commands != commands {
            node.calm.stir();
        }
        restart::notice_write(self.server, &mut state);
        drop(state);
        *asked |= progress.is_asked;
        self.input = Arc::unwrap_or_clone(input);
        self.input.drain(..progress.position);
        // One huge command must not hold memory for as long as the link lives. It must not be copied at each read either.
        match std::mem::take(&mut self.awaited_bytes) {
            // Growing step by step would copy it several times. Without the memory, the reads make room as they need it.
            awaited @ READ_BYTES.. => _ = self.input.try_reserve(awaited + READ_BYTES),
            _ if self.input.len() < READ_BYTES => self.input.shrink_to(2 * READ_BYTES),
            _ => {}
        }
        result
    }

    fn apply_requests(&mut self, input: &Arc<Vec<u8>>, progress: &mut Progress) -> Result<(), End> {
        let (server, generation) = (self.server, self.generation);
        let mut stream =
            Stream { server, generation, framer: Framer::new(TEXT_BYTES_MAX), position: 0 };
        let mut state = server.node().applier_state.lock();
        self.held_back = false;
        while progress.position < input.len() {
            // The parser remembers what it has seen of a request, so that a huge one is not searched again at each read.
            if stream.is_unwatched() && !self.parser.is_mid_request() {
                stream.position = progress.position;
                let applier = (&mut state, &mut self.crew);
                let result = self.applier.apply_all(applier, (input, &mut stream), progress);
                result.map_err(|error| self.end_of(error))?;
            }
            MutexGuard::bump(&mut state);
            self.check()?;
            let rest = input.split_at(progress.position).1;
            let Some(len) =
                self.apply_one(&mut state, rest, &mut stream, &mut progress.is_asked)?
            else {
                break;
            };
            progress.position += len;
        }
        Ok(())
    }

    /// Applies the first request, and returns its length. `None` if it is incomplete, or a pause holds it back.
    fn apply_one(
        &mut self,
        state: &mut ApplierGuard<'_>,
        input: &[u8],
        stream: &mut Stream<'_>,
        asked: &mut bool,
    ) -> Result<Option<usize>, End> {
        let (node, mut ranges) = (self.server.node(), Vec::new());
        let (len, source) = match self.parser.next(input, stream.framer.limits(), &mut ranges) {
            Ok(Step::Request { consumed }) => (consumed, input),
            Ok(Step::Inline { consumed }) => (consumed, self.parser.inline_text()),
            Ok(Step::Incomplete { wanted }) => {
                self.awaited_bytes = wanted;
                return Ok(None);
            }
            Err(error) => {
                return Err(End::Stream(String::from_utf8_lossy(&error.reply_text()).into_owned()));
            }
        };
        let words: SmallVec<[&[u8]; 8]> = ranges.iter().map(|range| range.of(source)).collect();
        if node.engine.restrictions.has(Restriction::Paused) && self.holds(Args::new(&words)) {
            self.held_back = true;
            return Ok(None);
        }
        let raw = input.split_at(len).0;
        if words.is_empty() {
            node.engine.journal.append_stream_only(raw);
            return Ok(Some(len));
        }
        let outcome = self.applier.apply(state, Args::new(&words), raw);
        if !node.monitors.is_idle() {
            self.show(Args::new(&words));
        }
        match outcome {
            Ok(applied) => *asked |= applied == Applied::GetAck,
            Err(error @ ApplyError::PassedOver { .. }) => stream.pass_over(&error),
            Err(error) => return Err(self.end_of(error)),
        }
        Ok(Some(len))
    }

    /// Why the link ends after a request that could not be applied.
    #[cold]
    fn end_of(&self, error: ApplyError) -> End {
        if matches!(error, ApplyError::Outdated) {
            return End::Changed;
        }
        self.server.replication().counts.failed.fetch_add(1, Ordering::Relaxed);
        End::Differs(error)
    }

    /// Whether a pause holds this request back. The primary goes on asking how far this server is, and hears it.
    fn holds(&self, args: Args<'_>) -> bool {
        let entry = self.server.engine().registry.find_recorded(args.at(0));
        let writes = entry.is_some_and(|entry| {
            may_write(entry.command.flags)
                || matches!(entry.command.rules.replay, Replay::Begin | Replay::Commit)
        });
        self.is_paused() && self.server.is_paused(writes, now())
    }

    /// Lets MONITOR see what the primary sends.
    #[cold]
    fn show(&self, args: Args<'_>) {
        let Some(entry) = self.server.engine().registry.find_recorded(args.at(0)) else { return };
        if monitor::is_shown(entry.command, args) {
            let from = format!("{}:{}", self.primary.host, self.primary.port);
            let db = self.applier.database();
            self.server.node().monitors.show_from(
                self.server.engine(),
                db,
                &from,
                entry.command,
                args,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_cluster::replication::Offset;
    use larder_protocol::encode::encode_command;
    use larder_store::DbIndex;

    use super::*;
    use crate::durability::apply::Applier;
    use crate::durability::apply::tests::server;
    use crate::durability::journal::Mode;
    use crate::replication::primary::Primary;

    fn encoded(lines: &[&str]) -> Vec<u8> {
        let mut stream = Vec::new();
        lines
            .iter()
            .for_each(|line| encode_command(&mut stream, &line.split(' ').collect::<Vec<_>>()));
        stream
    }

    /// Applies a stream in pieces of this size. Returns the result, the journal, and the key `a` of the first database.
    fn follow(stream: &[u8], piece: usize) -> (Result<(), End>, Vec<u8>, Vec<u8>) {
        let (server, primary) = (server(), Primary { host: String::new(), port: 0 });
        server.set_journal(Mode::Follows, Some(Offset(0)));
        let mut applier = Applier::new(&server, DbIndex(0));
        let generation = server.replication.state().generation;
        let mut call = Call::new(&server, &primary, generation, &mut applier);
        let result = stream.chunks(piece).try_for_each(|bytes| {
            call.input.extend_from_slice(bytes);
            call.repeat_input(&mut false)
        });
        let engine = &server.node.engine;
        let parts = engine.journal.read(Offset(0), usize::MAX).unwrap();
        let mut view = engine.keyspace.view_all(&engine.settings, DbIndex(0), now());
        let value = view.read_string(b"a").unwrap().unwrap().to_vec();
        (result, parts.iter().flat_map(|part| part.bytes().to_vec()).collect(), value)
    }

    #[test]
    fn each_request_is_applied_once_wherever_the_stream_is_cut() {
        let lines = "APPEND a 1,SET b x,DEL b,RPUSH b 1 2 3 4 5 6 7 8 9,MULTI,APPEND a 2,EXEC,SELECT 1,\
                     APPEND a x,SELECT 0,PING,DEL b c,APPEND a 3";
        let round = encoded(&lines.split(',').collect::<Vec<_>>());
        let stream = [&round.repeat(5)[..], b"\n*0\r\n", &round].concat();
        for piece in [1, 7, 50, 333, usize::MAX] {
            let (result, journal, value) = follow(&stream, piece);
            assert!(result.is_ok() && journal == stream, "{piece}: {result:?}");
            assert_eq!(value, b"123".repeat(6));
        }
    }

    #[test]
    fn a_batch_ends_before_a_write_that_fails() {
        let lines = ["SET a x", "APPEND a y", "LPUSH a 1", "APPEND a z"];
        let (result, journal, value) = follow(&encoded(&lines), usize::MAX);
        assert!(matches!(result, Err(End::Differs(_))), "{result:?}");
        assert_eq!((journal, value), (encoded(&lines[..2]), b"xy".to_vec()));
    }
}
