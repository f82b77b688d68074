//! Finds the commands that the source has served, and that a user may run there but not on the target. It must never run one of them.

use std::collections::BTreeSet;

use larder_admin::{Value, replies};

use crate::plan::{self, Lacks};
use crate::replay::CommandTable;
use crate::side::{Shape, Side};
use crate::stop::Result;

/// Only replicas, imports and operators send the commands that begin with these.
const OF_NO_APPLICATION: [&str; 10] = [
    "acl|",
    "cluster|",
    "debug",
    "failover",
    "ft._",
    "psync",
    "replconf",
    "replicaof",
    "slaveof",
    "sync",
];
/// Each import sends these a few times too, and its calls count like those of applications. It sends ACL USERS once, which tells
/// how many have run.
const OF_IMPORTS_TOO: [&str; 2] = ["config|get", "role"];
const CALLS_OF_AN_IMPORT: u64 = 3;
/// Valkey 9.1 counts so many calls of CONFIG GET before any client has connected.
const CALLS_AT_THE_START: u64 = 2;

/// Adds a warning for each of the users, which both sides have. A server does not count commands by user, so any of them may have
/// sent a command.
pub fn check(
    (source, source_shape): (&mut Side, &Shape),
    (target, target_shape): (&mut Side, &Shape),
    users: &[&String],
    table: &CommandTable,
    lacks: &mut Lacks,
) -> Result<()> {
    let served = served(source, source_shape)?;
    let requests: Vec<Vec<&str>> = served.iter().filter_map(|name| request(name, table)).collect();
    for user in users {
        let Some(denied) = denied(target, target_shape, user, &requests)? else {
            lacks.skip("the users' rights");
            break;
        };
        // A source that does not tell may have allowed them all.
        let denied_before = self::denied(source, source_shape, user, &denied)?.unwrap_or_default();
        let lost = denied.iter().filter(|request| !denied_before.contains(request));
        let names: Vec<String> = lost.map(|request| name_of(request)).collect();
        lacks.differences.extend((!names.is_empty()).then(|| {
            format!(
                "The source has served commands that the user {user} may not run on the target: {}. If its applications send them, \
                 allow them as in `larder cluster user set ADDRESS {user} '+{}'`.",
                plan::listed(&names),
                names.first().map(|it| it.replace(' ', "|").to_lowercase()).unwrap_or_default()
            )
        }));
    }
    Ok(())
}

/// The commands that applications may have sent, by their names in INFO commandstats.
fn served(source: &mut Side, shape: &Shape) -> Result<BTreeSet<String>> {
    let (mut served, mut imports) = (BTreeSet::new(), None);
    for shard in &shape.shards {
        let statistics = source.statistics(shard)?;
        // An import asks only the first shard for its users.
        let count = statistics.part("cmdstat_acl|users", "calls").and_then(|it| it.parse().ok());
        let imports: u64 = *imports.get_or_insert(count.unwrap_or(1));
        let own_calls =
            imports.saturating_mul(CALLS_OF_AN_IMPORT).saturating_add(CALLS_AT_THE_START);
        let calls = statistics.figures("cmdstat_", "calls");
        let others = calls.filter(|(name, calls)| {
            *calls > if OF_IMPORTS_TOO.contains(name) { own_calls } else { 0 }
        });
        served.extend(others.map(|(name, _)| name.to_lowercase()));
    }
    served.retain(|name| !OF_NO_APPLICATION.iter().any(|it| name.starts_with(it)));
    Ok(served)
}

/// Stands for each argument, since ACL DRYRUN checks their number.
const ARGUMENT: &str = "0";

fn request<'n>(name: &'n str, table: &CommandTable) -> Option<Vec<&'n str>> {
    let length = usize::try_from(table.find(name)?.arity.unsigned_abs()).ok()?;
    let mut words: Vec<&str> = name.split('|').collect();
    words.resize(length.max(words.len()), ARGUMENT);
    Some(words)
}

fn name_of(request: &[&str]) -> String {
    let words: Vec<&str> = request.iter().copied().take_while(|word| *word != ARGUMENT).collect();
    words.join(" ").to_uppercase()
}

/// The requests whose commands a side denies to the user. `None` if it refuses ACL DRYRUN.
fn denied<'n>(
    side: &mut Side,
    shape: &Shape,
    user: &str,
    requests: &[Vec<&'n str>],
) -> Result<Option<Vec<Vec<&'n str>>>> {
    let Some(shard) = shape.shards.first() else { return Ok(None) };
    let trial = |request: &[&'n str]| [&["ACL", "DRYRUN", user], request].concat();
    let trials = [trial(&["PING"])].into_iter().chain(requests.iter().map(|it| trial(it)));
    let connection = side.connection(shard)?;
    let mut answers = connection.pipeline(&trials.collect::<Vec<_>>())?.into_iter();
    if answers.next().is_none_or(|answer| connection.checked(answer).is_err()) {
        return Ok(None);
    }
    // The arguments are made up, so a denied key or channel says nothing.
    let is_denial = |answer: &Value| replies::text(answer).contains("no permissions to run");
    let denied = requests.iter().zip(answers).filter(|(_, answer)| is_denial(answer));
    Ok(Some(denied.map(|(request, _)| request.clone()).collect()))
}
