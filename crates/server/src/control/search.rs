//! The FT commands. `search` holds the indexes, and the crate `search` parses and answers.

mod cluster;
pub mod cursors;
pub mod definitions;
pub mod parts;
pub mod queries;

use larder_base::modules::Dialect;
use larder_commands::rules::{Forwarding, IndexChange, Replay, Route, Rules, SearchForm};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_search::{
    Definition, Error, InfoScope, Kind, Summary, begin_set, write_info, write_name,
};

use self::definitions::{run, run_unless_done};
use crate::client::session::Via;
use crate::control::all_slots;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::search::{INDEXED, LiveIndex, fault};

const SEARCH: Draft = Command { since: "0.2.0", ..Command::control(Group::Search) };
const READ: Draft = Command { flags: Flags::READONLY.or(Flags::MODULE), ..SEARCH };
const CHANGE: Draft = Command { flags: Flags::WRITE.or(Flags::MODULE), ..SEARCH };
const ADDITION: Draft = Command { flags: CHANGE.flags.or(Flags::DENYOOM), ..SEARCH };

const fn changes(kind: IndexChange) -> Rules {
    Rules::PRIMARY.replay(Replay::Index(kind))
}

const fn drops(kind: IndexChange) -> Rules {
    changes(kind).forwarding(Forwarding::Search(SearchForm::Drop))
}

const fn on_all_slots(form: SearchForm) -> Rules {
    Rules::at(Route::EverySlot).forwarding(Forwarding::Search(form))
}

/// The reply of FT.INFO for a missing index. Clients match this text.
pub fn unknown_index(name: &[u8], dialect: Dialect) -> CommandError {
    fault(Error::missing_index("Unknown index name", name).in_dialect(dialect))
}

const QUERY_COST: &str =
    "O(N) where N is the number of keys that match. KNN in a graph takes about O(log N).";
const SCAN_COST: &str = "O(1). The existing keys are indexed in the background.";
const DROP_COST: &str = "O(1), or O(N) if the N keys of the index are deleted.";

const CREATE: Command = Command {
    name: "ft.create",
    arity: -5,
    complexity: SCAN_COST,
    summary: "Creates a search index over hashes or JSON documents.",
    usage: "index [ON <HASH | JSON>] [PREFIX count prefix [prefix ...]] [SCORE score] [TEMPORARY seconds] [STOPWORDS count [word [word ...]]] SCHEMA definition [definition ...]",
    ..ADDITION.with(changes(IndexChange::Create))
};
const ALTER: Command = Command {
    name: "ft.alter",
    arity: -6,
    complexity: SCAN_COST,
    summary: "Adds fields to a search index.",
    usage: "index SCHEMA ADD definition [definition ...]",
    ..ADDITION.with(changes(IndexChange::Alter))
};
const DROP_INDEX: Command = Command {
    name: "ft.dropindex",
    arity: -2,
    complexity: DROP_COST,
    summary: "Removes a search index, and with DD also its keys.",
    usage: "index [DD]",
    ..CHANGE.with(drops(IndexChange::DropIndex))
};
const DROP: Command = Command {
    name: "ft.drop",
    arity: -2,
    complexity: DROP_COST,
    summary: "Removes a search index, and without KEEPDOCS also its keys.",
    usage: "index [KEEPDOCS]",
    ..CHANGE.with(drops(IndexChange::Drop))
};
const ADD_ALIAS: Command = Command {
    name: "ft.aliasadd",
    arity: 3,
    summary: "Gives a search index an alias.",
    usage: "alias index",
    ..ADDITION.with(changes(IndexChange::AddAlias))
};
const DELETE_ALIAS: Command = Command {
    name: "ft.aliasdel",
    arity: 2,
    summary: "Removes an alias of a search index.",
    usage: "alias",
    ..CHANGE.with(changes(IndexChange::DeleteAlias))
};

/// The form of a command that a primary sends to its replicas.
const fn unless_done(name: &'static str, row: Command) -> ControlCommand {
    let summary =
        "Changes a search index for a replica, and succeeds if the change is already made.";
    ControlCommand::exclusive(Command { name, summary, ..row }, run_unless_done)
}

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "ft.search",
            arity: -3,
            complexity: QUERY_COST,
            summary: "Finds the keys that match a query.",
            usage: "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [WITHSORTKEYS] [RETURN count field [field ...]] [SORTBY field [ASC | DESC]] [LIMIT offset count] [TIMEOUT milliseconds] [PARAMS count name value [name value ...]] [DIALECT dialect]",
            ..READ.with(on_all_slots(SearchForm::Search))
        },
        |call, args| queries::answer(call, Kind::Search, args),
    ),
    ControlCommand::new(
        Command {
            name: "ft.aggregate",
            arity: -3,
            complexity: QUERY_COST,
            summary: "Groups, filters and sorts the keys that match a query.",
            usage: "index query [VERBATIM] [LOAD count field [field ...]] [step [step ...]] [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] [TIMEOUT milliseconds] [PARAMS count name value [name value ...]] [DIALECT dialect]",
            ..READ.with(on_all_slots(SearchForm::Aggregate))
        },
        |call, args| queries::answer(call, Kind::Aggregate, args),
    ),
    ControlCommand::new(
        Command {
            name: "ft.cursor",
            since: "0.3.0",
            arity: -4,
            complexity: "O(N) where N is the number of rows.",
            summary: "Reads the next rows of an aggregation, or closes its cursor.",
            usage: "<READ | DEL> index cursor [COUNT count]",
            ..READ.with(Rules::LOCAL.forwarding(Forwarding::Search(SearchForm::Cursor)))
        },
        cursors::run,
    ),
    ControlCommand::new(
        Command {
            name: "ft.tagvals",
            since: "0.3.0",
            arity: 3,
            complexity: "O(N) where N is the number of tags.",
            summary: "Lists the distinct tags of a field.",
            usage: "index field",
            ..READ.with(on_all_slots(SearchForm::TagValues))
        },
        |call, args| queries::answer(call, Kind::TagValues, args),
    ),
    ControlCommand::new(
        Command {
            name: "ft.info",
            arity: -2,
            summary: "Describes a search index.",
            usage: "index [LOCAL | PRIMARY | CLUSTER]",
            ..READ.with(on_all_slots(SearchForm::Info))
        },
        info,
    ),
    ControlCommand::new(
        Command {
            name: "ft._list",
            complexity: "O(N) where N is the number of indexes.",
            summary: "Lists the search indexes.",
            ..READ.with(Rules::PRIMARY)
        },
        list,
    ),
    ControlCommand::new(
        Command {
            name: "ft._definitions",
            complexity: "O(N) where N is the size of all definitions.",
            summary: "Returns the stored form of all search indexes, for backups and imports.",
            ..READ.with(Rules::PRIMARY)
        },
        |call, _| {
            let encoded = Definition::encode_all(&call.runner.server.search.definitions());
            call.reply().bulk(&encoded);
            Ok(())
        },
    ),
    parts::READING,
    parts::PURGING,
    ControlCommand::exclusive(CREATE, run),
    ControlCommand::exclusive(ALTER, run),
    ControlCommand::exclusive(DROP_INDEX, run),
    ControlCommand::exclusive(DROP, run),
    ControlCommand::exclusive(ADD_ALIAS, run),
    ControlCommand::exclusive(DELETE_ALIAS, run),
    ControlCommand::exclusive(
        Command {
            name: "ft.aliasupdate",
            summary: "Points an alias at a search index, even if another index has that alias.",
            rules: changes(IndexChange::UpdateAlias),
            ..ADD_ALIAS
        },
        run,
    ),
    unless_done("ft._createifnx", CREATE),
    unless_done("ft._alterifnx", ALTER),
    unless_done("ft._dropindexifx", DROP_INDEX),
    unless_done("ft._dropifx", DROP),
    unless_done("ft._aliasaddifnx", ADD_ALIAS),
    unless_done("ft._aliasdelifx", DELETE_ALIAS),
];

fn info(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, dialect) = (call.runner.server, call.dialect());
    let scope = InfoScope::parse(args.from(2), server.cluster.is_on()).map_err(fault)?;
    // To a client of the forwarding port, the whole cluster is one node.
    let is_local = scope == InfoScope::Local && call.session.via == Via::Direct;
    if !is_local && !all_slots::has_all_keys(call, INDEXED, args)? {
        return Ok(());
    }
    let index = server.search.find(args.at(1)).ok_or_else(|| unknown_index(args.at(1), dialect))?;
    let summary = visible_summary(call, &index, args.at(1));
    write_info((&index.name, &index.schema), &[summary], scope, dialect, &mut call.reply());
    Ok(())
}

/// The figures of an index that the client has called `name`.
fn visible_summary(call: &Call<'_, '_, '_>, index: &LiveIndex, name: &[u8]) -> Summary {
    let mut summary = index.summary();
    let rights = queries::KeyRights::of(call, Kind::Search, name);
    // The reason may quote a value.
    summary.last_failure.take_if(|(key, _)| !rights.allow(key));
    summary
}

fn list(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let all = call.runner.server.search.all();
    let dialect = call.dialect();
    let mut reply = call.reply();
    begin_set(all.len(), dialect, &mut reply);
    all.iter().for_each(|index| write_name(&index.name, &mut reply));
    Ok(())
}
