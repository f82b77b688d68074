//! `larder cli`: sends one command, the lines of the standard input, or what is typed at a prompt.

mod format;
mod history;
mod prompt;
mod session;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use larder_admin::{Address, Cause, Value};
use larder_protocol::split_words;

use crate::complain;
use crate::login::{self, Login};
use session::{Session, Stop};

/// The exit status after an error reply.
const REFUSED: u8 = 1;
const WRONG_ARGUMENTS: u8 = 2;
/// The exit status when there was no connection or no reply.
const UNREACHABLE: u8 = 3;

#[derive(clap::Args)]
#[command(
    after_help = "Without a command it opens a prompt, or reads one command a line from a pipe. It follows the redirects of a cluster.\n\
    Exit status: 0 without errors, 1 after an error reply, 2 for wrong arguments, 3 without a connection or a reply."
)]
pub struct Arguments {
    /// The server, as HOST:PORT or a redis:// URL; it may also be the first argument
    #[arg(short = 'u', long = "url", value_name = "ADDRESS", default_value = "127.0.0.1:6379")]
    address: Address,
    /// The database to select
    #[arg(short = 'n', long, value_name = "NUMBER")]
    db: Option<u32>,
    /// Give up if a connection or a reply takes longer
    #[arg(short, long, value_name = "SECONDS", value_parser = seconds)]
    timeout: Option<Duration>,
    /// Use RESP3
    #[arg(short = '3', long)]
    resp3: bool,
    /// Read the command's last argument from the standard input
    #[arg(short = 'x', long, requires = "command")]
    stdin: bool,
    /// Print replies as they are; the default unless the output is a terminal
    #[arg(long, overrides_with = "no_raw")]
    raw: bool,
    /// Print replies with their types and quotes, also into a pipe
    #[arg(long)]
    no_raw: bool,
    /// Show redirects as errors instead of following them
    #[arg(long)]
    no_redirect: bool,
    /// Flags of redis-cli that ask for what this command always does
    #[arg(short = 'c', short_alias = 'e', long = "no-auth-warning", hide = true)]
    _implied: bool,
    /// The command and its arguments
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    login: Login,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero()).ok_or("it must be a number above 0")
}

/// Runs the commands, and returns the exit status.
pub fn run(arguments: Arguments) -> ExitCode {
    let access = match arguments.login.access() {
        Ok(access) => access,
        Err(reason) => {
            complain(&reason);
            return ExitCode::from(WRONG_ARGUMENTS);
        }
    };
    let mut session =
        Session::new(arguments.address, access, arguments.timeout, !arguments.no_redirect);
    if arguments.resp3 {
        session.remember(&[b"HELLO".to_vec(), b"3".to_vec()]);
    }
    if let Some(db) = arguments.db {
        session.remember(&[b"SELECT".to_vec(), db.to_string().into_bytes()]);
    }
    let is_raw = arguments.raw || !(arguments.no_raw || io::stdout().is_terminal());
    let mut console = Console { session, is_raw, last_error: None };
    let words: Vec<Vec<u8>> = arguments.command.into_iter().map(OsString::into_vec).collect();
    ExitCode::from(if !words.is_empty() {
        run_one(&mut console, words, arguments.stdin)
    } else if io::stdin().is_terminal() {
        prompt::run(&mut console)
    } else {
        run_lines(&mut console)
    })
}

fn run_one(console: &mut Console, mut words: Vec<Vec<u8>>, reads_last: bool) -> u8 {
    if history::holds_secret(&words) {
        words
            .iter()
            .skip(1)
            .filter_map(|word| str::from_utf8(word).ok())
            .for_each(login::hide_argument);
    }
    if reads_last {
        let mut last = Vec::new();
        if let Err(error) = io::stdin().read_to_end(&mut last) {
            complain(&format!("Can't read the standard input: {error}"));
            return WRONG_ARGUMENTS;
        }
        words.push(last);
    }
    console.execute(&words).unwrap_or_else(|status| status)
}

/// Goes on after an error reply, and stops at anything else that fails.
fn run_lines(console: &mut Console) -> u8 {
    let mut worst = 0;
    for (number, line) in (1..).zip(io::stdin().lock().split(b'\n')) {
        let words = line.map_err(|error| error.to_string()).and_then(|line| {
            let is_comment = line.trim_ascii_start().starts_with(b"#");
            split_words(if is_comment { b"" } else { &line }).ok_or("a quote is not closed".into())
        });
        match words {
            Ok(words) if words.is_empty() => {}
            Ok(words) => match console.execute(&words) {
                Ok(status) => worst = worst.max(status),
                Err(status) => return status.max(worst),
            },
            Err(reason) => {
                complain(&format!("Stopped at line {number}: {reason}"));
                return WRONG_ARGUMENTS;
            }
        }
    }
    worst
}

/// Answers `help COMMAND` without a server, as the prompt does.
fn explain_command(words: &[Vec<u8>]) -> Result<u8, u8> {
    let Some(text) = prompt::help(words) else {
        complain(
            &"Name a command after help, as in: help getex. larder cli --help lists the options.",
        );
        return Ok(WRONG_ARGUMENTS);
    };
    writeln!(io::stdout(), "{text}").map(|()| 0).map_err(|_| 0)
}

/// A session whose replies are printed.
struct Console {
    session: Session,
    is_raw: bool,
    /// The error reply to the last command.
    last_error: Option<String>,
}

impl Console {
    /// Runs a command and prints its replies. Both sides hold an exit status; `Err` means that further commands make no sense.
    fn execute(&mut self, words: &[Vec<u8>]) -> Result<u8, u8> {
        if session::word(words, 0) == "HELP" {
            return explain_command(words);
        }
        let (is_raw, is_text) = (self.is_raw, format::answers_with_text(words));
        let mut last_error = None;
        let result = self.session.run(words, &mut |reply: &Value| {
            let text = if is_raw {
                format::raw(reply)
            } else {
                format::typed(reply, is_text).into_bytes()
            };
            // EXEC and scripts may have errors among their results.
            let mut all = std::iter::once(reply).chain(reply.as_array().unwrap_or_default());
            if let Some(error) = all.find(|it| it.is_error()).and_then(Value::as_bytes) {
                last_error = Some(String::from_utf8_lossy(error).into_owned());
            }
            if reply.is_error() {
                io::stderr().write_all(&text)
            } else {
                io::stdout().write_all(&text)
            }
        });
        self.last_error = last_error;
        match result {
            Ok(()) if self.last_error.is_some() => Ok(REFUSED),
            Ok(()) => Ok(0),
            Err(Stop::Interrupted) => Err(0),
            // The reader has seen enough, as `head` does.
            Err(Stop::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Err(0),
            Err(stop) => Err(self.explain(&stop)),
        }
    }

    /// Prints why a command failed, and returns the exit status.
    fn explain(&self, stop: &Stop) -> u8 {
        let (hint, status) = match stop {
            Stop::Server(error) => match &error.cause {
                Cause::Reply(_) => ("", REFUSED),
                Cause::Refused if error.address.port == 6379 => {
                    ("; the cluster of larder up is at -p 7000", UNREACHABLE)
                }
                _ => (login::hint(error, self.session.access()), UNREACHABLE),
            },
            Stop::Unsupported(_) => ("", WRONG_ARGUMENTS),
            Stop::Interrupted | Stop::Output(_) => ("", REFUSED),
        };
        complain(&format!("{stop}{hint}"));
        status
    }
}
