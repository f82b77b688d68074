//! Keys that match a prefix of the group, but lie in a database where that prefix does not hold. Nothing about them reaches another
//! region, although all links are up. It must never change a server.

use std::ops::ControlFlow;

use larder_base::DatabaseSet;
use larder_regions::{Mode, Settings};
use larder_remote::Error;
use serde::Serialize;

use super::{Primary, in_databases, scan_until};
use crate::Pool;
use crate::replies::shown;

/// One such key, which stands for all of its database.
#[derive(Debug, Serialize)]
pub struct Stray {
    /// Its database.
    pub database: u8,
    /// Its printable name.
    pub key: String,
    /// The mode of its prefix.
    pub mode: &'static str,
    /// The flags that resolve it, as a sentence.
    #[serde(skip)]
    pub advice: String,
}

impl Stray {
    /// The sentence that describes it.
    #[must_use]
    pub fn problem(&self, region: &str) -> String {
        let Stray { database, key, mode, .. } = self;
        format!(
            "Region {region} has keys such as '{key}' in database {database}, where the {mode} prefixes do not hold. Their changes reach \
             no other region, so stale values can be served."
        )
    }
}

/// One stray key of each database that has any. It reads about `limit` keys of each database of each primary.
pub(super) fn find(
    pool: &mut Pool,
    primaries: &[Primary],
    group: &Settings,
    limit: usize,
) -> Result<Vec<Stray>, Error> {
    let mut strays: Vec<Stray> = Vec::new();
    for Primary { address, info, .. } in primaries {
        let occupied = info.databases().into_iter().filter_map(|(db, _)| u8::try_from(db).ok());
        let is_open = |db: &u8| group.may_miss(*db) && strays.iter().all(|it| it.database != *db);
        let open: DatabaseSet = occupied.filter(is_open).collect();
        in_databases(pool.connection(address)?, open, |connection, db| {
            let mut seen = 0;
            scan_until(connection, |_, keys| {
                seen += keys.len();
                let found = keys.iter().find_map(|key| Some((*key, group.missed_mode(db, key)?)));
                strays.extend(found.map(|(key, mode)| Stray {
                    database: db,
                    key: shown(key),
                    mode: mode.name(),
                    advice: advice(group, db, mode),
                }));
                let is_done = found.is_some() || seen >= limit;
                Ok::<_, Error>(if is_done {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })
        })?;
    }
    Ok(strays)
}

fn advice(group: &Settings, db: u8, mode: Mode) -> String {
    let with = |set: DatabaseSet| set.iter().chain([db]).collect::<DatabaseSet>();
    let cure = match mode {
        Mode::Shared => "Shared keys must be in database 0.".to_owned(),
        Mode::Invalidate | Mode::Local => format!(
            "If they are a cache, name all databases of your caches, as in --invalidate-databases {}.",
            with(group.databases)
        ),
    };
    format!(
        "{cure} If they are to stay in their region, add --local-databases {}.",
        with(group.local_databases)
    )
}
