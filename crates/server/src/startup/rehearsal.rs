//! Replays an AOF for `larder check`, on a server that has no threads, sockets or files. It keeps only the recent data and the
//! groups of streams, so a large file can be checked beside the server that holds its data.

use std::collections::HashSet;

use larder_commands::{Args, Run};
use larder_persist::check::Rehearsal;
use larder_persist::rdb::Entry;
use larder_store::value::stream::{Bound, Stream};
use larder_store::{DbIndex, ExpiryMode, Value};

use super::deletions::Finder;
use crate::config::Config;
use crate::control::table;
use crate::durability::aof_load::refusal;
use crate::durability::apply::{Applier, ApplyError};
use crate::node::listening::BoundListeners;
use crate::node::memory::MemoryProbe;
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::now;
use crate::system::log::{self, Level};

/// Bytes of commands after which the keys that they wrote are dropped.
const KEPT_BYTES: usize = 32 << 20;
/// What an argument is taken to cost besides its own bytes.
const WORD_BYTES: usize = 32;

/// Lends a rehearsal, which also shows the commands to `finder`.
pub fn with<R>(
    memory: MemoryProbe,
    finder: &mut Finder,
    work: impl FnOnce(&mut dyn Rehearsal) -> R,
) -> R {
    log::set_level(Level::Nothing);
    // The file does not say how many databases its server had. One number stays free for the shadow database of a region.
    let mut config = Config::default();
    config.databases = 255;
    let (commands, listeners) = (table::command_set(&[]), BoundListeners::default());
    let server =
        Server::new(config, Default::default(), commands, listeners, Vec::new(), memory, [1, 2]);
    let applier = Applier::rehearsing(&server);
    work(&mut Replay { server: &server, applier, finder, written: HashSet::new(), bytes: 0 })
}

struct Replay<'s> {
    server: &'s Server,
    applier: Applier<'s>,
    finder: &'s mut Finder,
    /// The keys that commands have named since the data was last dropped, and the size of these commands.
    written: HashSet<(DbIndex, Vec<u8>)>,
    bytes: usize,
}

impl Replay<'_> {
    /// Streams stay without their entries, because commands on groups read their options only if the group exists.
    fn drop_data(&mut self) {
        let server = self.server;
        for (db, key) in self.written.drain() {
            let at = server.node.engine.keyspace.locate(&key);
            for db in [db, DbIndex::SHADOW] {
                let mut view = server.node.engine.keyspace.view(
                    &server.node.engine.settings,
                    db,
                    &[at],
                    now(),
                );
                view.set_expiry_mode(ExpiryMode::Keep);
                match view.write::<Stream>(&key) {
                    Ok(Some(mut stream)) => _ = stream.trim(Bound::Len(0), false, None),
                    Ok(None) | Err(_) => _ = view.remove(&key),
                }
            }
        }
        self.bytes = 0;
    }
}

impl Rehearsal for Replay<'_> {
    fn key(&mut self, mut entry: Entry) {
        let (server, db) = (self.server, u8::try_from(entry.db).ok().map(DbIndex));
        let db = db.filter(|db| usize::from(db.0) < server.node.engine.keyspace.databases());
        if let (Value::Stream(stream), Some(db)) = (&mut entry.value, db) {
            stream.trim(Bound::Len(0), false, None);
            let at = server.node.engine.keyspace.locate(&entry.key);
            let mut view =
                server.node.engine.keyspace.view(&server.node.engine.settings, db, &[at], now());
            view.put_new(&entry.key, entry.value, None);
        }
    }

    fn begin_file(&mut self, name: &str) {
        self.finder.begin_file(name);
    }

    fn command(&mut self, offset: u64, time: Option<i64>, args: &[Vec<u8>]) -> Result<(), String> {
        self.finder.take(offset, time, args);
        let server = self.server;
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let args = Args::new(&words);
        if let Some(entry) = server.node.engine.registry.find_recorded(args.at(0))
            && matches!(entry.command.run, Run::Data(_))
            && entry.command.fits(args.len())
        {
            let request = Request::resolve(&server.node.engine.keyspace, entry, args, None);
            let db = self.applier.database();
            self.written.extend(request.keys.iter().map(|key| (db, key.name.to_vec())));
        }
        self.bytes += words.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        match self.applier.apply(&mut server.node.applier_state.lock(), args, &[]) {
            Ok(_) | Err(ApplyError::PassedOver { .. }) => {}
            Err(error) => return Err(refusal(&error)),
        }
        if self.bytes > KEPT_BYTES && !self.applier.is_in_transaction() {
            self.drop_data();
        }
        Ok(())
    }
}
