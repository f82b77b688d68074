//! Applies the part of the primary's stream that has arrived, in short batches between which the exclusive section can begin.

use std::sync::atomic::Ordering;

use larder_commands::Args;
use larder_commands::rules::Replay;
use larder_engine::request::may_write;
use larder_engine::restrictions::Restriction;
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_protocol::request::{ArgRange, RequestLimits, RequestParser, Step};
use larder_tier::Claim;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::{Call, End};
use crate::durability::apply::{Applied, ApplierGuard, ApplyError, Batch};
use crate::request::Request;
use crate::system::clock::now;
use crate::system::log::warning;
use crate::telemetry::monitor;

/// Room that is kept for the next bytes of the stream.
const INPUT_KEPT_BYTES: usize = 1 << 20;

impl Call<'_, '_> {
    /// Applies the whole requests of the input. `asked` is set if the primary asks for an acknowledgement.
    pub(super) fn repeat_input(&mut self, asked: &mut bool) -> Result<(), End> {
        let mut input = std::mem::take(&mut self.input);
        let mut rest = input.as_slice();
        let result = self.apply_batches(&mut rest, asked);
        let used = input.len() - rest.len();
        input.drain(..used);
        // One huge command must not hold memory for as long as the link lives.
        input.shrink_to(INPUT_KEPT_BYTES);
        self.input = input;
        result
    }

    /// Takes each request that it applies off the stream.
    fn apply_batches(&mut self, stream: &mut &[u8], asked: &mut bool) -> Result<(), End> {
        let node = self.server.node();
        let (mut batch, mut ranges) = (Batch::default(), Vec::new());
        let mut _values;
        let mut state = node.applier_state.lock();
        self.held_back = false;
        while !stream.is_empty() {
            MutexGuard::bump(&mut state);
            // A write after the final snapshot would make the server save all its data again.
            self.check()?;
            if batch.is_done() {
                batch.read(&node.engine, self.applier.database(), stream);
                _values = self.read_ahead(&batch);
            }
            if !node.engine.restrictions.has(Restriction::Paused)
                && node.monitors.is_idle()
                && let (len @ 1.., result) = self.applier.apply_short(&mut state, &mut batch)
            {
                // The parser may have seen the beginning of the first request in an earlier read.
                self.parser = RequestParser::default();
                *stream = stream.split_at(len).1;
                result.or_else(|error| self.pass_over(error))?;
                continue;
            }
            let Some(len) = self.apply_one(&mut state, stream, &mut ranges, asked)? else { break };
            *stream = stream.split_at(len).1;
            batch.skip();
        }
        Ok(())
    }

    /// Applies the first request, and returns its length. `None` if it is incomplete, or a pause holds it back.
    fn apply_one(
        &mut self,
        state: &mut ApplierGuard<'_>,
        stream: &[u8],
        ranges: &mut Vec<ArgRange>,
        asked: &mut bool,
    ) -> Result<Option<usize>, End> {
        let node = self.server.node();
        // Whatever the primary takes, its replicas must take, as far as they can keep it.
        let max_bulk = usize::try_from(TEXT_BYTES_MAX).unwrap_or(usize::MAX);
        let limits =
            RequestLimits { max_bulk, max_args: usize::MAX >> 2, ..RequestLimits::default() };
        let (len, source) = match self.parser.next(stream, &limits, ranges) {
            Ok(Step::Request { consumed }) => (consumed, stream),
            Ok(Step::Inline { consumed }) => (consumed, self.parser.inline_text()),
            Ok(Step::Incomplete { .. }) => return Ok(None),
            Err(error) => {
                return Err(End::Stream(String::from_utf8_lossy(&error.reply_text()).into_owned()));
            }
        };
        let words: SmallVec<[&[u8]; 8]> = ranges.iter().map(|range| range.of(source)).collect();
        if node.engine.restrictions.has(Restriction::Paused) && self.holds(Args::new(&words)) {
            self.held_back = true;
            return Ok(None);
        }
        let raw = stream.split_at(len).0;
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
            Err(error) => self.pass_over(error)?,
        }
        Ok(Some(len))
    }

    /// Counts a request that failed, and ends the link unless the stream can go on.
    #[cold]
    fn pass_over(&self, error: ApplyError) -> Result<(), End> {
        if matches!(error, ApplyError::Outdated) {
            return Err(End::Changed);
        }
        self.server.replication().counts.failed.fetch_add(1, Ordering::Relaxed);
        if !matches!(error, ApplyError::PassedOver { .. }) {
            return Err(End::Differs(error));
        }
        warning(&format!("The primary's stream could not be repeated: {error}"));
        Ok(())
    }

    /// Starts the reads from the storage tier that a batch will wait for, so that they overlap. The result holds the values.
    fn read_ahead(&self, batch: &Batch<'_>) -> Option<Claim> {
        let (engine, tier) = (self.server.engine(), self.server.tier().get()?);
        let (mut claim, db) = (Claim::new(&tier.reads), self.applier.database());
        for (entry, args) in batch.commands() {
            let request = Request::resolve(&engine.keyspace, entry, args, None);
            let keys = request.keys_with_values(engine).map(|key| (db, key.name));
            tier.claim_all(&mut claim, &engine.keyspace, keys);
        }
        Some(claim)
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
