//! Finds the applications that a restart or the end of a password would cut off. Open connections stay logged in, so without these
//! questions nothing would show until they end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use larder_base::address::Address;

use super::failure::Failure;
use super::session::{Session, Task};
use crate::info::Info;
use crate::replies;

/// It allows for a proxy's pause after a refusal, and for its dial.
const DIAL_WAIT_MAX: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(250);
/// The name of the proxy of `larder up` begins with this. That proxy gets each new password by itself.
pub const EMBEDDED_PROXY: &str = "larder-up/";
/// A message names at most so many.
const NAMED_MAX: usize = 20;

/// The nodes that answer, and whose INFO has this field with at least this value. Redis, Valkey and release 0.8 cannot tell.
fn nodes_with(session: &Session, field: &str, least: u64) -> Vec<Address> {
    let survey = session.survey();
    let tells =
        |info: &Info| info.number("silent_proxies").is_some() && info.number(field) >= Some(least);
    let nodes = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_some_and(tells));
    nodes.map(|node| node.address.clone()).collect()
}

fn list<'n>(names: impl ExactSizeIterator<Item = &'n String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named: Vec<String> =
        names.take(NAMED_MAX).map(|it| it.escape_debug().to_string()).collect();
    named.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}

/// Lets the live proxies dial again. Returns a sentence about those that cannot.
pub(super) fn stranded_proxies(session: &mut Session) -> Result<Option<String>, Failure> {
    let nodes = nodes_with(session, "proxy_trunks", 1);
    for reply in session.pool.each(&nodes, |node| node.call(&["CLIENT", "REDIAL"])) {
        reply?;
    }
    let begun = Instant::now();
    loop {
        let mut owing = BTreeSet::new();
        for text in session.pool.each(&nodes, |node| node.text(&["INFO", "proxies"])) {
            let info = Info::parse(&text?);
            let own = info.figures("proxy_", "owes_dial").filter(|(_, owes)| *owes > 0);
            owing.extend(own.map(|(name, _)| name.replace("%3A", ":")));
        }
        if owing.is_empty() {
            return Ok(None);
        }
        if begun.elapsed() > DIAL_WAIT_MAX {
            return Ok(Some(format!(
                "These proxies cannot connect again, so their applications would be cut off: {}.",
                list(owing.iter())
            )));
        }
        session.operator.progress("Waiting for the proxies to prove that they can connect again.");
        std::thread::sleep(POLL);
    }
}

/// Among the `kept` passwords, it stands for those that each node's files give the user.
pub(super) const OF_FILES: &str = "FILES";

/// The connections that count as holders of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Among {
    /// All clients and proxies, and recent logins.
    All,
    /// Proxies and their clients. Nodes and tools share the user, and their connections look like any direct client's.
    Proxied,
    /// Only the proxies themselves.
    Proxies,
}

/// The request for the clients of a user that hold none of the `kept` passwords. Each is a rule: `>password` or `#hash`.
fn holders_request<'w>(user: &'w str, kept: &'w [String], among: Among) -> Vec<&'w str> {
    let words = ["CLIENT", "HOLDERS", user].into_iter().chain(kept.iter().map(String::as_str));
    words.chain((among != Among::All).then_some("PROXIED")).collect()
}

/// Returns a sentence about the clients that use another password of this user than the `kept` ones. It waits until earlier logins
/// have proved to be the last ones.
pub(super) fn holders(
    session: &mut Session,
    user: &str,
    kept: &[String],
    among: Among,
) -> Result<Option<String>, Failure> {
    // A proxy that cannot dial keeps its last password, and is listed if that matters.
    if among != Among::Proxies {
        stranded_proxies(session)?;
    }
    let request = holders_request(user, kept, among);
    let nodes = nodes_with(session, "proxy_trunks", u64::from(among != Among::All));
    let begun = Instant::now();
    loop {
        let waited = i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX);
        let mut ages = BTreeMap::new();
        for reply in session.pool.each(&nodes, |it| it.call(&request)) {
            for [holder, age] in replies::items(&reply?).as_chunks().0 {
                let (age, known) =
                    (age.as_integer().unwrap_or(-1), ages.entry(replies::lossy(holder)));
                known.and_modify(|known: &mut i64| *known = age.min(*known)).or_insert(age);
            }
        }
        // A proxy is listed as `name@address`.
        ages.retain(|holder, _| among != Among::Proxies || holder.contains('@'));
        ages.retain(|holder, _| !holder.starts_with(EMBEDDED_PROXY));
        if ages.is_empty() {
            return Ok(None);
        }
        if among == Among::Proxies {
            return Ok(Some(format!(
                "These proxies log in as user {user}, so all their applications would be cut off: {}.",
                list(ages.keys())
            )));
        }
        ages.retain(|_, age| *age < waited);
        if !ages.is_empty() {
            return Ok(Some(format!(
                "Clients at these addresses still use the old password of user {user}, and could not connect again: {}.",
                list(ages.keys())
            )));
        }
        session.operator.progress("Waiting up to 20 s for further logins with the old password.");
        std::thread::sleep(POLL);
    }
}

/// The step that closes the connections which have logged in with another password of this user.
pub(super) fn close_holders(user: &str, kept: Vec<String>, among: Among) -> Task<'static> {
    let text = format!("Close the connections that have used an old password of user {user}");
    let user = user.to_owned();
    Task::new(text, move |session| {
        let nodes = nodes_with(session, "proxy_trunks", 0);
        let request = [holders_request(&user, &kept, among), vec!["KILL"]].concat();
        for reply in session.pool.each(&nodes, |it| it.call(&request)) {
            reply?;
        }
        Ok(())
    })
}
