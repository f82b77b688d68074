//! `larder cli`: sends one command, the lines of the standard input, or what is typed at a prompt. Under the name redis-cli, it
//! has that program's output and exit status, on which scripts and health checks rely.

mod arguments;
mod bulk;
mod cluster;
mod cluster_create;
mod format;
mod hint;
mod history;
mod printer;
mod prompt;
mod session;
mod snapshot;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use larder_admin::{Access, Address, Cause, Value};
use larder_commands::rules::Merge;
use larder_protocol::split_words;
use larder_server::config::REDIS_VERSION;
use larder_server::config::text;

use crate::{complain, login};
pub use arguments::{AS_REDIS_CLI, Arguments, alternative};
use cluster::{Cluster, Reach};
use printer::Printer;
use session::{Session, Stop};

/// The exit status after an error reply.
const REFUSED: u8 = 1;
const WRONG_ARGUMENTS: u8 = 2;
/// The exit status when there was no connection or no reply.
const UNREACHABLE: u8 = 3;

/// Runs the commands, and returns the exit status.
pub fn run(arguments: &Arguments) -> ExitCode {
    if arguments.version {
        let line = format!("redis-cli {REDIS_VERSION} (Larder {})\n", env!("CARGO_PKG_VERSION"));
        return crate::manual::print(line.as_bytes());
    }
    let status = match arguments.login.access() {
        Ok(access) => run_mode(&mut Console::new(arguments, access), arguments),
        Err(reason) => {
            complain(&reason);
            WRONG_ARGUMENTS
        }
    };
    // redis-cli has one exit status for all failures.
    ExitCode::from(if arguments.as_redis_cli { status.min(1) } else { status })
}

/// The arguments of the program that replace `--cluster create`, if `words` have that flag before any command. `declared` is this
/// subcommand.
pub fn as_cluster_create(declared: &clap::Command, words: &[OsString]) -> Option<Vec<OsString>> {
    let says_yes = cluster_create::YES_VARIABLES
        .iter()
        .any(|name| std::env::var_os(name).is_some_and(|value| value == "1"));
    let translated = cluster_create::translate(words, says_yes)?;
    // After a command, as in `RPUSH list --cluster create`, these words are data, and clap accepts them.
    let parsed = declared.clone().no_binary_name(true).try_get_matches_from(words);
    parsed.is_err().then_some(translated)
}

fn run_mode(console: &mut Console, arguments: &Arguments) -> u8 {
    let result = if arguments.scan {
        bulk::scan(console, arguments)
    } else if let Some(target) = &arguments.rdb {
        snapshot::save(console, target)
    } else if arguments.pipe {
        bulk::pipe(console, arguments)
    } else if arguments.eval.is_some() || !arguments.command.is_empty() {
        request(arguments).map_err(Stop::Input).map(|words| repeat(console, &words, arguments))
    } else if io::stdin().is_terminal() {
        Ok(prompt::run(console))
    } else {
        Ok(run_lines(console))
    };
    result.unwrap_or_else(|stop| console.explain(&stop))
}

/// The command that the arguments describe.
fn request(arguments: &Arguments) -> Result<Vec<Vec<u8>>, String> {
    let mut words: Vec<_> = arguments.command.iter().map(|it| it.as_bytes().to_vec()).collect();
    if history::holds_secret(&words) {
        words
            .iter()
            .skip(1)
            .filter_map(|word| str::from_utf8(word).ok())
            .for_each(login::hide_argument);
    }
    if let Some(path) = &arguments.eval {
        let script = std::fs::read(path)
            .map_err(|error| format!("Can't read {}: {error}", path.display()))?;
        let comma = words.iter().position(|word| word == b",");
        comma.map(|at| words.remove(at));
        let keys = comma.unwrap_or(words.len()).to_string();
        words.splice(0..0, [b"EVAL".to_vec(), script, keys.into_bytes()]);
    }
    if arguments.stdin || arguments.stdin_for.is_some() {
        let mut input = Vec::new();
        io::stdin()
            .read_to_end(&mut input)
            .map_err(|error| format!("Can't read the standard input: {error}"))?;
        match &arguments.stdin_for {
            Some(tag) => {
                let found = words.iter_mut().find(|word| *word == tag.as_bytes());
                *found.ok_or_else(|| format!("-X {tag}: the command has no such argument"))? =
                    input;
            }
            None => words.push(input),
        }
    }
    Ok(words)
}

fn repeat(console: &mut Console, words: &[Vec<u8>], arguments: &Arguments) -> u8 {
    let mut worst = 0;
    for round in 0..u64::try_from(arguments.repeat.unwrap_or(1)).unwrap_or(u64::MAX) {
        if round > 0 {
            std::thread::sleep(arguments.interval.unwrap_or_default());
        }
        match console.execute(words) {
            Ok(REFUSED) if arguments.fails_on_error => return REFUSED,
            Ok(status) => worst = worst.max(status),
            Err(status) => return status.max(worst),
        }
    }
    worst
}

/// Goes on after an error reply, and stops at anything else that fails.
fn run_lines(console: &mut Console) -> u8 {
    let mut worst = 0;
    for (number, line) in (1..).zip(io::BufReader::new(text::reader(io::stdin())).split(b'\n')) {
        let words = line.map_err(|error| error.to_string()).and_then(|line| {
            let is_comment = line.trim_ascii_start().starts_with(b"#");
            split_words(if is_comment { b"" } else { &line }).ok_or("a quote is not closed".into())
        });
        let mut words = match words {
            Ok(words) => words,
            Err(reason) => {
                complain(&format!("Stopped at line {number}: {reason}"));
                return WRONG_ARGUMENTS;
            }
        };
        let first = session::word(&words, 0);
        if words.is_empty() {
            continue;
        } else if console.is_redis_cli && matches!(first.as_str(), "QUIT" | "EXIT") {
            break;
        }
        let times = if console.is_redis_cli { take_count(&mut words) } else { 1 };
        for _ in 0..times {
            match console.execute(&words) {
                Ok(status) => worst = worst.max(status),
                Err(status) => return status.max(worst),
            }
        }
    }
    worst
}

/// Removes the number of repetitions from a line such as `3 incr key`.
fn take_count(words: &mut Vec<Vec<u8>>) -> u64 {
    let times = session::word(words, 0).parse().ok().filter(|_| words.len() > 1);
    words.drain(..usize::from(times.is_some()));
    times.unwrap_or(1)
}

/// Answers `help TOPIC` without a server, as the prompt does.
fn explain_command(words: &[Vec<u8>]) -> Result<u8, u8> {
    let Some(text) = prompt::help(words) else {
        complain(
            &"Name a command or an option after help, as in: help getex. larder cli --help lists the flags.",
        );
        return Ok(WRONG_ARGUMENTS);
    };
    writeln!(io::stdout(), "{text}").map(|()| 0).map_err(|_| 0)
}

/// Writes to the standard output at once, also without a line break at the end.
fn print(text: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(text).and_then(|()| output.flush())
}

/// A session whose replies are printed.
struct Console {
    session: Session,
    printer: Printer,
    is_redis_cli: bool,
    /// An error reply goes to the standard error and into the exit status. redis-cli prints it like any other reply.
    reports_errors: bool,
    /// The nodes for which it is known, or was said, how much of a cluster they cover.
    assessed: Vec<Address>,
}

impl Console {
    fn new(arguments: &Arguments, access: Access) -> Console {
        let is_redis_cli = arguments.as_redis_cli;
        let follows = !arguments.no_redirect && (arguments.follows_redirects || !is_redis_cli);
        let timeout = arguments.timeout.filter(|time| !time.is_zero());
        let mut session = Session::new(arguments.address.clone(), access, timeout, follows);
        if let Some(path) = &arguments.socket {
            session.use_socket(path);
        }
        if let Some(cluster) =
            arguments.whole_cluster.then(|| Cluster::find(&arguments.login)).flatten()
        {
            session.use_cluster(cluster);
        }
        if is_redis_cli {
            session.wait_for_replies_without_limit();
        }
        if arguments.resp3 || (arguments.json && !arguments.resp2) {
            session.remember(&[b"HELLO".to_vec(), b"3".to_vec()]);
        }
        if let Some(db) = arguments.db {
            session.remember(&[b"SELECT".to_vec(), db.to_string().into_bytes()]);
        }
        if let Some(name) = &arguments.name {
            session.remember(&[b"CLIENT".to_vec(), b"SETNAME".to_vec(), name.clone().into()]);
        }
        let reports_errors = !is_redis_cli || arguments.fails_on_error;
        Console {
            session,
            printer: Printer::new(arguments),
            is_redis_cli,
            reports_errors,
            assessed: Vec::new(),
        }
    }

    /// Runs a command and prints its replies. Both sides hold an exit status; `Err` means that further commands make no sense.
    fn execute(&mut self, words: &[Vec<u8>]) -> Result<u8, u8> {
        if session::word(words, 0) == "HELP" {
            return explain_command(words);
        }
        let Console { session, printer, is_redis_cli, reports_errors, .. } = self;
        let (is_text, mut status) = (format::answers_with_text(words), 0);
        let mut show = |reply: &Value| {
            // EXEC and scripts may have errors among their results.
            let results = reply.as_array().filter(|_| !*is_redis_cli).unwrap_or_default();
            if *reports_errors && (reply.is_error() || results.iter().any(Value::is_error)) {
                status = REFUSED;
            }
            match (reply.is_error() && *reports_errors, &*printer) {
                (false, _) => print(&printer.render(reply, is_text)),
                (true, Printer::Typed(_)) if !*is_redis_cli => {
                    io::stderr().write_all(&printer.render(reply, is_text))
                }
                (true, _) => io::stderr().write_all(&format::raw(reply)),
            }
        };
        let mut result = session.run(words, &mut show);
        // redis-cli sends the command also after a refused login, and prints what the server says to that.
        while let Err(Stop::Server(error)) = &result
            && *is_redis_cli
            && error.is_login()
        {
            let text = error.reply().unwrap_or_default().to_owned();
            result = if session.forget_login() {
                complain(&format!("AUTH failed: {text}"));
                session.run(words, &mut show)
            } else {
                show(&Value::Error(text.into())).map_err(Stop::Output)
            };
        }
        if let Some(reach) = Reach::of(words).filter(|_| result.is_ok() && status == 0) {
            self.warn_of_one_shard(reach);
        }
        result.map(|()| status).map_err(|stop| self.explain(&stop))
    }

    /// Says once for each node that it covers only one shard, and again after each change such as a flush.
    fn warn_of_one_shard(&mut self, reach: Reach) {
        let is_known = self.assessed.contains(&self.session.address);
        if self.is_redis_cli
            || self.session.is_in_transaction()
            || is_known && reach != Reach::AllShards(Merge::AllSucceeded)
        {
            return;
        }
        self.assessed.extend((!is_known).then(|| self.session.address.clone()));
        if let Some(warning) = self.session.warning(reach) {
            complain(&warning);
        }
    }

    /// Prints why a command failed, and returns the exit status.
    fn explain(&self, stop: &Stop) -> u8 {
        let (hint, status) = match stop {
            Stop::Server(error) => match &error.cause {
                Cause::Reply(_) => ("", REFUSED),
                Cause::Refused if error.address.port == 6379 && !self.is_redis_cli => (
                    "; start a cluster with larder up, or name a server with -h and -p",
                    UNREACHABLE,
                ),
                Cause::Closed if self.session.has_had_reply() => ("", UNREACHABLE),
                _ => (login::hint(error, self.session.access()), UNREACHABLE),
            },
            Stop::Unsupported(_) | Stop::Input(_) => ("", WRONG_ARGUMENTS),
            Stop::Interrupted => return 0,
            // The reader has seen enough, as `head` does.
            Stop::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => return 0,
            Stop::Output(_) => ("", REFUSED),
        };
        complain(&format!("{stop}{hint}"));
        status
    }
}
