//! `larder follow --report`: the tables and columns whose changes have deleted most entries, and the cure for each.

use std::cmp::Reverse;

use larder_base::sort::CompactSort;
use larder_follow::catalog::{Catalog, Table};
use postgres_protocol::escape::escape_identifier;

use super::Subject;
use super::cache::{Cache, Loss};
use super::fault::Fault;
use crate::display::plural;

const CAUSES_MAX: usize = 10;
const UNFOLLOWED_MAX: usize = 20;

const TABLES: &str = "SELECT nspname, relname, EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped), relkind = 'p' \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm', 'f') AND relpersistence <> 't' AND NOT relispartition AND nspname <> 'information_schema' ORDER BY 1, 2";

/// A table of the database, followed or not.
struct Listed {
    name: (String, String),
    has_generated_column: bool,
    is_partitioned: bool,
}

/// One reason for which entries were deleted.
struct Cause<'l> {
    count: u64,
    what: String,
    cure: Option<String>,
    sample: &'l [u8],
}

/// Asks the database and the cache, and returns the text.
pub fn make(subject: &Subject, cache: &mut Cache) -> Result<String, Fault> {
    let (mut database, _) = subject.connect(false)?;
    subject.check(&mut database)?;
    let (catalog, report) = (subject.catalog(&mut database)?, cache.report()?);
    let listed =
        database.query(TABLES).map_err(|it| subject.explain(it))?.into_iter().filter_map(|row| {
            let [schema, name, generated, partitioned] = <[_; 4]>::try_from(row).ok()?;
            Some(Listed {
                name: (schema?, name?),
                has_generated_column: generated? == "t",
                is_partitioned: partitioned? == "t",
            })
        });
    let listed = listed.collect::<Vec<_>>();
    let source = &subject.source;
    let bound_ms = cache.bound.as_millis();
    let mut lines = vec![match report.delay {
        Some(delay) if delay < cache.bound => {
            format!(
                "{source} was confirmed {} ms ago, and the bound is {bound_ms} ms.",
                delay.as_millis()
            )
        }
        _ => format!(
            "No follower confirms {source} in all slots, so entries live for only {bound_ms} ms. Start one, or read its log."
        ),
    }];
    lines.push(format!(
        "It has had {}. The counts are those of the primaries since their start.\n",
        plural(usize::try_from(report.resets).unwrap_or(usize::MAX), "reset")
    ));
    let mut causes: Vec<Cause<'_>> = report
        .losses
        .iter()
        .flat_map(|it| causes(it, &catalog, &listed))
        .filter(|it| it.count > 0)
        .collect();
    causes.compact_sort_by_key(|it| Reverse(it.count));
    let total: u64 = causes.iter().map(|it| it.count).sum();
    lines.push(if total == 0 {
        "No change has deleted an entry yet.".to_owned()
    } else {
        format!("Deleted entries: {total}")
    });
    for Cause { count, what, cure, sample } in causes.iter().take(CAUSES_MAX) {
        lines.push(format!("\n{count:>9} {:>3} %  {what}", count * 100 / total));
        let sample =
            (!sample.is_empty()).then(|| format!("Such as the key {}", sample.escape_ascii()));
        lines.extend(sample.iter().chain(cure).map(|it| format!("{:17}{it}", "")));
    }
    let unfollowed: Vec<_> = listed
        .iter()
        .filter(|it| catalog.tables().iter().all(|table| table.name != it.name))
        .collect();
    if !unfollowed.is_empty() {
        let names: Vec<_> =
            unfollowed.iter().take(UNFOLLOWED_MAX).map(|it| shown(&it.name)).collect();
        let more = if unfollowed.len() > UNFOLLOWED_MAX { ", ..." } else { "" };
        lines.push(format!(
            "\nNot followed, so their entries live for only {bound_ms} ms: {}{more}",
            names.join(", ")
        ));
        lines.push(
            "The SQL of --print-setup adds each ordinary table that has a primary key.".to_owned(),
        );
    }
    Ok(lines.join("\n"))
}

fn shown((schema, name): &(String, String)) -> String {
    format!("{schema}.{name}").replace(char::is_control, "?")
}

fn causes<'l>(loss: &'l Loss, catalog: &Catalog, listed: &[Listed]) -> Vec<Cause<'l>> {
    let Some(table) = catalog.tables().iter().find(|it| it.names().any(|name| **name == loss.name))
    else {
        return Vec::new();
    };
    let (name, sample) = (shown(&table.name), loss.sample.as_slice());
    let Some(column) = table.columns.iter().find(|it| *it.tag == loss.name) else {
        let cure = "Look its rows up by equality on an indexed column, and split a join into such queries. If the value needs the whole table, give it a short TTL instead.";
        return vec![Cause {
            count: loss.whole,
            what: format!("Any change of {name}"),
            cure: Some(cure.to_owned()),
            sample,
        }];
    };
    let column = column.name.replace(char::is_control, "?");
    let cure = cure_for_column(table, listed.iter().find(|it| it.name == table.name));
    vec![
        Cause {
            count: loss.whole,
            what: format!("Changes of {name} with unknown values of {column}"),
            cure: Some(cure),
            sample,
        },
        Cause {
            count: loss.by_value,
            what: format!("Changes of the entry's own rows of {name}, by {column}"),
            cure: None,
            sample,
        },
    ]
}

fn cure_for_column(table: &Table, listed: Option<&Listed>) -> String {
    let name = format!("{}.{}", escape_identifier(&table.name.0), escape_identifier(&table.name.1))
        .replace(char::is_control, "?");
    match listed {
        _ if table.has_old_rows => "Commits of over 1,024 rows, TRUNCATE and migrations cause this. Commit fewer rows at a time.".to_owned(),
        Some(Listed { has_generated_column: true, .. }) => {
            "Look its rows up by their key. REPLICA IDENTITY FULL would make its updates fail from PostgreSQL 18 on, because it has a generated column.".to_owned()
        }
        Some(Listed { is_partitioned: true, .. }) => format!("Set REPLICA IDENTITY FULL on each partition of {name}."),
        _ => format!("ALTER TABLE {name} REPLICA IDENTITY FULL;"),
    }
}
