//! Which arguments of a logged request are keys or channels, so that the request can be redacted for each reader. It must never
//! know users.

use larder_commands::rules::Touches;
use larder_commands::{Args, Command};
use larder_store::DbIndex;

/// Stands for an argument that the reader may not see.
pub const REDACTED: &[u8] = b"(redacted)";

/// What an argument names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A key in this database. `None` stands for any database.
    Key(Option<DbIndex>),
    /// A channel.
    Channel,
    /// A pattern of channels.
    ChannelPattern,
}

/// The keys and channels among the first arguments of a request.
#[derive(Clone, Debug, Default)]
pub struct Subjects {
    /// The name of the command, and that of its subcommand.
    public: usize,
    /// The arguments that are described.
    count: usize,
    named: Vec<(usize, Subject)>,
    /// The other arguments belong to these keys and channels alone. Those of a script or of a search may hold any name or value.
    is_complete: bool,
}

impl Subjects {
    /// Describes the first `count` arguments of a request that ran in `db`.
    pub fn of(command: &Command, args: Args<'_>, db: DbIndex, count: usize) -> Subjects {
        let touches = command.row(args).rules.touches;
        let stays_in_database = matches!(touches, Touches::Keys | Touches::KeysByOptions { .. });
        let publishes = matches!(touches, Touches::Channel | Touches::ShardChannel);
        let mut is_complete = (stays_in_database || publishes) && command.rules.script.is_none();
        let mut named = Vec::new();
        let mut add = |at: usize, subject| match at < count {
            true => named.push((at, subject)),
            false => is_complete = false,
        };
        command.key_positions(args, |at| add(at, Subject::Key(stays_in_database.then_some(db))));
        match touches {
            Touches::Channel | Touches::ShardChannel => add(1, Subject::Channel),
            Touches::Channels | Touches::ShardChannels | Touches::FormerShardChannels => {
                (1..count).for_each(|at| add(at, Subject::Channel));
            }
            Touches::ChannelPatterns => (1..count).for_each(|at| add(at, Subject::ChannelPattern)),
            _ => {}
        }
        let public = 1 + usize::from(command.subcommand(args).is_some());
        Subjects { public, count, is_complete: is_complete && !named.is_empty(), named }
    }

    /// The positions of the keys.
    pub fn keys(&self) -> impl Iterator<Item = usize> {
        self.named.iter().filter(|(_, it)| matches!(it, Subject::Key(_))).map(|(at, _)| *at)
    }

    /// Replaces the keys and channels that a reader may not see. The other arguments stay only if the reader may see all that the
    /// request can concern.
    pub fn redact(
        &self,
        words: &mut [Vec<u8>],
        sees_all_keys: bool,
        may_see: impl Fn(Subject, &[u8]) -> bool,
    ) {
        let verdicts = self
            .named
            .iter()
            .filter_map(|&(at, subject)| Some((at, may_see(subject, words.get(at)?))));
        let verdicts: Vec<(usize, bool)> = verdicts.collect();
        if (self.is_complete || sees_all_keys) && verdicts.iter().all(|&(_, is_seen)| is_seen) {
            return;
        }
        let mut visible = vec![false; self.count];
        for (at, is_seen) in verdicts {
            visible.get_mut(at).into_iter().for_each(|it| *it = is_seen);
        }
        for (word, is_visible) in words.iter_mut().zip(visible).skip(self.public) {
            if !is_visible {
                *word = REDACTED.to_vec();
            }
        }
    }
}
