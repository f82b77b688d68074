//! What `larder top` shows, as lines: a summary, a table of the servers, big and hot keys, slow commands, and what is wrong. It asks nobody.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use larder_admin::keys;
use larder_admin::{Info, Survey};
use larder_base::sort::CompactSort;
use larder_cluster::layout::{StorageFault, Verdict};

use super::fleet::{Fleet, Node};
use super::keys::{Ranked, rank};
use super::rights::{KEY_SIZE, SURVEY};
use super::table::{Column, Line, Style, lines, render};

/// Keys shown of each kind, and slow commands.
const KEYS: usize = 5;
/// Lines shown of findings, and of errors.
const PROBLEMS: usize = 5;
/// Longer names of zones are cut.
const ZONE_MAX: usize = 16;
/// Longer slow commands are cut. Their names and keys come first, and the rest is mostly values.
const COMMAND_MAX: usize = 64;

type Cell = (Style, String);

/// The whole screen.
pub fn draw(fleet: &Fleet, width: usize, height: usize, has_styles: bool) -> Vec<String> {
    let mut head = vec![summary(fleet), Line::new()];
    let mut rows = lines(columns(fleet), width);
    head.push(rows.remove(0));
    let keys = keys(fleet, width);
    let wrong = wrong(fleet);
    let mut tail: Vec<Line> = Vec::new();
    // Servers come first where the screen is low, then what is wrong, then keys and commands.
    for part in [wrong, keys, slow_commands(fleet), super::misses::lines(fleet)] {
        if head.len() + rows.len() + tail.len() + part.len() < height {
            tail.extend(part);
        }
    }
    let room = height.saturating_sub(head.len() + tail.len());
    if rows.len() > room {
        let hidden = rows.len() - room.saturating_sub(1);
        rows.truncate(room.saturating_sub(1));
        rows.push(vec![(Style::Dim, format!("and {hidden} more"))]);
    }
    let all = head.iter().chain(&rows).chain(&tail);
    all.take(height).map(|line| render(line, width, has_styles)).collect()
}

fn summary(fleet: &Fleet) -> Line {
    let servers = fleet.nodes.len();
    let living: Vec<&Node> = fleet.nodes.values().filter(|node| node.last().is_some()).collect();
    // The `sum` of no numbers would be -0.
    let sum = |value: &dyn Fn(&Node) -> Option<f64>| {
        living.iter().filter_map(|node| value(node)).fold(0.0, |sum, value| sum + value)
    };
    let commands = sum(&|node| node.activity().commands);
    let memory = sum(&|node| Some(node.last()?.info.number("used_memory")? as f64));
    let keys =
        sum(&|node| node.is_primary().then(|| node.last().map(|it| it.info.keys() as f64))?);
    let cluster = fleet.survey.as_ref().map(|survey| &survey.layout).filter(|it| !it.is_standalone);
    let kind = if cluster.is_some() { "cluster of " } else { "" };
    let plural = if servers == 1 { "" } else { "s" };
    let noun = if (0.5..1.5).contains(&keys) { "key" } else { "keys" };
    let lacking = match servers - living.len() {
        0 => String::new(),
        silent => format!("  (without {silent} not answering)"),
    };
    let mut line = vec![
        (Style::Bold, "larder top".to_owned()),
        (
            Style::Plain,
            format!(
                "  {kind}{servers} server{plural}  {} commands/s  {} {noun}  {}{lacking}",
                count(commands),
                count(keys),
                bytes(memory)
            ),
        ),
    ];
    let verdict =
        if living.is_empty() { Some(Verdict::Down) } else { cluster.map(|it| it.verdict()) };
    // Directly after the title, so that a narrow screen shows it.
    match verdict {
        Some(Verdict::Healthy) => line.insert(1, (Style::Plain, "  healthy".to_owned())),
        Some(bad) => line.insert(1, (Style::Alarm, format!("  {}", bad.name().to_uppercase()))),
        None => {}
    }
    line
}

fn columns(fleet: &Fleet) -> Vec<Column> {
    let column = |cell: &dyn Fn(&Node, &Info) -> Option<Cell>| -> Vec<Cell> {
        let nodes = fleet.nodes.values();
        let cells = nodes.map(|node| node.last().and_then(|sample| cell(node, &sample.info)));
        cells.map(|cell| cell.unwrap_or((Style::Dim, "-".to_owned()))).collect()
    };
    let plain = |text: String| Some((Style::Plain, text));
    let field = |name: &'static str, show: fn(f64) -> String| {
        column(&move |_, info| plain(show(info.number(name)? as f64)))
    };
    let addresses =
        fleet.nodes.keys().map(|address| (Style::Plain, printable(address.to_string().as_bytes())));
    let traffic =
        |name: &'static str| column(&move |_, info| plain(count(info.text(name).parse().ok()?)));
    let mut columns = vec![
        Column::text("NODE", 0, addresses.collect()),
        Column::text("ROLE", 0, fleet.nodes.values().map(role).collect()),
        Column::text("ZONE", 5, column(&|_, info| plain(zone(info)?))),
        Column::text(
            "PRIMARY",
            7,
            column(&|_, info| plain(printable(info.primary()?.to_string().as_bytes()))),
        ),
        Column::number("CMD/S", 0, column(&|node, _| plain(count(node.activity().commands?)))),
        Column::number("P50", 3, column(&|node, _| plain(time(node.activity().p50?)))),
        Column::number("P99", 1, column(&|node, _| plain(time(node.activity().p99?)))),
        Column::number("MEMORY", 1, field("used_memory", bytes)),
        Column::number("LIMIT", 6, column(&|_, info| Some(limit(info)))),
        Column::number("KEYS", 6, column(&|_, info| plain(count(info.keys() as f64)))),
        Column::number("HITS", 2, column(&|node, _| plain(percent(node.activity().hits?)))),
        Column::number("LAG", 2, column(&lag)),
        Column::number("CLIENTS", 4, field("connected_clients", count)),
        Column::number("BLOCKED", 8, field("blocked_clients", count)),
        Column::number("EVICTED", 7, field("evicted_keys", count)),
        Column::number("IN KB/S", 8, traffic("instantaneous_input_kbps")),
        Column::number("OUT KB/S", 8, traffic("instantaneous_output_kbps")),
        Column::number("UP", 7, field("uptime_in_seconds", age)),
    ];
    if fleet.nodes.values().filter_map(Node::last).any(|sample| sample.info.storage().is_some()) {
        let hits = column(&|node, _| plain(percent(node.activity().disk_hits?)));
        columns.push(Column::number("DISK", 2, column(&|_, info| disk(info))));
        columns.push(Column::number("DISK HITS", 4, hits));
    }
    if fleet.nodes.values().any(|node| node.activity().second_hops > Some(0.0)) {
        let share = column(&|node, _| plain(percent(node.activity().second_hops?)));
        columns.push(Column::number("2ND HOP", 3, share));
    }
    columns
}

/// The size of the storage tier's files, or what is wrong with it.
fn disk(info: &Info) -> Option<Cell> {
    Some(match info.storage_fault() {
        Some(StorageFault::Failing) => (Style::Alarm, "failing".to_owned()),
        Some(StorageFault::Full) => (Style::Alarm, "full".to_owned()),
        Some(StorageFault::Damaged(_)) => (Style::Alarm, "damaged".to_owned()),
        None => (Style::Plain, bytes(info.storage()?.file_bytes as f64)),
    })
}

fn role(node: &Node) -> Cell {
    let Some(sample) = node.last() else {
        return (Style::Alarm, "down".to_owned());
    };
    if sample.info.text("loading") == "1" {
        return (Style::Alarm, "loading".to_owned());
    }
    if sample.info.is_full() {
        return (Style::Alarm, "full".to_owned());
    }
    match sample.info.text("role") {
        "master" => (Style::Bold, "primary".to_owned()),
        "slave" => (Style::Plain, "replica".to_owned()),
        other => (Style::Plain, printable(other.as_bytes())),
    }
}

fn zone(info: &Info) -> Option<String> {
    let zone = printable(info.text("availability_zone").as_bytes());
    (!zone.is_empty()).then(|| zone.chars().take(ZONE_MAX).collect())
}

fn limit(info: &Info) -> Cell {
    let Some(limit) = info.number("maxmemory").filter(|limit| *limit > 0) else {
        return (Style::Dim, "none".to_owned());
    };
    let share = info.counted_memory() as f64 / limit as f64;
    // Where nothing is evicted, a full memory refuses writes.
    let is_full = share > 0.9 && !info.can_evict() && !info.can_spill();
    (if is_full { Style::Alarm } else { Style::Plain }, percent(share))
}

/// Of a replica only.
fn lag(node: &Node, info: &Info) -> Option<Cell> {
    match info.text("master_link_status") {
        "" => None,
        "up" => Some((Style::Plain, bytes(node.lag? as f64))),
        _ => Some((Style::Alarm, "broken".to_owned())),
    }
}

fn keys(fleet: &Fleet, width: usize) -> Vec<Line> {
    let primaries: Vec<&Node> = fleet.nodes.values().filter(|node| node.is_primary()).collect();
    let gather = |list: &dyn Fn(&Node) -> Vec<Ranked>| {
        let mut all: Vec<Ranked> = primaries.iter().flat_map(|node| list(node)).collect();
        rank(&mut all);
        all.truncate(KEYS);
        all
    };
    let (big, mut hot) = (gather(&|node| node.keys.big()), hot_keys(fleet));
    let mut title = "  REQ/S  HOT KEYS";
    if hot.is_empty() {
        hot = gather(&|node| node.keys.hot());
        title = if hot.is_empty() { "" } else { " HEAT  HOT KEYS (by the count for LFU)" };
    }
    if big.is_empty() && hot.is_empty() {
        return Vec::new();
    }
    let seen: u64 = primaries.iter().map(|node| node.keys.seen()).sum();
    let half = (width / 2).saturating_sub(2);
    let entry = |list: &[Ranked], at: usize, show: fn(f64) -> String| {
        list.get(at).map_or(String::new(), |(value, key)| {
            format!("{:>7}  {}", show(*value as f64), printable(key))
        })
    };
    let fit = |text: &str| {
        let text: String = text.chars().take(half).collect();
        format!("{text:<half$}  ")
    };
    let sampled = format!("   SIZE  BIG KEYS (of {} looked at)", count(seen as f64));
    let mut lines = vec![Line::new(), vec![(Style::Bold, fit(&sampled) + title)]];
    for at in 0..big.len().max(hot.len()) {
        let left = entry(&big, at, bytes);
        // Without hot keys a long name has the whole line.
        let left = if hot.is_empty() { left } else { fit(&left) };
        lines.push(vec![(Style::Plain, left + &entry(&hot, at, count))]);
    }
    lines
}

/// Replicas serve reads of the same keys, so the rates of all nodes are added up.
fn hot_keys(fleet: &Fleet) -> Vec<Ranked> {
    let mut rates = BTreeMap::<&[u8], u64>::new();
    for (rate, key) in fleet.nodes.values().flat_map(|node| &node.highlights.hot) {
        let sum = rates.entry(key).or_default();
        *sum = sum.saturating_add(*rate);
    }
    let mut hot: Vec<Ranked> = rates.into_iter().map(|(key, rate)| (rate, key.to_vec())).collect();
    rank(&mut hot);
    hot.truncate(KEYS);
    hot
}

/// The newest run of each different command, so that one that repeats does not crowd out the others.
fn slow_commands(fleet: &Fleet) -> Vec<Line> {
    let all = fleet
        .nodes
        .iter()
        .flat_map(|(address, node)| node.highlights.slow.iter().map(move |it| (address, it)));
    let mut all: Vec<_> = all.collect();
    all.compact_sort_by_key(|(_, entry)| Reverse(entry.time_s));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let (mut lines, mut shown) = (Vec::new(), Vec::new());
    for (address, entry) in all {
        if shown.len() < KEYS && !shown.contains(&&entry.text) {
            shown.push(&entry.text);
            let (took, ago) =
                (time(entry.micros), age((now - entry.time_s as f64).max(0.0).floor()));
            let command = start_of(&entry.text);
            lines.push(vec![(Style::Plain, format!("{took:>7}  {ago:>4}  {address}  {command}"))]);
        }
    }
    if !lines.is_empty() {
        lines.splice(
            0..0,
            [Line::new(), vec![(Style::Bold, "   TIME   AGO  SLOW COMMANDS".to_owned())]],
        );
    }
    lines
}

fn start_of(command: &[u8]) -> String {
    let text = printable(command);
    if text.len() > COMMAND_MAX { format!("{text:.0$}...", COMMAND_MAX - 3) } else { text }
}

/// The findings about a cluster, worst first, and why servers do not answer.
fn wrong(fleet: &Fleet) -> Vec<Line> {
    let line = |style, text: String| vec![(style, printable(text.as_bytes()))];
    let mut lines = Vec::new();
    if let Some(Survey { layout, .. }) = fleet.survey.as_ref().filter(|it| !it.layout.is_standalone)
    {
        let work = layout.long_work();
        let problems = layout.findings().into_iter().filter(|it| !work.contains(&it.sentence));
        lines.extend(problems.take(PROBLEMS).map(|finding| {
            let style = if finding.verdict == Verdict::Healthy { Style::Dim } else { Style::Alarm };
            line(style, finding.sentence)
        }));
    }
    if let Some(Survey { layout, .. }) = &fleet.survey {
        lines.extend(layout.long_work().into_iter().take(PROBLEMS).map(|it| line(Style::Dim, it)));
    }
    if fleet.rights.is_denied(SURVEY) {
        let text = "Only this node is shown, without the other shards and replicas: this user may not run CLUSTER NODES.";
        lines.push(line(Style::Alarm, text.to_owned()));
    }
    if fleet.rights.is_denied(KEY_SIZE) {
        let text = "Big keys are missing: this user may not run MEMORY USAGE on all keys.";
        lines.push(line(Style::Dim, text.to_owned()));
    }
    let errors = fleet.nodes.iter().filter_map(|(address, node)| {
        Some(line(Style::Alarm, format!("{address}: {}", node.error.as_ref()?)))
    });
    lines.extend(errors.take(PROBLEMS));
    if !lines.is_empty() {
        lines.insert(0, Line::new());
    }
    lines
}

/// Text of others as it can be shown: an escape sequence in a key must not reach the terminal.
fn printable(text: &[u8]) -> String {
    keys::readable(&keys::printable(text))
}

fn scaled(value: f64, step: f64, units: &[&str]) -> String {
    let (mut value, mut at) = (value, 0);
    // 999.95 and more would be shown as 1000.0.
    while value >= step - 0.05 && at + 1 < units.len() {
        value /= step;
        at += 1;
    }
    let unit = units.get(at).copied().unwrap_or_default();
    if at == 0 || value >= 99.95 {
        format!("{value:.0}{unit}")
    } else {
        format!("{value:.1}{unit}")
    }
}

fn count(value: f64) -> String {
    scaled(value, 1000.0, &["", "k", "M", "G"])
}

fn bytes(value: f64) -> String {
    scaled(value, 1024.0, &["B", "K", "M", "G", "T"])
}

fn time(microseconds: u64) -> String {
    scaled(microseconds as f64, 1000.0, &["us", "ms", "s"])
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

fn age(seconds: f64) -> String {
    let units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "m")];
    let fitting = units.iter().find(|(length, _)| seconds >= 2.0 * length);
    fitting.map_or(format!("{seconds:.0}s"), |(length, unit)| {
        format!("{:.0}{unit}", (seconds / length).floor())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_stay_short() {
        for (value, text) in [(0.0, "0"), (999.0, "999"), (999.97, "1.0k"), (123_456.0, "123k")] {
            assert_eq!(count(value), text);
        }
        assert_eq!((bytes(1536.0), bytes(3e9)), ("1.5K".to_owned(), "2.8G".to_owned()));
        assert_eq!((time(64), time(1500)), ("64us".to_owned(), "1.5ms".to_owned()));
        assert_eq!((age(90.0), age(7300.0), age(2e6)), ("90s".into(), "2h".into(), "23d".into()));
    }

    #[test]
    fn a_slow_command_shows_its_key_and_not_its_whole_value() {
        assert_eq!(start_of(b"GET page"), "GET page");
        let shown = start_of(&[&b"SET page "[..], &[0xff; 128]].concat());
        assert!(shown.starts_with("SET page \\xff") && shown.ends_with("..."), "{shown}");
        assert_eq!(shown.len(), COMMAND_MAX);
    }

    #[test]
    fn a_key_cannot_command_the_terminal() {
        assert_eq!(printable(b"it's \x1b[2J\xff"), "it's \\u{1b}[2J\\xff");
    }
}
