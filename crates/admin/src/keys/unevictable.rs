//! Names the prefixes that fill a node with keys that it cannot evict. INFO does not carry them, because a user who may read
//! INFO need not be allowed to see the names of keys.

use larder_cluster::layout::Node;

use super::lasting::{self, Lasting};
use super::{Census, Measured, Row};
use crate::eviction_rules::{EvictionRules, Key, ValueKind};
use crate::info::Evicts;
use crate::{Info, Pool, Survey};

const PREFIXES_MAX: usize = 3;
const SHARE_MIN: f64 = 0.05;

impl Pool {
    /// Adds the largest prefixes and a cure to the findings about unevictable keys, as far as the user may measure those keys.
    pub fn name_unevictable(&mut self, survey: &mut Survey) {
        let owners = survey.layout.nodes.iter_mut().filter(|node| node.owns_slots());
        for node in owners.filter(|node| node.unevictable.is_some()) {
            let Some(info) = survey.states.get(&node.id).and_then(|state| state.info.as_ref())
            else {
                continue;
            };
            let (prefixes, group) =
                (self.unevictable_prefixes(node, info), self.propose_group(node, info));
            if let Some(unevictable) = &mut node.unevictable {
                (unevictable.prefixes, unevictable.group) = (prefixes.unwrap_or_default(), group);
            }
        }
    }

    fn propose_group(&mut self, node: &Node, info: &Info) -> Option<String> {
        node.unevictable.as_ref().filter(|it| it.lacks_ttl)?;
        let connection = self.connection(&node.address).ok()?;
        let EvictionRules { groups, kept, expendable, .. } =
            EvictionRules::read(connection).ok()??;
        let mut sample = Lasting::sample(connection, kept.as_ref()).ok()?;
        sample.retain(|key| !key.is_in(expendable.as_ref()));
        let rules = lasting::propose(&sample, info.kept().bytes_without_ttl)?;
        let mut names =
            std::iter::once("cache".to_owned()).chain((2..).map(|it| format!("cache-{it}")));
        Some(format!("{} {rules} evict", names.find(|name| !groups.has(name))?))
    }

    fn unevictable_prefixes(&mut self, node: &Node, info: &Info) -> Option<Vec<String>> {
        let rules = EvictionRules::in_force(self.connection(&node.address).ok()?, info).ok()?;
        let stays = |db: u32, name: &[u8], key: &Measured| {
            let Ok(db) = u8::try_from(db) else { return false };
            // The sample does not tell types, so all keys of a group with `evict` pass for strings.
            let key = Key { db, name, has_ttl: key.has_ttl, kind: ValueKind::String };
            rules.keeps(db, name) || (info.evicts() != Evicts::Nothing && !rules.may_evict(key))
        };
        let found = Census::of_primary(self, node, info, &stays).ok()?.breakdown;
        let describe = |row: &Row| {
            let db = row.db.filter(|db| *db > 0).map(|db| format!(" in database {db}"));
            format!("{}{} ({:.0} %)", row.prefix, db.unwrap_or_default(), 100.0 * row.byte_share)
        };
        let largest =
            found.prefixes.iter().take(PREFIXES_MAX).filter(|it| it.byte_share >= SHARE_MIN);
        // A sample that has missed the one huge queue would blame the wrong keys.
        (found.total.bytes > info.kept().bytes / 2).then(|| largest.map(describe).collect())
    }
}
