//! Logs of remarkable commands: slow ones, large requests, large replies. Each keeps a bounded number of
//! entries with shortened arguments. It knows no command but those whose arguments are secret.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use larder_commands::rules::Secrets;
use larder_commands::{Args, Command};
use larder_engine::request::OwnedArgs;
use larder_store::DbIndex;
use parking_lot::Mutex;

use super::subjects::{REDACTED, Subjects};
use crate::config::options;

/// Arguments kept of an entry.
const ARGS_MAX: usize = 32;
/// Bytes kept of an argument.
pub const ARG_BYTES_MAX: usize = 128;

/// Bytes kept of a client's name, which may be as long as a client likes.
const NAME_BYTES_MAX: usize = 1024;

/// One entry.
#[derive(Clone, Debug)]
pub struct Remarkable {
    /// Number, counting since the start.
    pub id: i64,
    /// Seconds since 1970.
    pub at_s: i64,
    /// Microseconds or bytes, as the log goes.
    pub amount: i64,
    /// The request, shortened.
    pub args: OwnedArgs,
    /// The keys and channels among `args`.
    pub subjects: Subjects,
    /// The client's address.
    pub peer: String,
    /// The client's name, or its beginning.
    pub name: Vec<u8>,
}

/// One log.
pub struct CommandLog {
    /// Above all amounts if none is kept.
    limit: AtomicU64,
    len_max: AtomicUsize,
    inner: Mutex<(i64, VecDeque<Remarkable>)>,
}

impl CommandLog {
    /// An empty log: amounts from `limit` on are kept (-1 = none), at most `len_max` of them.
    pub const fn new(limit: i64, len_max: usize) -> CommandLog {
        CommandLog {
            limit: AtomicU64::new(least(limit)),
            len_max: AtomicUsize::new(len_max),
            inner: Mutex::new((0, VecDeque::new())),
        }
    }

    /// Changes limit and length.
    pub fn configure(&self, limit: i64, len_max: usize) {
        self.limit.store(least(limit), Ordering::Relaxed);
        self.len_max.store(len_max, Ordering::Relaxed);
        self.inner.lock().1.truncate(len_max);
    }

    /// Whether this amount is remarkable.
    #[inline]
    pub fn wants(&self, amount: u64) -> bool {
        amount >= self.limit.load(Ordering::Relaxed)
    }

    /// Adds an entry.
    pub fn add(
        &self,
        at_s: i64,
        amount: i64,
        (args, subjects): (OwnedArgs, Subjects),
        peer: String,
        name: &[u8],
    ) {
        if self.len_max.load(Ordering::Relaxed) == 0 {
            // Off: no number is given away.
            return;
        }
        let name = name.get(..NAME_BYTES_MAX).unwrap_or(name).to_vec();
        let mut inner = self.inner.lock();
        let id = inner.0;
        inner.0 += 1;
        inner.1.push_front(Remarkable { id, at_s, amount, args, subjects, peer, name });
        inner.1.truncate(self.len_max.load(Ordering::Relaxed));
    }

    /// The newest entries, at most `count`.
    pub fn newest(&self, count: usize) -> Vec<Remarkable> {
        self.inner.lock().1.iter().take(count).cloned().collect()
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.inner.lock().1.len()
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Forgets all entries.
    pub fn clear(&self) {
        self.inner.lock().1.clear();
    }
}

/// The least amount that is kept; below zero there is none.
const fn least(limit: i64) -> u64 {
    if limit < 0 { u64::MAX } else { limit.unsigned_abs() }
}

/// Whether an argument of a request must never be shown, because it is a password.
fn is_secret(secrets: Secrets, args: Args<'_>, at: usize) -> bool {
    let follows = |distance: usize, word| args.is(at - distance, word);
    let is_secret_option = |name: &[u8]| {
        let row = std::str::from_utf8(name).ok().and_then(options::find);
        row.is_some_and(|(_, row, _)| row.kind == options::Kind::Secret || row.name == "masteruser")
    };
    match secrets {
        Secrets::None => false,
        Secrets::From(first) => at >= first,
        Secrets::UserRules => at >= 2,
        Secrets::Login => at > 2 && (follows(1, "AUTH") || follows(2, "AUTH")),
        Secrets::TargetLogin => {
            at > 6 && (follows(1, "AUTH") || follows(1, "AUTH2") || follows(2, "AUTH2"))
        }
        Secrets::OptionValues => at > 2 && is_secret_option(args.at(at - 1)),
    }
}

/// The arguments of a request as others may see them.
pub fn presentable(command: &Command, args: Args<'_>) -> OwnedArgs {
    let secrets = command.row(args).rules.secrets;
    let show = |(at, arg): (usize, &&[u8])| {
        if is_secret(secrets, args, at) { REDACTED.to_vec() } else { arg.to_vec() }
    };
    args.all().iter().enumerate().map(show).collect()
}

/// The same, shortened to what a log keeps.
pub fn shortened(command: &Command, args: Args<'_>) -> OwnedArgs {
    let secrets = command.row(args).rules.secrets;
    let (count, kept) = (args.len(), kept_of(args));
    let mut short: OwnedArgs = Vec::with_capacity(kept + 1);
    for (at, arg) in args.all().iter().enumerate().take(kept) {
        short.push(match is_secret(secrets, args, at) {
            true => REDACTED.to_vec(),
            false => shortened_argument(arg),
        });
    }
    if kept < count {
        short.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    short
}

/// The shortened request, with what is needed to redact it for a reader.
pub fn logged(command: &Command, args: Args<'_>, db: DbIndex) -> (OwnedArgs, Subjects) {
    (shortened(command, args), Subjects::of(command, args, db, kept_of(args)))
}

/// The number of arguments that a log keeps.
fn kept_of(args: Args<'_>) -> usize {
    if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() }
}

/// An argument, or its beginning and the number of bytes that are left out.
pub fn shortened_argument(arg: &[u8]) -> Vec<u8> {
    match arg.split_at_checked(ARG_BYTES_MAX) {
        Some((head, rest)) if !rest.is_empty() => {
            [head, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => arg.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_not_kept_with_every_entry() {
        let log = CommandLog::new(0, 2);
        for name in [&b"short"[..], &[b'n'; 100_000]] {
            log.add(1, 2, Default::default(), String::new(), name);
        }
        let lens: Vec<usize> = log.newest(2).iter().map(|entry| entry.name.len()).collect();
        assert_eq!(lens, [NAME_BYTES_MAX, 5]);
    }
}
