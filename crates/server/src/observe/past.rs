//! What the status page asks of a node's past: the counters behind its charts, and the sections of INFO that hold samples, events
//! and busy clients. Those are no metrics and too long for `all`, so only their names bring them.

use std::collections::BTreeMap;
use std::time::Duration;

use larder_acl::User;
use larder_commands::{Args, Flags};
use larder_diagnostics::clients;
use larder_diagnostics::history::{self, Sample};
use larder_diagnostics::timeline::Sight;

use crate::client::session::Session;
use crate::server::Server;
use crate::server::users::Accounts;
use crate::system::clock;

/// Appends the sections that a request names.
pub fn append(text: &mut String, server: &Server, session: &Session, args: Args<'_>) {
    let may = |right: fn(&Accounts, &User) -> bool| {
        session.login.user.as_ref().is_none_or(|user| right(&server.users, user))
    };
    let sight =
        || Sight { users: may(Accounts::may_list_users), clients: may(Accounts::may_list_clients) };
    let sections: [(&str, &dyn Fn() -> String); 5] = [
        ("History", &|| server.history.lock().text()),
        ("Recent", &|| server.history.lock().recent_text()),
        ("Timeline", &|| server.timeline.lock().text(sight())),
        ("Timelinecopies", &|| server.timeline.lock().copies_text(sight())),
        ("Busyclients", &|| match sight() {
            Sight { clients: true, users } => clients::text(&server.busy_clients.list(users)),
            Sight { clients: false, .. } => String::new(),
        }),
    ];
    for (name, lines) in sections {
        if args.from(1).iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes())) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            text.extend([gap, "# ", name, "\r\n", &lines()]);
        }
    }
}

/// The counters of the charts since the start of the process. CONFIG RESETSTAT does not change them.
pub fn counters(server: &Server) -> Sample {
    // The lock keeps a reset from coming between the two.
    let earlier = server.counted_before_reset.lock();
    let mut counters = since_reset(server);
    counters.add(&earlier);
    let [(system, user), _] = clock::processor_seconds();
    let cpu = Duration::try_from_secs_f64(system + user).unwrap_or_default();
    counters.cpu_ms = u64::try_from(cpu.as_millis()).unwrap_or(u64::MAX);
    counters
}

/// The counters in the reports that the workers write on their timers. It never wakes or stops a worker.
pub fn since_reset(server: &Server) -> Sample {
    let (registry, applier) = (&server.node.engine.registry, server.applier_number());
    let stats = server.reports.totals(applier).0.stats;
    let served = server.reports.commands_of(|state| state != applier);
    let replicated = server.reports.commands_of(|state| state == applier);
    let (mut requests, mut applied, mut latency) = (0, 0, BTreeMap::new());
    let mut expected_errors = stats.probes;
    for (name, number) in registry.rows() {
        if let Some(command) = served.get(*number).filter(|_| history::is_request(name)) {
            requests += command.calls;
            let mut below = 0;
            for (bound, count) in command.took.by_doubling() {
                *latency.entry(bound).or_default() += count - std::mem::replace(&mut below, count);
            }
        }
        let has =
            |flag| registry.find_row(name.as_bytes()).is_some_and(|(_, it)| it.flags.has(flag));
        applied += replicated.get(*number).filter(|_| has(Flags::WRITE)).map_or(0, |it| it.calls);
        // Such as those of a replica that calls before its primary has loaded.
        let internal =
            served.get(*number).filter(|_| !history::is_request(name) && has(Flags::ADMIN));
        expected_errors += internal.map_or(0, |it| it.failed + it.rejected);
    }
    let errors = server.errors.lock();
    let errors = |code| errors.get(code).copied().unwrap_or(0);
    Sample {
        requests,
        applied,
        hits: stats.hits,
        misses: stats.misses,
        evictions: stats.evicted,
        errors: stats.errors.saturating_sub(errors("MOVED") + errors("ASK") + expected_errors),
        oom_errors: errors("OOM"),
        received: stats.bytes_in.saturating_sub(stats.link_bytes_in + stats.monitoring_bytes_in),
        sent: stats.bytes_out.saturating_sub(stats.link_bytes_out + stats.monitoring_bytes_out),
        latency,
        ..Sample::default()
    }
}
