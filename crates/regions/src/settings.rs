//! What the regions of a group agree on: the members, the key prefixes and their databases. The text form is used in regions.conf, in
//! snapshots, in the replication stream and on links.

use std::fmt;
use std::str::FromStr;

use larder_base::DatabaseSet;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use crate::names::{has_name, key_of};
use crate::stamp::RegionId;

/// The most regions in one group.
pub const REGIONS_MAX: usize = 5;
const PREFIXES_MAX: usize = 256;
const HEADER: &str = "larder-regions 1";
/// Stored settings have one of these lines or none, and all open with the third rules. The line of those is always written.
const SECOND_RULES: &str = "rules 2 (needs Larder 0.2.0 or later)";
const THIRD_RULES: &str = "rules 3 (needs Larder 0.6.0 or later)";
/// Precedes `local` and `former` lines.
const NEW_PREFIXES: &str = "prefixes 2 (needs Larder 0.7.0 or later)";
/// Precedes the lines that name databases.
const NEW_DATABASES: &str = "prefixes 3 (needs Larder 0.8.0 or later)";
const FORMER: &str = "former";
const DATABASES: &str = "databases";
const LOCAL_DATABASES: &str = "local-databases";
/// Follows the cache's name in the keys of a write-behind queue of the libraries. They hold the only copy of their writes.
const WRITE_QUEUE: &[u8] = b"\0writes{";
/// Ends the name of the key with which a queue says that no other queue may save the rows of its cache.
const SOLE_QUEUE: &[u8] = b"}:sole";
/// What an application with such a queue must do in a group.
pub const SOLE_QUEUE_CURE: &str = "Let its save function update only rows with a lower version, or write each key in one region only. \
    Then set the queue's option several_regions (severalRegions in Node)";

/// The start of some keys, and their mode.
pub type Prefix = (Vec<u8>, Mode);

/// How the keys of a prefix travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Each region fills its own cache, and only deletions travel.
    Invalidate,
    /// Every region takes writes, and all converge.
    Shared,
    /// Nothing travels, as for a key without a prefix. It takes keys out of a shorter prefix.
    Local,
}

impl Mode {
    /// All modes, in the order in which messages list them.
    pub const ALL: [Mode; 3] = [Mode::Shared, Mode::Invalidate, Mode::Local];

    /// The word for the mode in settings and messages.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Invalidate => "invalidate",
            Mode::Shared => "shared",
            Mode::Local => "local",
        }
    }
}

/// One region of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name that the operator chose.
    pub name: String,
    /// The number in its stamps.
    pub id: RegionId,
    /// The epoch at which it joined. A region that is removed and added again is another member.
    pub joined: u64,
    /// The `host:port` addresses that other regions dial.
    pub addresses: Vec<String>,
}

/// The settings of one region. The default is that of a server that has never been a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A random number that names the group.
    pub group: u64,
    /// The version of the settings. It grows with every change, also from one group to the next.
    pub epoch: u64,
    /// The name of this region. If no member has it, the region has left its group.
    pub own_name: String,
    /// All regions, this one included.
    pub members: Vec<Member>,
    /// The prefixes of keys, in ascending order. The longest match decides.
    pub prefixes: Vec<Prefix>,
    /// The earlier prefixes while a change is under way, and else none. Regions send by the new prefixes and receive by both, so
    /// the invalidations that were on their way still arrive.
    pub former: Vec<Prefix>,
    /// The databases in which the `invalidate` prefixes hold. The `shared` ones hold in database 0.
    pub databases: DatabaseSet,
    /// The earlier databases, while a change of them is under way. [`Settings::former`] is then set too.
    pub former_databases: Option<DatabaseSet>,
    /// The databases in which the operator expects keys that match a prefix and do not travel. Only the tools read it.
    pub local_databases: DatabaseSet,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            group: 0,
            epoch: 0,
            own_name: String::new(),
            members: Vec::new(),
            prefixes: Vec::new(),
            former: Vec::new(),
            databases: first_database(),
            former_databases: None,
            local_databases: DatabaseSet::EMPTY,
        }
    }
}

/// The group that some data comes from, and the epoch of its settings then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    group: u64,
    epoch: u64,
}

impl Origin {
    /// Reads the form that `Display` writes.
    pub fn parse(text: &[u8]) -> Option<Origin> {
        let (group, epoch) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Origin { group: u64::from_str_radix(group, 16).ok()?, epoch: epoch.parse().ok()? })
    }

    /// Whether a server may have held this data when it joined the group of these settings.
    pub fn precedes(self, settings: &Settings) -> bool {
        self.group != settings.group && settings.own().is_none_or(|own| self.epoch < own.joined)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} {}", self.group, self.epoch)
    }
}

/// The reason why settings are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSettings(String);

impl Settings {
    /// Begins a line of regions.conf that holds a region's name and the address of one of its servers.
    pub const SEEN: &str = "seen ";

    /// The name of the note that holds the settings in a snapshot.
    pub const NOTE: &str = "larder-regions";
    /// The name of the note that holds the marks.
    pub const MARKS_NOTE: &str = "larder-region-marks";
    /// The name of the note in a backup of a region, which has neither settings nor stamps. It holds the [`Origin`].
    pub const BACKUP_NOTE: &str = "larder-unstamped";

    /// Reads regions.conf, which holds the settings and lines that begin with [`Settings::SEEN`].
    pub fn from_file(text: &str) -> Result<Settings, InvalidSettings> {
        let lines: Vec<&str> = text.lines().filter(|it| !it.starts_with(Settings::SEEN)).collect();
        lines.join("\n").parse()
    }

    /// This region, unless the server is none.
    pub fn own(&self) -> Option<&Member> {
        self.member(&self.own_name)
    }

    /// The settings of a server that leaves its region, while the region stays in the group.
    #[must_use]
    pub fn left(&self) -> Settings {
        Settings { members: Vec::new(), ..self.completed() }
    }

    /// The settings after the change that is under way.
    #[must_use]
    pub fn completed(&self) -> Settings {
        Settings { former: Vec::new(), former_databases: None, ..self.clone() }
    }

    /// The origin of data that is written under these settings.
    pub fn origin(&self) -> Origin {
        Origin { group: self.group, epoch: self.epoch }
    }

    /// The region with this name.
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The other regions.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        let is_member = self.own().is_some();
        self.members.iter().filter(move |member| is_member && member.name != self.own_name)
    }

    /// A number that stands for this region's present membership of this group.
    pub fn identity(&self) -> u64 {
        self.own().map_or(0, |own| self.group ^ (own.joined << 3 | u64::from(own.id.get())))
    }

    /// The text for `REGION SETTINGS`. It lacks the rules, which are not the operator's to set.
    pub fn without_rules(&self) -> String {
        self.to_string().replacen(&format!("{THIRD_RULES}\n"), "", 1)
    }

    /// The mode of a key's longest prefix, whatever its database; `None` if that is `local` or missing.
    #[inline]
    pub fn prefix_mode(&self, key: &[u8]) -> Option<Mode> {
        mode_in(&self.prefixes, key)
    }

    /// How a key of a database travels; `None` if it stays local.
    #[inline]
    pub fn mode_at(&self, db: u8, key: &[u8]) -> Option<Mode> {
        mode_within(&self.prefixes, self.databases, (db, key)).filter(|it| can_travel(*it, db, key))
    }

    /// How the key with this [name](crate::name_of) travels. A key of database 0 is its own name.
    #[inline]
    pub fn mode_of(&self, name: &[u8]) -> Option<Mode> {
        mode_within(&self.prefixes, self.databases, key_of(name))
    }

    /// The mode in which other regions may change the key with this name. It differs from [`Settings::mode_of`] only during a change.
    pub fn received_mode_of(&self, name: &[u8]) -> Option<Mode> {
        self.mode_of(name).or_else(|| self.former_mode(key_of(name)))
    }

    fn former_mode(&self, place: (u8, &[u8])) -> Option<Mode> {
        mode_within(&self.former, self.former_databases.unwrap_or(self.databases), place)
    }

    /// Whether a join, a repair or another region's pattern may delete a key.
    pub fn is_cached(&self, db: u8, key: &[u8]) -> bool {
        let mode = self.mode_at(db, key).or_else(|| self.former_mode((db, key)));
        mode == Some(Mode::Invalidate) && can_travel(Mode::Invalidate, db, key)
    }

    /// Whether a key marks a write-behind queue as the only one of a cache that other regions have too.
    #[inline]
    pub fn is_sole_queue(&self, db: u8, key: &[u8]) -> bool {
        key.ends_with(SOLE_QUEUE)
            && is_queue(key)
            && mode_within(&self.prefixes, self.databases, (db, key)) == Some(Mode::Invalidate)
            && self.peers().next().is_some()
    }

    /// The mode of a key's prefix, if only its database keeps the key from travelling, and the operator has not chosen that.
    pub fn missed_mode(&self, db: u8, key: &[u8]) -> Option<Mode> {
        let mode = self.prefix_mode(key).filter(|it| can_travel(*it, db, key));
        mode.filter(|it| !holds_in(*it, self.databases, db) && !self.local_databases.contains(db))
    }

    /// Whether any key of a database can have a [`Settings::missed_mode`].
    pub fn may_miss(&self, db: u8) -> bool {
        let misses = |row: &Prefix| row.1 != Mode::Local && !holds_in(row.1, self.databases, db);
        !self.local_databases.contains(db) && self.prefixes.iter().any(misses)
    }

    /// The databases in which keys travel, or still arrive during a change. They must be sharded.
    pub fn linked_databases(&self) -> DatabaseSet {
        let has = |mode| self.prefixes.iter().chain(&self.former).any(|row| row.1 == mode);
        let named = self.databases.iter().chain(self.former_databases.unwrap_or_default().iter());
        let cached = has(Mode::Invalidate).then_some(named);
        cached.into_iter().flatten().chain(has(Mode::Shared).then_some(0)).collect()
    }

    /// Whether the settings have lines about databases, which releases before 0.8 cannot read.
    pub fn names_databases(&self) -> bool {
        self.databases != first_database()
            || self.former_databases.is_some()
            || !self.local_databases.is_empty()
    }

    /// Whether the same keys travel under both settings, apart from a change that is under way.
    pub fn has_same_keys(&self, other: &Settings) -> bool {
        (&self.prefixes, self.databases) == (&other.prefixes, other.databases)
    }

    /// Whether the change that is under way makes this an `invalidate` key. Its deletions did not travel before.
    pub fn starts_to_invalidate(&self, db: u8, key: &[u8]) -> bool {
        self.is_changing()
            && self.mode_at(db, key) == Some(Mode::Invalidate)
            && self.former_mode((db, key)).is_none()
    }

    /// Whether the change that is under way does that to any key.
    pub fn starts_to_invalidate_any(&self) -> bool {
        let rows = || self.prefixes.iter().chain(&self.former);
        self.is_changing()
            && self.databases.iter().any(|db| rows().any(|it| self.starts_to_invalidate(db, &it.0)))
    }

    /// Whether a change of prefixes is under way.
    pub fn is_changing(&self) -> bool {
        !self.former.is_empty()
    }

    /// Refuses other prefixes under which any key would become or cease to be shared. Such a key would lack its stamps, or leave
    /// them behind.
    pub fn check_same_shared_keys(&self, other: &[Prefix]) -> Result<(), InvalidSettings> {
        // A key has the modes of its longest prefix in either list, so the prefixes stand for all keys.
        let is_shared = |prefixes, key| mode_in(prefixes, key) == Some(Mode::Shared);
        let mut all = self.prefixes.iter().chain(other).map(|row| &row.0[..]);
        match all.find(|key| is_shared(&self.prefixes, key) != is_shared(other, key)) {
            Some(prefix) => Err(InvalidSettings(format!(
                "keys that match {} would become or cease to be shared",
                pattern(prefix)
            ))),
            None => Ok(()),
        }
    }

    /// Whether a key that begins with these bytes can have this mode.
    pub fn may_have(&self, mode: Mode, start: &[u8]) -> bool {
        self.prefix_mode(start) == Some(mode)
            || self.prefixes.iter().any(|row| row.1 == mode && row.0.starts_with(start))
    }

    /// Checks the rules that the types do not express.
    pub fn check(&self) -> Result<(), InvalidSettings> {
        let refuse = |text: String| Err(InvalidSettings(text));
        if self.members.len() > REGIONS_MAX {
            return refuse(format!("a group has at most {REGIONS_MAX} regions"));
        }
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        for name in self.members.iter().map(|member| &member.name).chain([&self.own_name]) {
            if !(1..=64).contains(&name.len()) || !name.bytes().all(is_letter) {
                return refuse(format!(
                    "'{name}' is not a region name: use up to 64 letters, digits, '-', '_' or '.'"
                ));
            }
        }
        for (at, member) in self.members.iter().enumerate() {
            let (name, mut earlier) = (&member.name, self.members.iter().take(at));
            if earlier.any(|other| other.name == *name || other.id == member.id) {
                return refuse(format!("the region '{name}' is listed twice"));
            }
            if member.addresses.is_empty() || !member.addresses.iter().all(|it| is_address(it)) {
                return refuse(format!("the region '{name}' needs an address as host:port"));
            }
        }
        if !(1..=PREFIXES_MAX).contains(&self.prefixes.len()) {
            return refuse(format!("a group needs 1 to {PREFIXES_MAX} prefixes"));
        }
        if [&self.prefixes, &self.former].iter().any(|it| !it.is_sorted_by(|a, b| a.0 < b.0)) {
            return refuse("a prefix is listed twice".to_owned());
        }
        if self.prefixes.iter().all(|row| row.1 == Mode::Local) {
            return refuse("a group needs a shared or an invalidate prefix".to_owned());
        }
        let is_unfit = |set: DatabaseSet| set.is_empty() || set.contains(u8::MAX);
        if is_unfit(self.databases) || self.former_databases.is_some_and(is_unfit) {
            return refuse("the invalidate prefixes need a database from 0 to 254".to_owned());
        }
        if self.databases != first_database() && !self.may_have(Mode::Invalidate, b"") {
            return refuse("only invalidate prefixes can hold outside database 0".to_owned());
        }
        match self.former.len() {
            0 if self.former_databases.is_some() => {
                refuse("former databases need former prefixes".to_owned())
            }
            0 => Ok(()),
            1..=PREFIXES_MAX => self.check_same_shared_keys(&self.former),
            _ => refuse(format!("a group has at most {PREFIXES_MAX} former prefixes")),
        }
    }

    /// The prefixes of one mode for people to read, each followed by `*`.
    pub fn patterns(&self, mode: Mode) -> Vec<String> {
        let of_mode = self.prefixes.iter().filter(|row| row.1 == mode);
        of_mode.map(|(prefix, _)| pattern(prefix)).collect()
    }

    fn read_line(&mut self, line: &str) -> Option<()> {
        match *line.split(' ').collect::<Vec<_>>() {
            _ if [SECOND_RULES, THIRD_RULES, NEW_PREFIXES, NEW_DATABASES].contains(&line) => {}
            ["group", number] => self.group = u64::from_str_radix(number, 16).ok()?,
            ["epoch", number] => self.epoch = number.parse().ok()?,
            ["self", name] => name.clone_into(&mut self.own_name),
            ["region", name, id, joined, addresses] => self.members.push(Member {
                name: name.to_owned(),
                id: RegionId::new(id.parse().ok()?)?,
                joined: joined.parse().ok()?,
                addresses: addresses.split(',').map(str::to_owned).collect(),
            }),
            [DATABASES, list] => self.databases = DatabaseSet::parse(list)?,
            [LOCAL_DATABASES, list] => self.local_databases = DatabaseSet::parse(list)?,
            [FORMER, DATABASES, list] => self.former_databases = Some(DatabaseSet::parse(list)?),
            [FORMER, mode, pattern] => self.former.push(read_prefix(mode, pattern)?),
            [mode, pattern] => self.prefixes.push(read_prefix(mode, pattern)?),
            _ => return None,
        }
        Some(())
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Settings { group, epoch, own_name, .. } = self;
        writeln!(f, "{HEADER}\ngroup {group:016x}\nepoch {epoch}\nself {own_name}\n{THIRD_RULES}")?;
        for Member { name, id, joined, addresses } in &self.members {
            writeln!(f, "region {name} {} {joined} {}", id.get(), addresses.join(","))?;
        }
        if self.is_changing() || self.prefixes.iter().any(|row| row.1 == Mode::Local) {
            writeln!(f, "{NEW_PREFIXES}")?;
        }
        if self.names_databases() {
            writeln!(f, "{NEW_DATABASES}\n{DATABASES} {}", self.databases)?;
        }
        if let Some(former) = self.former_databases {
            writeln!(f, "{FORMER} {DATABASES} {former}")?;
        }
        if !self.local_databases.is_empty() {
            writeln!(f, "{LOCAL_DATABASES} {}", self.local_databases)?;
        }
        let line = |(prefix, mode): &Prefix| format!("{} {}", mode.name(), pattern(prefix));
        self.prefixes.iter().try_for_each(|row| writeln!(f, "{}", line(row)))?;
        self.former.iter().try_for_each(|row| writeln!(f, "{FORMER} {}", line(row)))
    }
}

impl FromStr for Settings {
    type Err = InvalidSettings;

    fn from_str(text: &str) -> Result<Settings, InvalidSettings> {
        let mut lines = text.lines();
        if lines.next() != Some(HEADER) {
            return Err(InvalidSettings(format!("region settings must begin with '{HEADER}'")));
        }
        let mut settings = Settings::default();
        for line in lines {
            let unknown = || InvalidSettings(format!("cannot read the line '{line:.80}'"));
            settings.read_line(line).ok_or_else(unknown)?;
        }
        settings.prefixes.sort();
        settings.former.sort();
        settings.check().map(|()| settings)
    }
}

#[inline]
fn mode_in(prefixes: &[Prefix], key: &[u8]) -> Option<Mode> {
    // Among the prefixes of one key, the longest sorts last.
    let (_, mode) = prefixes.iter().rev().find(|(prefix, _)| key.starts_with(prefix))?;
    (*mode != Mode::Local).then_some(*mode)
}

#[inline]
fn mode_within(
    prefixes: &[Prefix],
    databases: DatabaseSet,
    (db, key): (u8, &[u8]),
) -> Option<Mode> {
    mode_in(prefixes, key).filter(|mode| holds_in(*mode, databases, db))
}

#[inline]
fn holds_in(mode: Mode, databases: DatabaseSet, db: u8) -> bool {
    if mode == Mode::Shared { db == 0 } else { databases.contains(db) }
}

/// False for the few keys that stay in their region although their prefix has this mode.
#[inline]
fn can_travel(mode: Mode, db: u8, key: &[u8]) -> bool {
    has_name(db, key) && (mode == Mode::Shared || !is_queue(key))
}

#[inline]
fn is_queue(key: &[u8]) -> bool {
    key.contains(&0) && key.windows(WRITE_QUEUE.len()).any(|it| it == WRITE_QUEUE)
}

/// The databases of a group that names none.
fn first_database() -> DatabaseSet {
    DatabaseSet::from_iter([0])
}

fn read_prefix(mode: &str, pattern: &str) -> Option<Prefix> {
    Some((prefix_of(pattern)?, Mode::ALL.into_iter().find(|known| known.name() == mode)?))
}

/// Whether a text is a `host:port` that is safe in a line of settings.
pub(crate) fn is_address(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    let has_port = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
    is_plain && text.len() <= 300 && text.rsplit_once(':').is_some_and(has_port)
}

/// A prefix with percent escapes and a final `*`, which keeps the empty prefix visible.
fn pattern(prefix: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'*').add(b',');
    format!("{}*", percent_encode(prefix, ESCAPED))
}

fn prefix_of(pattern: &str) -> Option<Vec<u8>> {
    let text = pattern.strip_suffix('*')?;
    let prefix: Vec<u8> = percent_decode_str(text).collect();
    // Each `%` must begin an escape, which makes the text two bytes shorter.
    (prefix.len() + 2 * text.matches('%').count() == text.len()).then_some(prefix)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    const SAMPLE: &str = include_str!("../tests/data/regions-1.conf");

    #[test]
    fn the_sample_file_opens_with_the_third_rules() {
        let settings: Settings = SAMPLE.parse().unwrap();
        assert_eq!(settings.without_rules(), SAMPLE);
        let second: Settings = format!("{SAMPLE}{SECOND_RULES}").parse().unwrap();
        assert!(second == settings && second.to_string().contains(THIRD_RULES));
        assert_eq!(settings.peers().map(|peer| &*peer.name).collect::<Vec<_>>(), ["us"]);
        assert_eq!(settings.mode_of(b"a b%:1"), Some(Mode::Invalidate));
        assert_eq!(settings.mode_of(b"page:count:1"), Some(Mode::Shared));
        assert_eq!(settings.mode_of(b"a"), None);
    }

    /// All keys of up to three letters a and b.
    fn short_keys() -> Vec<Vec<u8>> {
        let key = |length: u8, bits: u8| (0..length).map(|at| b'a' + (bits >> at & 1)).collect();
        (0..4).flat_map(|length| (0..1 << length).map(move |bits| key(length, bits))).collect()
    }

    #[test]
    fn a_change_is_accepted_exactly_if_it_keeps_the_shared_keys() {
        let (mut rng, keys, mut accepted) = (Rng::new(1), short_keys(), 0);
        for _ in 0..5000 {
            let [prefixes, former] = [(); 2].map(|()| {
                let mut rows = vec![(b"c".to_vec(), Mode::Invalidate)];
                for key in keys.iter().filter(|key| key.len() < 3) {
                    let mode = Mode::ALL.get(rng.below_usize(9));
                    rows.extend(mode.map(|mode| (key.clone(), *mode)));
                }
                rows.sort();
                rows
            });
            let old = Settings { prefixes: former.clone(), ..SAMPLE.parse().unwrap() };
            let new = Settings { prefixes, former, ..old.clone() };
            let shared = |it: &Settings, key| it.mode_of(key) == Some(Mode::Shared);
            let is_same = keys.iter().all(|key| shared(&old, key) == shared(&new, key));
            assert_eq!(new.to_string().parse().ok(), is_same.then(|| new.clone()));
            if is_same {
                accepted += 1;
                let starts = keys.iter().any(|key| new.starts_to_invalidate(0, key));
                assert_eq!(new.starts_to_invalidate_any(), starts);
            }
            let mut bytes = new.to_string().into_bytes();
            let at = rng.below_usize(bytes.len());
            bytes[at] ^= 1 << rng.below(8);
            if let Ok(read) = String::from_utf8_lossy(&bytes).parse::<Settings>() {
                assert_eq!(read.to_string().parse(), Ok(read));
            }
        }
        assert!(accepted > 500, "{accepted}");
    }

    #[test]
    fn a_local_prefix_overrides_a_shorter_one() {
        let settings: Settings = format!("{SAMPLE}local page:lock:*").parse().unwrap();
        assert_eq!(settings.mode_of(b"page:lock:1"), None);
        assert_eq!(settings.mode_of(b"page:1"), Some(Mode::Invalidate));
        assert!(!settings.may_have(Mode::Invalidate, b"page:lock:"));
        assert!(settings.to_string().contains(NEW_PREFIXES));
    }

    #[test]
    fn prefixes_hold_only_in_the_databases_of_the_group() {
        let stored: Settings = SAMPLE.parse().unwrap();
        assert_eq!([0, 1].map(|db| stored.mode_at(db, b"page:1")), [Some(Mode::Invalidate), None]);
        assert!(!stored.to_string().contains(DATABASES));
        let named: Settings = format!("{SAMPLE}databases 1,2\nlocal-databases 3").parse().unwrap();
        assert_eq!(named.to_string().parse(), Ok(named.clone()));
        assert_eq!(named.linked_databases().to_string(), "0,1,2");
        let (cached, shared) = (Some(Mode::Invalidate), Some(Mode::Shared));
        for (db, key, mode, missed) in [
            (0, &b"page:1"[..], None, cached),
            (1, b"page:1", cached, None),
            (3, b"page:1", None, None),
            (0, b"page:count:1", shared, None),
            (1, b"page:count:1", None, shared),
            (1, b"page:\0writes{page:}:stream", None, None),
            (0, &crate::name_of(1, b"page:1"), None, None),
        ] {
            assert_eq!((named.mode_at(db, key), named.missed_mode(db, key)), (mode, missed));
            assert_eq!(named.is_cached(db, key), mode == cached);
        }
        let (former, former_databases) = (stored.prefixes, Some(stored.databases));
        let changing = Settings { former, former_databases, ..named };
        assert_eq!(changing.to_string().parse(), Ok(changing.clone()));
        assert_eq!(changing.received_mode_of(b"page:1"), cached);
        assert!(changing.starts_to_invalidate(1, b"page:1") && changing.starts_to_invalidate_any());
    }

    #[test]
    fn only_data_of_an_earlier_group_precedes_a_region() {
        let settings: Settings = SAMPLE.parse().unwrap();
        let (group, joined) = (settings.group, settings.own().unwrap().joined);
        for (group, epoch, precedes) in
            [(!group, joined - 1, true), (!group, joined, false), (group, joined - 1, false)]
        {
            let origin = Origin::parse(Origin { group, epoch }.to_string().as_bytes()).unwrap();
            assert_eq!(origin.precedes(&settings), precedes, "{origin}");
        }
        assert_eq!(Origin::parse(b"1"), None);
    }

    #[test]
    fn mistakes_are_named() {
        for (line, reason) in [
            ("region us 2 1 h:1", "'us' is listed twice"),
            ("region asia 1 1 h:1", "'asia' is listed twice"),
            ("region asia 2 1 h", "host:port"),
            ("region a/b 2 1 h:1", "not a region name"),
            ("invalidate page:*", "prefix is listed twice"),
            ("databases 255", "from 0 to 254"),
            ("former databases 1", "need former prefixes"),
            ("invalidate %f*", "cannot read"),
        ] {
            let error = format!("{SAMPLE}{line}").parse::<Settings>().unwrap_err().to_string();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
