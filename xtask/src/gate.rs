//! Runs a tier of tests step by step, and ends with a summary of what passed, failed or was skipped.

mod tiers;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use larder_testing::TIMING_VARIABLE;

use crate::foreign::{self, built, root};
use crate::setup::{self, Need, Unmet};
pub use tiers::{CHECK, CI, LONG};

/// One of `check`, `ci` and `long`.
pub struct Tier {
    steps: &'static [Step],
    /// The build of the program that checks run, below target/.
    subject: Option<&'static str>,
    /// How many steps run at a time after the build. Tests of servers spend most of their time waiting.
    lanes: usize,
    /// Whether a failed step lets the others run.
    keeps_going: bool,
}

struct Step {
    /// The name by which the step can be run alone.
    name: &'static str,
    needs: &'static [Need],
    actions: &'static [Action],
    turn: Turn,
}

/// When a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// At its place in the list.
    Listed,
    /// Beside the tests, if any are run. It only compiles, at the lowest priority, and so uses the time in which they wait.
    Background,
    /// Alone, after the others, because it checks bounds on time.
    Timed,
}

/// In a command line, `10|40` stands for 10, or for 40 with `--large`.
enum Action {
    /// A cargo command line. Leading words with `=` are environment variables, in which `SUBJECT` stands for the
    /// program's path.
    Cargo(&'static str),
    /// A task of `larder-checks` with its arguments.
    Check(&'static str),
    /// A task of `larder-measure` with its arguments.
    Measure(&'static str),
    /// A command that a function puts together.
    Built(fn() -> Result<Command>),
    Call(fn() -> Result<()>),
}

enum Outcome {
    Passed,
    /// With the lines of its output that show the cause, if the output was collected.
    Failed(anyhow::Error, String),
    Skipped(Vec<Need>),
}

/// A step's name, its outcome and how long it took.
type StepResult = (&'static str, Outcome, Duration);

/// The step that all later steps depend on. It also runs when only some steps are named.
const BUILD: &str = "build";

const KEEP_GOING: &str = "--keep-going";
const LARGE: &str = "--large";
/// The steps that are named after this option are left out.
const WITHOUT: &str = "--without";

/// Runs the steps that `args` name, or all.
pub fn run(tier: &Tier, args: &[String]) -> Result<()> {
    let keeps_going = tier.keeps_going || args.iter().any(|arg| arg == KEEP_GOING);
    let is_large = args.iter().any(|arg| arg == LARGE);
    let steps = tier.choose(args)?;
    let begun = Instant::now();
    let to_test = if tier.subject.is_some() { setup::TO_TEST } else { &[] };
    setup::require(&[setup::TO_BUILD, to_test].concat())?;
    let unmet = setup::provide(&steps.iter().flat_map(|step| step.needs).copied().collect())?;
    for (need, reason) in &unmet {
        println!("{need} is missing, so its checks will be skipped: {reason}");
    }
    fs::create_dir_all(built("steps"))?;
    let mut results = vec![("setup", Outcome::Passed, begun.elapsed())];
    let has_stopped = AtomicBool::new(false);
    let run = Run { tier, unmet: &unmet, begun, keeps_going, is_large, has_stopped };
    let Schedule { first, tests, background, timed } = Schedule::of(&steps);
    results.extend(run.in_lanes(&first, 1, false));
    let mut background_results = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| background_results = run.in_lanes(&background, 1, true));
        results.extend(run.in_lanes(&tests, tier.lanes, tests.len() + background.len() > 1));
    });
    results.extend(background_results);
    results.extend(run.in_lanes(&timed, 1, false));
    summarize(&results, &unmet, begun.elapsed())
}

/// The chosen steps, by when they run.
struct Schedule<'s> {
    /// One after the other, up to the build.
    first: Vec<&'s Step>,
    tests: Vec<&'s Step>,
    background: Vec<&'s Step>,
    timed: Vec<&'s Step>,
}

impl<'s> Schedule<'s> {
    fn of(steps: &[&'s Step]) -> Schedule<'s> {
        let first_test =
            steps.iter().position(|step| step.name == BUILD).map_or(steps.len(), |at| at + 1);
        let (compiling, testing) = steps.split_at(first_test);
        let (timed, tests): (Vec<&Step>, Vec<&Step>) =
            testing.iter().partition(|step| step.turn == Turn::Timed);
        let (background, first) =
            compiling.iter().partition(|step| step.turn == Turn::Background && !tests.is_empty());
        Schedule { first, tests, background, timed }
    }
}

/// One run of a tier.
struct Run<'r> {
    tier: &'r Tier,
    unmet: &'r Unmet,
    begun: Instant,
    keeps_going: bool,
    is_large: bool,
    /// A step has failed, and no further one begins.
    has_stopped: AtomicBool,
}

impl Run<'_> {
    /// Runs steps in their order, so many at a time.
    fn in_lanes(&self, steps: &[&Step], lanes: usize, is_beside_others: bool) -> Vec<StepResult> {
        let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
        let lane = || {
            while !self.has_stopped.load(Ordering::Acquire) {
                let number = next.fetch_add(1, Ordering::AcqRel);
                let Some(step) = steps.get(number) else { return };
                let result = self.step(step, is_beside_others);
                results.lock().unwrap_or_else(PoisonError::into_inner).insert(number, result);
            }
        };
        std::thread::scope(|scope| (0..lanes).for_each(|_| drop(scope.spawn(lane))));
        results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
    }

    /// With `is_beside_others`, the step's output is collected in a file and shown when it ends.
    fn step(&self, step: &Step, is_beside_others: bool) -> StepResult {
        let (name, begun) = (step.name, Instant::now());
        let log = is_beside_others.then(|| built(&format!("steps/{name}.log")));
        let hint = log.as_ref().map_or(String::new(), |log| format!(" (output in {log})"));
        println!("== {} {name}{hint}", clock(self.begun.elapsed()));
        let mut outcome = self.run_step(step, log.as_deref());
        if let Some(Ok(output)) = log.map(fs::read) {
            let (now, output) = (clock(self.begun.elapsed()), String::from_utf8_lossy(&output));
            println!("== {now} {name} has ended\n{}", output.trim_end());
            if let Outcome::Failed(_, cause) = &mut outcome {
                *cause = cause_in(&output);
            }
        }
        if let Outcome::Failed(error, _) = &outcome {
            println!("{name}: {error:#}");
            self.has_stopped.fetch_or(!self.keeps_going || name == BUILD, Ordering::AcqRel);
        }
        (name, outcome, begun.elapsed())
    }

    fn run_step(&self, step: &Step, log: Option<&str>) -> Outcome {
        let missing: Vec<Need> =
            step.needs.iter().filter(|need| self.unmet.contains_key(need)).copied().collect();
        if !missing.is_empty() {
            return Outcome::Skipped(missing);
        }
        let perform_all = || {
            let log = log.map(File::create).transpose()?;
            step.actions.iter().try_for_each(|action| self.perform(step, action, log.as_ref()))
        };
        perform_all()
            .map_or_else(|error| Outcome::Failed(error, String::new()), |()| Outcome::Passed)
    }

    fn perform(&self, step: &Step, action: &Action, log: Option<&File>) -> Result<()> {
        let subject = self.tier.subject.map(built).unwrap_or_default();
        let task = |program: &str, line: &str| {
            let mut task = Command::new(built(program));
            task.args(line.split(' ').map(|word| sized(word, self.is_large)));
            task.env(foreign::SUBJECT_VARIABLE, &subject);
            task
        };
        let mut command = match action {
            Action::Call(function) => return function(),
            Action::Built(function) => function()?,
            Action::Cargo(line) => {
                let mut cargo = Command::new("cargo");
                let mut words = line.split(' ').peekable();
                while let Some((name, value)) = words.peek().and_then(|word| word.split_once('=')) {
                    cargo.env(name, sized(value, self.is_large).replace("SUBJECT", &subject));
                    words.next();
                }
                cargo.args(words);
                cargo
            }
            Action::Check(line) => task("debug/larder-checks", line),
            Action::Measure(line) => task("debug/larder-measure", line),
        };
        command.current_dir(root());
        if step.turn == Turn::Timed {
            command.env(TIMING_VARIABLE, "1");
        }
        if let Some(log) = log {
            command.stdout(log.try_clone()?).stderr(log.try_clone()?);
        }
        foreign::run(&mut command)
    }
}

impl Tier {
    fn choose(&self, args: &[String]) -> Result<Vec<&Step>> {
        let words: Vec<&str> = args
            .iter()
            .map(String::as_str)
            .filter(|arg| ![KEEP_GOING, LARGE].contains(arg))
            .collect();
        let all: Vec<&str> = self.steps.iter().map(|step| step.name).collect();
        if let Some(unknown) = words.iter().find(|word| **word != WITHOUT && !all.contains(word)) {
            bail!("there is no step {unknown}; the steps are: {}", all.join(" "));
        }
        let (named, left_out) =
            words.split_at(words.iter().position(|word| *word == WITHOUT).unwrap_or(words.len()));
        let is_named = |step: &Step| {
            (named.is_empty() || named.contains(&step.name)) && !left_out.contains(&step.name)
        };
        let last = self.steps.iter().rposition(is_named).unwrap_or(0);
        let steps = self.steps.iter().take(last + 1);
        Ok(steps.filter(|step| is_named(step) || step.name == BUILD).collect())
    }
}

/// A word of a command line, with the small or the large one of two sizes.
fn sized(word: &str, is_large: bool) -> &str {
    word.split_once('|').map_or(word, |(small, large)| if is_large { large } else { small })
}

fn summarize(results: &[StepResult], unmet: &Unmet, total: Duration) -> Result<()> {
    println!("\n== summary");
    for (name, outcome, took) in results {
        let word = match outcome {
            Outcome::Passed => "passed".to_owned(),
            Outcome::Failed(..) => "FAILED".to_owned(),
            Outcome::Skipped(needs) => {
                let needs: Vec<String> = needs.iter().map(Need::to_string).collect();
                format!("skipped (needs {})", needs.join(", "))
            }
        };
        println!("{} {name:<18} {word}", clock(*took));
    }
    println!("{} in all", clock(total));
    for (need, reason) in unmet {
        println!("to get {need}: {reason}");
    }
    // The causes come last, because a CI service often shows only the end of the output.
    let mut failed = Vec::new();
    for (name, outcome, _) in results {
        if let Outcome::Failed(error, cause) = outcome {
            print!("\n== {name}: {error:#}\n{cause}");
            failed.push(*name);
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// The lines of a failed step's output that report a failure, each with the next one, or else its last lines.
fn cause_in(output: &str) -> String {
    const LINES_MAX: usize = 12;
    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    let is_report = |line: &str| {
        line.contains("FAILED:")
            || line.contains("FAILED at ")
            || line.contains(" panicked at ")
            || ["Error: ", "error: ", "error["].iter().any(|start| line.starts_with(start))
    };
    let previous = std::iter::once(&"").chain(&lines);
    let reports =
        lines.iter().zip(previous).filter(|(line, last)| is_report(line) || is_report(last));
    let mut shown: Vec<&str> = reports.map(|(line, _)| *line).take(LINES_MAX).collect();
    if shown.is_empty() {
        shown.extend(lines.iter().skip(lines.len().saturating_sub(LINES_MAX)));
    }
    shown.into_iter().flat_map(|line| [line, "\n"]).collect()
}

fn clock(time: Duration) -> String {
    format!("{:>3}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(args: &[&str]) -> Result<Vec<&'static str>> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        Ok(CI.choose(&args)?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn a_named_step_brings_the_build_only_if_it_comes_later() {
        assert_eq!(chosen(&["sentinel"]).unwrap(), ["build", "sentinel"]);
        assert_eq!(chosen(&["format"]).unwrap(), ["format"]);
        assert_eq!(chosen(&["--keep-going"]).unwrap().len(), CI.steps.len());
        assert!(chosen(&["nonsense"]).unwrap_err().to_string().contains("sentinel"));
    }

    #[test]
    fn type_checks_run_beside_the_tests_if_there_are_any() {
        let scheduled = |line: &str| {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let Schedule { first, tests, background, .. } =
                Schedule::of(&CI.choose(&args).unwrap());
            [first, tests, background]
                .map(|steps| steps.iter().map(|step| step.name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(scheduled("tidy clippy search"), ["tidy build", "search", "clippy"]);
        assert_eq!(scheduled("tidy clippy"), ["tidy clippy", "", ""]);
    }

    #[test]
    fn steps_can_be_left_out() {
        let rest = chosen(&["--without", "tests"]).unwrap();
        assert_eq!((rest.len(), rest.contains(&"tests")), (CI.steps.len() - 1, false));
        assert!(chosen(&["--without", "nonsense"]).is_err());
    }

    #[test]
    fn the_summary_repeats_the_lines_that_report_a_failure() {
        let output =
            "test a ... ok\nthread 'b' panicked at b.rs:1:1:\n1 is not 2\n\ntest c ... ok\n";
        assert_eq!(cause_in(output), "thread 'b' panicked at b.rs:1:1:\n1 is not 2\n");
        let without_report = format!("first\n{}", "last\n".repeat(12));
        assert_eq!(cause_in(&without_report), "last\n".repeat(12));
    }

    #[test]
    fn the_flag_chooses_between_two_sizes() {
        assert_eq!([false, true].map(|is_large| sized("10|40", is_large)), ["10", "40"]);
        assert_eq!(sized("--rounds", true), "--rounds");
    }
}
