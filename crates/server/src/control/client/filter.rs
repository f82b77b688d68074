//! Which connections CLIENT LIST and CLIENT KILL mean: conditions that must all hold, each of them or its
//! contrary (`NOT-...`). It looks at connections and does nothing to them.

use std::mem::discriminant;

use larder_base::number;
use larder_base::sort::CompactSort;
use larder_base::time::Millis;
use larder_commands::{Args, CommandError};

use crate::client::view::ClientView;

/// See the head of this file.
pub struct Filter<'a> {
    conditions: Vec<(bool, Condition<'a>)>,
    /// The connection that asks is left out, whatever it is.
    pub skip_me: bool,
}

enum Condition<'a> {
    /// In ascending order once all are read.
    Id(Vec<i64>),
    Type(&'static str),
    User(&'a [u8]),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    Name(&'a [u8]),
    LibraryName(&'a [u8]),
    LibraryVersion(&'a [u8]),
    Flags(&'a [u8]),
    Capabilities(&'a [u8]),
    Database(i64),
    /// Connected for so many seconds.
    Age(i64),
    /// Silent for so many seconds.
    Idle(i64),
}

/// Letters of CLIENT LIST's flags, of this server and of those that it may stand in for.
const FLAG_LETTERS: &[u8] = b"AbcdeEGiIMNOPrRSTtuUxB";

impl<'a> Filter<'a> {
    /// One address, as the old form of CLIENT KILL names it.
    pub fn address(address: &'a [u8]) -> Filter<'a> {
        Filter { conditions: vec![(true, Condition::Address(address))], skip_me: false }
    }

    /// The conditions of CLIENT KILL: whoever asks is spared, and numbers begin at 1.
    ///
    /// # Errors
    /// Redis's, for each kind of mistake.
    pub fn for_kill(args: Args<'a>) -> Result<Filter<'a>, CommandError> {
        const BAD_ID: CommandError = CommandError::text("ERR client-id should be greater than 0");
        Filter::parse(args, true, (1, BAD_ID))
    }

    /// The conditions of CLIENT LIST.
    ///
    /// # Errors
    /// Redis's, for each kind of mistake.
    pub fn for_list(args: Args<'a>) -> Result<Filter<'a>, CommandError> {
        const BAD_ID: CommandError = CommandError::text("ERR Invalid client ID");
        let filter = Filter::parse(args, false, (i64::MIN, BAD_ID));
        // Words that follow numbers and are no condition were meant as numbers.
        let numbers = args.len() > 3 && args.is(2, "ID");
        match filter {
            Err(fault) if numbers && fault == CommandError::SYNTAX => Err(BAD_ID),
            filter => filter,
        }
    }

    /// `least_id`: the least number that a connection may be named by, and the error for any other.
    fn parse(
        args: Args<'a>,
        skip_me: bool,
        (least_id, bad_id): (i64, CommandError),
    ) -> Result<Filter<'a>, CommandError> {
        let mut filter = Filter { conditions: Vec::new(), skip_me };
        let mut at = 2;
        while at < args.len() {
            let word = args.at(at).to_ascii_uppercase();
            let Some(value) = args.get(at + 1) else { return Err(CommandError::SYNTAX) };
            let (wanted, name) = match word.strip_prefix(b"NOT-") {
                Some(name) => (false, name),
                None => (true, &*word),
            };
            if name == b"ID" {
                let mut ids = vec![number::parse_i64(value).ok_or(bad_id.clone())?];
                at += 2;
                // More of them may follow.
                while let Some(more) = args.get(at).and_then(number::parse_i64) {
                    ids.push(more);
                    at += 1;
                }
                if ids.iter().any(|id| *id < least_id) {
                    return Err(bad_id);
                }
                filter.add(wanted, Condition::Id(ids));
                continue;
            }
            at += 2;
            if name == b"SKIPME" && wanted {
                filter.skip_me = match () {
                    () if value.eq_ignore_ascii_case(b"yes") => true,
                    () if value.eq_ignore_ascii_case(b"no") => false,
                    () => return Err(CommandError::SYNTAX),
                };
                continue;
            }
            filter.add(wanted, condition(name, value)?);
        }
        for (_, condition) in &mut filter.conditions {
            if let Condition::Id(ids) = condition {
                ids.compact_sort();
            }
        }
        Ok(filter)
    }

    /// One more condition. As in Valkey the last of each kind and sign counts, so that there are never many; only
    /// numbers of connections add up.
    fn add(&mut self, wanted: bool, condition: Condition<'a>) {
        let kind = discriminant(&condition);
        let same = |other: &&mut (bool, Condition<'a>)| {
            other.0 == wanted && discriminant(&other.1) == kind
        };
        match (self.conditions.iter_mut().find(same), condition) {
            (Some((_, Condition::Id(ids))), Condition::Id(more)) => ids.extend(more),
            (Some((_, known)), condition) => *known = condition,
            (None, condition) => self.conditions.push((wanted, condition)),
        }
    }

    /// Refuses a user that is not there.
    ///
    /// # Errors
    /// For the first one.
    pub fn check_users(&self, is_there: impl Fn(&[u8]) -> bool) -> Result<(), CommandError> {
        for (_, condition) in &self.conditions {
            if let Condition::User(name) = condition
                && !is_there(name)
            {
                return Err(CommandError::quoting([b"ERR No such user '", *name, b"'"].concat()));
            }
        }
        Ok(())
    }

    /// Whether a connection is meant. A lane never is, because it begins and ends with its client's own stream.
    pub fn has(&self, client: ClientView<'_>, now: Millis) -> bool {
        !client.session.is_lane
            && self
                .conditions
                .iter()
                .all(|(wanted, condition)| condition.holds(client, now) == *wanted)
    }
}

fn condition<'a>(name: &[u8], value: &'a [u8]) -> Result<Condition<'a>, CommandError> {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let seconds = |what: &str| match number::parse_i64(value) {
        None => Err(CommandError::new(format!("ERR {what} is not an integer or out of range"))),
        Some(..1) => Err(CommandError::new(format!("ERR {what} should be greater than 0"))),
        Some(seconds) => Ok(seconds),
    };
    Ok(match name {
        b"TYPE" => Condition::Type(kind_of(value)?),
        b"USER" => Condition::User(value),
        b"ADDR" => Condition::Address(value),
        b"LADDR" => Condition::LocalAddress(value),
        b"IP" => Condition::Ip(value),
        b"NAME" => Condition::Name(value),
        b"LIB-NAME" => Condition::LibraryName(value),
        b"LIB-VER" => Condition::LibraryVersion(value),
        b"FLAGS" => match value.iter().find(|letter| !FLAG_LETTERS.contains(letter)) {
            None => Condition::Flags(value),
            Some(_) => {
                let value = text(value);
                return Err(CommandError::new(format!(
                    "ERR Unknown flags found in the provided filter: {value}"
                )));
            }
        },
        b"CAPA" => Condition::Capabilities(value),
        b"DB" => Condition::Database(
            number::parse_i64(value)
                .filter(|db| *db >= 0)
                .ok_or(CommandError::text("ERR DB number should be between 0 and 2147483647"))?,
        ),
        b"MAXAGE" => Condition::Age(seconds("maxage")?),
        b"IDLE" => Condition::Idle(seconds("idletime")?),
        _ => return Err(CommandError::SYNTAX),
    })
}

impl Condition<'_> {
    fn holds(&self, client: ClientView<'_>, now: Millis) -> bool {
        match self {
            Condition::Id(ids) => {
                i64::try_from(client.session.id).is_ok_and(|id| ids.binary_search(&id).is_ok())
            }
            Condition::Type(kind) => client.session.kind() == *kind,
            Condition::User(name) => client.session.username() == *name,
            Condition::Address(address) => {
                client.session.remote.address.to_string().as_bytes() == *address
            }
            Condition::LocalAddress(address) => client.local_address().as_bytes() == *address,
            Condition::Ip(ip) => {
                ip_of(&client.session.remote.address.to_string()).as_bytes() == *ip
            }
            Condition::Name(name) => client.session.name == *name,
            Condition::LibraryName(name) => client.session.lib.0 == *name,
            Condition::LibraryVersion(version) => client.session.lib.1 == *version,
            Condition::Flags(letters) => {
                let flags = client.flags();
                letters.iter().all(|letter| flags.as_bytes().contains(letter))
            }
            Condition::Capabilities(letters) => {
                letters.iter().all(|letter| *letter == b'r' && client.session.modes.redirects)
            }
            Condition::Database(db) => i64::from(client.session.db.0) == *db,
            Condition::Age(seconds) => now.since(client.session.since) / 1000 >= *seconds,
            Condition::Idle(seconds) => now.since(client.session.active) / 1000 >= *seconds,
        }
    }
}

/// An address without its port, and without the brackets that keep the two apart.
fn ip_of(peer: &str) -> &str {
    let ip = peer.rsplit_once(':').map_or(peer, |(ip, _)| ip);
    ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(ip)
}

/// The value of `TYPE`.
fn kind_of(name: &[u8]) -> Result<&'static str, CommandError> {
    for known in ["normal", "pubsub", "master", "replica"] {
        if name.eq_ignore_ascii_case(known.as_bytes()) {
            return Ok(known);
        }
    }
    if name.eq_ignore_ascii_case(b"slave") {
        return Ok("replica");
    }
    if name.eq_ignore_ascii_case(b"primary") {
        return Ok("master");
    }
    let name = String::from_utf8_lossy(name).into_owned();
    Err(CommandError::new(format!("ERR Unknown client type '{name}'")))
}

#[cfg(test)]
mod tests {
    use larder_commands::Args;

    use super::{Condition, Filter, ip_of};

    #[test]
    fn numbers_add_up_and_of_all_else_the_last_counts() {
        let line = "CLIENT KILL ID 3 ID 1 2 NOT-TYPE normal NOT-TYPE pubsub TYPE replica";
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let filter = Filter::for_kill(Args::new(&words)).ok().map(|filter| filter.conditions);
        assert!(matches!(
            filter.as_deref(),
            Some([
                (true, Condition::Id(ids)),
                (false, Condition::Type("pubsub")),
                (true, Condition::Type("replica"))
            ]) if *ids == [1, 2, 3]
        ));
    }

    #[test]
    fn an_ip_has_neither_port_nor_brackets() {
        assert_eq!(
            ["127.0.0.1:80", "[::1]:80", "/socket:0"].map(ip_of),
            ["127.0.0.1", "::1", "/socket"]
        );
    }
}
