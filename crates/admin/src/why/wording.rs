//! An explanation in sentences. Each claims only what the records prove.

use jiff::Timestamp;
use larder_remote::Error;
use larder_store::key_history::Reason;

use super::replies::{Report, lacks_command};
use super::{Explanation, Removal, State};
use crate::backup::age;

/// The most nodes that are named for not answering.
const FAILURES_MAX: usize = 3;

/// What the sentences need besides the explanation.
pub(super) struct Context<'c> {
    pub now_ms: i64,
    /// The key's only primary, if it has answered.
    pub owner: Option<&'c Report>,
    pub is_moving: bool,
    /// The records are complete from the removal on.
    pub is_complete: bool,
    /// Why a cache entry has no value.
    pub note: &'c str,
    pub failures: &'c [Error],
}

pub(super) fn sentences(found: &Explanation, context: &Context<'_>) -> Vec<String> {
    let mut all = vec![state(found, context)];
    if let Some(removal) = &found.removal {
        let start = if found.state == State::Present { "Earlier, it" } else { "It" };
        all.push(format!("{start} {}.", event(removal, context)));
    }
    if found.state == State::Present {
        return all;
    }
    let start = if found.removal.is_some() { "If it was written again, a" } else { "A" };
    let cause = |mass| format!("{start} possible cause is {}.", mass_event(mass, context));
    all.extend(found.possible_causes.iter().map(cause));
    if !context.is_complete {
        all.extend(context.owner.map(|owner| gap(found, owner, context)));
        all.extend(context.failures.iter().take(FAILURES_MAX).map(failure));
        let more = context.failures.len().saturating_sub(FAILURES_MAX);
        all.extend((more > 0).then(|| format!("Further nodes have not answered either: {more}.")));
    }
    all
}

fn state(found: &Explanation, context: &Context<'_>) -> String {
    match (found.state, found.ttl_ms) {
        (State::Present, ttl) => {
            let ttl = ttl.map_or("has no TTL".to_owned(), |ms| {
                format!("expires in {}", age::text(ms.unsigned_abs().div_ceil(1000)))
            });
            format!("The key exists, and {ttl}. {}", context.note).trim_end().to_owned()
        }
        (State::Absent, _) => "The key does not exist.".to_owned(),
        (State::Unknown, _) if context.is_moving => {
            "The key was not found. Its slot is moving, so it may be on its way, and its latest removal is unknown.".to_owned()
        }
        (State::Unknown, _) => {
            "The key's primary has given no answer, so it is unknown whether the key exists, and what last became of it.".to_owned()
        }
    }
}

fn reason_of(removal: &Removal) -> Option<Reason> {
    Reason::ALL.into_iter().find(|reason| reason.name() == removal.reason)
}

/// What happened to the key, without a subject.
fn event(removal: &Removal, context: &Context<'_>) -> String {
    let (what, why) = match reason_of(removal) {
        Some(Reason::Expired) => ("expired", ""),
        Some(Reason::FieldsExpired) => ("expired with its last field", ""),
        Some(Reason::Evicted) => ("was evicted", ", because memory was full"),
        Some(Reason::Damaged) => ("was deleted", ", because its value on disk was damaged"),
        Some(Reason::Deleted) => ("was deleted", ""),
        Some(Reason::Emptied) => ("lost its last element", ""),
        Some(Reason::Renamed) => ("was renamed or moved", ""),
        Some(Reason::Migrated) => ("was sent to another server by MIGRATE", ""),
        Some(Reason::Invalidated) => ("was invalidated", ""),
        Some(Reason::Region) => ("was removed or invalidated by another region", ""),
        Some(Reason::Flushed | Reason::Swapped) | None => ("was removed", ""),
    };
    format!("{what} {}{why}{}", when(removal.time_ms, context), author(removal))
}

fn mass_event(removal: &Removal, context: &Context<'_>) -> String {
    let what = match reason_of(removal) {
        Some(Reason::Flushed) => "the flush of its database",
        Some(Reason::Swapped) => "the exchange of its database with another",
        Some(Reason::Invalidated) => "an invalidation of many keys",
        Some(Reason::Region) => "a change of the group of regions",
        _ => "a removal of many keys",
    };
    format!("{what} {}{}", when(removal.time_ms, context), author(removal))
}

/// Such as `, by DEL from user 'shop' at 10.0.0.7:40112 (checkout)`.
fn author(removal: &Removal) -> String {
    let script = if removal.in_script { " in a script" } else { "" };
    let command = removal.command.as_ref().map(|command| format!("{command}{script}"));
    let client = [
        removal.user.as_ref().map(|user| format!("user '{user}'")),
        removal.client.as_ref().map(|address| match removal.user {
            Some(_) => format!("at {address}"),
            None => format!("the client at {address}"),
        }),
        removal.client_name.as_ref().map(|name| format!("({name})")),
    ];
    let client: Vec<String> = client.into_iter().flatten().collect();
    let client = (!client.is_empty()).then(|| client.join(" "));
    let parts: Vec<String> = command.into_iter().chain(client).collect();
    if parts.is_empty() { String::new() } else { format!(", by {}", parts.join(" from ")) }
}

fn moment(time_ms: i64) -> String {
    match Timestamp::from_millisecond(time_ms) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        Err(_) => "an unknown time".to_owned(),
    }
}

fn when(time_ms: i64, context: &Context<'_>) -> String {
    format!("at {} ({})", moment(time_ms), ago(time_ms, context))
}

fn ago(time_ms: i64, context: &Context<'_>) -> String {
    let seconds = u64::try_from(context.now_ms.saturating_sub(time_ms) / 1000).unwrap_or(0);
    format!("{} ago", age::text(seconds))
}

/// What the primary's records leave open.
fn gap(found: &Explanation, owner: &Report, context: &Context<'_>) -> String {
    if !owner.is_recording {
        return format!(
            "Its primary {} records no removals, because key-history is off.",
            owner.node
        );
    }
    let reach = format!("{} ({})", moment(owner.reach_ms), ago(owner.reach_ms, context));
    let why = match owner.reach_ms > owner.since_ms {
        true => "newer records have replaced the older ones",
        false => "its primary started, took over or began to record only then",
    };
    match (&found.removal, found.possible_causes.is_empty()) {
        (Some(_), _) => format!("Later removals up to {reach} are unknown, because {why}."),
        (None, true) => format!(
            "It has not been removed since {reach}. It never existed, or was removed or lost earlier. That is unknown, because {why}."
        ),
        (None, false) => format!("Removals before {reach} are unknown, because {why}."),
    }
}

fn failure(error: &Error) -> String {
    match lacks_command(error) {
        true => format!(
            "Node {} records no removals, because it is not Larder 0.8 or later.",
            error.address
        ),
        false => format!("This node may know more, but has not answered: {error}.")
            .replace(char::is_control, "?"),
    }
}
