//! SUBSCRIBE and its kin, PUBLISH, SPUBLISH and PUBSUB.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use larder_base::glob;
use larder_commands::rules::{Forwarding, Merge, Replay, Route, Rules, Special, Touches};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group, KeySpec};
use larder_engine::Engine;
use larder_protocol::encode::encode_command;

use super::bad_subcommand;
use crate::client::names::Names;
use crate::client::session::{PortRole, Via};
use crate::cluster::outbox::Published;
use crate::dispatch::gates;
use crate::dispatch::listings;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::subcommands::unknown_subcommand;
use crate::durability::record;
use crate::node::census::Elsewhere;
use crate::pubsub::{Address, Counted, Space, Subscriber};
use crate::server::Server;

const BASE: Draft = Command {
    flags: Flags::PUBSUB.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::PubSub)
};

const fn listen(
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
    usage: &'static str,
) -> Draft {
    Command {
        name,
        arity,
        since,
        summary,
        usage,
        complexity: "O(N) where N is the number of names",
        ..BASE
    }
}

const SHARD_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1, "not_key")];

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        listen(
            "subscribe",
            -2,
            "2.0.0",
            "Subscribes this connection to channels.",
            "channel [channel ...]",
        )
        .with(
            Rules::LOCAL
                .and(Special::OnSentinelPort)
                .touches(Touches::Channels)
                .and(Special::WhileSubscribed),
        ),
        |call, args| subscribe(call, args, Space::Channel, "subscribe"),
    ),
    ControlCommand::new(
        listen(
            "psubscribe",
            -2,
            "2.0.0",
            "Subscribes this connection to the channels that match patterns.",
            "pattern [pattern ...]",
        )
        .with(
            Rules::LOCAL
                .and(Special::OnSentinelPort)
                .touches(Touches::ChannelPatterns)
                .and(Special::WhileSubscribed),
        ),
        |call, args| subscribe(call, args, Space::Pattern, "psubscribe"),
    ),
    ControlCommand::new(
        Command {
            keys: SHARD_KEYS,
            ..listen(
                "ssubscribe",
                -2,
                "7.0.0",
                "Subscribes this connection to shard channels.",
                "shardchannel [shardchannel ...]",
            )
            .with(Rules::LOCAL.touches(Touches::ShardChannels).and(Special::WhileSubscribed))
        },
        |call, args| subscribe(call, args, Space::Shard, "ssubscribe"),
    ),
    ControlCommand::new(
        listen(
            "unsubscribe",
            -1,
            "2.0.0",
            "Ends subscriptions to channels.",
            "[channel [channel ...]]",
        )
        .with(Rules::LOCAL.and(Special::OnSentinelPort).and(Special::WhileSubscribed)),
        |call, args| unsubscribe(call, args, Space::Channel, "unsubscribe"),
    ),
    ControlCommand::new(
        listen(
            "punsubscribe",
            -1,
            "2.0.0",
            "Ends subscriptions to patterns.",
            "[pattern [pattern ...]]",
        )
        .with(Rules::LOCAL.and(Special::OnSentinelPort).and(Special::WhileSubscribed)),
        |call, args| unsubscribe(call, args, Space::Pattern, "punsubscribe"),
    ),
    ControlCommand::new(
        Command {
            keys: SHARD_KEYS,
            ..listen(
                "sunsubscribe",
                -1,
                "7.0.0",
                "Ends subscriptions to shard channels.",
                "[shardchannel [shardchannel ...]]",
            )
            .with(Rules::LOCAL.touches(Touches::FormerShardChannels).and(Special::WhileSubscribed))
        },
        |call, args| unsubscribe(call, args, Space::Shard, "sunsubscribe"),
    ),
    ControlCommand::new(
        Command {
            name: "publish",
            arity: 3,
            since: "2.0.0",
            flags: Flags::PUBSUB
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::MAY_REPLICATE),
            complexity: "O(N+M) where N is the number of clients on the channel and M of all patterns",
            summary: "Sends a message to the subscribers of a channel.",
            usage: "channel message",
            ..BASE.with(
                Rules::LOCAL
                    .touches(Touches::Channel)
                    .replay(Replay::Publish)
                    .forwarding(Forwarding::Publish)
                    .and(Special::SelfContained),
            )
        },
        |call, args| publish(call, args, false),
    ),
    ControlCommand::new(
        Command {
            name: "spublish",
            arity: 3,
            since: "7.0.0",
            keys: &[KeySpec::one(1, "not_key")],
            flags: Flags::PUBSUB
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::MAY_REPLICATE),
            complexity: "O(N) where N is the number of clients on the shard channel",
            summary: "Sends a message to the subscribers of a shard channel.",
            usage: "shardchannel message",
            ..BASE.with(
                Rules::at(Route::Owner)
                    .touches(Touches::ShardChannel)
                    .replay(Replay::PublishToShard)
                    .and(Special::SelfContained),
            )
        },
        |call, args| publish(call, args, true),
    ),
    ControlCommand::new(
        Command {
            name: "pubsub",
            arity: -2,
            since: "2.8.0",
            flags: Flags(0),
            complexity: "Depends on subcommand.",
            summary: "Groups the subcommands that inspect channels and subscribers.",
            subcommands: PUBSUB,
            ..BASE.with(Rules::LOCAL)
        },
        pubsub,
    ),
];

const SUB: Draft = Command {
    flags: Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::PubSub)
};

const PUBSUB: &[Command] = &[
    Command {
        flags: Flags::LOADING.or(Flags::STALE).or(Flags::APART),
        ..Command::help(Group::PubSub, "6.2.0")
    },
    Command {
        name: "channels",
        arity: -2,
        since: "2.8.0",
        summary: "Lists the channels that have subscribers.",
        usage: "[pattern]",
        ..SUB.with(Rules::at(Route::Nodes(Merge::Distinct)))
    },
    Command {
        name: "numsub",
        arity: -2,
        since: "2.8.0",
        summary: "Counts the subscribers of each given channel.",
        usage: "[channel [channel ...]]",
        ..SUB.with(Rules::at(Route::Nodes(Merge::SumByName)))
    },
    Command {
        name: "numpat",
        arity: 2,
        since: "2.8.0",
        summary: "Counts the patterns that have subscribers.",
        ..SUB.with(Rules::at(Route::Nodes(Merge::CountDistinct)))
    },
    Command {
        name: "shardchannels",
        arity: -2,
        since: "7.0.0",
        summary: "Lists the shard channels that have subscribers.",
        usage: "[pattern]",
        ..SUB.with(Rules::at(Route::Nodes(Merge::Distinct)))
    },
    Command {
        name: "shardnumsub",
        arity: -2,
        since: "7.0.0",
        summary: "Counts the subscribers of each given shard channel.",
        usage: "[shardchannel [shardchannel ...]]",
        ..SUB.with(Rules::at(Route::Nodes(Merge::SumByName)))
    },
];

/// The number that a (un)subscribe reply tells: channels and patterns together, shard channels apart.
fn told_count(call: &Call<'_, '_, '_>, space: Space) -> usize {
    let [channels, patterns, shards] = &call.session.subscriptions;
    match space {
        Space::Shard => shards.len(),
        Space::Channel | Space::Pattern => channels.len() + patterns.len(),
    }
}

fn subscribe(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    space: Space,
    word: &str,
) -> Result<(), CommandError> {
    let who = Address { worker: call.runner.worker, token: call.token };
    for name in args.from(1) {
        let fresh = call
            .session
            .subscriptions
            .get_mut(space as usize)
            .is_some_and(|names| names.insert(name));
        // The Sentinel port has channels of its own, see `cluster::sentinel`.
        if fresh && call.session.port != PortRole::Sentinel {
            let kind = match call.session.via {
                Via::Direct => Subscriber::Direct,
                Via::Forwarding => Subscriber::Forwarding,
                Via::Link => Subscriber::Relay,
            };
            call.runner.server.node.engine.pubsub.write().subscribe_as(kind, space, name, who);
        }
        let count = told_count(call, space);
        let mut reply = call.reply();
        reply.push(3);
        reply.bulk(word.as_bytes());
        reply.bulk(name);
        reply.count(count);
    }
    Ok(())
}

fn unsubscribe(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    space: Space,
    word: &str,
) -> Result<(), CommandError> {
    let who = Address { worker: call.runner.worker, token: call.token };
    let names: Vec<Vec<u8>> = if args.len() > 1 {
        args.from(1).iter().map(|name| name.to_vec()).collect()
    } else {
        call.session
            .subscriptions
            .iter()
            .skip(space as usize)
            .take(1)
            .flat_map(Names::iter)
            .cloned()
            .collect()
    };
    if names.is_empty() {
        let count = told_count(call, space);
        let mut reply = call.reply();
        reply.push(3);
        reply.bulk(word.as_bytes());
        reply.null();
        reply.count(count);
        return Ok(());
    }
    let listened = call.session.subscriptions.get(space as usize);
    for name in names.iter().filter(|name| listened.is_some_and(|all| all.contains(name))) {
        call.runner.server.node.engine.pubsub.write().unsubscribe(space, name, who);
    }
    // Nothing more comes. EXEC did so before it began its reply.
    if !call.in_exec {
        call.hear_first();
    }
    for name in names {
        if let Some(listened) = call.session.subscriptions.get_mut(space as usize) {
            listened.remove(&name);
        }
        let count = told_count(call, space);
        let mut reply = call.reply();
        reply.push(3);
        reply.bulk(word.as_bytes());
        reply.bulk(&name);
        reply.count(count);
    }
    Ok(())
}

/// Tells those who listen here, and answers how many they are; other servers tell theirs.
fn publish(call: &mut Call<'_, '_, '_>, args: Args<'_>, sharded: bool) -> Result<(), CommandError> {
    let server = call.runner.server;
    let tell = if sharded { Engine::publish_shard } else { Engine::publish };
    // The log has no messages: where nobody follows, nobody would take them from the journal. And a replica's journal has only
    // what its primary sends.
    // In a cluster the other nodes, replicas among them, hear of it over the bus.
    let is_followed = !server.cluster.is_on()
        && server.node.engine.journal.records_effects()
        && server.replication.kept.load(Ordering::Acquire);
    if is_followed
        && server.durability.gate.is_failing()
        && server.durability.log_lags(&server.node.engine.journal)
    {
        // They lie behind what the disk does not take, and memory would fill up with them.
        return Err(gates::log_fails(server));
    }
    let (channel, message) = (args.at(1), args.at(2));
    let deliver = |number| {
        let count = tell(&server.node.engine, channel, message);
        if server.cluster.is_on() {
            let (channel, message) = (channel.to_vec(), message.to_vec());
            server.cluster.publish(Published { channel, message, sharded, number });
        }
        count
    };
    let mut count = match server.cluster.is_on() && !sharded {
        true => server.node.change_messages(|history| {
            deliver(Some(history.publish(channel, message, call.runner.now)))
        }),
        false => deliver(None),
    };
    if server.cluster.is_on() && call.session.via != Via::Direct {
        count = receivers_in_cluster(server, channel, sharded.then_some(count));
    }
    match &mut call.postponed {
        _ if !is_followed => {}
        Some(postponed) => {
            let mut bytes = Vec::new();
            encode_command(&mut bytes, args.all());
            postponed.push(bytes);
        }
        None => record::record_message(&server.node.engine.journal, args),
    }
    call.reply().count(count);
    Ok(())
}

/// The receivers of a message on all nodes. `in_shard` is this node's count for a shard channel, with the relays of other nodes.
fn receivers_in_cluster(server: &Server, channel: &[u8], in_shard: Option<usize>) -> usize {
    let own = in_shard.unwrap_or_else(|| server.node.engine.pubsub.read().receivers(channel));
    let table = server.cluster.table();
    let elsewhere = Elsewhere { census: &server.node.census.read(), table: &table };
    own + match in_shard {
        Some(_) => elsewhere.listeners(Space::Shard, channel),
        None => elsewhere.receivers(channel),
    }
}

fn list<'n>(call: &mut Call<'_, '_, '_>, names: impl Iterator<Item = &'n [u8]>) {
    let names: Vec<&[u8]> = names.collect();
    let mut reply = call.reply();
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name));
}

fn pubsub(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let name = String::from_utf8_lossy(args.at(1)).to_ascii_lowercase();
    let Some(row) = PUBSUB.iter().find(|row| row.name == name) else {
        return Err(unknown_subcommand(args));
    };
    if !row.fits(args.len()) {
        return Err(CommandError::arity(&format!("pubsub|{name}")));
    }
    if row.name.ends_with("channels") && args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    let server = call.runner.server;
    let table = server.cluster.table();
    let (registry, census) = (server.node.engine.pubsub.read(), server.node.census.read());
    // The entry node joins this reply with those of the other nodes. In a script or transaction, this node answers for all.
    let is_joined = call.session.via == Via::Link && !call.in_exec;
    let is_for_all = call.session.via != Via::Direct && !is_joined;
    let elsewhere = is_for_all.then_some(Elsewhere { census: &census, table: &table });
    let counted = |space| match is_joined || is_for_all && space != Space::Shard {
        true => Counted::Clients,
        false => Counted::Connections,
    };
    let own = |space, name: &[u8]| registry.listeners(space, name, counted(space));
    let names = |space| {
        let here = registry.names(space).map(|(name, _)| name);
        let others: BTreeSet<&[u8]> = elsewhere.iter().flat_map(|it| it.names(space)).collect();
        let others = others.into_iter().filter(move |name| own(space, name) == 0);
        here.filter(move |name| own(space, name) > 0).chain(others)
    };
    match row.name {
        "channels" | "shardchannels" => {
            let space = if row.name == "channels" { Space::Channel } else { Space::Shard };
            let fits =
                |name: &[u8]| args.get(2).is_none_or(|p| p == b"*" || glob::matches(p, name));
            let user = listings::confined_user(server, call.session);
            let is_shown =
                |name: &[u8]| user.as_ref().is_none_or(|user| user.allows_channel(name, false));
            list(call, names(space).filter(|name| fits(name) && is_shown(name)));
        }
        // A pattern counts once even if it has subscribers on several nodes, so the entry node needs the patterns themselves.
        "numpat" if is_joined => list(call, names(Space::Pattern)),
        "numpat" => call.reply().count(names(Space::Pattern).count()),
        _ => {
            let space = if row.name == "numsub" { Space::Channel } else { Space::Shard };
            let mut reply = call.reply();
            reply.array(2 * args.from(2).len());
            for name in args.from(2) {
                reply.bulk(name);
                reply.count(
                    own(space, name) + elsewhere.as_ref().map_or(0, |it| it.listeners(space, name)),
                );
            }
        }
    }
    Ok(())
}
