//! The document behind the status page (/api/status). This node asks the others with the credentials of the viewer, so the
//! page shows nothing that the viewer could not ask for.

pub(crate) mod charts;
mod details;
pub(crate) mod local;
mod pools;
mod prefixes;

use std::collections::BTreeMap;
use std::net::IpAddr;

use larder_admin::keys::printable;
use larder_admin::misses::Misses;
use larder_admin::{Access, Address, Pool, Survey, Value, replies};
use larder_cluster::NodeId;
use larder_diagnostics::timeline::copies;
use larder_diagnostics::timeline::merging::{self, Merged};
use serde::Serialize;

use self::charts::Point;
use self::details::{Details, QUESTIONS};
pub(crate) use self::pools::Pools;
use self::prefixes::Prefixes;
use crate::access::Admitted;
use crate::host::{Host, Proof, Viewer};

/// The page sends neither command, but shows what they would show only to a viewer who may.
const FURTHER_RIGHTS: [&[&str]; 2] = [charts::LATENCIES, &["CLIENT", "LIST"]];

#[derive(Serialize)]
struct Status<'s> {
    time_ms: u64,
    /// The node that answers.
    node: &'s str,
    /// The viewer.
    user: String,
    /// The same as `larder cluster status --json` prints.
    survey: &'s Survey,
    /// Whether the survey covers the whole cluster, so that its verdict means something.
    has_verdict: bool,
    /// Why the other nodes were not asked.
    notice: Option<String>,
    /// The commands that the viewer may not run.
    denied: Vec<String>,
    details: BTreeMap<String, Details>,
    prefixes: Option<Prefixes>,
    misses: Option<Misses>,
    events: Vec<Merged>,
    /// The end of the charts.
    points: Vec<Point>,
}

/// One request for the status.
pub(crate) struct Request {
    pub admitted: Admitted,
    /// The address at which the request arrived. The client port listens there, too.
    pub local: IpAddr,
    pub time_ms: u64,
}

/// The status as JSON. It blocks while other nodes answer.
pub(crate) fn read(host: &dyn Host, pools: &Pools, request: &Request) -> Option<String> {
    let viewer = &*request.admitted.viewer;
    let own = local::survey(host, viewer, request.local)?;
    let has_verdict =
        !own.layout.is_standalone || own.info(own.seed)?.text("cluster_enabled") != "1";
    let mut others = BTreeMap::new();
    let surveyed = match has_verdict && !local::is_alone(&own) {
        true => survey_all(host, pools, request, &mut others).map(Some),
        false if has_verdict => Ok(None),
        false => Err("this node is starting, or this user may not run CLUSTER NODES".to_owned()),
    };
    let (survey, notice) = match surveyed {
        Ok(survey) => (survey.unwrap_or(own), None),
        Err(reason) => (own, Some(format!("The other nodes were not asked: {reason}."))),
    };
    others.insert(survey.seed, ask_self(&survey, viewer));
    let details = others.iter().filter_map(|(id, answer)| {
        Some((id.to_string(), Details::new(survey.info(*id)?, &answer.replies, host, viewer)))
    });
    let samples = others.iter().filter_map(|(id, answer)| Some((*id, answer.samples.as_ref()?)));
    let denied = QUESTIONS.iter().chain(&FURTHER_RIGHTS).filter(|words| !viewer.may_run(words));
    let pasts = || others.iter().map(|(id, answer)| (*id, details::info_reply(&answer.replies)));
    let mut events = timeline(&survey, &others, viewer);
    events.retain(|event| has_verdict || !event.is_of_cluster());
    let status = Status {
        time_ms: request.time_ms,
        node: survey.seed.as_str(),
        user: printable(viewer.name()),
        survey: &survey,
        has_verdict,
        notice,
        denied: denied.map(|question| details::command_name(question)).collect(),
        details: details.collect(),
        prefixes: Prefixes::new(&survey, &samples.collect::<Vec<_>>(), viewer),
        misses: Misses::of(survey.states.values().filter_map(|state| state.info.as_ref())),
        events,
        points: charts::recent(&survey, pasts(), request),
    };
    serde_json::to_string(&status).ok()
}

/// The events of all nodes. Those of a node that does not answer come from the copies on the others.
fn timeline(
    survey: &Survey,
    answers: &BTreeMap<NodeId, Answer>,
    viewer: &dyn Viewer,
) -> Vec<Merged> {
    let all = survey.layout.nodes.iter().map(|node| node.id);
    let silent: Vec<NodeId> = all.filter(|id| !answers.contains_key(id)).collect();
    let own = if silent.is_empty() { None } else { viewer.read(&copies::QUESTION) };
    let held = answers.values().filter_map(|answer| answer.copies.as_ref()).chain(&own);
    let told = answers.iter();
    let told = told.map(|(id, it)| (*id, merging::events_in(details::info_reply(&it.replies))));
    let lists = told.chain(copies::newest(held.map(replies::text), &silent));
    let name = |id| Some(survey.layout.node(id)?.address.to_string());
    merging::merge(lists.filter_map(|(id, events)| Some((id, name(id)?, events))), viewer.sight())
}

/// A node's replies to [`QUESTIONS`]; `None` for a command that was not sent or failed.
type Replies = [Option<Value>; QUESTIONS.len()];

/// All that one node has replied.
struct Answer {
    replies: Replies,
    /// The reply to [`prefixes::question`].
    samples: Option<Value>,
    /// The reply of another node to [`copies::QUESTION`], while some node is silent.
    copies: Option<Value>,
}

fn ask_self(survey: &Survey, viewer: &dyn Viewer) -> Answer {
    let replies = QUESTIONS.map(|question| viewer.read(question));
    let question = prefixes::question(survey, survey.seed, details::key_stats_reply(&replies));
    let samples = question
        .and_then(|words| viewer.read(&words.iter().map(String::as_str).collect::<Vec<_>>()));
    Answer { replies, samples, copies: None }
}

/// This node's address for other nodes, and the viewer's login there.
pub(crate) fn login_for_peers(
    host: &dyn Host,
    Admitted { viewer, credentials }: &Admitted,
    local: IpAddr,
) -> Result<(Address, Access), String> {
    if viewer.proof() == Proof::Certificate {
        return Err("a login by certificate cannot be passed on to them".to_owned());
    }
    let (port, tls) = host.peer_port().ok_or(
        "that needs a plain port, or tls-port together with tls-cluster or tls-replication",
    )?;
    let text =
        |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| "the login is not UTF-8");
    let user = credentials.as_ref().map(|login| text(&login.user)).transpose()?;
    let password = credentials.as_ref().map(|login| text(&login.password)).transpose()?;
    let seed = Address::new(local.to_canonical().to_string(), port);
    Ok((seed, Access { user, password, tls }))
}

/// Surveys all nodes, and collects the replies of all but this one.
fn survey_all(
    host: &dyn Host,
    pools: &Pools,
    request: &Request,
    replies: &mut BTreeMap<NodeId, Answer>,
) -> Result<Survey, String> {
    let viewer = &request.admitted.viewer;
    let (seed, access) = login_for_peers(host, &request.admitted, request.local)?;
    pools.with(access, &**viewer, |pool| {
        pool.ask_for_migrations(viewer.may_run(&["CLUSTER", "GETSLOTMIGRATIONS"]));
        let mut survey = pool.survey(&seed).map_err(|error| error.to_string())?;
        // The survey starts from another node while this one does not answer clients.
        survey.seed = host.id().filter(|id| survey.states.contains_key(id)).unwrap_or(survey.seed);
        pool.compare(&mut survey, &|command| viewer.may_run(command));
        pool.list_proxies(&mut survey);
        if viewer.may_run(&["KEYSTATS"]) {
            pool.name_hot_slots(&mut survey);
        }
        pool.retain(|address| {
            *address == seed || survey.layout.nodes.iter().any(|node| node.address == *address)
        });
        replies.extend(ask_others(pool, &survey, &**viewer));
        Ok(survey)
    })
}

fn ask_others(pool: &mut Pool, survey: &Survey, viewer: &dyn Viewer) -> Vec<(NodeId, Answer)> {
    let nodes = survey.layout.nodes.iter().filter(|node| node.id != survey.seed);
    let nodes: Vec<_> = nodes.filter_map(|node| Some((node, survey.info(node.id)?))).collect();
    let addresses: Vec<Address> = nodes.iter().map(|(node, _)| node.address.clone()).collect();
    let allowed = QUESTIONS.map(|question| viewer.may_run(question));
    let answers = pool.each_numbered(&addresses, |number, connection| {
        let info = nodes.get(number);
        let mut replies = Replies::default();
        for ((question, reply), is_allowed) in QUESTIONS.iter().zip(&mut replies).zip(allowed) {
            let words = info.and_then(|(_, info)| details::as_known(question, info));
            if let Some(words) = words.filter(|_| is_allowed) {
                *reply = connection.pipeline(&[words])?.pop().filter(|it| !it.is_error());
            }
        }
        let key_stats = details::key_stats_reply(&replies);
        let samples = match info
            .and_then(|(node, _)| prefixes::question(survey, node.id, key_stats))
        {
            Some(question) => connection.pipeline(&[question])?.pop().filter(|it| !it.is_error()),
            None => None,
        };
        let copies = match nodes.len() + 1 < survey.layout.nodes.len() {
            true => connection.pipeline(&[copies::QUESTION.to_vec()])?.pop(),
            false => None,
        };
        Ok(Answer { replies, samples, copies })
    });
    let answers = nodes.iter().zip(answers);
    answers.filter_map(|((node, _), replies)| Some((node.id, replies.ok()?))).collect()
}
