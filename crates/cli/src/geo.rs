//! `larder geo`: the arguments and the output of the commands for active-active regions. The crate `admin` does the work.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use larder_admin::operation::{Failure, Outcome};
use larder_admin::regions::{NamedRegion, Operation, Status};
use larder_admin::{Access, Address, Pool};
use larder_regions::Mode;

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
        /// The regions, with the addresses that other regions dial
        #[arg(required = true, num_args = 2.., value_name = "NAME=HOST:PORT")]
        regions: Vec<NamedRegion>,
        #[command(flatten)]
        prefixes: Prefixes,
        #[command(flatten)]
        conduct: Conduct,
    },
    /// Show links, lag and tombstones; exit with 0 if all links are up, 1 if some sync, 2 if some are down
    Status {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add an empty region, or change the addresses of a region
    AddRegion {
        /// Any server of any region, as HOST:PORT or a redis:// URL
        address: Address,
        /// The new region, with the address that other regions dial
        #[arg(value_name = "NAME=HOST:PORT")]
        region: NamedRegion,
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
}

impl Prefixes {
    /// All prefixes with their modes.
    pub fn list(&self) -> Vec<(Vec<u8>, Mode)> {
        let modes = [(&self.shared, Mode::Shared), (&self.invalidate, Mode::Invalidate)];
        let rows = modes.into_iter().flat_map(|(all, mode)| all.iter().map(move |it| (it, mode)));
        rows.map(|(prefix, mode)| (prefix.clone().into_bytes(), mode)).collect()
    }
}

/// Runs one of the commands.
pub fn run(arguments: &Arguments) -> ExitCode {
    let access = arguments.login.access();
    finish(match &arguments.action {
        Action::Status { address, json } => return show_status(access, address, *json),
        Action::Create { prefixes, .. } if prefixes.list().is_empty() => {
            Err("Name the keys that travel, with --shared PREFIX or --invalidate PREFIX."
                .to_owned())
        }
        Action::Create { regions, prefixes, conduct } => {
            change(access, conduct, |operation| operation.create(regions, prefixes.list()))
        }
        Action::AddRegion { address, region, conduct } => {
            change(access, conduct, |operation| operation.add_region(address, region))
        }
        Action::RemoveRegion { address, names, conduct } => {
            change(access, conduct, |operation| operation.remove_regions(address, names))
        }
    })
}

fn change(
    access: Result<Access, String>,
    conduct: &Conduct,
    command: impl FnOnce(&mut Operation<'_>) -> Result<Outcome, Failure>,
) -> Result<(), String> {
    let (pool, (options, mut operator)) = (console::pool(access?), conduct.operator());
    let mut operation = Operation { pool, options, operator: &mut *operator, has_begun: false };
    let ending = match command(&mut operation) {
        Ok(Outcome::Done) => "Done.",
        Ok(Outcome::NothingToDo) => "Nothing to do.",
        Ok(Outcome::DryRun) => "This was a dry run: nothing was changed.",
        Err(failure) if operation.has_begun => {
            return Err(console::explain(&failure, "Servers have been changed."));
        }
        Err(failure) => return Err(console::explain(&failure, "Nothing was changed.")),
    };
    operator.note(ending);
    Ok(())
}

fn show_status(access: Result<Access, String>, address: &Address, json: bool) -> ExitCode {
    let status = access.and_then(|access| {
        Status::of(&mut Pool::new(access, STATUS_TIMEOUT), address)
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
        "up" => 0,
        "syncing" => SYNCING,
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
        let is_unknown = region.error.is_some() && region.links.is_empty();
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
    for (mode, patterns) in [("Shared", &status.shared), ("Invalidate", &status.invalidate)] {
        lines.extend((!patterns.is_empty()).then(|| format!("{mode}: {}", patterns.join(" "))));
    }
    let rules =
        status.regions.iter().filter_map(|it| Some(format!("{} in {}", it.rules?, it.name)));
    lines.push(format!("Merge rules: {}", rules.collect::<Vec<_>>().join(", ")));
    for region in &status.regions {
        let waiting = |reason| format!("For newer rules, {} waits for {reason}.", region.name);
        lines.extend(region.rules_wait_for.as_ref().map(waiting));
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
