//! Compares the table of differences in docs/reference/forwarding.md with what the forwarding port does. Every difference that the sweep
//! sees must be in the table, and every command in the table must show its difference.
//!
//! The roles show which requests are refused or split. [`probe`] adds the situations that no role plays: every command without
//! keys within a transaction and within a script, and requests whose reply depends on another connection.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use larder_testing::Client;

use super::calibration::Reference;
use super::case::{Batch, Case, Check, PASSWORD, Port, Request};
use super::layouts::{Launcher, Node};
use super::roles::Role;
use crate::check::conformance::{render, split};
use crate::foreign;

const PATH: &str = "docs/reference/forwarding.md";
const HEADING: &str = "### Differences from a single server";

/// The first column of the table.
const REFUSED: &str = "Always";
const CROSS_SLOT: &str = "An atomic request with keys of several slots";
const SPLIT: &str = "A split request with keys of several slots";
const PATTERNS: &str = "Patterns that lead to other slots";
const IN_TRANSACTION: &str = "In a forwarded transaction";
const QUEUEING: &str = "The owner refuses a queued command";
const IN_SCRIPT: &str = "In a script or function";
const UNDECLARED: &str = "An undeclared key of another shard";
const ADMINISTRATION: &str = "A change of one node";
const RECEIVERS: &str = "A message from a script on another shard";
const ONE_NODE: &str = "A view of one node";

/// A part of an error's text, and the situation that it shows.
const ERRORS: &[(&str, &str)] = &[
    ("cannot be part of a forwarded transaction", IN_TRANSACTION),
    ("would cover only one node", IN_SCRIPT),
    ("would reach only one node", ADMINISTRATION),
    ("non local key", UNDECLARED),
    ("CROSSSLOT ", CROSS_SLOT),
    ("denied in Cluster mode", PATTERNS),
    ("not allowed in cluster mode", REFUSED),
    ("does not replicate", REFUSED),
];

/// Requests that must be refused, for commands whose cases have at most one key. The key `b` is on the other shard.
const REFUSALS: &[&str] = &[
    "EVAL_RO \"return 1\" 2 a b",
    "EVALSHA 0 2 a b",
    "EVALSHA_RO 0 2 a b",
    "FCALL read 2 a b",
    "FCALL_RO read 2 a b",
    "WATCH a b",
    "MSETEX 2 a 1 b 2 NX",
    "XREAD STREAMS a b 0 0",
    "XREADGROUP GROUP 1 1 STREAMS a b 0 0",
    "MIGRATE 127.0.0.1 0 \"\" 0 1 KEYS a b",
    "EVAL \"return redis.call('GET', 'b')\" 0",
    // The sweep sends no SHUTDOWN. This one would stop no server.
    "SHUTDOWN ABORT",
];

/// Commands whose replies differ from those of a lone server, although they are no errors.
struct Probe {
    situation: &'static str,
    command: &'static str,
    /// What another client has sent before.
    other: &'static str,
    /// That client's node in the cluster: the owner of the key `b`, or its replica.
    other_node: usize,
    /// The commands, separated by ` ; `.
    own: &'static str,
}

const OWNER: usize = 0;
const REPLICA: usize = 2;

/// The last one leaves its server without memory.
#[rustfmt::skip]
const PROBES: &[Probe] = &[
    Probe { situation: ONE_NODE, command: "publish", other: "SUBSCRIBE b", other_node: REPLICA, own: "PUBLISH b 1" },
    Probe { situation: ONE_NODE, command: "spublish", other: "SSUBSCRIBE b", other_node: REPLICA, own: "SPUBLISH b 1" },
    Probe { situation: RECEIVERS, command: "publish", other: "SUBSCRIBE b", other_node: REPLICA, own: "EVAL return(redis.call([[PUBLISH]],[[b]],1)) 1 a" },
    Probe { situation: ONE_NODE, command: "acl", other: "ACL SETUSER new", other_node: OWNER, own: "ACL GETUSER new" },
    Probe { situation: ONE_NODE, command: "config", other: "CONFIG SET hz 7", other_node: OWNER, own: "CONFIG GET hz" },
    Probe { situation: QUEUEING, command: "multi", other: "CONFIG SET maxmemory 1", other_node: OWNER, own: "MULTI ; SET b 1" },
];

/// One command in one row of the table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    situation: String,
    /// In upper case, and without a subcommand.
    command: String,
}

impl Difference {
    fn new(situation: &str, command: &str) -> Difference {
        let command = command.split(['|', ' ']).next().unwrap_or_default().to_uppercase();
        Difference { situation: situation.to_owned(), command }
    }

    fn of_error(command: &str, error: &str) -> Option<Difference> {
        let (_, situation) = ERRORS.iter().find(|(text, _)| error.contains(text))?;
        Some(Difference::new(situation, command))
    }

    /// The difference that a case shows on the forwarding port of a role, if any.
    pub fn of_case(role: &Role, case: &Case, error: Option<&str>) -> Option<Difference> {
        if let Some(error) = error {
            return Difference::of_error(&case.command, error);
        }
        let is_split = role.spans_slots && case.keys > 1 && case.batch == Batch::Plain;
        is_split.then(|| Difference::new(SPLIT, &case.command))
    }
}

/// Finds the differences that the roles do not show.
pub fn probe(launcher: &Launcher, references: &[Reference]) -> Result<BTreeSet<Difference>> {
    let (lone, cluster) = (launcher.lone()?, launcher.two_shards_and_replica()?);
    let (lone, entry) = (&lone.nodes[0], &cluster.nodes[1]);
    let mut seen = BTreeSet::new();
    for line in REFUSALS {
        let reply = play(&mut connect(entry)?, line)?;
        let difference = Difference::of_error(line, &reply);
        seen.insert(difference.with_context(|| format!("`{line}` got {reply}"))?);
    }
    // Only a SELECT of another database is refused.
    let reply = play(&mut connect(entry)?, "MULTI ; GET b ; SELECT 1")?;
    seen.extend(Difference::of_error("SELECT", &reply));
    // The other cases are data commands with keys, which run wherever their keys are.
    for Reference { case, .. } in references.iter().filter(|it| it.case.batch != Batch::Plain) {
        seen.extend(probe_wrapped(entry, case)?);
    }
    for Probe { situation, command, other, other_node, own } in PROBES {
        let replies = |node: &Node, own_node: &Node| {
            // Only a node's own port takes a change of that node.
            let mut other_client =
                if *other_node == OWNER { node.connect()? } else { connect(node)? };
            play(&mut other_client, other)?;
            play(&mut connect(own_node)?, own)
        };
        if replies(lone, lone)? != replies(&cluster.nodes[*other_node], entry)? {
            seen.insert(Difference::new(situation, command));
        }
    }
    Ok(seen)
}

/// Sends the command of a case within a script and within a transaction, both of which the node must forward.
fn probe_wrapped(entry: &Node, case: &Case) -> Result<Vec<Difference>> {
    let name = case.command.split('|').next().unwrap_or_default().as_bytes();
    let Request::Resp(commands) = &case.request else { return Ok(Vec::new()) };
    let Some(words) = commands.iter().find(|words| words[0].eq_ignore_ascii_case(name)) else {
        return Ok(Vec::new());
    };
    let shown = |situation: &str, reply: &str| {
        Difference::of_error(&case.command, reply).filter(|it| it.situation == situation)
    };
    let (mut client, mut seen) = (connect(entry)?, Vec::new());
    if case.check != Check::Disrupts {
        let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "1", "b"].map(Vec::from);
        seen.extend(shown(IN_SCRIPT, &render(&client.try_ask_any([&script[..], words].concat())?)));
    }
    play(&mut client, "MULTI ; GET b")?;
    let reply = client.try_ask_any(words)?;
    seen.extend(shown(IN_TRANSACTION, &render(&reply)));
    // The other replies come from commands that run at once, or that are refused.
    if reply.as_bytes() == Some(b"QUEUED") {
        let is_late = shown(IN_TRANSACTION, &play(&mut client, "EXEC")?).is_some();
        ensure!(!is_late, "{} is queued, and refused only at EXEC", case.command);
    }
    Ok(seen)
}

fn connect(node: &Node) -> Result<Client> {
    let mut client = Client::try_to(node.port(Port::Forwarding))?;
    client.try_ask(["AUTH", PASSWORD])?;
    Ok(client)
}

/// Returns all replies as one text.
fn play(client: &mut Client, lines: &str) -> Result<String> {
    let reply = |line| Ok(render(&client.try_ask_any(split(line).context("quotes")?)?) + " ");
    lines.split(" ; ").map(reply).collect()
}

/// Fails if the table lacks a difference that was seen. With `is_complete`, also if it has one that was not.
pub fn compare(seen: &BTreeSet<Difference>, is_complete: bool) -> Result<()> {
    let listed = listed(&std::fs::read_to_string(foreign::root().join(PATH)).context(PATH)?)?;
    let unlisted = seen.difference(&listed).map(|one| (one, "is missing from"));
    let unseen =
        listed.difference(seen).filter(|_| is_complete).map(|one| (one, "was not seen, but is in"));
    let faults: Vec<_> = unlisted.chain(unseen).collect();
    for (Difference { situation, command }, fault) in &faults {
        println!("FAILED {command} {fault} the row \"{situation}\" of {PATH}");
    }
    ensure!(
        faults.is_empty(),
        "{PATH} and the forwarding port disagree in {} places",
        faults.len()
    );
    println!("{} differences from a lone server, all listed in {PATH}", seen.len());
    Ok(())
}

/// The differences in the table. Its second column has the commands in backquotes.
fn listed(page: &str) -> Result<BTreeSet<Difference>> {
    let (_, section) =
        page.split_once(HEADING).with_context(|| format!("{PATH} lacks `{HEADING}`"))?;
    let is_row = |line: &&str| line.starts_with('|');
    let rows = section.lines().skip_while(|line| !is_row(line)).take_while(is_row).skip(2);
    let mut listed = BTreeSet::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let commands = cells.get(2).filter(|commands| commands.contains('`'));
        let commands = commands.with_context(|| format!("{PATH}: no commands in `{row}`"))?;
        listed
            .extend(commands.split('`').skip(1).step_by(2).map(|it| Difference::new(cells[1], it)));
    }
    Ok(listed)
}
