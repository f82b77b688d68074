//! The commands that create, alter and drop indexes. They run in the exclusive section.

use std::sync::Arc;
use std::time::Duration;

use larder_base::slot::Slot;
use larder_commands::rules::Replay;
use larder_commands::{Args, CommandError, Flags};
use larder_engine::restrictions::Restriction;
use larder_search::{Change, shown};

use super::cluster;
use super::queries::{TURN, await_memory};
use crate::client::flow::Wait;
use crate::client::view::ClientView;
use crate::control::all_slots;
use crate::control::nested::{self, Part};
use crate::dispatch::outcome::Retry;
use crate::dispatch::rights;
use crate::dispatch::runner::Call;
use crate::durability::record::Transaction;
use crate::request::Request;
use crate::search::rights::{Proposal, refusal};
use crate::search::{INDEXED, LiveIndex, Progress, stored};
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::system::log::notice;

/// Keys that FT.DROPINDEX deletes between two looks at the clock.
const DELETED_TOGETHER: usize = 64;
/// How long a transaction waits for an index that makes no progress.
const PATIENCE: Duration = Duration::from_secs(5);

/// The function of the commands that clients send.
pub(super) fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    change(call, args, &parse(call, args)?)
}

/// The function of the commands that a primary sends.
pub(super) fn run_unless_done(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let wanted = parse(call, args)?;
    if wanted.is_done(&call.runner.server.search.definitions()) {
        call.reply().ok();
        return Ok(());
    }
    change(call, args, &wanted)
}

fn parse(call: &Call<'_, '_, '_>, args: Args<'_>) -> Result<Change, CommandError> {
    match call
        .runner
        .server
        .node
        .engine
        .registry
        .find(args.at(0))
        .map(|entry| entry.command.rules.replay)
    {
        Some(Replay::Index(kind)) => stored::parse(kind, args),
        _ => unreachable!("the row says which change it is"),
    }
}

/// Checks a client's rights to the change that its request means.
///
/// # Errors
/// The user lacks the rights to a prefix. ACL LOG has that then, too.
pub fn propose(
    server: &Server,
    client: ClientView<'_>,
    args: Args<'_>,
    change: Change,
) -> Result<Proposal, CommandError> {
    let Some(entry) = server.node.engine.registry.find(args.at(0)) else {
        unreachable!("the command is running")
    };
    let dialect = server.dialects.of(client.session.audience);
    let proposal = Proposal::new(change, client.session, dialect, entry, args);
    let Some(pattern) = proposal.missing_pattern(&server.search.definitions()) else {
        return Ok(proposal);
    };
    rights::note_missing_keys(server, client, &pattern, now());
    Err(refusal(&pattern))
}

/// Makes a client's change, and replies.
fn change(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    change: &Change,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let proposal = propose(server, call.client(), args, change.clone())?;
    if matches!(change, Change::Create(_)) && call.session.db != INDEXED {
        return Err(CommandError::text("Cannot create index on db != 0"));
    }
    if server.node.engine.settings.in_cluster {
        cluster::check(call, args, change)?;
    }
    if let Change::Drop { name, deletes_keys: true } = change
        && let Some(index) = server.search.find(name)
        && !(all_slots::has_all_keys(call, INDEXED, args)? && delete_keys(call, &index)?)
    {
        return Ok(());
    }
    if server.node.engine.settings.in_cluster {
        return cluster::commit(call, args, proposal);
    }
    // A refusal must have the words of the client's dialect.
    proposal.apply(&mut server.search.definitions())?;
    if let Some(transaction) = &mut call.transaction {
        transaction.make_way(Flags::WRITE, INDEXED, true);
    }
    stored::commit(server, change)?;
    call.runner.stats.dirty += 1;
    call.reply().ok();
    Ok(())
}

/// How far the deletion of an index's keys has come.
struct Deletion {
    index: Arc<LiveIndex>,
    /// The number of the next document.
    next: u32,
}

/// Deletes this node's keys of an index, in the exclusive section. Outside transactions and scripts it returns false after a
/// while, and the request is dispatched again.
///
/// # Errors
/// The user may not delete all of them.
pub fn delete_keys(
    call: &mut Call<'_, '_, '_>,
    index: &Arc<LiveIndex>,
) -> Result<bool, CommandError> {
    let (server, begun) = (call.runner.server, Instant::now());
    let earlier = call.session.running.take_unfinished::<Deletion>();
    let mut next = earlier.filter(|it| Arc::ptr_eq(&it.index, index)).map(|it| it.next);
    let may_pause = call.transaction.is_none();
    let mut retry = Retry::After(Wait::Turn);
    while !may_pause || begun.elapsed() < TURN {
        match index.catch_up(server, index.schema.fields.len(), call.runner.now, !may_pause) {
            Progress::Complete => {}
            Progress::LacksMemory => {
                retry = await_memory(call, may_pause)?;
                break;
            }
            Progress::Barred if may_pause => {
                retry = Retry::After(Wait::Background);
                break;
            }
            Progress::Barred if begun.elapsed() > PATIENCE => {
                return Err(CommandError::text(
                    "ERR The index cannot read the existing keys. Check the disk of 'storage-provider'",
                ));
            }
            Progress::Barred | Progress::Partial => continue,
        }
        let data = index.data.read();
        if next.is_none() && call.session.login.is_limited {
            data.keys_from(0).try_for_each(|(_, key)| with_unlink(call, key, check_rights))?;
        }
        let batch = data.keys_from(next.unwrap_or(0)).take(DELETED_TOGETHER);
        let (numbers, keys): (Vec<u32>, Vec<Vec<u8>>) =
            batch.map(|(doc, key)| (doc, key.to_vec())).unzip();
        drop(data);
        let Some(last) = numbers.last() else { return Ok(true) };
        next = Some(last + 1);
        unlink(call, &keys)?;
    }
    if let Some(next) = next {
        call.session.running.unfinished =
            Some(Box::new(Deletion { index: Arc::clone(index), next }));
    }
    call.retry = Some(retry);
    Ok(false)
}

fn unlink(call: &mut Call<'_, '_, '_>, keys: &[Vec<u8>]) -> Result<(), CommandError> {
    let (server, start) = (call.runner.server, call.session.out.len());
    let is_own = call.transaction.is_none();
    call.transaction.get_or_insert_with(|| Transaction::of(server.node.engine.effect_log()));
    let selected = std::mem::replace(&mut call.session.db, INDEXED);
    let mut visible = keys
        .iter()
        .filter(|key| !server.node.engine.keyspace.is_hidden(INDEXED, Slot::of_key(key).get()));
    let result = visible.try_for_each(|key| {
        with_unlink(call, key, |call, request| {
            check_rights(call, request)?;
            nested::run_alone(call, request, Part::OfTransaction);
            Ok(())
        })
    });
    call.session.out.truncate(start);
    call.session.db = selected;
    if let Some(transaction) = call.transaction.take_if(|_| is_own) {
        transaction.end();
    }
    result
}

fn with_unlink(
    call: &mut Call<'_, '_, '_>,
    key: &[u8],
    act: fn(&mut Call<'_, '_, '_>, &Request<'_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let Some(entry) = server.node.engine.registry.find_recorded(b"unlink") else {
        unreachable!("a recorded command cannot be renamed away")
    };
    act(
        call,
        &Request::resolve(&server.node.engine.keyspace, entry, Args::new(&[b"UNLINK", key]), None),
    )
}

fn check_rights(call: &mut Call<'_, '_, '_>, request: &Request<'_>) -> Result<(), CommandError> {
    let Some(user) = &call.session.login.user else { return Ok(()) };
    rights::judge(user, request, INDEXED).map_err(|refusal| refusal.fault(user))
}

/// Drops the TEMPORARY indexes that were not used for their time, and keeps their keys. A replica waits for its primary.
pub fn drop_abandoned(server: &Server) {
    let may_write = || {
        !server.node.engine.settings.in_cluster
            && !server.node.engine.keyspace.is_passive()
            && !server.node.engine.restrictions.has(Restriction::Loading)
    };
    if !may_write() {
        return;
    }
    server.node.exclusively_unless(&server.node.stopping, |_| {
        for index in server.search.all().iter().filter(|it| may_write() && it.is_abandoned(now())) {
            let change = Change::Drop { name: index.name.clone(), deletes_keys: false };
            if stored::commit(server, &change).is_ok() {
                notice(&format!(
                    "Dropped the unused temporary search index '{}'",
                    shown(&index.name)
                ));
            }
        }
    });
    server.node.engine.journal.wake();
    server.node.wake_all();
}
