//! Reads the users, options and search indexes that go into a backup. It must never let a password or another plain secret through.

use std::collections::BTreeMap;

use larder_config::options::{self, Kind};
use larder_remote::{Connection, Error};

use super::manifest::Settings;
use crate::concerns::Concern;
use crate::definitions::{self, is_secret_option};
use crate::indexes::Indexes;
use crate::operation::{Failure, Session};

/// Rules by user, or values by option.
pub type Map = BTreeMap<String, String>;

/// The settings that most primaries have. What they refuse to show is left out, with a warning.
pub fn collect(session: &mut Session, warnings: &mut Vec<String>) -> Result<Settings, Failure> {
    let addresses: Vec<_> = session.layout().owners().map(|node| node.address.clone()).collect();
    let mut read = |what: &str, ask: fn(&mut Connection) -> Result<Map, Error>| {
        let answers: Result<Vec<Map>, Error> =
            session.pool.each(&addresses, ask).into_iter().collect();
        let maps = match answers {
            Ok(maps) => maps,
            Err(error) if error.reply().is_some() => {
                warnings.push(format!("The backup will hold no {what}. {}", Failure::from(error)));
                return Ok(None);
            }
            Err(error) => return Err(Failure::from(error)),
        };
        // Shards may have machines of different sizes, and a restore sets no option that depends on them.
        let counts = |(name, _): &(&String, &String)| {
            what == "users" || Concern::of(name) != Concern::Machines
        };
        let is_equal = |a: &Map, b: &Map| a.iter().filter(counts).eq(b.iter().filter(counts));
        let votes = |map: &Map| maps.iter().filter(|other| is_equal(other, map)).count();
        let chosen = maps.iter().zip(&addresses).rev().max_by_key(|(map, _)| votes(map));
        if let Some((_, address)) = chosen.filter(|(map, _)| votes(map) < maps.len()) {
            warnings.push(format!(
                "The primaries differ in their {what}. The backup takes those of {address}."
            ));
        }
        Ok(chosen.map(|(map, _)| map.clone()))
    };
    let (users, options) = (read("users", users)?, read("options", options)?);
    let mut settings = Settings { users, options, indexes: None };
    // A single server does not use these, so its values must not replace those of a cluster that it moves into.
    if let Some(options) = settings.options.as_mut().filter(|_| session.layout().is_standalone) {
        options.retain(|name, _| !name.starts_with("cluster-"));
    }
    // A user who may not read indexes gets no warning if there are none.
    let count = |id| session.survey().info(id)?.number("search_number_of_indexes");
    let has_none = session.layout().owners().all(|node| count(node.id) == Some(0));
    if let Some(address) = addresses.first().filter(|_| !has_none) {
        match Indexes::read(session.pool.connection(address)?) {
            Ok(found) => {
                let found = found.unwrap_or_default();
                settings.set_indexes(&found.definitions);
                warnings.extend(found.left_out);
            }
            // The snapshot of a single server holds them anyway.
            Err(error) if error.reply().is_some() && session.layout().is_standalone => {}
            Err(error) if error.reply().is_some() => warnings
                .push(format!("The backup will hold no search indexes. {}", Failure::from(error))),
            Err(error) => return Err(error.into()),
        }
    }
    for users in settings.users.iter_mut() {
        users.retain(|name, rules| {
            let is_text = !format!("{name}{rules}").contains(char::REPLACEMENT_CHARACTER);
            warnings.extend((!is_text).then(|| {
                format!("User {name} is left out, because its name or its rules are not UTF-8.")
            }));
            is_text
        });
    }
    Ok(settings)
}

/// The users of a node. ACL LIST shows passwords only as hashes.
pub fn users(connection: &mut Connection) -> Result<Map, Error> {
    Ok(definitions::users(&connection.call(&["ACL", "LIST"])?))
}

/// The options of a node that a backup may hold.
pub fn options(connection: &mut Connection) -> Result<Map, Error> {
    let mut options = definitions::option_values(&connection.call(&["CONFIG", "GET", "*"])?);
    options.retain(|name, _| is_saved(name));
    Ok(options)
}

/// Whether an option belongs in a backup. One that we do not know may be a secret.
pub fn is_saved(name: &str) -> bool {
    options::find(name).is_some_and(|(_, row, _)| {
        let is_secret = row.kind == Kind::Secret || is_secret_option(name);
        !is_secret && options::is_shared(row, true) && name != crate::definitions::PROFILE_REVISION
    })
}
