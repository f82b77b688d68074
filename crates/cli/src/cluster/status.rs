//! `larder cluster status`: a survey as a table or as JSON, and its verdict as the exit status. It must never judge a cluster
//! itself.

use std::process::ExitCode;
use std::time::Duration;

use larder_admin::backup::age;
use larder_admin::operation::Failure;
use larder_admin::{Access, Address, Info, Pool, Survey};
use larder_base::sort::CompactSort;
use larder_cluster::layout::{Node, Verdict, ranges_text};

use super::console::{self, say, summary};
use crate::geo::expected::expected_region;
use crate::keys::bytes;
use crate::login::Login;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The exit status when the state is not known, because the login or an option is wrong.
const UNKNOWN: u8 = 3;
const TITLES: [&str; 10] =
    ["NODE", "ID", "ZONE", "ROLE", "STATE", "KEYS", "MEMORY", "LAG", "SLOTS", "VERSION"];

#[derive(clap::Args)]
pub struct Arguments {
    /// Any node of the cluster, as HOST:PORT or a redis:// URL
    address: Address,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints the status, and returns the verdict as the exit status.
pub fn run(arguments: &Arguments, access: Result<Access, String>, login: &Login) -> ExitCode {
    let given = access.and_then(|access| Ok((access, expected_region(login)?)));
    let survey = given.map_err(|reason| (reason, UNKNOWN)).and_then(|(access, region)| {
        let mut pool = Pool::new(access, REQUEST_TIMEOUT);
        pool.expected_region = region;
        let mut survey = pool.survey(&arguments.address).map_err(|error| {
            let is_loading = error.has_code("LOADING");
            let is_busy = error.has_code("BUSY");
            let is_refused = error.reply().is_some() && !is_loading && !is_busy;
            let code = if is_refused { UNKNOWN } else { Verdict::Down.exit_code() };
            let mut failure = Failure::from(error);
            if is_loading {
                failure = failure.advise(
                    "A loading node does not show its cluster, which may be serving. Name another node, or wait for the load.",
                );
            }
            if is_busy {
                failure = failure.advise("A script holds this node up. Name another node to see the cluster.");
            }
            (format!("{failure}\n{}", failure.advice()), code)
        })?;
        pool.compare(&mut survey, &|_| true);
        pool.name_unevictable(&mut survey);
        pool.name_hot_slots(&mut survey);
        pool.list_proxies(&mut survey);
        Ok(survey)
    });
    let survey = match survey {
        Ok(survey) => survey,
        Err((reason, code)) => {
            if arguments.json {
                let verdict = if code == UNKNOWN { "unknown" } else { Verdict::Down.name() };
                say(&format!("{:#}", serde_json::json!({ "verdict": verdict, "error": reason })));
            }
            crate::complain(&reason);
            return ExitCode::from(code);
        }
    };
    if arguments.json {
        say(&format!("{:#}", serde_json::json!(survey)));
    } else {
        say(&format!("{}\n{}{}", table(&survey), proxies(&survey), summary(&survey.layout)));
        if let Some(share) =
            survey.second_hop_share().filter(|_| survey.layout.owners().count() > 1)
        {
            say(&format!(
                "{:.0} % of the requests without a cluster client have taken a second hop.",
                100.0 * share
            ));
        }
        if survey.layout.verdict() == Verdict::Down && !survey.layout.is_standalone {
            let address = &arguments.address;
            say(&format!(
                "If it stays down, run `larder cluster fix {address}`. It changes nothing that loses data without --accept-loss."
            ));
        }
        say(&match age::seconds(&survey) {
            Some(seconds) => format!("The last backup is {} old.", age::text(seconds)),
            None => "No backup is recorded.".to_owned(),
        });
    }
    ExitCode::from(survey.layout.verdict().exit_code())
}

/// The proxies as a table and an empty line; nothing if there is none.
fn proxies(survey: &Survey) -> String {
    let mut rows = vec![["PROXY", "CLIENTS"].map(str::to_owned)];
    rows.extend(
        survey.proxies().iter().map(|(name, count)| [(*name).to_owned(), count.to_string()]),
    );
    if rows.len() > 1 { console::table(&rows) + "\n" } else { String::new() }
}

/// Shards in the order of their slots, each primary before its replicas.
fn table(survey: &Survey) -> String {
    let layout = &survey.layout;
    let mut nodes: Vec<&Node> = layout.nodes.iter().collect();
    nodes.compact_sort_by_key(|node| {
        let primary = node.primary().and_then(|id| layout.node(id)).unwrap_or(node);
        (
            primary.slots.is_empty(),
            primary.slots.iter().next(),
            &primary.address,
            !node.is_primary(),
        )
    });
    let mut rows = vec![TITLES.map(str::to_owned)];
    rows.extend(nodes.into_iter().map(|node| row(survey, node)));
    console::table(&rows)
}

/// In no-loss mode a primary also shows how long its replies have waited for the members, on average.
fn roles(node: &Node, info: Option<&Info>) -> String {
    let number = |name| info.and_then(|info| info.number(name));
    let role = if node.is_primary() { "primary" } else { "replica" };
    let is_witness = info.is_some_and(Info::is_witness);
    let mut roles = vec![if is_witness { "witness" } else { role }.to_owned()];
    roles.extend(node.is_keeper.then(|| "keeper".to_owned()));
    roles.extend((number("no_loss_in_sync") == Some(1)).then(|| "member".to_owned()));
    let wait = number("no_loss_wait_usec").zip(number("no_loss_waits"));
    let wait = wait.and_then(|(all, count)| all.checked_div(count)).filter(|_| node.is_primary());
    roles.extend(wait.map(|micros| format!("waits {micros} us")));
    roles.join(", ")
}

fn row(survey: &Survey, node: &Node) -> [String; TITLES.len()] {
    let info = survey.info(node.id);
    let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let memory = |info: &Info| match info.memory_limit() {
        Some(_) => {
            format!("{} of {}", info.text("used_memory_human"), info.text("maxmemory_human"))
        }
        None => info.text("used_memory_human").to_owned(),
    };
    let disk = |info: &Info| match info.storage() {
        Some(tier) => format!(", disk {} of {}", bytes(tier.file_bytes), bytes(tier.limit_bytes)),
        None => String::new(),
    };
    let state = match survey.state(node.id).and_then(|state| state.error.as_ref()) {
        Some(error) => format!("{} ({error})", node.health.name()),
        None => node.health.name().to_owned(),
    };
    let place = match info.map_or("", |info| info.text("machine")) {
        "" => cell(node.zone.clone()),
        machine => format!("{} on {machine}", cell(node.zone.clone())),
    };
    let has_slots = node.owns_slots() && !survey.layout.is_standalone;
    [
        format!("{}{}", if node.is_primary() { "" } else { "  " }, node.address),
        format!("{:.8}", node.id),
        place,
        roles(node, info),
        state,
        cell(info.map(|info| info.keys().to_string())),
        cell(info.map(|info| memory(info) + &disk(info))),
        cell(survey.lag(node.id).map(|bytes| format!("{bytes} B"))),
        cell(has_slots.then(|| format!("{} ({})", node.slots.len(), ranges_text(&node.slots)))),
        cell(info.map(Info::product)),
    ]
}
