//! Plans a command of search that needs other shards, and merges their results. `control::search::parts` answers the parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::modules::Dialect;
use larder_base::time::Millis;
use larder_commands::rules::{Replay, SearchForm};
use larder_commands::{Args, CommandError};
use larder_forward::join::{Combiner, Ending, Plan};
use larder_forward::part::Needs;
use larder_forward::plan::Planner;
use larder_forward::request::Request;
use larder_protocol::{Reply, Version};
use larder_search::{Change, Error, InfoScope, Kind, Partial, Summary, write_info};

use super::Turn;
use crate::client::connection::Client;
use crate::control::search::parts::{PART, PURGE, Task, split_summary};
use crate::control::search::{cursors, definitions, queries, unknown_index};
use crate::search::INDEXED;
use crate::search::cursors::{Opening, may_hold};
use crate::search::{LiveIndex, fault, stored};
use crate::server::held_settings::indexes;

/// The plan for a request. A query with a TIMEOUT brings its `deadline` forward.
///
/// # Errors
/// The client's reply.
pub fn plan(
    turn: Turn<'_>,
    planner: &Planner<'_>,
    client: &mut Client,
    form: SearchForm,
    request: &Request<'_>,
    deadline: &mut Millis,
) -> Result<Plan, CommandError> {
    // The request may have begun here, while this node had all slots.
    client.session.running.unfinished = None;
    let args = request.args;
    let index = turn.server.search.find(args.at(1));
    let dialect = turn.server.dialects.of(client.session.audience);
    let mut query_dialect = queries::default_dialect(turn.server, &client.session);
    let usual_deadline = *deadline;
    let mut query = |kind| {
        let index =
            index.clone().ok_or_else(|| queries::no_such_index(kind, args.at(1), dialect))?;
        let query = queries::parse(
            turn.server,
            &client.session,
            kind,
            &index,
            args.from(2),
            query_dialect,
        )?;
        query_dialect = query.query_dialect;
        if let Some(limit) = query.timeout_ms.filter(|limit| *limit > 0) {
            let limit = i64::try_from(limit).unwrap_or(i64::MAX);
            *deadline = turn.now.saturating_add(limit).min(*deadline);
        }
        let opening = query
            .has_cursor()
            .then(|| queries::opening(turn.server, &client.session, &index, planner.random));
        Ok::<_, CommandError>((
            index,
            PART,
            Task::Query(kind),
            merge_results(query, opening, planner.version),
        ))
    };
    let (index, command, task, ending) = match form {
        SearchForm::Search => query(Kind::Search)?,
        SearchForm::Aggregate => query(Kind::Aggregate)?,
        SearchForm::TagValues => query(Kind::TagValues)?,
        SearchForm::Cursor => {
            let id = args.i64(3)?;
            return Plan::of_cursor(args.all(), |node| may_hold(node, id), planner.topology)
                .ok_or(cursors::NOT_FOUND);
        }
        SearchForm::Info => {
            let scope = InfoScope::parse(args.from(2), true).map_err(fault)?;
            let index = index.ok_or_else(|| unknown_index(args.at(1), dialect))?;
            (
                Arc::clone(&index),
                PART,
                Task::Summary,
                sum_figures(index, scope, dialect, planner.version),
            )
        }
        SearchForm::Drop => {
            let Replay::Index(kind) = request.row.rules.replay else {
                unreachable!("the row says which change it is")
            };
            let proposal =
                definitions::propose(turn.server, client.view(), args, stored::parse(kind, args)?)?;
            let deletes = matches!(proposal.change, Change::Drop { deletes_keys: true, .. });
            let Some(index) = index.filter(|_| deletes) else { return planner.request(request) };
            indexes::check_members(turn.server)?;
            let words = [args.at(0), args.at(1), b"KEEPDOCS"];
            let last = planner.request(&Request::new(
                request.row,
                Args::new(&words),
                planner.is_unsharded,
            ))?;
            (index, PURGE, Task::Purge, Ending::Then(Box::new(last)))
        }
    };
    // The index is named here, so that all shards use the same one even if its alias moves meanwhile.
    let version = indexes::version(turn.server, &index.name).to_string();
    let head = [task.word(), &index.name, version.as_bytes()];
    let mut words: Vec<_> = head.iter().chain(args.from(1)).map(|word| word.to_vec()).collect();
    if query_dialect != 1 && matches!(form, SearchForm::Search | SearchForm::Aggregate) {
        // All shards must read the query alike.
        let after_query = head.len() + 2;
        words.splice(
            after_query..after_query,
            [b"DIALECT".to_vec(), query_dialect.to_string().into_bytes()],
        );
    }
    let shards = (planner.topology, turn.server.node.engine.keyspace.is_unsharded(INDEXED));
    let mut plan = Plan::gather(command, Needs::Search, words, ending, shards);
    if *deadline < usual_deadline {
        plan.note_own_timeout();
    }
    Ok(plan)
}

fn merge_results(
    query: larder_search::Request,
    opening: Option<Opening>,
    version: Version,
) -> Ending {
    ending(version, move |results, reply| {
        let parts = results.into_iter().map(|result| Partial::decode(&result));
        let parts = parts.collect::<Result<_, _>>()?;
        match opening {
            Some(opening) => opening.reply(&query, parts, reply),
            None => query.reply(parts, reply),
        }
    })
}

fn sum_figures(
    index: Arc<LiveIndex>,
    scope: InfoScope,
    dialect: Dialect,
    version: Version,
) -> Ending {
    ending(version, move |results, reply| {
        // A node reports all its keys, however often it was asked for further slots.
        let by_node: BTreeMap<_, _> = results.iter().map(|result| split_summary(result)).collect();
        let nodes: Vec<_> = by_node.into_values().map(Summary::decode).collect::<Result<_, _>>()?;
        write_info((&index.name, &index.schema), &nodes, scope, dialect, reply);
        Ok(())
    })
}

fn ending(
    version: Version,
    write: impl FnOnce(Vec<Vec<u8>>, &mut Reply<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Ending {
    let combiner: Combiner = Box::new(move |results| {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, version);
        if let Err(error) = write(results, &mut reply) {
            reply.error_bytes(error.as_bytes());
        }
        out
    });
    Ending::Reply(combiner)
}
