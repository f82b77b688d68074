//! Reads the function libraries of a side, and makes those of the target equal to them. It must never write to the source.

use std::collections::{BTreeMap, BTreeSet};

use larder_admin::operation::Failure;
use larder_admin::{Connection, Value, replies};

use crate::fence::Fence;
use crate::side::{self, Shape, Shard, Side};
use crate::stop::{Result, Stop};

/// The code of each library, by its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries(pub BTreeMap<String, Vec<u8>>);

impl Libraries {
    /// The libraries of all primaries. `None` if the side has no functions, or forbids listing them.
    pub fn of(side: &mut Side, shape: &Shape) -> Result<Option<Libraries>> {
        let mut all = Libraries::default();
        for shard in shape.shards.iter().rev() {
            let Some(own) = Libraries::on(side, shard)? else { return Ok(None) };
            all.0.extend(own.0);
        }
        Ok(Some(all))
    }

    pub fn on(side: &mut Side, shard: &Shard) -> Result<Option<Libraries>> {
        if side::is_memcached(&shard.info) {
            return Ok(None);
        }
        let reply = match side
            .connection(shard)?
            .call(&["FUNCTION", "LIST", "WITHCODE"])
            .map_err(Stop::from)
        {
            Err(Stop::Failed(_)) => return Ok(None),
            reply => reply?,
        };
        let library = |about: &Value| {
            let code = replies::field(about, "library_code")?.as_bytes()?;
            Some((replies::field_text(about, "library_name").to_owned(), code.to_vec()))
        };
        Ok(Some(Libraries(replies::items(&reply).iter().filter_map(library).collect())))
    }

    /// The names of the libraries that `other` lacks or has with other code.
    pub fn not_in<'a>(&'a self, other: &'a Libraries) -> impl Iterator<Item = &'a String> {
        self.0.iter().filter(|(name, code)| other.0.get(*name) != Some(code)).map(|(name, _)| name)
    }
}

/// Keeps the target's libraries in step.
pub struct Librarian {
    /// The libraries that may be deleted on the target once the source lacks them.
    pub owned: BTreeSet<String>,
}

impl Librarian {
    pub fn copy(
        &mut self,
        wanted: &Libraries,
        target: &mut Side,
        shape: &Shape,
        fence: &Fence,
    ) -> Result<()> {
        self.owned.extend(wanted.0.keys().cloned());
        for shard in shape.shards.iter().filter(|_| !self.owned.is_empty()) {
            let held = Libraries::on(target, shard)?.ok_or_else(|| {
                Failure::new(format!(
                    "The source has function libraries, and {} refuses FUNCTION LIST.",
                    shard.address
                ))
                .advise("Use a target with functions, and give its user the right +function.")
            })?;
            let connection = target.connection(shard)?;
            // Deleting comes first, because a function may have moved to another library.
            for name in held.not_in(wanted).filter(|name| self.owned.contains(*name)) {
                change(connection, &[b"FUNCTION", b"DELETE", name.as_bytes()], name, fence)?;
            }
            for (name, code) in
                wanted.0.iter().filter(|(name, code)| held.0.get(*name) != Some(code))
            {
                change(connection, &[b"FUNCTION", b"LOAD", b"REPLACE", code], name, fence)?;
            }
        }
        Ok(())
    }
}

fn change(connection: &mut Connection, words: &[&[u8]], name: &str, fence: &Fence) -> Result<()> {
    match fence.call(connection, words).map_err(Stop::from) {
        Err(Stop::Failed(failure)) => {
            let problem =
                format!("The function library {name} cannot be copied. {}", failure.problem);
            Err(Failure { problem, ..failure }
                .or_advise(
                    "Change the library on the source; docs/apps/differences.md lists what Larder lacks.",
                )
                .into())
        }
        reply => reply.map(drop),
    }
}
