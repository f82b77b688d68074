//! The keys of well-known session stores and job queues, by the default names that their frameworks give them.

use larder_base::key_rule::{Effect, KeyRule};

/// The group of the sessions and results. A group of this name that has a share is counted together with it, and sets its share.
pub const SESSIONS: &str = "sessions";
/// One crawler can create any number of sessions, and must not starve the cache.
const SESSIONS_PERCENT: u8 = 50;

/// Jobs that wait or run, and their locks: BullMQ, arq, Celery, Dramatiq and asynq. Queues without a TTL need no rule.
const JOBS: [&str; 8] = [
    "bull:",
    "arq:job:",
    "arq:in-progress:",
    "arq:retry:",
    "chord-unlock-",
    "dramatiq:",
    "asynq:",
    "rq:worker:",
];

/// A leading `*` stands for Django's `KEY_PREFIX` or the namespace of Rails's cache.
const SESSIONS_AND_RESULTS: [&str; 17] = [
    "sess:",
    "session:",
    "*:django.contrib.sessions.cache",
    "_session_id:",
    "*:_session_id:",
    "rack:session:",
    "spring:session:",
    "PHPREDIS_SESSION:",
    "PHPREDIS_CLUSTER_SESSION:",
    "sf_s",
    "celery-task-meta-",
    "celery-taskset-meta-",
    // RQ's waiting jobs have no TTL, so the share does not apply to them.
    "rq:job:",
    "rq:results:",
    "arq:result:",
    "huey.r.",
    "dramatiq-results:",
];

/// The built-in rules.
pub fn rules() -> impl Iterator<Item = KeyRule<'static>> {
    let rule = |text: &'static str, effect| {
        let prefix = text.trim_start_matches('*');
        KeyRule { prefix: prefix.as_bytes(), is_anywhere: prefix != text, db: None, effect }
    };
    let shared = Effect::KeepShare { group: SESSIONS, percent: SESSIONS_PERCENT };
    let jobs = JOBS.map(|text| rule(text, Effect::Keep));
    jobs.into_iter().chain(SESSIONS_AND_RESULTS.map(|text| rule(text, shared)))
}
