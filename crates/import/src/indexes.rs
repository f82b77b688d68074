//! Reads the search indexes of a side, and keeps those of the target equal to them. It must never write to the source.

use std::collections::BTreeSet;

use larder_admin::indexes::{self, Definition, Indexes, leave_out_temporary};
use larder_admin::operation::Failure;

use crate::fence::Fence;
use crate::selection::Selection;
use crate::side::{self, Shape, Side};
use crate::stop::{Result, Stop};

/// The indexes of a side; `None` if it has no search.
pub fn of(side: &mut Side, shape: &Shape) -> Result<Option<Indexes>> {
    let Some(shard) = shape.shards.first() else {
        return Err(Stop::Gap("A side has no primary".to_owned()));
    };
    if side::is_memcached(&shard.info) {
        return Ok(None);
    }
    Ok(Indexes::read(side.connection(shard)?)?)
}

/// Whether a side has the search module, or has served one of its commands.
pub fn shows_search(side: &mut Side, shape: &Shape) -> Result<bool> {
    let Some(shard) = shape.shards.first() else { return Ok(false) };
    let is_search =
        |(name, calls): (&str, u64)| calls > 0 && name.to_ascii_lowercase().starts_with("ft.");
    Ok(shard.info.has_module("search")
        || side.statistics(shard)?.figures("cmdstat_", "calls").any(is_search))
}

/// The indexes of both sides when an import is planned.
pub struct Outlook {
    /// Those that the import copies.
    pub wanted: Vec<Definition>,
    pub held: Indexes,
}

impl Outlook {
    /// `None` if the import leaves indexes alone. `warnings` gets the reason, if the source has any.
    pub fn of(
        source: (&mut Side, &Shape),
        target: (&mut Side, &Shape),
        selection: &Selection,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Outlook>> {
        let found = match of(source.0, source.1) {
            Err(Stop::Failed(failure)) => {
                warnings.push(format!("No search index is copied. {}", failure.problem));
                None
            }
            Ok(None) if shows_search(source.0, source.1)? => {
                warnings.push("No search index is copied: the source has search, but refuses FT._LIST. Create the indexes on the target.".to_owned());
                None
            }
            found => found?,
        };
        let Some(Indexes { definitions: mut wanted, left_out, are_foreign }) = found else {
            return Ok(None);
        };
        warnings.extend(left_out);
        let held = match of(target.0, target.1) {
            Err(Stop::Failed(_)) if wanted.is_empty() => None,
            held => held?,
        };
        // A cluster refuses every index while one of its nodes cannot search.
        let can_search = target.1.shards.iter().all(|shard| shard.info.has_module("search"));
        let obstacle = match held.filter(|held| held.are_foreign || can_search) {
            // An index covers database 0 only.
            Some(held) if selection.has_db(0) && selection.target_db(0) == 0 => {
                warnings.extend((are_foreign && !wanted.is_empty()).then(|| {
                    "The source does not show the aliases of its search indexes, nor TEMPORARY and in some versions LANGUAGE and \
                     EF_RUNTIME. If you use them, set them on the target."
                        .to_owned()
                }));
                if target.1.is_cluster && !held.are_foreign {
                    warnings.extend(leave_out_temporary(&mut wanted));
                }
                return Ok(Some(Outlook { wanted, held }));
            }
            Some(_) => "database 0 is not copied to database 0",
            None => "a node of the target cannot search",
        };
        let names = indexes::names(&wanted).join(", ");
        warnings.extend((!wanted.is_empty()).then(|| {
            format!("No search index is copied, because {obstacle}. These are left out: {names}.")
        }));
        Ok(None)
    }
}

/// Keeps the target's indexes in step.
pub struct Indexer {
    /// The indexes that may be dropped on the target once the source lacks them.
    pub owned: BTreeSet<Vec<u8>>,
}

impl Indexer {
    pub fn copy(
        &mut self,
        mut wanted: Vec<Definition>,
        target: &mut Side,
        shape: &Shape,
        fence: &Fence,
    ) -> Result<()> {
        self.owned.extend(wanted.iter().map(|definition| definition.name.clone()));
        let Some(shard) = shape.shards.first().filter(|_| !self.owned.is_empty()) else {
            return Ok(());
        };
        let held = of(target, shape)?.unwrap_or_default();
        if shape.is_cluster && !held.are_foreign {
            // The plan has warned of them.
            leave_out_temporary(&mut wanted);
        }
        for words in held.changes(&wanted, |name| self.owned.contains(name)) {
            match fence.call(target.connection(shard)?, &words) {
                Err(error) if ["NOQUORUM", "UNCERTAIN"].iter().any(|it| error.has_code(it)) => {
                    return Err(Stop::Gap(
                        "The target cannot store a search index at present".to_owned(),
                    ));
                }
                reply => drop(reply.map_err(|error| explained(error.into(), &words))?),
            }
        }
        Ok(())
    }
}

fn explained(stop: Stop, words: &[Vec<u8>]) -> Stop {
    let Stop::Failed(failure) = stop else { return stop };
    let name = words.get(1).map(|name| name.escape_ascii().to_string()).unwrap_or_default();
    let problem = format!("The search index or alias {name} cannot be copied. {}", failure.problem);
    Failure { problem, ..failure }.into()
}
