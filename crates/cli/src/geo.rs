//! `larder geo`: the arguments and the output of the commands for active-active regions. The crate `admin` does the work.

pub mod expected;
mod profiles;
pub mod record;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use larder_admin::operation::{Failure, Harm, Outcome};
use larder_admin::regions::{
    CachesElsewhere, Databases, Joining, NamedRegion, Operation, Preparation, SharedKeys, Status,
};
use larder_admin::{Access, Address, Pool};
use larder_base::DatabaseSet;
use larder_regions::Mode;

use self::profiles::Profiles;
use crate::cluster::console::{self, Conduct, say};
use crate::finish;
use crate::login::Login;

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The exit statuses of `status`, as those of `larder cluster status`.
const SYNCING: u8 = 1;
const DOWN: u8 = 2;
const UNKNOWN: u8 = 3;

#[derive(Args)]
pub struct Arguments {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    login: Login,
}

#[derive(Subcommand)]
enum Action {
    /// Join two to five servers or clusters into a group of regions
    Create {
        /// The regions, with the addresses that other regions dial [default: one for each --profile]
        #[arg(value_name = "NAME=HOST:PORT")]
        regions: Vec<NamedRegion>,
        #[command(flatten)]
        prefixes: Prefixes,
        #[command(flatten)]
        keys: JoiningKeys,
        #[command(flatten)]
        conduct: Conduct,
    },
    /// Show links, lag and tombstones; exit with 0 if all links are up, 1 if some sync or keys do not travel, 2 if some are down
    Status {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a new or rebuilt region while its applications run, or change the addresses of a region
    AddRegion {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        /// The new region, with the address that other regions dial
        #[arg(value_name = "NAME=HOST:PORT")]
        region: NamedRegion,
        #[command(flatten)]
        keys: JoiningKeys,
        #[command(flatten)]
        conduct: Conduct,
    },
    /// Give linked profiles each other's present CAs and machines, and link a rebuilt region again
    Refresh {
        /// Also replace the password of the links
        #[arg(long)]
        new_password: bool,
        #[command(flatten)]
        keys: JoiningKeys,
        #[command(flatten)]
        conduct: Conduct,
    },
    /// Change local and invalidate prefixes or their databases while the group runs; without any, complete an interrupted change
    ChangePrefixes {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        #[command(flatten)]
        prefixes: Prefixes,
        /// A prefix to take away; its keys then follow a shorter prefix, or stay local
        #[arg(long, value_name = "PREFIX")]
        remove: Vec<String>,
        #[command(flatten)]
        databases: DatabaseLists,
        /// Let the plan drop invalidate keys that have no TTL
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        conduct: Conduct,
    },
    /// Take regions out of their group, even if they are unreachable
    RemoveRegion {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        /// The names of the regions to take out
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        caches: Caches,
        #[command(flatten)]
        conduct: Conduct,
    },
}

// No doc comment: clap would show it as the description of the command that includes the group.
#[derive(Args, Clone, Debug)]
pub struct Prefixes {
    /// Keys that every region may write, and that converge; '' means all keys
    #[arg(long, value_name = "PREFIX")]
    shared: Vec<String>,
    /// Keys that each region fills itself, and whose deletions reach all regions; '' means all keys
    #[arg(long, value_name = "PREFIX")]
    invalidate: Vec<String>,
    /// Keys that stay in their region although a shorter prefix matches them, such as locks
    #[arg(long, value_name = "PREFIX")]
    local: Vec<String>,
}

// No doc comment: clap would show it as the description of the command that includes the group.
#[derive(Args, Clone, Debug)]
pub struct DatabaseLists {
    /// All databases in which the invalidate prefixes hold [default: the group's, or 0]
    #[arg(long, value_name = "N,...", value_parser = database_list)]
    invalidate_databases: Option<DatabaseSet>,
    /// All databases whose keys may match a prefix without travelling, such as those of job queues
    #[arg(long, value_name = "N,...", value_parser = database_list)]
    local_databases: Option<DatabaseSet>,
}

fn database_list(text: &str) -> Result<DatabaseSet, &'static str> {
    DatabaseSet::parse(text).ok_or("write numbers of databases, separated by commas")
}

impl DatabaseLists {
    /// The lists that were given.
    pub fn choice(&self) -> Databases {
        Databases { invalidate: self.invalidate_databases, local: self.local_databases }
    }
}

// No doc comment: clap would show it as the description of the command that includes the group.
#[derive(Args)]
struct JoiningKeys {
    #[command(flatten)]
    databases: DatabaseLists,
    /// Add the shared keys of a joining region to the group; where both have a value, the group's stays
    #[arg(long)]
    merge_shared: bool,
    /// Delete the shared keys of a joining region, in that region only
    #[arg(long, conflicts_with = "merge_shared")]
    drop_shared: bool,
    #[command(flatten)]
    caches: Caches,
}

impl JoiningKeys {
    fn choices(&self) -> Joining {
        let merged = self.merge_shared.then_some(SharedKeys::Merge);
        let shared = merged.or(self.drop_shared.then_some(SharedKeys::Drop));
        Joining { shared, elsewhere: self.caches.choice(), databases: self.databases.choice() }
    }
}

// No doc comment: clap would show it as the description of the command that includes the group.
#[derive(Args)]
struct Caches {
    /// Drop the group's invalidate keys, which the deletions in a joining or leaving region have not reached
    #[arg(long)]
    drop_everywhere: bool,
    /// Keep the invalidate keys of the other regions, because the applications of that region have changed nothing
    #[arg(long, conflicts_with = "drop_everywhere")]
    keep_elsewhere: bool,
    /// Let the plan drop invalidate keys that have no TTL
    #[arg(long)]
    accept_loss: bool,
}

impl Caches {
    fn choice(&self) -> Option<CachesElsewhere> {
        let dropped = self.drop_everywhere.then_some(CachesElsewhere::Drop);
        dropped.or(self.keep_elsewhere.then_some(CachesElsewhere::Keep))
    }
}

impl Prefixes {
    /// All prefixes with their modes.
    pub fn list(&self) -> Vec<(Vec<u8>, Mode)> {
        let modes = [
            (&self.shared, Mode::Shared),
            (&self.invalidate, Mode::Invalidate),
            (&self.local, Mode::Local),
        ];
        let rows = modes.into_iter().flat_map(|(all, mode)| all.iter().map(move |it| (it, mode)));
        rows.map(|(prefix, mode)| (prefix.clone().into_bytes(), mode)).collect()
    }
}

/// Runs one of the commands.
pub fn run(arguments: &Arguments) -> ExitCode {
    let login = &arguments.login;
    finish(match &arguments.action {
        Action::Status { address, json } => return show_status(login, address, *json),
        Action::Create { prefixes, .. } if prefixes.list().is_empty() => {
            Err("Name the keys that travel, with --shared PREFIX or --invalidate PREFIX."
                .to_owned())
        }
        Action::Create { regions, prefixes, keys, conduct } => {
            create(login, regions, prefixes, keys, conduct)
        }
        Action::AddRegion { address, region, keys, conduct } => {
            add_region(login, address, region, keys, conduct)
        }
        Action::Refresh { new_password, keys, conduct } => {
            refresh(login, *new_password, keys, conduct)
        }
        Action::ChangePrefixes { address, prefixes, remove, databases, accept_loss, conduct } => {
            change_prefixes(login, address, (prefixes, remove), databases, *accept_loss, conduct)
        }
        Action::RemoveRegion { address, names, caches, conduct } => {
            remove_regions(login, address, names, caches, conduct)
        }
    })
}

fn create(
    login: &Login,
    given: &[NamedRegion],
    prefixes: &Prefixes,
    keys: &JoiningKeys,
    conduct: &Conduct,
) -> Result<(), String> {
    let mut profiles = Profiles::open(login)?;
    profiles.iter_mut().try_for_each(|profiles| profiles.name(given))?;
    let regions = profiles.as_ref().map_or_else(|| given.to_vec(), Profiles::named);
    if regions.len() < 2 {
        return Err(
            "Name at least two regions, each as NAME=HOST:PORT or with --profile.".to_owned()
        );
    }
    let steps =
        profiles.as_ref().map(|it| it.preparations(conduct.operator().0, false)).transpose()?;
    change(pool(login, profiles.as_ref())?, conduct, steps, |it| {
        it.options.consents = it.options.consents.with(Harm::Loss, keys.caches.accept_loss);
        it.create(&regions, prefixes.list(), keys.choices())
    })
}

fn add_region(
    login: &Login,
    seed: &Address,
    given: &NamedRegion,
    keys: &JoiningKeys,
    conduct: &Conduct,
) -> Result<(), String> {
    let mut profiles = Profiles::open(login)?;
    profiles.iter_mut().try_for_each(|profiles| profiles.name(std::slice::from_ref(given)))?;
    let named = profiles.iter().flat_map(Profiles::named).find(|it| it.name == given.name);
    let steps =
        profiles.as_ref().map(|it| it.preparations(conduct.operator().0, false)).transpose()?;
    let region = named.as_ref().unwrap_or(given);
    change(pool(login, profiles.as_ref())?, conduct, steps, |it| {
        it.options.consents = it.options.consents.with(Harm::Loss, keys.caches.accept_loss);
        it.add_region(seed, region, keys.choices())
    })
}

fn refresh(
    login: &Login,
    renews: bool,
    keys: &JoiningKeys,
    conduct: &Conduct,
) -> Result<(), String> {
    let profiles = Profiles::of_group(login)?
        .ok_or("This command is for linked profiles. Name them with --profile, and give no other login option.")?;
    let steps = profiles.preparations(conduct.operator().0, renews)?;
    change(pool(login, Some(&profiles))?, conduct, Some(steps), |it| {
        it.options.consents = it.options.consents.with(Harm::Loss, keys.caches.accept_loss);
        it.refresh(&profiles.named(), keys.choices())
    })
}

fn change_prefixes(
    login: &Login,
    seed: &Address,
    (prefixes, removed): (&Prefixes, &[String]),
    databases: &DatabaseLists,
    accepts_loss: bool,
    conduct: &Conduct,
) -> Result<(), String> {
    let profiles = Profiles::open(login)?;
    if let Some(name) = profiles.iter().flat_map(|it| &it.missing).next() {
        return Err(format!("The profile of region {name} is missing. Name it with --profile."));
    }
    let removed: Vec<_> = removed.iter().map(|prefix| prefix.clone().into_bytes()).collect();
    change(pool(login, profiles.as_ref())?, conduct, None, |it| {
        it.options.consents = it.options.consents.with(Harm::Loss, accepts_loss);
        it.change_prefixes(seed, prefixes.list(), &removed, databases.choice())
    })
}

fn remove_regions(
    login: &Login,
    seed: &Address,
    names: &[String],
    caches: &Caches,
    conduct: &Conduct,
) -> Result<(), String> {
    let profiles = Profiles::of_group(login)?;
    change(pool(login, profiles.as_ref())?, conduct, None, |it| {
        it.options.consents = it.options.consents.with(Harm::Loss, caches.accept_loss);
        it.remove_regions(seed, names, caches.choice())
    })?;
    let Some(profiles) = profiles.filter(|_| !conduct.operator().0.dry_run) else { return Ok(()) };
    profiles.forget(names)?;
    if profiles.named().iter().any(|it| !names.contains(&it.name)) {
        say(
            "To end the trust in that CA and password, run `larder geo refresh --new-password` with the profiles that stay.",
        );
    }
    Ok(())
}

/// The connections of a command that changes the group.
fn pool(login: &Login, profiles: Option<&Profiles>) -> Result<Pool, String> {
    with_logins(login, profiles, console::pool)
}

fn with_logins(
    login: &Login,
    profiles: Option<&Profiles>,
    new_pool: impl FnOnce(Access) -> Pool,
) -> Result<Pool, String> {
    let Some(profiles) = profiles else { return login.access().map(new_pool) };
    let mut pool = new_pool(Access { user: None, password: None, tls: None });
    profiles.lend_logins(&mut pool).map(|()| pool)
}

fn change(
    pool: Pool,
    conduct: &Conduct,
    preparations: Option<Vec<Preparation<'_>>>,
    command: impl FnOnce(&mut Operation<'_>) -> Result<Outcome, Failure>,
) -> Result<(), String> {
    let ((options, mut operator), preparations) =
        (conduct.operator(), preparations.unwrap_or_default());
    let mut operation =
        Operation { pool, options, operator: &mut *operator, has_begun: false, preparations };
    let ending = match command(&mut operation) {
        Ok(Outcome::Done) => "Done.",
        Ok(Outcome::NothingToDo) => "Nothing to do.",
        Ok(Outcome::DryRun) => "This was a dry run: nothing was changed.",
        Err(failure) if operation.has_begun => {
            return Err(console::explain(&failure, "Servers have been changed."));
        }
        Err(failure) => return Err(console::explain(&failure, "Nothing was changed.")),
    };
    operation.operator.note(ending);
    Ok(())
}

fn show_status(login: &Login, address: &Address, json: bool) -> ExitCode {
    let status = Profiles::open(login).and_then(|profiles| {
        let mut pool = with_logins(login, profiles.as_ref(), |it| Pool::new(it, STATUS_TIMEOUT))?;
        let missing = profiles.map(|it| it.missing).unwrap_or_default();
        Status::of_some(&mut pool, address, |name| missing.iter().all(|it| it != name))
            .map_err(|it| format!("{it}\n{}", it.advice()))
    });
    let status = match status {
        Ok(status) => status,
        Err(reason) => {
            crate::complain(&reason.trim_end());
            return ExitCode::from(UNKNOWN);
        }
    };
    say(&if json { format!("{:#}", serde_json::json!(status)) } else { table(&status) });
    ExitCode::from(match status.state() {
        "up" if !status.is_changing && status.problems().is_empty() => 0,
        "up" | "syncing" => SYNCING,
        _ => DOWN,
    })
}

fn table(status: &Status) -> String {
    let mut rows = vec![["REGION", "ADDRESS", "KEYS", "TOMBSTONES", "LINKS"].map(str::to_owned)];
    for region in &status.regions {
        let links = region.links.iter().map(|link| {
            let lag = link.lag_ms.map(|ms| format!(" (lag {ms} ms)")).unwrap_or_default();
            format!("{} {}{lag}", link.peer, link.state)
        });
        let is_unknown = region.is_unasked || (region.error.is_some() && region.links.is_empty());
        let figure = |count: u64| if is_unknown { "?".to_owned() } else { count.to_string() };
        rows.push([
            region.name.clone(),
            region.addresses.join(","),
            figure(region.keys),
            figure(region.tombstones),
            links.collect::<Vec<_>>().join(", "),
        ]);
    }
    let mut lines = vec![String::new(); rows.len()];
    for column in 0..5 {
        let cells = || rows.iter().filter_map(|row| row.get(column));
        let width = cells().map(String::len).max().unwrap_or(0);
        lines.iter_mut().zip(cells()).for_each(|(line, cell)| *line += &format!("{cell:width$}  "));
    }
    lines.push(String::new());
    for (mode, patterns) in
        [("Shared", &status.shared), ("Invalidate", &status.invalidate), ("Local", &status.local)]
    {
        lines.extend((!patterns.is_empty()).then(|| format!("{mode}: {}", patterns.join(" "))));
    }
    let list = |numbers: &[u8]| DatabaseSet::from_iter(numbers.iter().copied());
    if !status.invalidate.is_empty() {
        lines.push(format!("Invalidate databases: {}", list(&status.invalidate_databases)));
    }
    if !status.local_databases.is_empty() {
        lines.push(format!("Local databases: {}", list(&status.local_databases)));
    }
    lines.extend(status.is_changing.then(|| {
        "A change of the prefixes is unfinished; `larder geo change-prefixes` completes it."
            .to_owned()
    }));
    let rules =
        status.regions.iter().filter_map(|it| Some(format!("{} in {}", it.rules?, it.name)));
    lines.push(format!("Merge rules: {}", rules.collect::<Vec<_>>().join(", ")));
    for region in &status.regions {
        let unasked =
            || format!("Region {} was not asked. Add its profile with --profile.", region.name);
        lines.extend(region.is_unasked.then(unasked));
        lines.extend(region.full.iter().map(|address| {
            format!(
                "Primary {address} of {} has reached maxmemory and refuses writes.",
                region.name
            )
        }));
    }
    let problems = status.problems();
    lines.extend(problems.is_empty().then(|| "All links are up.".to_owned()));
    lines.iter().chain(&problems).map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}
