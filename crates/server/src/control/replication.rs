//! The commands of replication: REPLICAOF, ROLE, FAILOVER, WAIT for people and tools; PSYNC, SYNC and REPLCONF for
//! replicas. What they set going, `replication` knows.

use larder_cluster::NodeId;
use larder_cluster::membership::NotReady;
use larder_cluster::replication::{Answer, ReplicaState, SyncRequest};
use larder_commands::rules::{Forwarding, Merge, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::COPY_OPTION;

use crate::client::flow::Wait;
use crate::client::rejection::Unserved;
use crate::client::session::{PortRole, Role, Via};
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::replication::failover_state::Wanted;
use crate::replication::primary::{LinkState, Primary};
use crate::replication::waits::AckCondition;
use crate::replication::{failover, feeding, roles, show, waiting};
use crate::system::clock::now;
use crate::system::log::notice;

const BASE: Draft = Command { ..Command::control(Group::Server) };
const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT);
const SYNC: Flags = ADMIN.or(Flags::NO_ASYNC_LOADING).or(Flags::NO_MULTI);
const WAITS: Flags = Flags::BLOCKING.or(Flags::APART);
const FOLLOW: Draft = Command {
    arity: 3,
    flags: ADMIN.or(Flags::NO_ASYNC_LOADING).or(Flags::STALE),
    summary: "Makes this server a replica of another, or a primary again with NO ONE.",
    usage: "<host port | NO ONE>",
    ..BASE
};

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::exclusive(
        Command {
            name: "replicaof",
            since: "5.0.0",
            ..FOLLOW.with(Rules::LOCAL.and(Special::Logged))
        },
        replica_of,
    ),
    ControlCommand::exclusive(
        Command { name: "slaveof", ..FOLLOW.with(Rules::LOCAL.and(Special::Logged)) },
        replica_of,
    ),
    ControlCommand::new(
        Command {
            name: "role",
            since: "2.8.12",
            flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST),
            categories: &["@admin", "@dangerous"],
            summary: "Reports whether this server is a primary or a replica, with its replication state.",
            ..BASE.with(Rules::LOCAL.and(Special::OnSentinelPort))
        },
        |call, _| {
            let server = call.runner.server;
            match call.session.port {
                PortRole::General if call.session.via == Via::Forwarding => {
                    super::lone_primary::role(call)
                }
                PortRole::General => show::role(server, &mut call.reply()),
                PortRole::Reader => super::reader::role(call),
                PortRole::Sentinel => super::sentinel::role(call),
            }
            Ok(())
        },
    ),
    ControlCommand::exclusive(
        Command {
            name: "failover",
            arity: -1,
            since: "6.2.0",
            flags: ADMIN.or(Flags::STALE),
            summary: "Hands the role of primary over to a replica, once that replica has caught up.",
            usage: "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds] [ACCEPT-LOSS]",
            ..BASE.with(Rules::LOCAL.and(Special::Logged))
        },
        failover_command,
    ),
    ControlCommand::exclusive(
        Command {
            name: "psync",
            arity: -3,
            since: "2.8.0",
            flags: SYNC,
            summary: "Internal: starts a replica's partial resync or full sync.",
            usage: "replicationid offset [FAILOVER]",
            ..BASE.with(Rules::LOCAL)
        },
        psync,
    ),
    ControlCommand::exclusive(
        Command {
            name: "sync",
            flags: SYNC,
            summary: "Internal: starts a full sync for a replica that lacks PSYNC.",
            ..BASE.with(Rules::LOCAL)
        },
        psync,
    ),
    ControlCommand::new(
        Command {
            name: "replconf",
            arity: -1,
            since: "3.0.0",
            flags: ADMIN.or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY),
            summary: "Internal: reports a replica's settings and offset to its primary.",
            usage: "option value [option value ...]",
            ..BASE.with(Rules::LOCAL.and(Special::FromReplica))
        },
        replconf,
    ),
    ControlCommand::new(
        Command {
            name: "wait",
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            arity: 3,
            since: "3.0.0",
            group: Group::Generic,
            flags: WAITS,
            categories: &["@connection"],
            summary: "Waits until a number of replicas have applied this connection's writes.",
            usage: "numreplicas timeout",
            ..BASE.with(Rules::on_shards(Merge::Min).forwarding(Forwarding::Confirms))
        },
        wait,
    ),
    ControlCommand::new(
        Command {
            name: "waitaof",
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            arity: 4,
            since: "7.2.0",
            group: Group::Generic,
            flags: WAITS,
            categories: &["@connection"],
            summary: "Waits until this connection's writes are in the fsynced AOF, locally and on a number of replicas.",
            usage: "numlocal numreplicas timeout",
            ..BASE.with(Rules::on_shards(Merge::Min).forwarding(Forwarding::Confirms))
        },
        wait_aof,
    ),
];

fn replica_of(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let replication = &server.replication;
    if server.cluster.is_on() {
        return Err(CommandError::text("ERR REPLICAOF not allowed in cluster mode."));
    }
    if replication.failover.is_running() {
        return Err(CommandError::text("ERR REPLICAOF not allowed while failing over."));
    }
    let peer = call.session.remote.address.to_string();
    if args.is(1, "NO") && args.is(2, "ONE") {
        server.held_settings().check_promotion()?;
        if replication.is_replica() {
            // A transaction cannot wait, because the stream is not applied during the exclusive section.
            if !call.in_exec && !roles::drain_link(server) {
                call.retry = Some(Retry::After(Wait::Background));
                return Ok(());
            }
            crate::regions::claim::note_promotion(server);
            roles::lead(server);
            notice(&format!("MASTER MODE enabled (user request from {peer})"));
        }
        call.reply().ok();
        return Ok(());
    }
    if call.session.replication.role == Role::Replica {
        return Err(CommandError::text("ERR Command is not valid when client is a replica."));
    }
    let port = args.i64(2).map_err(|_| CommandError::text("ERR Invalid master port"))?;
    let port = u16::try_from(port).map_err(|_| CommandError::text("ERR Invalid master port"))?;
    let host = String::from_utf8_lossy(args.at(1)).into_owned();
    if host.is_empty() || host.contains([' ', '\r', '\n', '"', '\\']) {
        // It would not survive CONFIG REWRITE.
        return Err(CommandError::text("ERR Invalid master host"));
    }
    let wanted = Primary { host, port };
    if replication.state().primary.as_ref() == Some(&wanted) {
        notice("REPLICAOF would result into synchronization with the primary we already follow");
        call.reply().simple("OK Already connected to specified master");
        return Ok(());
    }
    notice(&format!(
        "REPLICAOF {}:{} enabled (user request from {peer})",
        wanted.host, wanted.port
    ));
    match &mut call.others {
        Some(others) => roles::follow(server, others, wanted, false),
        None => roles::follow(server, &mut [], wanted, false),
    }
    call.reply().ok();
    Ok(())
}

fn failover_command(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.runner.server.cluster.is_on() {
        return Err(CommandError::text(
            "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        ));
    }
    let (mut target, mut timeout_ms, mut abort, mut force) = (None, None, false, false);
    let mut accepts_loss = false;
    let mut at = 1;
    while at < args.len() {
        if args.is(at, "TIMEOUT") && args.len() > at + 1 && timeout_ms.is_none() {
            let ms = args.i64(at + 1)?;
            if ms <= 0 {
                return Err(CommandError::text("ERR FAILOVER timeout must be greater than 0"));
            }
            timeout_ms = Some(ms);
            at += 2;
        } else if args.is(at, "ABORT") && !abort {
            abort = true;
            at += 1;
        } else if args.is(at, "TO") && args.len() > at + 2 && target.is_none() {
            let host = String::from_utf8_lossy(args.at(at + 1)).into_owned();
            let port = args.i64(at + 2)?;
            let port = u16::try_from(port)
                .map_err(|_| CommandError::text("ERR value is not an integer or out of range"))?;
            target = Some(Primary { host, port });
            at += 3;
        } else if args.is(at, "FORCE") && !force {
            force = true;
            at += 1;
        } else if args.is(at, "ACCEPT-LOSS") && !accepts_loss {
            accepts_loss = true;
            at += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let server = call.runner.server;
    if abort {
        if args.len() > 2 {
            return Err(CommandError::SYNTAX);
        }
        failover::abort(server)?;
    } else {
        failover::begin(
            server,
            Wanted { target, force, accepts_loss, timeout_ms },
            call.runner.now,
        )?;
    }
    call.reply().ok();
    Ok(())
}

fn psync(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.via != Via::Direct {
        return Err(CommandError::text(
            "ERR The forwarding port does not replicate, because a node has only its own shard. Use 'larder cluster backup' or the usual port",
        ));
    }
    let server = call.runner.server;
    let replication = &server.replication;
    let request = if args.len() == 1 {
        SyncRequest::OLD
    } else {
        SyncRequest::parse(args.from(1)).map_err(|reason| {
            let peer = &call.session.remote.address;
            if reason != "ERR syntax error" {
                // Tools look for these words.
                notice(&format!("Replica {peer} asks for synchronization but with a wrong offset"));
            }
            CommandError::text(reason)
        })?
    };
    if request.failover {
        if !replication.is_replica() {
            return Err(CommandError::text("ERR PSYNC FAILOVER can't be sent to a master."));
        }
        let id = replication.state().history.id;
        if request.position.is_none_or(|position| position.id != id) {
            return Err(CommandError::text("ERR PSYNC FAILOVER replid must match my replid."));
        }
        roles::lead(server);
        let peer = call.session.remote.address.to_string();
        notice(&format!("MASTER MODE enabled (failover request from {peer})"));
    }
    {
        let state = replication.state();
        if state.primary.is_some() && state.link != LinkState::Connected {
            return Err(CommandError::text(
                "NOMASTERLINK Can't SYNC while not connected with my master",
            ));
        }
    }

    let is_backup =
        call.session.replication.replica_state.as_ref().is_some_and(|state| state.snapshot_only);
    let state = call.session.replication.replica_state.as_ref();
    if !is_backup && !state.is_some_and(|state| state.is_larder) {
        let cure = "only Larder can apply its stream";
        crate::regions::setup::refuse_in_region(
            &server.node,
            "A replica that is not Larder",
            cure,
        )?;
    }
    if !is_backup && server.cluster.is_recovering() {
        return Err(CommandError::new(NotReady::Recovering.to_string()));
    }
    // Acknowledgements come on this connection, and nothing is answered any more.
    call.session
        .replication
        .replica_state
        .get_or_insert_with(|| Box::new(ReplicaState::new(call.runner.now)));
    if let Some(shared) = server.myself() {
        call.depart(Box::new(move |client| feeding::take_over(&(shared as _), client, request)))?;
    }
    Ok(())
}

fn replconf(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, now) = (call.runner.server, call.runner.now);
    if args.len() == 3 && args.is(1, "larder-node") && server.cluster.is_on() {
        let description = server.cluster.describe_primary(server);
        let description = description.map_err(|reason| CommandError::new(reason.to_string()))?;
        call.reply().simple(&description.to_string());
        return Ok(());
    }
    if args.len() == 4 && args.is(1, COPY_OPTION) && server.cluster.is_on() {
        return keep_events(call, args);
    }
    let replica_state = call
        .session
        .replication
        .replica_state
        .get_or_insert_with(|| Box::new(ReplicaState::new(now)));
    match replica_state.replconf(now, args.from(1)) {
        // A replica that lacks the secret has no other way to learn that its users are not the primary's.
        Ok(Answer::Ok)
            if args.is(1, "larder")
                && !server.cluster.is_on()
                && !server.held_settings().state().stored.map.is_empty() =>
        {
            call.reply().simple(larder_cluster::replication::Link::HOLDS_SETTINGS);
        }
        Ok(Answer::Ok) => call.reply().ok(),
        Ok(Answer::Silence) => {}
        Err(text) => return Err(CommandError::new(text)),
    }
    Ok(())
}

/// Keeps the events of another node. A user for backups may send REPLCONF too, and must not be able to forge them.
fn keep_events(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if call.session.login.user.as_ref().is_some_and(|user| !server.users.may_forward(user)) {
        return Err(CommandError::text("NOPERM Only the nodes' own user may send their events"));
    }
    let node = NodeId::parse(args.at(2)).filter(|id| server.cluster.table().node(*id).is_some());
    let node = node.ok_or(CommandError::text("ERR Unknown node"))?;
    if !server.timeline.lock().keep_copy(node, args.at(3)) {
        return Err(CommandError::text("ERR The events are too long"));
    }
    call.reply().ok();
    Ok(())
}

/// Lets an entry node send WAIT to the new primary, if this one was demoted while it was on its way.
fn refuse_if_demoted(call: &Call<'_, '_, '_>) -> Result<(), CommandError> {
    let is_for_primary = call.session.via == Via::Link && call.session.port != PortRole::Reader;
    match is_for_primary && call.runner.server.cluster.table().own_slots.is_empty() {
        true => Err(Unserved::Down.into()),
        false => Ok(()),
    }
}

fn wait(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    refuse_if_demoted(call)?;
    if call.runner.server.replication.is_replica() {
        return Err(CommandError::text(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a \
             replica is configured to be writable (which is not the default) writes to replicas are just \
             local and are not propagated.",
        ));
    }
    let wanted = usize::try_from(args.i64(1)?).unwrap_or(0);
    let timeout = timeout_of(args, 2)?;
    begin_wait(call, args, AckCondition::Applied(wanted), timeout)
}

fn wait_aof(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    const RANGE: CommandError =
        CommandError::text("ERR value is out of range, value must between 0 and 1");
    let local = args.i64(1)?;
    if !(0..=1).contains(&local) {
        return Err(RANGE);
    }
    let replicas = usize::try_from(args.i64(2)?)
        .map_err(|_| CommandError::text("ERR value is out of range, must be positive"))?;
    let timeout = timeout_of(args, 3)?;
    refuse_if_demoted(call)?;
    let server = call.runner.server;
    if server.replication.is_replica() {
        return Err(CommandError::text(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are \
             just local and are not propagated.",
        ));
    }
    if local > 0 && !server.durability.aof.status().on {
        return Err(waiting::NO_LOG);
    }
    begin_wait(call, args, AckCondition::OnDisk { here: local > 0, replicas }, timeout)
}

/// Milliseconds; 0 = as long as it takes.
fn timeout_of(args: Args<'_>, at: usize) -> Result<i64, CommandError> {
    let timeout = args
        .i64(at)
        .map_err(|_| CommandError::text("ERR timeout is not an integer or out of range"))?;
    if timeout < 0 {
        return Err(CommandError::text("ERR timeout is negative"));
    }
    if timeout > i64::MAX - now().0 {
        return Err(CommandError::text("ERR timeout is out of range"));
    }
    Ok(timeout)
}

fn begin_wait(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    wish: AckCondition,
    timeout: i64,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    if call.session.via == Via::Forwarding {
        crate::dispatch::forwarding::check_written(server, &mut call.session.replication)?;
        call.session.replication.written.begin_wait(args);
    }
    // A forwarded write may have come over any link.
    let offset = match call.session.via {
        Via::Direct => call.session.replication.last_write_end,
        Via::Forwarding | Via::Link => server.node.engine.journal.end(),
    };
    let got = waiting::measure(server, offset, wish);
    // In the exclusive section it is part of a transaction, which waits for nothing.
    let entry = server.node.engine.registry.find(args.at(0)).filter(|_| call.others.is_none());
    let (false, Some(entry)) = (waiting::is_enough(wish, got), entry) else {
        let start = call.session.out.len();
        waiting::answer(&mut call.reply(), wish, got);
        call.session.note_confirmation(start);
        return Ok(());
    };
    let deadline = (timeout > 0).then(|| call.runner.now.saturating_add(timeout));
    let waiter = super::waiter(call, entry, args, deadline);
    let waits = &server.replication.waits;
    waits.add(waiter, offset, wish);
    waits.ask(server, offset);
    Ok(())
}
