//! The page's key browser: finds keys (/api/keys), and shows one of them (/api/key). It sends ordinary read
//! commands to the client ports as the viewer, so the viewer's permissions and limits apply as they do to any client.

mod cell;
mod hash;
mod link;
mod search;
mod value;
mod why;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use larder_admin::keys::{name_of, printable, readings};
use larder_admin::replies::{items, text};
use larder_admin::{Access, Address, Value};
use larder_base::Slot;
use larder_base::hash::KeyHasher;
use larder_diagnostics::timeline::Topology;
use serde::Serialize;

use self::link::Link;
use self::search::Search;
use self::value::Part;
use crate::access::Admitted;
use crate::host::{Host, Viewer};
use crate::query;
use crate::status::login_for_peers;

/// A search returns once it has found so many keys, has sent so many SCANs, or has taken so long. The page can then ask for more.
const KEYS_WANTED: usize = 50;
const SCANS_MAX: usize = 200;
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The COUNT of a SCAN doubles up to this, as long as few keys match.
const COUNT_MAX: usize = 800;
/// A shard that is silent for this long is left out of a search.
const SHARD_TIME: Duration = Duration::from_secs(2);
/// The time for all commands that read one key.
const KEY_TIME: Duration = Duration::from_secs(5);
/// A longer name is cut short in the list. With its escapes, it might not fit into a URL.
const NAME_BYTES_MAX: usize = 4096;
/// So much of such a name is the pattern with which it is found again.
const START_BYTES: usize = 256;

/// Why a request has no answer, as a sentence for the viewer.
#[derive(Debug)]
pub enum Problem {
    /// The query is wrong.
    Request(String),
    /// The viewer lacks a permission.
    Permission(String),
    /// A node cannot be asked.
    Node(String),
    /// A node's reply is too large for the page.
    TooLarge(String),
}

impl Problem {
    fn into_sentence(self) -> String {
        let (Problem::Request(it)
        | Problem::Permission(it)
        | Problem::Node(it)
        | Problem::TooLarge(it)) = self;
        it
    }
}

/// One request of the key browser.
pub struct Browser<'r> {
    host: &'r dyn Host,
    viewer: &'r dyn Viewer,
    query: &'r str,
    own: Address,
    access: Access,
    db: u8,
}

#[derive(Default, Serialize)]
struct Found {
    keys: Vec<Name>,
    /// One sentence for each shard that could not be searched.
    missing: Vec<String>,
    /// The cursor of the next request; `None` once all keys have been looked at.
    cursor: Option<String>,
}

#[derive(Serialize)]
struct Name {
    name: String,
    /// For a name that is cut short: a digest of the whole, and the cursor at which the search met it.
    locator: Option<String>,
    /// It is the whole text that the viewer has typed.
    is_exact: bool,
}

/// The progress of one request through the shards.
struct Scan {
    search: Search,
    begun: Instant,
    sent: usize,
    count: usize,
}

impl<'r> Browser<'r> {
    /// Reads what both paths have in common. `local` is the address at which the request arrived.
    pub fn new(
        host: &'r dyn Host,
        admitted: &'r Admitted,
        local: IpAddr,
        query: &'r str,
    ) -> Result<Browser<'r>, Problem> {
        let (own, access) = login_for_peers(host, admitted, local).map_err(|reason| {
            Problem::Permission(format!(
                "Keys are read over the nodes' client ports, but {reason}."
            ))
        })?;
        let db = query::parameter(query, "db").map_or(Ok(0), |db| db.parse::<u8>());
        let db =
            db.map_err(|_| Problem::Request("The database is a number from 0 to 255.".into()))?;
        if usize::from(db) >= host.databases() {
            let last = host.databases().saturating_sub(1);
            return Err(Problem::Request(format!(
                "There is no database {db}. The last one is {last}."
            )));
        }
        Ok(Browser { host, viewer: &*admitted.viewer, query, own, access, db })
    }

    /// The next keys of a [`Search`], from `cursor` on. A cursor names the first slot of a shard, and that shard's own cursor.
    pub fn search(&self) -> Result<String, Problem> {
        let search = Search::of(self.query)?;
        let cursor = query::parameter(self.query, "cursor").unwrap_or_else(|| "0-0".into());
        let (first, cursor) = cursor_of(&cursor)?;
        let mut found = Found::default();
        if (first, cursor) == (0, 0) {
            let exact = search.names.iter().filter(|name| self.exists(name));
            found.keys.extend(exact.map(|name| Name {
                name: printable(name),
                locator: None,
                is_exact: true,
            }));
        }
        let mut scan = Scan { search, begun: Instant::now(), sent: 0, count: KEYS_WANTED };
        for (slot, address) in self.primaries().into_iter().filter(|it| it.0 >= first) {
            let from = if slot == first { cursor } else { 0 };
            match self.scan_shard(&mut scan, address, (slot, from), &mut found.keys) {
                Ok(None) => {}
                Ok(Some(cursor)) => {
                    found.cursor = Some(format!("{slot}-{cursor}"));
                    break;
                }
                Err(Problem::Node(reason) | Problem::TooLarge(reason)) => {
                    found.missing.push(reason)
                }
                // A user who may not list keys can still open one by its name.
                Err(_) if !found.keys.is_empty() => break,
                Err(problem) => return Err(problem),
            }
        }
        to_json(&found)
    }

    /// A shard that fails is reported by the scan.
    fn exists(&self, name: &[u8]) -> bool {
        self.viewer.may_read_key(self.db, name)
            && value::kind(&mut self.link(self.own.clone(), SHARD_TIME), name)
                .is_ok_and(|kind| kind != value::MISSING)
    }

    /// Returns the shard's cursor if the request has done enough before its end.
    fn scan_shard(
        &self,
        scan: &mut Scan,
        address: Address,
        (slot, mut cursor): (u16, u64),
        keys: &mut Vec<Name>,
    ) -> Result<Option<u64>, Problem> {
        let mut link = self.link(address, SHARD_TIME);
        while keys.len() < KEYS_WANTED
            && scan.sent < SCANS_MAX
            && scan.begun.elapsed() < SEARCH_TIME
        {
            let (search, before) = (&scan.search, keys.len());
            let (next, names) = scan_step(&mut link, cursor, &search.glob, scan.count)?;
            let is_shown =
                |it: &&Vec<u8>| search.selects(it) && self.viewer.may_read_key(self.db, it);
            keys.extend(names.iter().filter(is_shown).map(|name| Name::of(name, (slot, cursor))));
            cursor = next;
            if keys.len() - before < KEYS_WANTED / 4 {
                scan.count = (2 * scan.count).min(COUNT_MAX);
            }
            scan.sent += 1;
            if cursor == 0 {
                return Ok(None);
            }
        }
        Ok(Some(cursor))
    }

    /// The key `name`, with a part of its value.
    pub fn key(&self) -> Result<String, Problem> {
        let mut name = self.name()?;
        if let Some(locator) = query::parameter(self.query, "locator") {
            name = self.whole_name(&name, &locator)?;
        }
        if !self.viewer.may_read_key(self.db, &name) {
            return Err(Problem::Permission(
                "This user has no permission to read this key.".into(),
            ));
        }
        let part = Part {
            from: query::parameter(self.query, "from"),
            is_full: query::parameter(self.query, "full").is_some(),
            fields: query::parameter(self.query, "field").map(|text| readings(text.as_bytes())),
        };
        to_json(&value::read(&mut self.link(self.own.clone(), KEY_TIME), &name, &part)?)
    }

    fn name(&self) -> Result<Vec<u8>, Problem> {
        let name = query::parameter(self.query, "name");
        Ok(name_of(&name.ok_or_else(|| Problem::Request("Name a key.".into()))?))
    }

    /// Finds a name again that was cut short, by repeating the scan from where it met the name.
    fn whole_name(&self, start: &[u8], locator: &str) -> Result<Vec<u8>, Problem> {
        let gone = || Problem::Request("This key has gone or moved. Search for it again.".into());
        let (wanted, cursor) = locator.split_once('-').unwrap_or_default();
        let (slot, mut cursor) = cursor_of(cursor)?;
        let (_, address) = self.primaries().into_iter().find(|it| it.0 == slot).ok_or_else(gone)?;
        let glob = search::starting_with(start.get(..START_BYTES).unwrap_or(start));
        let mut link = self.link(address, KEY_TIME);
        for _ in 0..SCANS_MAX {
            let (next, names) = scan_step(&mut link, cursor, &glob, KEYS_WANTED)?;
            let is_meant = |name: &Vec<u8>| name.starts_with(start) && digest(name) == wanted;
            match names.into_iter().find(is_meant) {
                Some(name) => return Ok(name),
                None if next == 0 => break,
                None => cursor = next,
            }
        }
        Err(gone())
    }

    fn link(&self, address: Address, time: Duration) -> Link<'_> {
        Link::new(address, &self.access, self.db, self.viewer, time)
    }

    /// The primary of each shard with its first slot, in the order of the slots.
    fn primaries(&self) -> Vec<(u16, Address)> {
        let Topology::Cluster(table) = self.host.topology() else {
            return vec![(0, self.own.clone())];
        };
        let mut seen = BTreeSet::new();
        let owners = (0..).map_while(|slot| Some((slot, table.owner(Slot::new(slot)?))));
        let firsts = owners.filter_map(|(slot, owner)| {
            let owner = owner.filter(|owner| seen.insert(owner.id))?;
            let address = match Some(owner.id) == self.host.id() {
                true => self.own.clone(),
                false => Address::new(&owner.host, owner.ports.choose(self.access.tls.is_some())),
            };
            Some((slot, address))
        });
        firsts.collect()
    }
}

impl Name {
    fn of(name: &[u8], (slot, cursor): (u16, u64)) -> Name {
        let start = name.get(..NAME_BYTES_MAX).unwrap_or(name);
        let locator =
            (start.len() < name.len()).then(|| format!("{}-{slot}-{cursor}", digest(name)));
        Name { name: printable(start), locator, is_exact: false }
    }
}

fn digest(name: &[u8]) -> String {
    format!("{:016x}", KeyHasher::new(0, 0).hash(name))
}

fn cursor_of(text: &str) -> Result<(u16, u64), Problem> {
    let cursor = text.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    cursor.ok_or_else(|| Problem::Request("The cursor is not one of this server's.".into()))
}

/// One SCAN: the next cursor, and the names.
fn scan_step(
    link: &mut Link<'_>,
    cursor: u64,
    glob: &[u8],
    count: usize,
) -> Result<(u64, Vec<Vec<u8>>), Problem> {
    let (from, most) = (cursor.to_string(), count.to_string());
    let reply =
        link.call(&[b"SCAN", from.as_bytes(), b"MATCH", glob, b"COUNT", most.as_bytes()])?;
    let [next, names] = items(&reply) else { return Err(link.unexpected("SCAN")) };
    let next = text(next).parse().map_err(|_| link.unexpected("SCAN"))?;
    Ok((next, items(names).iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()))
}

fn to_json(answer: &impl Serialize) -> Result<String, Problem> {
    serde_json::to_string(answer).map_err(|error| Problem::Node(error.to_string()))
}
