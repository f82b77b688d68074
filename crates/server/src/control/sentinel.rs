//! SENTINEL, and ROLE and INFO on the Sentinel port. The replies describe this node's view of the cluster, see
//! `larder_cluster::directory`.

mod records;

use larder_cluster::directory::{Directory, is_in_doubt};
use larder_cluster::membership::{SwitchRefusal, Voters};
use larder_cluster::routing::Intake;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};

use self::records::{Service, write, write_all};
use crate::client::flow::Wait;
use crate::client::session::PortRole;
use crate::cluster::sentinel::{Listed, approach_of};
use crate::dispatch::gates::{LOADING, unknown_command};
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::{Call, ControlCommand};

/// The row.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "sentinel",
        arity: -2,
        since: "0.3.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands with which clients of the Sentinel port find the primary and its replicas.",
        subcommands: SUBCOMMANDS,
        ..Command::control(Group::Server).with(Rules::LOCAL)
    },
    sentinel,
)];

const FLAGS: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const RULES: Rules = Rules::LOCAL.and(Special::OnSentinelPort);

const fn row(name: &'static str, usage: &'static str, summary: &'static str) -> Command {
    Command {
        name,
        arity: if usage.is_empty() { 2 } else { 3 },
        since: "0.3.0",
        flags: FLAGS,
        summary,
        usage,
        ..Command::control(Group::Server).with(RULES)
    }
}

const SUBCOMMANDS: &[Command] = &[
    Command { rules: RULES.and(Special::Help), ..Command::help(Group::Server, "0.3.0") },
    row("ckquorum", "name", "Checks that a majority could decide a failover."),
    Command {
        flags: FLAGS.or(Flags::ADMIN),
        rules: RULES.and(Special::Logged),
        ..row("failover", "name", "Begins a planned failover.")
    },
    row("get-master-addr-by-name", "name", "Returns the address of the primary."),
    row("get-primary-addr-by-name", "name", "Returns the address of the primary."),
    row("master", "name", "Describes the primary."),
    row("masters", "", "Describes the primary, once for each of sentinel-names."),
    row("myid", "", "Returns the ID of this node."),
    row("primaries", "", "Describes the primary, once for each of sentinel-names."),
    row("primary", "name", "Describes the primary."),
    row("replicas", "name", "Describes the replicas of the primary."),
    row("sentinels", "name", "Describes the other nodes that have a Sentinel port."),
    row("slaves", "name", "Describes the replicas of the primary."),
];

fn sentinel(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.port != PortRole::Sentinel {
        return Err(unknown_command(args));
    }
    let server = call.runner.server;
    let config = server.node.config();
    let Listed { table, predecessor } = server.cluster.listed(&config);
    let (approach, is_in_doubt) = (approach_of(call.client()), doubts(call));
    let directory = Directory::of(&table, &approach);
    let mut services = config.sentinel_names.split_whitespace().filter_map(|name| {
        Some(Service { server, name, directory: directory.as_ref()?, is_in_doubt })
    });
    let mut named = || {
        let found = services.find(|service| service.name.as_bytes() == args.at(2));
        found.ok_or(CommandError::text("ERR No such master with that name"))
    };
    let subcommand = super::named(args, SUBCOMMANDS);
    // Clients take null or an error for a final answer. After a closed connection they ask the next node.
    if (directory.is_none() || is_in_doubt && subcommand.ends_with("addr-by-name"))
        && config.sentinel_names.split_whitespace().any(|name| name.as_bytes() == args.at(2))
    {
        call.session.close();
        return Ok(());
    }
    let names_primary = subcommand.ends_with("addr-by-name")
        || ["master", "masters", "primary", "primaries"].contains(&subcommand);
    if names_primary && predecessor == Intake::Ending {
        // The former primary would refuse the client, and its successor must not be named yet.
        call.retry = Some(Retry::After(Wait::Background));
        return Ok(());
    }
    let reply = &mut call.reply();
    match subcommand {
        "get-master-addr-by-name" | "get-primary-addr-by-name" => match named() {
            Ok(Service { directory, .. }) => {
                reply.array(2);
                reply.bulk(directory.primary.host.as_bytes());
                reply.bulk_integer(directory.primary.port.into());
            }
            Err(_) => reply.null_array(),
        },
        "master" | "primary" => write(reply, &named()?.primary()),
        "masters" | "primaries" => {
            write_all(reply, &services.map(|service| service.primary()).collect::<Vec<_>>());
        }
        "replicas" | "slaves" => write_all(reply, &named()?.replicas()),
        "sentinels" => write_all(reply, &named()?.sentinels()),
        "myid" => reply.bulk(table.myself().ok_or(LOADING)?.id.as_bytes()),
        "ckquorum" => reply.simple(&named().and_then(|_| check_quorum(server.cluster.voters()))?),
        "failover" => {
            let primary = named()?.directory.primary.node.id;
            let begun = match predecessor {
                Intake::Over => server.cluster.switch_over(primary),
                Intake::Open | Intake::Ending => Err(SwitchRefusal::InProgress),
            };
            begun.map_err(|refusal| CommandError::new(refusal.to_string()))?;
            reply.ok();
        }
        _ => return Err(super::bad_subcommand(args)),
    }
    Ok(())
}

/// After a pause of the process, only the deadline shows that the table may be old.
fn doubts(call: &Call<'_, '_, '_>) -> bool {
    let cluster = &call.runner.server.cluster;
    is_in_doubt(&cluster.table()) || !cluster.is_before_deadline(call.runner.now)
}

fn check_quorum(Voters { all, reachable, quorum }: Voters) -> Result<String, CommandError> {
    let problem = if all <= quorum {
        "A cluster with fewer than three shards needs keepers to fail over. Run larder cluster keepers on"
    } else if reachable < quorum {
        "Most of the nodes that decide a failover do not answer"
    } else {
        return Ok(format!(
            "OK {reachable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
    };
    Err(CommandError::new(format!("NOQUORUM {reachable} usable Sentinels. {problem}")))
}

/// The reply to ROLE.
pub fn role(call: &mut Call<'_, '_, '_>) {
    let config = call.runner.server.node.config();
    let names = config.sentinel_names.split_whitespace();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(names.clone().count());
    names.for_each(|name| reply.bulk(name.as_bytes()));
}

/// The reply to INFO. It may go to a client without a login, so it says nothing about the data or the machine.
pub fn info(call: &mut Call<'_, '_, '_>, args: Args<'_>) {
    let server = call.runner.server;
    let config = server.node.config();
    let table = server.cluster.listed(&config).table;
    let approach = approach_of(call.client());
    let general = format!(
        "redis_version:{}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n",
        config.info_redis_version,
        table.myself().map_or("", |myself| myself.id.as_str()),
        if approach.is_tls { config.sentinel_tls_port } else { config.sentinel_port },
    );
    let mut lines = Vec::new();
    if let Some(Directory { primary, replicas, sentinels, .. }) = Directory::of(&table, &approach) {
        let status = match (primary.node.is_failed, doubts(call)) {
            (true, _) => "odown",
            (false, true) => "sdown",
            (false, false) => "ok",
        };
        let (address, replicas, sentinels) =
            (primary.address(), replicas.len(), sentinels.len() + 1);
        for (at, name) in config.sentinel_names.split_whitespace().enumerate() {
            lines.push(format!(
                "master{at}:name={name},status={status},address={address},slaves={replicas},sentinels={sentinels}\r\n"
            ));
        }
    }
    let services = format!(
        "sentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n\
         sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n{}",
        lines.len(),
        lines.concat()
    );
    let is_named =
        |word: &str| args.from(1).iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let wants_all = args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_named);
    let sections = [("Server", general), ("Sentinel", services)].into_iter();
    let sections = sections.filter(|(name, _)| wants_all || is_named(name));
    let sections: Vec<String> =
        sections.map(|(name, text)| format!("# {name}\r\n{text}")).collect();
    call.reply().bulk(sections.join("\r\n").as_bytes());
}
