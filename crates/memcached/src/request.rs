//! A decoded request: what the server is to do, and in which form it answers.

use std::borrow::Cow;

use crate::dump::DumpFormat;
use crate::operation::Operation;
use crate::reply::Form;

/// The key under which older clients ask ElastiCache for its nodes.
pub const DISCOVERY_KEY: &[u8] = b"AmazonElastiCache:cluster";

/// One step of work. A `get` of several keys is one request for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// What the server is to do.
    pub action: Action<'a>,
    /// Writes the reply.
    pub form: Form<'a>,
}

/// What the server is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Runs an operation on an item.
    Item {
        /// What is done.
        operation: Operation,
        /// The item's key; owned if it came in base64.
        key: Cow<'a, [u8]>,
        /// The bytes to store.
        value: &'a [u8],
    },
    /// Refuses a value that is too large. If there is a key, its old value is deleted, because the client wanted it gone.
    TooLarge(Option<Cow<'a, [u8]>>),
    /// Nothing but [`Form::write_done`]: the reply is known already.
    Answer,
    /// The same, and then the connection is closed.
    Close,
    /// Logs in.
    Login {
        /// The user's name.
        user: &'a [u8],
        /// The user's password.
        password: &'a [u8],
    },
    /// Deletes all items at this expiration time; 0 = now.
    Flush(i64),
    /// Reports figures.
    Stats(Report),
    /// Resets the counters.
    ResetStats,
    /// Lists items, at most so many.
    Dump(DumpFormat, u64),
    /// Lists the nodes for ElastiCache's auto discovery.
    Discover,
    /// Sets the memory limit, in MiB.
    LimitMemory(u64),
    /// Sets how much is logged, as that many flags `-v` do.
    SetVerbosity(u64),
    /// Reads the files of TLS again.
    ReloadCertificates,
    /// Ends the server.
    Shutdown,
}

/// The groups of figures that `stats` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// `stats`
    General,
    /// `stats settings`
    Settings,
    /// `stats items`
    Items,
    /// `stats slabs`
    Slabs,
    /// `stats sizes`
    Sizes,
}

impl Report {
    /// The argument of `stats` that asks for it.
    pub fn name(self) -> &'static str {
        match self {
            Report::General => "",
            Report::Settings => "settings",
            Report::Items => "items",
            Report::Slabs => "slabs",
            Report::Sizes => "sizes",
        }
    }

    /// The inverse of [`Report::name`].
    pub fn parse(name: &[u8]) -> Option<Report> {
        let all = [Report::General, Report::Settings, Report::Items, Report::Slabs, Report::Sizes];
        all.into_iter().find(|report| report.name().as_bytes() == name)
    }
}

impl<'a> Request<'a> {
    #[inline]
    pub(crate) fn item(
        operation: Operation,
        key: &'a [u8],
        value: &'a [u8],
        form: Form<'a>,
    ) -> Request<'a> {
        Request { action: Action::Item { operation, key: key.into(), value }, form }
    }

    /// A request that gets this line and has no other effect.
    pub(crate) fn line(line: &'static str) -> Request<'a> {
        Request { action: Action::Answer, form: Form::line(line, false) }
    }

    /// A request without a reply.
    pub(crate) fn silent(action: Action<'a>) -> Request<'a> {
        Request { action, form: Form::line("", true) }
    }
}
