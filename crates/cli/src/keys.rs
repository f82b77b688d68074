//! `larder keys`: the arguments and the output of the tree of key prefixes. The crate `admin` measures and adds up.

use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use comfy_table::CellAlignment;
use larder_admin::keys::{Census, DEPTH_MAX, Extent, IDLE_BOUNDS, Progress, Request, Row};
use larder_admin::{Address, Error};
use unicode_width::UnicodeWidthStr;

use crate::cluster::console::{self, say};
use crate::display::{self, padding, plural};
use crate::login::{self, Login};

/// A longer prefix does not widen the column for all rows.
const PREFIX_WIDTH_MAX: usize = 60;

#[derive(clap::Args)]
#[command(
    after_help = "It works on Larder, Redis and Valkey, and does not change the order of eviction. In a prefix, * stands for an ID or for rare names.\n\
    Exit status: 0 on success, 1 if a server fails or a shard is left out, 2 for wrong arguments."
)]
pub struct Arguments {
    /// The server, or any node of a cluster, as HOST:PORT or a redis:// URL; a running larder up replaces the default
    #[arg(default_value = "127.0.0.1:6379")]
    address: Address,
    /// Measure every key instead of a sample
    #[arg(long)]
    all: bool,
    /// The size of the sample [default: 50000, and more if the sizes of the keys vary widely]
    #[arg(long, value_name = "KEYS", conflicts_with = "all")]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=5_000_000))]
    sample: Option<u64>,
    /// Look only at this database [default: all]
    #[arg(short = 'n', long, value_name = "NUMBER")]
    db: Option<u32>,
    /// The levels of the tree to show
    #[arg(long, value_name = "LEVELS", default_value_t = 3)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=DEPTH_MAX as u64))]
    depth: usize,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    login: Login,
}

/// Measures and prints.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let census = take(arguments).inspect_err(|reason| {
        if arguments.json {
            say(&format!("{:#}", serde_json::json!({ "error": reason })));
        }
    })?;
    say(&match arguments.json {
        true => format!("{:#}", serde_json::json!(census)),
        false => report(&census),
    });
    match census.missing_shards.as_slice() {
        [] => Ok(()),
        shards => Err(format!(
            "The figures are incomplete: no node answers in the shards of {}. See larder cluster status.",
            shards.join(", ")
        )),
    }
}

fn take(arguments: &Arguments) -> Result<Census, String> {
    let mut pool = console::pool(arguments.login.access()?);
    pool.observe();
    let extent = match arguments.sample {
        _ if arguments.all => Extent::All,
        Some(size) => Extent::Sample(size),
        None => Extent::Automatic,
    };
    let meter = Meter { shown: Mutex::new(Instant::now()), in_place: io::stderr().is_terminal() };
    let progress = &|progress| meter.show(progress);
    let request = Request { extent, db: arguments.db, levels: arguments.depth, progress };
    Census::take(&mut pool, &arguments.address, &request).map_err(|error: Error| {
        let hint = match error.has_code("NOPERM") {
            true => {
                "; the user needs +info +scan +memory|usage +pttl and the right to read the keys"
            }
            false => login::hint(&error, pool.access()),
        };
        format!("Can't measure the keys at {error}{hint}").replace(char::is_control, "?")
    })
}

/// Shows progress on the standard error, so that the standard output stays valid JSON.
struct Meter {
    shown: Mutex<Instant>,
    in_place: bool,
}

impl Meter {
    fn show(&self, Progress { done, planned }: Progress) {
        let period = Duration::from_millis(if self.in_place { 500 } else { 5000 });
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        if shown.elapsed() >= period {
            *shown = Instant::now();
            let (start, end) = if self.in_place { ("\r\x1b[K", "") } else { ("", "\n") };
            let (done, planned) = (grouped(done), grouped(planned));
            let _ = write!(io::stderr(), "{start}Measured {done} of about {planned} keys{end}");
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.in_place {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

fn report(census: &Census) -> String {
    let total = &census.breakdown.total;
    let servers = plural(census.servers, "server");
    let (keys, size) = (grouped(total.keys), bytes(total.bytes));
    let mut lines = vec![match census.exact {
        _ if total.keys == 0 => return format!("There are no keys on {servers}."),
        true if total.keys == 1 => format!("1 key takes {size} on {servers}.\n"),
        true => format!("{keys} keys take {size} on {servers}. Every key was measured.\n"),
        false => format!(
            "About {keys} keys take {size} on {servers}, by a sample of {} keys.\n",
            grouped(census.measured_keys)
        ),
    }];
    lines.extend(table(census));
    lines.push(String::new());
    lines.extend(notes(census));
    lines.join("\n").trim_end().to_owned()
}

struct Column {
    title: &'static str,
    is_shown: bool,
    cell: fn(&Row) -> String,
}

fn table(census: &Census) -> Vec<String> {
    let rows = &census.breakdown.prefixes;
    let has_idle = census.breakdown.total.idle.is_some();
    let column = |title, is_shown, cell| Column { title, is_shown, cell };
    let columns = [
        column("DB", rows.iter().any(|row| row.db != Some(0)), |row| {
            row.db.unwrap_or(0).to_string()
        }),
        column("KEYS", true, |row| {
            format!("{}{}", if row.lower_bound { ">=" } else { "" }, grouped(row.keys))
        }),
        column("BYTES", true, |row| bytes(row.bytes)),
        column("SHARE", true, |row| format!("{:.1}%", row.byte_share * 100.0)),
        column("ERROR", !census.exact, |row| format!("±{:.1}", row.byte_share_error * 100.0)),
        column("NO TTL", true, |row| format!("{:.0}%", row.no_ttl_share.unwrap_or(0.0) * 100.0)),
        column("IDLE P50", has_idle, |row| idle(row.idle.as_ref().map(|it| it.p50_below_seconds))),
        column("IDLE P90", has_idle, |row| idle(row.idle.as_ref().map(|it| it.p90_below_seconds))),
    ];
    let name = |row: &Row| match row.prefix.as_str() {
        "" => "(empty name)".to_owned(),
        prefix => format!("{}{}", "  ".repeat(row.depth), larder_admin::keys::readable(prefix)),
    };
    let names: Vec<String> = ["PREFIX".into()].into_iter().chain(rows.iter().map(name)).collect();
    let width = names.iter().map(|it| it.width()).max().unwrap_or(0).min(PREFIX_WIDTH_MAX);
    let shown = || columns.iter().filter(|column| column.is_shown);
    let mut cells: Vec<Vec<String>> = vec![shown().map(|it| it.title.to_owned()).collect()];
    cells.extend(rows.iter().map(|row| shown().map(|it| (it.cell)(row)).collect()));
    let figures = display::table(&cells, CellAlignment::Right);
    let line =
        |(name, figures): (&String, &str)| format!("{name}{}  {figures}", padding(name, width));
    names.iter().zip(figures.lines()).map(line).collect()
}

fn notes(census: &Census) -> Vec<String> {
    let (total, mut notes) = (&census.breakdown.total, Vec::new());
    if !census.exact {
        notes.push("ERROR is the 95% margin of SHARE, in points. --all measures every key.".into());
        let dataset = census.dataset_bytes.unwrap_or(0);
        if larder_admin::keys::is_unexplained(total.bytes, dataset) {
            notes.push(format!(
                "The data takes {}, so the sample may have missed a few very large keys. --all finds them.",
                bytes(dataset)
            ));
        }
    }
    if census.cold_keys > 0 {
        notes.push(format!(
            "BYTES includes values on disk. In all databases, {} keys have theirs there, which saves {} of memory.",
            grouped(census.cold_keys),
            bytes(census.cold_bytes)
        ));
    }
    if total.idle.is_none() {
        notes.push("Idle times are unknown: an LFU policy does not keep them, or this user may not run OBJECT IDLETIME.".into());
    }
    if census.breakdown.prefixes.iter().any(|row| row.lower_bound) {
        notes.push(">= marks a prefix whose first keys may be counted under a * beside it.".into());
    }
    if census.unreadable_keys > 0 {
        let keys = grouped(census.unreadable_keys);
        notes.push(format!("About {keys} keys are left out, because this user may not read them."));
    }
    notes
}

/// The outer `None` stands for unknown, and the inner one for more than the last bound.
fn idle(bound: Option<Option<u64>>) -> String {
    let (sign, seconds) = match bound {
        None => return "-".to_owned(),
        Some(Some(seconds)) => ('<', seconds),
        Some(None) => ('>', IDLE_BOUNDS.into_iter().max().unwrap_or(0)),
    };
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (length, unit) = units.into_iter().find(|(it, _)| seconds >= *it).unwrap_or((1, 's'));
    format!("{sign}{}{unit}", seconds / length)
}

fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

pub fn bytes(count: u64) -> String {
    let mut size = count as f64;
    let mut text = format!("{count} B");
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        size /= 1024.0;
        if size >= 1.0 {
            text = format!("{size:.1} {unit}");
        }
    }
    text
}
