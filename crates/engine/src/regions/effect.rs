//! `REGION.APPLY key action payload`, the form in which changes of a key's state stand in the journal. Replicas, the AOF and
//! slot moves replay it, and links pick this region's own deltas out of it.

use std::borrow::Cow;

use larder_commands::rules::Rules;
use larder_commands::{Args, Command, CommandError, Context, Flags, Group, KeySpec, Outcome};
use larder_regions::{Malformed, Mode, Stamp, State, name_of};
use larder_store::{DbIndex, View};

use super::shadow::KeyState;

const NAME: &str = "REGION.APPLY";
const OWN: &str = "own";

/// The row of the command.
pub const APPLY: Command = Command {
    name: "region.apply",
    arity: 4,
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, "RW update")],
    ..Command::data(Group::Generic, replay, Rules::REPLACE)
};

/// A change of a key's state.
#[derive(Clone, Copy)]
pub enum Effect<'a> {
    /// The delta of a write in this region.
    Own(&'a State),
    /// The same for a key outside database 0. Its action names the database, as in `own1`, because links begin to read anywhere in
    /// the journal and so cannot follow its SELECTs.
    OwnIn(DbIndex, &'a State),
    /// A state from another region, after screening.
    Received(&'a State),
    /// The tombstones up to this stamp were forgotten.
    Forget(Stamp),
    /// The writes up to this stamp were dropped, apart from these parts.
    Prune(Stamp, &'a [u64]),
}

impl Effect<'_> {
    /// Calls `record` with each request that replays the change.
    pub fn requests(self, key: &[u8], mut record: impl FnMut(&[&[u8]])) {
        let mut request = |action: &str, payload: &[u8]| {
            record(&[NAME.as_bytes(), key, action.as_bytes(), payload]);
        };
        match self {
            Effect::Own(delta) | Effect::OwnIn(DbIndex(0), delta) => delta.encode_pieces(|piece| {
                debug_assert!(State::decode(piece).is_ok(), "replicas can replay {delta:?}");
                request(OWN, piece);
            }),
            Effect::OwnIn(DbIndex(db), delta) => {
                delta.encode_pieces(|piece| request(&format!("{OWN}{db}"), piece));
            }
            Effect::Received(state) => state.encode_pieces(|piece| request("received", piece)),
            Effect::Forget(settled) => request("forget", &settled.0.to_le_bytes()),
            Effect::Prune(settled, parts) => {
                let words = [&settled.0].into_iter().chain(parts);
                request("prune", &words.flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>());
            }
        }
    }

    /// The request that replays an encoded delta of this region.
    pub fn own_request<'b>(key: &'b [u8], delta: &'b [u8]) -> [&'b [u8]; 4] {
        [NAME.as_bytes(), key, OWN.as_bytes(), delta]
    }

    /// Whether a request from the journal is such a change.
    pub fn is_request(args: Args<'_>) -> bool {
        args.is(0, NAME)
    }

    /// The key's name and the encoded delta, if a request from the journal is a write of this region.
    pub fn own_delta(args: Args<'_>) -> Option<(Cow<'_, [u8]>, &[u8])> {
        let db = args.is(0, NAME).then(|| own_database(args.at(2)))??;
        Some((name_of(db, args.at(1)), args.at(3)))
    }
}

/// The database of a write in this region; `None` for any other action.
fn own_database(action: &[u8]) -> Option<u8> {
    match action.strip_prefix(OWN.as_bytes())? {
        [] => Some(0),
        digits => u8::try_from(larder_base::number::parse_u64(digits)?).ok(),
    }
}

fn replay(context: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let malformed = |_: Malformed| CommandError::text("ERR malformed region data");
    if !context.keys.keyspace().has_shadow() {
        return Err(CommandError::text("ERR regions need 'databases' below 256"));
    }
    apply(&mut context.keys, args.at(1), args.at(2), args.at(3)).map_err(malformed)?;
    // A slot import journals only the commands that count as changes.
    context.keys.count_outside();
    context.reply.ok();
    Ok(Outcome::Done)
}

fn apply(keys: &mut View<'_>, key: &[u8], action: &[u8], payload: &[u8]) -> Result<(), Malformed> {
    let is_own = own_database(action).is_some();
    if is_own || action == b"received" {
        let other = State::decode(payload)?;
        let mut state = KeyState::lock(keys, key, other.mode());
        return if is_own { state.replay_own(other) } else { state.replay_received(other) };
    }
    let (words, []) = payload.as_chunks() else { return Err(Malformed) };
    let words: Vec<u64> = words.iter().copied().map(u64::from_le_bytes).collect();
    let mut state = KeyState::lock(keys, key, Mode::Shared);
    match (action, words.split_first()) {
        (b"forget", Some((settled, []))) => state.forget(Stamp(*settled)).map(drop),
        (b"prune", Some((settled, parts))) => state.prune(Stamp(*settled), parts).map(drop),
        _ => Err(Malformed),
    }
}
