//! The operator's side of a command that changes a cluster: its plan, its question, its progress and its closing report. It
//! must never know a particular command.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use larder_admin::operation::{Failure, Operator, Options, Outcome, Session};
use larder_admin::{Access, Address, Pool};
use larder_cluster::layout::Layout;

use crate::display::plural;
use crate::login;

/// A node that is silent for longer counts as unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Progress goes to a log at most this often. A terminal shows it in place, after a moment without a new step.
const LOG_PERIOD: Duration = Duration::from_secs(5);
const TERMINAL_DELAY: Duration = Duration::from_millis(300);

// No doc comment: clap would show it as the description of each subcommand that includes the group.
#[derive(clap::Args, Clone)]
pub struct Conduct {
    /// Do not ask before running the plan
    #[arg(short, long)]
    yes: bool,
    /// Show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Give up on a step that makes no progress for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u32,
}

struct Console {
    says_yes: bool,
    is_terminal: bool,
    /// When the last lasting line was printed.
    printed: Instant,
    shows_progress: bool,
}

/// The terminal or the log as the operator of a command.
pub fn operator(says_yes: bool) -> Box<dyn Operator> {
    Box::new(Console::new(says_yes))
}

/// The connections of one command.
pub fn pool(access: Access) -> Pool {
    Pool::new(access, REQUEST_TIMEOUT)
}

/// A session for a command that only reads.
///
/// # Errors
/// Lines that say why the node cannot be inspected.
pub fn open_to_read(access: Access, seed: &Address) -> Result<Session, String> {
    let (options, console) = Conduct { yes: false, dry_run: true, timeout: 0 }.operator();
    Session::open(pool(access), seed, options, console)
        .map_err(|it| explain(&it, "Nothing was listed."))
}

/// Rows as lines with columns of text.
pub fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    crate::display::table(rows, comfy_table::CellAlignment::Left)
}

impl Conduct {
    /// The longest wait for anything that makes no progress.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }

    /// The options of a command, and the terminal as its operator.
    pub fn operator(&self) -> (Options, Box<dyn Operator>) {
        let timeout = self.timeout();
        let options = Options {
            dry_run: self.dry_run,
            timeout,
            key_by_key: false,
            consents: larder_admin::operation::Consents::default(),
            saves_files: true,
        };
        (options, operator(self.yes))
    }

    /// Runs a command against the cluster of `seed`, and reports how it ended.
    ///
    /// # Errors
    /// Lines that say what is wrong, what state the cluster is in, and how to go on.
    pub fn run(
        &self,
        access: Access,
        seed: &Address,
        command: impl FnOnce(&mut Session) -> Result<Outcome, Failure>,
    ) -> Result<(), String> {
        self.run_with(pool(access), seed, command)
    }

    /// Like [`Conduct::run`], with connections that the caller has set up.
    ///
    /// # Errors
    /// Those of [`Conduct::run`].
    pub fn run_with(
        &self,
        pool: Pool,
        seed: &Address,
        command: impl FnOnce(&mut Session) -> Result<Outcome, Failure>,
    ) -> Result<(), String> {
        let (options, console) = self.operator();
        let mut session = Session::open(pool, seed, options, console)
            .map_err(|failure| explain(&failure, "Nothing was changed."))?;
        let result = command(&mut session);
        session.dismiss_guests();
        let state = match session.refresh_and_compare() {
            Ok(()) => summary(session.layout()),
            Err(_) => "The state of the cluster is unknown: no node answers.".to_owned(),
        };
        let has_begun = session.has_begun();
        let ending = match result {
            Ok(Outcome::Done) => format!("Done. {state}"),
            Ok(Outcome::NothingToDo) => format!("Nothing to do. {state}"),
            Ok(Outcome::DryRun) => {
                let unlinked = session.layout().unlinked_region.iter();
                let warning: String = unlinked.map(|text| format!("Warning: {text}\n")).collect();
                warning + "This was a dry run: nothing was changed."
            }
            Err(failure) => {
                let changes =
                    if has_begun { "The plan is partly done." } else { "Nothing was changed." };
                drop(session);
                return Err(explain(&failure, &format!("{changes} {state}")));
            }
        };
        session.operator.note(&ending);
        Ok(())
    }
}

/// The verdict and the size of a cluster in one line, followed by its findings.
pub fn summary(layout: &Layout) -> String {
    if !layout.is_standalone && layout.owners().next().is_none() {
        return "No cluster has been created yet: no node owns a slot.".to_owned();
    }
    let zones: BTreeSet<_> = layout.nodes.iter().filter_map(|node| node.zone.as_ref()).collect();
    let mut sizes = vec![plural(layout.nodes.len(), "node")];
    sizes.extend((!layout.is_standalone).then(|| plural(layout.owners().count(), "shard")));
    sizes.extend((!zones.is_empty()).then(|| plural(zones.len(), "zone")));
    let keepers = layout.nodes.iter().filter(|node| node.is_keeper).count();
    sizes.extend((keepers > 0).then(|| plural(keepers, "keeper")));
    sizes.extend(layout.is_no_loss.then(|| "no-loss mode".to_owned()));
    let unsharded = layout.unsharded();
    sizes.extend(match unsharded.iter().count() {
        0 => None,
        1 => Some(format!("database {unsharded} unsharded")),
        _ => Some(format!("databases {unsharded} unsharded")),
    });
    let subject = if layout.is_standalone { "standalone server" } else { "cluster" };
    let head = format!("The {subject} is {}: {}.", layout.verdict().name(), sizes.join(", "));
    let findings = layout.findings().into_iter().map(|it| format!("\n  - {}", it.sentence));
    head + &findings.collect::<String>()
}

/// What is wrong, the state of the cluster, and how to go on.
pub fn explain(failure: &Failure, state: &str) -> String {
    printable(&format!("{failure}\n{state}\n{}", failure.advice()))
}

/// Prints a line. A closed pipe must not stop a command half way.
pub fn say(text: &str) {
    let _ = writeln!(io::stdout(), "{}", printable(text));
}

/// Names and error texts come from the nodes, and must not control the terminal.
pub fn printable(text: &str) -> String {
    text.replace(|it: char| it.is_control() && it != '\n', "?")
}

/// Reads a new password from the standard input; twice at a terminal, where a typing error is invisible.
///
/// # Errors
/// The input cannot be read, or the two entries differ.
pub fn ask_new_password() -> Result<String, String> {
    let password = login::ask_secret("New password: ")?;
    if io::stdin().is_terminal() && login::ask_secret("Repeat it: ")? != password {
        return Err("The two passwords differ. Nothing was changed.".to_owned());
    }
    Ok(password)
}

/// The terminal, for a command that asks nothing.
pub fn reporter() -> impl Operator {
    Console::new(false)
}

impl Console {
    fn new(says_yes: bool) -> Console {
        let is_terminal = io::stdout().is_terminal();
        Console { says_yes, is_terminal, printed: Instant::now(), shows_progress: false }
    }

    fn write(text: &str) {
        let _ = write!(io::stdout(), "{text}").and_then(|()| io::stdout().flush());
    }

    fn clear_progress(&mut self) {
        if std::mem::take(&mut self.shows_progress) {
            Console::write("\r\x1b[K");
        }
    }
}

impl Operator for Console {
    fn show_plan(&mut self, steps: &[&str], warnings: &[String]) {
        self.note("Plan:");
        for (number, step) in (1..).zip(steps) {
            self.note(&format!("{number:>4}. {step}"));
        }
        for warning in warnings {
            self.note(&format!("Warning: {warning}"));
        }
    }

    fn confirm(&mut self, question: &str) -> bool {
        if self.says_yes {
            return true;
        }
        self.clear_progress();
        Console::write(&format!("{question} [y/N] "));
        let mut answer = String::new();
        let is_read = io::stdin().read_line(&mut answer).is_ok();
        if !io::stdin().is_terminal() || answer.is_empty() {
            say("");
        }
        is_read && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
    }

    fn begin_step(&mut self, number: usize, count: usize, text: &str) {
        self.note(&format!("[{number}/{count}] {text}"));
    }

    fn progress(&mut self, text: &str) {
        if !self.is_terminal && self.printed.elapsed() >= LOG_PERIOD {
            self.note(&format!("      {text}"));
        } else if self.is_terminal && self.printed.elapsed() >= TERMINAL_DELAY {
            // Line wrapping is off meanwhile, so that the next report replaces all of this one.
            Console::write(&format!("\r\x1b[K\x1b[?7l      {}\x1b[?7h", printable(text)));
            self.shows_progress = true;
        }
    }

    fn note(&mut self, text: &str) {
        self.clear_progress();
        say(text);
        self.printed = Instant::now();
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.clear_progress();
    }
}
