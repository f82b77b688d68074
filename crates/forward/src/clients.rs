//! CLIENT LIST, KILL and UNBLOCK across nodes, and the IDs that they rely on.

use larder_base::number::parse_i64;
use larder_commands::Args;
use larder_commands::rules::{ClientsForm, Merge};
use larder_protocol::Version;

use crate::frame::{integer, string};
use crate::join::Join;

/// Smaller IDs come from nodes that count from 1, so several nodes may have them.
const UNIQUE_ID_MIN: u64 = 1 << 40;

/// Where a cluster node begins to count its clients. A random start needs no agreement, and also differs after a restart.
/// The IDs stay below 2^53, which JavaScript and Lua can represent.
pub fn first_id(random: u64) -> u64 {
    UNIQUE_ID_MIN + (random >> 12)
}

/// Whether an ID names at most one client of the cluster.
pub fn is_unique(id: i64) -> bool {
    u64::try_from(id).is_ok_and(|id| id >= UNIQUE_ID_MIN)
}

/// How the other nodes' replies are added to the entry node's `own`; `None` if they are not asked.
pub fn join(form: ClientsForm, args: Args<'_>, own: &[u8], version: Version) -> Option<Join> {
    let (crosses, merge) = match form {
        ClientsForm::List => return string(own).map(|_| Join::Clients(version, own.to_vec())),
        ClientsForm::ById => (integer(own)? == 0 && is_unique(parse_i64(args.at(2))?), Merge::Sum),
        ClientsForm::Kill if args.len() == 3 => {
            (own.starts_with(b"-ERR No such client"), Merge::OneSucceeded)
        }
        ClientsForm::Kill => (integer(own)? < named_clients(args)?, Merge::Sum),
    };
    crosses.then(|| Join::WithOwn(merge, own.to_vec()))
}

/// Whether CLIENT KILL names its clients by ID or address. On other nodes, any other filter would also match the links of this one.
pub fn names_its_clients(args: Args<'_>) -> bool {
    args.len() == 3 || (2..args.len()).step_by(2).any(|at| args.is(at, "ID") || args.is(at, "ADDR"))
}

/// How many clients CLIENT KILL names by ID or address.
fn named_clients(args: Args<'_>) -> Option<i64> {
    let (mut at, mut named) = (2, 0);
    while at < args.len() {
        let ids = args.from(at + 1).iter().map_while(|word| parse_i64(word));
        if args.is(at, "ID") {
            for id in ids.clone() {
                named += is_unique(id).then_some(1)?;
            }
        }
        named += i64::from(args.is(at, "ADDR"));
        at += 1 + ids.count().max(1);
    }
    Some(named)
}
