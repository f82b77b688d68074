//! The server's log: lines as Redis writes them (process, role, local time, level, text), to the standard output or
//! to a file. It must never be given a secret. It escapes control characters, since a text may quote a client or a peer.
//!
//! In a server, only the log's own thread writes.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;

use super::log_queue::LogQueue;
use super::{clock, threads};
use crate::config::{LogFormat, LogLevel, LogTime};

/// How important a line is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// `.`
    Debug,
    /// `-`
    Verbose,
    /// `*`
    Notice,
    /// `#`
    Warning,
    /// No line has it.
    Nothing,
}

impl From<LogLevel> for Level {
    fn from(level: LogLevel) -> Level {
        match level {
            LogLevel::Debug => Level::Debug,
            LogLevel::Verbose => Level::Verbose,
            LogLevel::Notice => Level::Notice,
            LogLevel::Warning => Level::Warning,
            LogLevel::Nothing => Level::Nothing,
        }
    }
}

static LEAST: AtomicU8 = AtomicU8::new(Level::Notice as u8);
static FOLLOWS: AtomicBool = AtomicBool::new(false);
static FORM: Mutex<(LogFormat, LogTime)> = Mutex::new((LogFormat::Legacy, LogTime::Legacy));
static QUEUE: LogQueue = LogQueue::new();
static HAS_WRITER: AtomicBool = AtomicBool::new(false);
/// The file is opened for each write, so that a file moved away by a log rotation is let go.
static FILE: OnceLock<String> = OnceLock::new();

/// Lines go to this file from now on; to be called once.
///
/// # Errors
/// Those of the file system.
pub fn open(path: &str) -> io::Result<()> {
    append(path)?;
    // A second call keeps the first file.
    let _ = FILE.set(path.to_owned());
    Ok(())
}

fn append(path: &str) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// Sets the least important level that is written.
pub fn set_level(level: Level) {
    LEAST.store(level as u8, Ordering::Relaxed);
}

/// Sets the form of the lines and of their times.
pub fn set_form(format: LogFormat, time: LogTime) {
    *FORM.lock() = (format, time);
}

/// Whether lines are those of a replica from now on.
pub fn set_role(follows: bool) {
    FOLLOWS.store(follows, Ordering::Relaxed);
}

/// Writes a line. What cannot be written is lost: there is nobody left to tell.
pub fn line(level: Level, text: &str) {
    // Other tests change the level, which must not decide whether virtual time passes.
    #[cfg(test)]
    if clock::simulated::is_on() {
        return println!("{text}");
    }
    if (level as u8) < LEAST.load(Ordering::Relaxed) {
        return;
    }
    let line = format_line(level, text);
    if HAS_WRITER.load(Ordering::Acquire) { QUEUE.push(&line) } else { write(&line) }
}

/// From now on a line only enters a queue. Call [`flush`] before the process ends.
///
/// # Errors
/// The system has no thread.
pub fn start_writer() -> io::Result<()> {
    threads::spawn("log", || {
        loop {
            QUEUE.write_next(|lines, dropped| {
                write(lines);
                if dropped > 0 {
                    let text =
                        format!("The log was too slow, so {dropped} lines are missing here.");
                    write(&format_line(Level::Warning, &text));
                }
            });
        }
    })?;
    HAS_WRITER.store(true, Ordering::Release);
    Ok(())
}

/// Waits until the queued lines are written. A log that nobody reads must not keep the process from ending.
pub fn flush() {
    QUEUE.flush(Duration::from_secs(3));
}

/// How many lines have found the queue full.
pub fn dropped_lines() -> u64 {
    QUEUE.dropped()
}

fn format_line(level: Level, text: &str) -> String {
    let (format, time) = *FORM.lock();
    let since = clock::time_of_day().duration_since(UNIX_EPOCH).unwrap_or_default();
    let offset_s = clock::local_offset_s(i64::try_from(since.as_secs()).unwrap_or(0));
    let line = render(format, level, &timestamp(time, since, offset_s), &escaped(text));
    match FILE.get().is_none() && *IS_JOURNAL {
        true => format!("<{}>{line}", priority(level)),
        false => line,
    }
}

fn write(lines: &str) {
    let _ = match FILE.get() {
        Some(path) => append(path).and_then(|mut file| file.write_all(lines.as_bytes())),
        // Several servers may share a pipe, which keeps only short writes whole.
        None => {
            lines.split_inclusive('\n').try_for_each(|it| io::stdout().write_all(it.as_bytes()))
        }
    };
}

/// Whether the standard output leads to systemd's journal. The variable alone may be inherited from a parent whose output does.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let own = rustix::fs::fstat(io::stdout()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own))
});

/// The priority of syslog, which the journal takes off the start of a line.
fn priority(level: Level) -> u8 {
    match level {
        Level::Debug => 7,
        Level::Verbose => 6,
        Level::Notice => 5,
        Level::Warning | Level::Nothing => 4,
    }
}

/// `text` has no control characters.
fn render(format: LogFormat, level: Level, time: &str, text: &str) -> String {
    let (mark, level) = match level {
        Level::Debug => ('.', "debug"),
        Level::Verbose => ('-', "info"),
        Level::Notice => ('*', "notice"),
        Level::Warning | Level::Nothing => ('#', "warning"),
    };
    let (letter, role) =
        if FOLLOWS.load(Ordering::Relaxed) { ('S', "replica") } else { ('M', "primary") };
    let (pid, quoted) = (std::process::id(), || text.replace('\\', r"\\").replace('"', r#"\""#));
    let line = match format {
        LogFormat::Legacy => format!("{pid}:{letter} {time} {mark} {text}"),
        LogFormat::Logfmt => format!(
            r#"pid={pid} role={role} timestamp="{time}" level={level} message="{}""#,
            quoted()
        ),
        LogFormat::Json => format!(
            r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","level":"{level}","message":"{}"}}"#,
            quoted()
        ),
    };
    line + "\n"
}

/// The text without characters that could begin a line of their own, steer a terminal, or reverse the direction of writing.
pub fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if c.is_ascii_control() => {
                safe.extend(c.to_string().as_bytes().escape_ascii().map(char::from))
            }
            '\u{80}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                safe.extend(c.escape_unicode())
            }
            _ => safe.push(c),
        }
    }
    safe
}

/// Writes an important line.
pub fn warning(text: &str) {
    line(Level::Warning, text);
}

/// Writes a line of usual importance.
pub fn notice(text: &str) {
    line(Level::Notice, text);
}

/// Writes a line for those who look closely.
pub fn verbose(text: &str) {
    line(Level::Verbose, text);
}

/// A Unix time in the zone that is `offset_s` ahead of UTC.
fn timestamp(form: LogTime, since: Duration, offset_s: i64) -> String {
    let local_s = i64::try_from(since.as_secs()).unwrap_or(i64::MAX).saturating_add(offset_s);
    // A clock beyond the year 9999 must not stop the log.
    let local = jiff::Timestamp::from_second(local_s).unwrap_or(jiff::Timestamp::MAX);
    let time = format!("{}.{:03}", local.strftime("%T"), since.subsec_millis());
    let (sign, minutes) = (if offset_s < 0 { '-' } else { '+' }, offset_s.unsigned_abs() / 60);
    match form {
        LogTime::Legacy => format!("{} {time}", local.strftime("%d %b %Y")),
        LogTime::Iso8601 => {
            format!("{}T{time}{sign}{:02}:{:02}", local.strftime("%F"), minutes / 60, minutes % 60)
        }
        LogTime::Milliseconds => since.as_millis().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_dates() {
        let at = |secs: u64, ms: u64| {
            timestamp(LogTime::Legacy, Duration::from_millis(secs * 1000 + ms), 0)
        };
        assert_eq!(at(0, 7), "01 Jan 1970 00:00:00.007");
        assert_eq!(at(951_782_399, 0), "28 Feb 2000 23:59:59.000");
        assert_eq!(at(951_782_400, 0), "29 Feb 2000 00:00:00.000");
        assert_eq!(at(1_795_551_336, 123), "24 Nov 2026 20:15:36.123");
        let in_newfoundland =
            |form| timestamp(form, Duration::from_millis(951_782_400_007), -12_600);
        assert_eq!(in_newfoundland(LogTime::Iso8601), "2000-02-28T20:30:00.007-03:30");
        assert_eq!(in_newfoundland(LogTime::Milliseconds), "951782400007");
    }
}
