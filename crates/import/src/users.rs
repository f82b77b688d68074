//! Copies users from the source to all nodes of the target. It must never change a user that the target has, or open a login that needs
//! no password.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use larder_admin::operation::{self, Change, Failure, Operator, Options, Session};
use larder_admin::{Connection, Pool, replies};
use larder_config::user_limits::{self, LimitsByUser};

use crate::plan;
use crate::side::{Endpoint, Shape, Side};
use crate::stop::Result;

const DEFAULT_USER: &str = "default";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The users that an import creates on the target.
pub struct Users {
    /// Each name with its rules, which hold passwords only as hashes, and its limits.
    new: Vec<(String, String)>,
}

/// Runs a change of the settings inside the import's own plan, which has shown it and asked already. It keeps the warnings.
struct Silent(Rc<RefCell<Vec<String>>>);

impl Users {
    /// Chooses the users, and has the target check their rules. Those that are left out get a warning.
    pub fn plan(
        (source, source_shape): (&mut Side, &Shape),
        (target, target_shape): (&Endpoint, &Shape),
        options: &Options,
        warnings: &mut Vec<String>,
    ) -> Result<Users> {
        let Some(shard) = source_shape.shards.first() else { return Ok(Users { new: Vec::new() }) };
        let reply = source.connection(shard)?.call(&["ACL", "LIST"]).map_err(|error| {
            Failure::from(error).advise("--users needs ACL LIST on the source. Log in as an administrator, or leave it out.")
        })?;
        let notes = Rc::default();
        let mut session =
            open(target, target_shape, Options { dry_run: true, ..*options }, &notes)?;
        let taken = taken_names(&mut session)?;
        let (limits, mut unlimited) = (limits_of(source.connection(shard)?), Vec::new());
        let has_limits =
            matches!(session.option(session.survey().seed, user_limits::OPTION), Ok(Some(_)));
        let (mut new, mut left_out) = (Vec::new(), [Vec::new(), Vec::new(), Vec::new()]);
        for line in replies::items(&reply).iter().map(replies::lossy) {
            let Some((name, rules)) = line.strip_prefix("user ").and_then(|it| it.split_once(' '))
            else {
                continue;
            };
            let [existing, open, unreadable] = &mut left_out;
            if name == DEFAULT_USER {
                warnings.extend(about_default(&mut session, rules));
                continue;
            }
            if taken.iter().any(|it| it == name) {
                existing.push(name.to_owned());
            } else if !has_password(rules) {
                open.push(name.to_owned());
            } else if line.contains(char::REPLACEMENT_CHARACTER) {
                unreadable.push(name.to_owned());
            } else {
                let (own, mut rules) = (limits.get(name.as_bytes()), rules.to_owned());
                match (own.is_none(), has_limits) {
                    (true, _) => {}
                    (false, true) => rules += &format!(" {own}"),
                    (false, false) => unlimited.push(name.to_owned()),
                }
                new.push((name.to_owned(), rules));
            }
        }
        if !unlimited.is_empty() {
            let names = plan::listed(&unlimited);
            warnings.push(format!("The target cannot enforce the limits of these users: {names}."));
        }
        let reasons = [
            "the target has or had users of these names",
            "they have no password",
            "their names or rules are not UTF-8",
        ];
        for (names, reason) in left_out.iter().zip(reasons).filter(|(names, _)| !names.is_empty()) {
            warnings.push(format!(
                "These users are not copied, because {reason}: {}.",
                plan::listed(names)
            ));
        }
        let users = Users { new };
        users.create(&mut session)?;
        warnings.append(&mut notes.borrow_mut());
        Ok(users)
    }

    /// Its line in the plan, if there is a user to copy.
    pub fn step(&self) -> Option<String> {
        let names: Vec<String> = self.new.iter().map(|(name, _)| name.clone()).collect();
        (!names.is_empty()).then(|| {
            format!("Create these users with their rules and passwords: {}", plan::listed(&names))
        })
    }

    /// Creates them on all nodes.
    pub fn copy(&self, target: &Endpoint, shape: &Shape, options: &Options) -> Result<()> {
        self.create(&mut open(target, shape, *options, &Rc::default())?)
    }

    fn create(&self, session: &mut Session) -> Result<()> {
        if self.new.is_empty() {
            return Ok(());
        }
        // Under the lock, no other command can create one of them before this one does.
        session.lock()?;
        let taken = taken_names(session)?;
        let change = |(name, rules): &(String, String)| Change::SetUser {
            name: name.clone(),
            rules: ["reset"].into_iter().chain(rules.split(' ')).map(str::to_owned).collect(),
        };
        let changes: Vec<Change> =
            self.new.iter().filter(|(name, _)| !taken.contains(name)).map(change).collect();
        let plan = operation::plan_changes(session, &changes)?;
        session.execute(&plan)?;
        Ok(())
    }
}

/// The limits of a server's users. Only Larder has any.
fn limits_of(server: &mut Connection) -> LimitsByUser {
    let reply = server.call(&["CONFIG", "GET", user_limits::OPTION]).ok();
    let text = reply.as_ref().and_then(|reply| replies::items(reply).get(1)).map(replies::text);
    text.and_then(|text| LimitsByUser::parse(text).ok()).unwrap_or_default()
}

/// A warning if the target's default user refuses a password that the source's accepts.
fn about_default(session: &mut Session, of_source: &str) -> Option<String> {
    let reply = session.call(session.survey().seed, &["ACL", "LIST"]).ok()?;
    let lines: Vec<String> = replies::items(&reply).iter().map(replies::lossy).collect();
    let of_target: Vec<&str> =
        lines.iter().find_map(|it| it.strip_prefix("user default "))?.split(' ').collect();
    let is_login = |rule: &&str| rule.starts_with('#') || *rule == "nopass";
    let is_refused = of_source.split(' ').any(|rule| rule == "on")
        && of_source.split(' ').filter(is_login).any(|rule| !of_target.contains(&rule));
    is_refused.then(|| {
        "The target keeps its own login for the user default. Give applications that login at the switch, or add the source's password \
         with `larder cluster user set ADDRESS default '>PASSWORD'`."
            .to_owned()
    })
}

fn has_password(rules: &str) -> bool {
    rules.split(' ').any(|rule| rule.starts_with('#'))
        && rules.split(' ').all(|rule| rule != "nopass")
}

/// A session on the target that asks nothing, and collects its warnings.
pub fn open(
    target: &Endpoint,
    shape: &Shape,
    options: Options,
    warnings: &Rc<RefCell<Vec<String>>>,
) -> Result<Session> {
    // The named address may be that of a Sentinel.
    let seed = shape.shards.first().map_or(&target.address, |shard| &shard.address);
    let pool = Pool::new(target.access.clone(), REQUEST_TIMEOUT);
    Ok(Session::open(pool, seed, options, Box::new(Silent(Rc::clone(warnings))))?)
}

/// The users of any node of the target, and those that were deleted there on purpose.
fn taken_names(session: &mut Session) -> Result<Vec<String>> {
    let mut names = operation::deleted_users(session)?;
    let ids = session.layout().nodes.iter().map(|node| node.id);
    let ids: Vec<_> = ids.filter(|id| session.survey().info(*id).is_some()).collect();
    for id in ids {
        names.extend(
            replies::items(&session.call(id, &["ACL", "USERS"])?).iter().map(replies::lossy),
        );
    }
    Ok(names)
}

impl Operator for Silent {
    fn show_plan(&mut self, _: &[&str], warnings: &[String]) {
        self.0.borrow_mut().extend_from_slice(warnings);
    }

    fn confirm(&mut self, _: &str) -> bool {
        true
    }

    fn begin_step(&mut self, _: usize, _: usize, _: &str) {}

    fn progress(&mut self, _: &str) {}

    fn note(&mut self, text: &str) {
        self.0.borrow_mut().push(text.to_owned());
    }
}
