//! Logs of remarkable commands: slow ones, large requests, large replies. Each keeps a bounded number of
//! entries with shortened arguments. It knows no command but those whose arguments are secret.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use larder_base::sort::CompactSort;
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

/// So many different requests are remembered after their entries have left the log, and for so long.
const DROPPED_MAX: usize = 32;
const DROPPED_SECONDS: i64 = 86_400;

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

/// The entries of equal requests.
#[derive(Clone, Debug)]
pub struct Repeated {
    /// The one with the largest amount.
    pub worst: Remarkable,
    /// Their number.
    pub count: usize,
    /// The time of the newest.
    pub last_s: i64,
}

impl Repeated {
    fn of(entry: Remarkable) -> Repeated {
        Repeated { count: 1, last_s: entry.at_s, worst: entry }
    }

    fn add(&mut self, entry: &Remarkable) {
        (self.count, self.last_s) = (self.count + 1, self.last_s.max(entry.at_s));
        if entry.amount > self.worst.amount {
            self.worst = entry.clone();
        }
    }
}

struct Entries {
    next_id: i64,
    newest: VecDeque<Remarkable>,
    /// The worst of those that `newest` had no room for.
    dropped: Vec<Repeated>,
}

impl Entries {
    fn drop_oldest(&mut self) {
        let Some(entry) = self.newest.pop_back() else { return };
        self.dropped.retain(|it| entry.at_s - it.last_s < DROPPED_SECONDS);
        if let Some(known) = self.dropped.iter_mut().find(|it| it.worst.args == entry.args) {
            known.add(&entry);
        } else if self.dropped.len() < DROPPED_MAX {
            self.dropped.push(Repeated::of(entry));
        } else if let Some(least) = self.dropped.iter_mut().min_by_key(|it| it.worst.amount)
            && least.worst.amount < entry.amount
        {
            *least = Repeated::of(entry);
        }
    }
}

/// One log.
pub struct CommandLog {
    /// Above all amounts if none is kept.
    limit: AtomicU64,
    len_max: AtomicUsize,
    inner: Mutex<Entries>,
}

impl CommandLog {
    /// An empty log: amounts from `limit` on are kept (-1 = none), at most `len_max` of them.
    pub const fn new(limit: i64, len_max: usize) -> CommandLog {
        CommandLog {
            limit: AtomicU64::new(least(limit)),
            len_max: AtomicUsize::new(len_max),
            inner: Mutex::new(Entries { next_id: 0, newest: VecDeque::new(), dropped: Vec::new() }),
        }
    }

    /// Changes limit and length.
    pub fn configure(&self, limit: i64, len_max: usize) {
        self.limit.store(least(limit), Ordering::Relaxed);
        self.len_max.store(len_max, Ordering::Relaxed);
        let mut inner = self.inner.lock();
        inner.newest.truncate(len_max);
        if len_max == 0 {
            inner.dropped.clear();
        }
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
        let id = inner.next_id;
        inner.next_id += 1;
        inner.newest.push_front(Remarkable { id, at_s, amount, args, subjects, peer, name });
        if inner.newest.len() > self.len_max.load(Ordering::Relaxed) {
            inner.drop_oldest();
        }
    }

    /// The newest entries, at most `count`.
    pub fn newest(&self, count: usize) -> Vec<Remarkable> {
        self.inner.lock().newest.iter().take(count).cloned().collect()
    }

    /// The `count` worst requests and the `count` newest of the others, each with all its entries.
    pub fn grouped(&self, count: usize) -> Vec<Repeated> {
        let inner = self.inner.lock();
        let mut groups: BTreeMap<&OwnedArgs, Repeated> =
            inner.dropped.iter().map(|it| (&it.worst.args, it.clone())).collect();
        for entry in &inner.newest {
            let group = groups.entry(&entry.args).and_modify(|it| it.add(entry));
            group.or_insert_with(|| Repeated::of(entry.clone()));
        }
        let mut worst: Vec<Repeated> = groups.into_values().collect();
        drop(inner);
        worst.compact_sort_by(|a, b| b.worst.amount.cmp(&a.worst.amount));
        let mut others = worst.split_off(count.min(worst.len()));
        others.compact_sort_by(|a, b| (b.last_s, b.worst.id).cmp(&(a.last_s, a.worst.id)));
        worst.extend(others.into_iter().take(count));
        worst
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.inner.lock().newest.len()
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Forgets all entries.
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.newest.clear();
        inner.dropped.clear();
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

    #[test]
    fn the_worst_request_outlasts_any_number_of_others() {
        let log = CommandLog::new(0, 4);
        let add = |word: String, amount| {
            log.add(1, amount, (vec![word.into()], Subjects::default()), String::new(), b"");
        };
        add("worst".to_owned(), 693);
        (0..25).for_each(|turn| add("repeated".to_owned(), 50 - turn));
        (0..500).for_each(|turn| add(turn.to_string(), 11));
        let groups = log.grouped(2);
        let figures: Vec<_> = groups.iter().map(|it| (it.worst.amount, it.count)).collect();
        assert_eq!(figures, [(693, 1), (50, 25), (11, 1), (11, 1)]);
        assert_eq!(groups[2].worst.args, [b"499"]);
    }
}
