//! The lines of the log that say who changed users, options or the topology, who removed all keys, and who failed to log in. They
//! all begin with `Audit:`, and never show a password.

use std::fmt::Display;

use larder_base::time::Millis;
use larder_commands::rules::Secrets;
use larder_commands::{Args, Command};
use larder_diagnostics::timeline::Cause;
use parking_lot::Mutex;

use super::commandlog::{shortened, shortened_argument};
use crate::client::session::{Session, Via};
use crate::system::log::notice;

const FAILURES_PER_MINUTE: u64 = 10;
const MINUTE_MS: i64 = 60_000;
const RULES_MAX: usize = 64;

/// A client as the log names it.
pub fn actor(session: &Session) -> String {
    let place = match &session.sender {
        Some(sender) => format!("at {} through the node at", sender.address),
        None if session.via == Via::Link => "through the node at".to_owned(),
        None => "at".to_owned(),
    };
    format!("user '{}' {place} {}", session.username().escape_ascii(), session.remote.address)
}

/// A client as the timeline names it.
pub fn cause(session: &Session) -> Cause {
    let (address, name) = session.real_client();
    Cause::new(session.username(), address, name)
}

/// Logs what an [`actor`] did.
pub fn record(actor: &str, action: &str) {
    notice(&format!("Audit: {actor} {action}"));
}

/// Logs a request that the server has accepted.
#[cold]
pub fn record_request(session: &Session, command: &Command, args: Args<'_>) {
    // The name in the request may be a secret of `rename-command`.
    let name = command.name.to_ascii_uppercase();
    let rest = if command.row(args).rules.secrets == Secrets::UserRules {
        format!(" {}", shown_rules(args.from(1)))
    } else {
        shortened(command, args)
            .iter()
            .skip(1)
            .flat_map(|word| [" ".to_owned(), word.escape_ascii().to_string()])
            .collect()
    };
    record(&actor(session), &format!("sent {name}{rest}"));
}

/// Valid ACL rules without their passwords and hashes.
pub fn shown_rules(rules: &[&[u8]]) -> String {
    let shown = rules.iter().take(RULES_MAX).map(|rule| match rule {
        [sign @ (b'>' | b'<' | b'#' | b'!'), ..] => format!("{}(redacted)", char::from(*sign)),
        _ => shortened_argument(rule).escape_ascii().to_string(),
    });
    let more = (rules.len() > RULES_MAX).then(|| "...".to_owned());
    shown.chain(more).collect::<Vec<_>>().join(" ")
}

/// Logs failed logins, of which anybody can cause any number.
#[derive(Default)]
pub struct FailedLogins(Mutex<Minute>);

#[derive(Default)]
struct Minute {
    begun: Option<Millis>,
    failures: u64,
}

impl FailedLogins {
    /// `user` is `None` for a name that no user has, which may be a password in the wrong place.
    pub fn record(&self, user: Option<&[u8]>, address: &dyn Display, now: Millis) {
        let Some(remark) = self.0.lock().count(now) else { return };
        let user = user
            .map_or("an unknown user".to_owned(), |name| format!("user '{}'", name.escape_ascii()));
        record(&format!("{user} at {address}"), &format!("failed to log in{remark}"));
    }
}

impl Minute {
    /// Counts a failure. Returns the end of its line, if it gets one.
    fn count(&mut self, now: Millis) -> Option<String> {
        let mut unlogged = 0;
        if self.begun.is_none_or(|begun| !(-MINUTE_MS..MINUTE_MS).contains(&now.since(begun))) {
            unlogged = self.failures.saturating_sub(FAILURES_PER_MINUTE);
            *self = Minute { begun: Some(now), failures: 0 };
        }
        self.failures += 1;
        match self.failures {
            _ if unlogged > 0 => Some(format!(". {unlogged} earlier failures were not logged")),
            ..FAILURES_PER_MINUTE => Some(String::new()),
            FAILURES_PER_MINUTE => {
                Some(". Further failures in this minute are only counted".to_owned())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_beyond_the_bound_are_counted_in_the_next_line() {
        let mut minute = Minute::default();
        assert_eq!((0..100).filter_map(|at| minute.count(Millis(at))).count(), 10);
        assert!(minute.count(Millis(MINUTE_MS)).unwrap().contains("90 earlier"));
    }
}
