//! Runs a tier of tests, and ends with a summary of all its steps. A failed step is never repeated, and stops no other.

mod coverage;
mod long;
mod paths;
mod record;
mod sources;
mod tiers;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use larder_testing::TIMING_VARIABLE;

use crate::foreign::{self, built, root};
use crate::setup::{self, Need, Unmet};
use coverage::Coverage;
pub use long::LONG;
use record::{Entry, Record};
use sources::Sources;
pub use tiers::{CHECK, CI};

/// One of `check`, `ci` and `long`.
pub struct Tier {
    /// The folder below target/ for the output of its steps.
    logs: &'static str,
    steps: &'static [Step],
    /// The build of the program that checks run, below target/.
    subject: Option<&'static str>,
    /// The file that defines its steps.
    table: &'static str,
    /// Whether a step's result stands until a file that it covers changes.
    resumes: bool,
}

struct Step {
    /// The name by which the step can be run alone.
    name: &'static str,
    /// What it checks.
    about: &'static str,
    needs: &'static [Need],
    /// What it compiles before any step starts a server.
    builds: &'static [Action],
    actions: &'static [Action],
    /// The paths that it covers. [`Coverage`] adds the crates that they build on, and the code of its checks.
    paths: &'static [paths::Paths],
    turn: Turn,
}

/// When a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// Before all others, one at a time.
    First,
    /// One at a time, from the start until the patient steps have ended. It needs no build, and uses mostly one core. With a lower
    /// priority it would fall behind the build, and then leave the other cores idle.
    Linting,
    /// One at a time, beside the patient steps. It keeps a compiler busy.
    Compiling,
    /// Beside a compiler, because it depends on no short timeout.
    Patient,
    /// Alone, once all compilers have ended. It keeps every core busy, and would starve a step beside it.
    Busy,
    /// After those.
    Usual,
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

impl Action {
    fn line(&self) -> Option<&'static str> {
        match self {
            Action::Cargo(line) | Action::Check(line) | Action::Measure(line) => Some(line),
            Action::Built(_) | Action::Call(_) => None,
        }
    }
}

enum Outcome {
    Passed,
    /// With the lines of its output that show the cause, if the output was collected.
    Failed(anyhow::Error, String),
    /// It has not run for lack of these. That is a failure, unless all of them are optional.
    Lacks(Vec<Need>),
}

/// A step's name, its outcome and how long it took.
type StepResult = (&'static str, Outcome, Duration);

/// The step that all later steps depend on. It also runs when only some steps are named.
const BUILD: &str = "build";

/// So many steps run at a time. Tests of servers spend most of their time waiting.
const LANES: usize = 3;
const KNOWN_FAULTS: &str = "tests/together-expected-failures.txt";

const AGAIN: &str = "--again";
const LARGE: &str = "--large";
pub const LIST: &str = "--list";
/// The steps that are named after this option are left out.
const WITHOUT: &str = "--without";
/// Only the steps run that cover a file which has changed since the commit after this option.
const SINCE: &str = "--since";

/// Runs the steps that `args` name, or all.
pub fn run(tier: &Tier, args: &[String]) -> Result<()> {
    let has = |flag| args.iter().any(|arg| arg == flag);
    let (begun, is_large) = (Instant::now(), has(LARGE));
    let (mut steps, mut unchanged) = (tier.choose(args)?, None);
    if let Some(revision) = revision_in(args)? {
        let left_out = tier.leave_out_unchanged(&mut steps, &sources::changed_since(revision)?)?;
        let names = if left_out.is_empty() { "none".to_owned() } else { left_out.join(" ") };
        unchanged =
            Some(format!("Left out, because they cover no change since {revision}: {names}"));
    }
    fs::create_dir_all(built(tier.logs))?;
    let path = built(&format!("{}/results{}.tsv", tier.logs, if is_large { "-large" } else { "" }));
    let record = Record::open(path.into())?;
    if has(LIST) {
        let times = record.times();
        for step in steps {
            let took = times.get(step.name).map_or("     -".to_owned(), |took| clock(*took));
            println!("{took} {:<20} {}", step.name, step.about);
        }
        unchanged.iter().for_each(|line| println!("\n{line}"));
        return Ok(());
    }
    let to_test = if tier.subject.is_some() { setup::TO_TEST } else { &[] };
    setup::require(&[setup::TO_BUILD, to_test].concat())?;
    let sources = tier.resumes.then(Sources::read).transpose()?;
    let mut results = Vec::new();
    if let Some(sources) = sources.as_ref().filter(|_| !has(AGAIN)) {
        for step in &steps {
            let entry = sources.hash_for(step)?.and_then(|hash| record.find(step.name, hash));
            results.extend(entry.map(|entry| tier.earlier_result(step, entry)));
        }
        steps.retain(|step| results.iter().all(|(name, ..)| *name != step.name));
    }
    // The build comes along for the steps after it.
    steps.pop_if(|step| step.name == BUILD && !has(BUILD));
    let unmet = setup::provide(&steps.iter().flat_map(|step| step.needs).copied().collect());
    for (need, reason) in &unmet {
        println!("{need} is missing: {reason}");
    }
    results.extend(Run { tier, unmet: &unmet, record, sources, begun, is_large }.all(steps));
    unchanged.iter().for_each(|line| println!("\n{line}"));
    summarize(&results, &unmet, begun.elapsed())
}

fn revision_in(args: &[String]) -> Result<Option<&str>> {
    let Some(at) = args.iter().position(|arg| arg == SINCE) else { return Ok(None) };
    let revision = args.get(at + 1).filter(|word| !word.starts_with('-'));
    Ok(Some(revision.context("--since needs a commit, as in `--since main`")?))
}

/// One run of a tier.
struct Run<'r> {
    tier: &'r Tier,
    unmet: &'r Unmet,
    record: Record,
    /// The files when this run began, if the tier resumes.
    sources: Option<Sources>,
    begun: Instant,
    is_large: bool,
}

impl Run<'_> {
    fn all(&self, steps: Vec<&Step>) -> Vec<StepResult> {
        let (mut results, mut linted) = (Vec::new(), Vec::new());
        let ready = std::thread::scope(|scope| {
            scope.spawn(|| linted = self.in_lanes(&steps, Turn::Linting, 1));
            self.while_compiling(steps.clone(), &mut results)
        });
        results.extend(linted);
        results.extend(self.in_lanes(&ready, Turn::Busy, 1));
        results.extend(self.in_lanes(&ready, Turn::Usual, LANES));
        results.extend(self.in_lanes(&ready, Turn::Timed, 1));
        results
    }

    /// Runs the turns in which compilers may run, and returns the steps whose builds have succeeded.
    fn while_compiling<'s>(
        &self,
        mut steps: Vec<&'s Step>,
        results: &mut Vec<StepResult>,
    ) -> Vec<&'s Step> {
        results.extend(self.in_lanes(&steps, Turn::First, 1));
        if results.iter().any(|(name, outcome, _)| *name == BUILD && outcome.is_failure()) {
            return Vec::new();
        }
        steps.retain(|step| {
            let outcome = self.perform_all(step, step.builds, None);
            let is_ready = matches!(outcome, Outcome::Passed);
            if !is_ready && ![Turn::First, Turn::Linting].contains(&step.turn) {
                results.push((step.name, outcome, Duration::ZERO));
            }
            is_ready
        });
        let mut compiled = Vec::new();
        std::thread::scope(|scope| {
            scope.spawn(|| compiled = self.in_lanes(&steps, Turn::Compiling, 1));
            results.extend(self.in_lanes(&steps, Turn::Patient, LANES));
        });
        results.extend(compiled);
        steps
    }

    /// Runs the steps of one turn in their order, so many at a time.
    fn in_lanes(&self, steps: &[&Step], turn: Turn, lanes: usize) -> Vec<StepResult> {
        let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
        let lane = || loop {
            let number = next.fetch_add(1, Ordering::AcqRel);
            let Some(step) = steps.iter().filter(|it| it.turn == turn).nth(number) else { return };
            let result = self.step(step);
            results.lock().unwrap_or_else(PoisonError::into_inner).insert(number, result);
        };
        std::thread::scope(|scope| (0..lanes).for_each(|_| drop(scope.spawn(lane))));
        results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
    }

    /// After the build, a step's output is collected in a file and shown when the step ends.
    fn step(&self, step: &Step) -> StepResult {
        let (name, begun) = (step.name, Instant::now());
        let log = (step.turn != Turn::First).then(|| self.tier.log_of(step));
        let hint = log.as_ref().map_or(String::new(), |log| format!(" (output in {log})"));
        println!("== {} {name}{hint}", clock(self.begun.elapsed()));
        let mut outcome = self.perform_all(step, step.actions, log.as_deref());
        if let Some(Ok(output)) = log.map(fs::read) {
            let (now, output) = (clock(self.begun.elapsed()), String::from_utf8_lossy(&output));
            println!("== {now} {name} has ended\n{}", output.trim_end());
            if let Outcome::Failed(_, cause) = &mut outcome {
                *cause = cause_in(&output);
            }
        }
        if let Outcome::Failed(error, _) = &outcome {
            println!("{name}: {error:#}");
        }
        let entry = Entry { has_passed: !outcome.is_failure(), took: begun.elapsed() };
        if !matches!(outcome, Outcome::Lacks(_))
            && let Err(error) = self.keep(step, entry)
        {
            println!("The result of {name} is not recorded: {error:#}");
        }
        (name, outcome, entry.took)
    }

    /// A step whose files were edited during the run may have tested either version, so only its time is kept.
    fn keep(&self, step: &Step, entry: Entry) -> Result<()> {
        let Some(sources) = &self.sources else { return self.record.add(step.name, None, entry) };
        let hash = sources.hash_for(step)?;
        let is_unchanged = Sources::read()?.hash_for(step)? == hash;
        self.record.add(step.name, hash.filter(|_| is_unchanged), entry)?;
        ensure!(is_unchanged, "its sources have changed");
        Ok(())
    }

    fn perform_all(&self, step: &Step, actions: &[Action], log: Option<&str>) -> Outcome {
        let missing: Vec<Need> =
            step.needs.iter().filter(|need| self.unmet.contains_key(need)).copied().collect();
        if !missing.is_empty() {
            return Outcome::Lacks(missing);
        }
        let perform_all = || {
            let log = log.map(File::create).transpose()?;
            let errors = actions.iter().filter_map(|it| self.perform(step, it, log.as_ref()).err());
            let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
            ensure!(errors.is_empty(), errors.join("; "));
            Ok(())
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

impl Outcome {
    fn is_failure(&self) -> bool {
        match self {
            Outcome::Passed => false,
            Outcome::Failed(..) => true,
            Outcome::Lacks(needs) => !needs.iter().all(|need| need.is_optional()),
        }
    }
}

impl Tier {
    fn log_of(&self, step: &Step) -> String {
        built(&format!("{}/{}.log", self.logs, step.name))
    }

    /// A failure stands too. Otherwise resuming would retry a step until it passes by chance.
    fn earlier_result(&self, step: &Step, entry: Entry) -> StepResult {
        println!("== {} has already run on the files that it covers", step.name);
        if entry.has_passed {
            return (step.name, Outcome::Passed, entry.took);
        }
        let error = anyhow!("it has failed on these files; {AGAIN} repeats it");
        let output = fs::read(self.log_of(step)).unwrap_or_default();
        (step.name, Outcome::Failed(error, cause_in(&String::from_utf8_lossy(&output))), entry.took)
    }

    /// Returns the names of the steps that it has removed. An edit of the table can concern any step.
    fn leave_out_unchanged(
        &self,
        steps: &mut Vec<&Step>,
        changed: &[String],
    ) -> Result<Vec<&'static str>> {
        let mut left_out = Vec::new();
        for step in steps.iter() {
            let Some(coverage) = Coverage::of(step)? else { continue };
            if !changed.iter().any(|path| path == self.table || coverage.contains(path)) {
                left_out.push(step.name);
            }
        }
        steps.retain(|step| !left_out.contains(&step.name));
        Ok(left_out)
    }

    fn choose(&self, args: &[String]) -> Result<Vec<&Step>> {
        let revision = args.iter().position(|arg| arg == SINCE).map(|at| at + 1);
        let words: Vec<&str> = args
            .iter()
            .enumerate()
            .filter_map(|(at, arg)| (Some(at) != revision).then_some(arg.as_str()))
            .filter(|arg| ![AGAIN, LARGE, LIST, SINCE].contains(arg))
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
            Outcome::Lacks(needs) => {
                let needs: Vec<String> = needs.iter().map(Need::to_string).collect();
                let word = if outcome.is_failure() { "NOT RUN" } else { "skipped" };
                format!("{word} (needs {})", needs.join(", "))
            }
        };
        println!("{} {name:<20} {word}", clock(*took));
    }
    println!("{} in all", clock(total));
    for (need, reason) in unmet {
        println!("to get {need}: {reason}");
    }
    let known = fs::read_to_string(root().join(KNOWN_FAULTS))?;
    for fault in known.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        println!("known fault: {fault}");
    }
    // The causes come last, because a CI service often shows only the end of the output.
    let mut failed = Vec::new();
    for (name, outcome, _) in results {
        if let Outcome::Failed(error, cause) = outcome {
            print!("\n== {name}: {error:#}\n{cause}");
        }
        failed.extend(outcome.is_failure().then_some(*name));
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// The lines of a failed step's output that report a failure, each with the next one and the values of an assertion, or else its last lines.
fn cause_in(output: &str) -> String {
    const LINES_MAX: usize = 12;
    const REPORTS_MAX: usize = 100;
    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    let is_report = |line: &str| {
        line.contains("FAILED:")
            || line.contains("FAILED at ")
            || line.contains(" panicked at ")
            || line.contains("AddressSanitizer:")
            || ["Error: ", "error: ", "error["].iter().any(|start| line.starts_with(start))
    };
    let previous = std::iter::once(&"").chain(&lines);
    let is_value = |line: &str| line.starts_with("  left: ") || line.starts_with(" right: ");
    let reports = lines
        .iter()
        .zip(previous)
        .filter(|(line, last)| is_report(line) || is_report(last) || is_value(line));
    let mut shown: Vec<&str> = reports.map(|(line, _)| *line).take(REPORTS_MAX).collect();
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
        assert_eq!(chosen(&["--large"]).unwrap().len(), CI.steps.len());
        assert!(chosen(&["nonsense"]).unwrap_err().to_string().contains("sentinel"));
    }

    #[test]
    fn a_failure_stops_nothing_and_a_missing_tool_is_a_failure() {
        const FAILS: Action = Action::Call(|| bail!("broken"));
        const STEPS: &[Step] = &[
            tiers::step("fails", "", &[], &[FAILS, FAILS]).at(Turn::First),
            tiers::step("passes", "", &[], &[]).at(Turn::First),
            tiers::step("does-not-build", "", &[], &[]).building(&[FAILS]),
            tiers::step("lacks", "", &[Need::Haproxy], &[]),
            tiers::step("skipped", "", &[Need::Miri], &[FAILS]),
        ];
        let unmet = &Unmet::from([Need::Haproxy, Need::Miri].map(|need| (need, String::new())));
        let folder = larder_testing::Folder::new("gate");
        let (record, begun) = (Record::open(folder.path("results")).unwrap(), Instant::now());
        let run = Run { tier: &CHECK, unmet, record, sources: None, begun, is_large: false };
        let results = run.all(STEPS.iter().collect());
        assert_eq!(results.len(), STEPS.len());
        assert!(
            matches!(&results[0].1, Outcome::Failed(it, _) if it.to_string() == "broken; broken")
        );
        let verdict = summarize(&results, unmet, Duration::ZERO).unwrap_err();
        assert_eq!(verdict.to_string(), "failed: fails, does-not-build, lacks");
    }

    #[test]
    fn steps_can_be_left_out() {
        let rest = chosen(&["--without", "tests"]).unwrap();
        assert_eq!((rest.len(), rest.contains(&"tests")), (CI.steps.len() - 1, false));
        assert!(chosen(&["--without", "nonsense"]).is_err());
    }

    #[test]
    fn since_keeps_the_steps_that_cover_a_change_and_those_without_paths() {
        let remaining = |changed: &str| {
            let mut steps: Vec<&Step> = CI.steps.iter().collect();
            let left_out = CI.leave_out_unchanged(&mut steps, &[changed.to_owned()]).unwrap();
            assert_eq!(left_out.len() + steps.len(), CI.steps.len());
            steps.iter().map(|step| step.name).collect::<Vec<_>>()
        };
        assert_eq!(remaining("LICENSE-MIT"), ["format", "tidy", "site", "build"]);
        assert_eq!(remaining("tests/propagation-waivers.txt")[4..], ["propagation"]);
        assert_eq!(remaining(CI.table).len(), CI.steps.len());
        assert_eq!(chosen(&["--since", "main", "sentinel"]).unwrap(), ["build", "sentinel"]);
        assert!(revision_in(&[SINCE.to_owned(), LIST.to_owned()]).is_err());
    }

    #[test]
    fn the_summary_repeats_the_lines_that_report_a_failure() {
        let output =
            "test a ... ok\nthread 'b' panicked at b.rs:1:1:\n1 is not 2\n\ntest c ... ok\n";
        assert_eq!(cause_in(output), "thread 'b' panicked at b.rs:1:1:\n1 is not 2\n");
        let assertion =
            "thread 'b' panicked at b.rs:1:1:\nassertion failed\n  left: 1\n right: 2\n";
        assert_eq!(cause_in(&format!("{assertion}test c ... ok\n")), assertion);
        let without_report = format!("first\n{}", "last\n".repeat(12));
        assert_eq!(cause_in(&without_report), "last\n".repeat(12));
    }

    #[test]
    fn the_flag_chooses_between_two_sizes() {
        assert_eq!([false, true].map(|is_large| sized("10|40", is_large)), ["10", "40"]);
        assert_eq!(sized("--rounds", true), "--rounds");
    }
}
