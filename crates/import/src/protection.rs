//! Refuses to move keys that the source never evicts into a target that could evict them. It must never write.

use std::time::{Duration, Instant};

use larder_admin::eviction_rules::{EvictionRules, Exposed, Key, ValueKind};
use larder_admin::operation::{Harm, Operator, Options, Risk};
use larder_admin::replies;

use crate::compare::Party;
use crate::selection::Selection;
use crate::side::{self, Shard};
use crate::stop::Result;
use crate::walk::{Page, Walk};
use crate::wire::Wire;
use crate::worker::Rate;
use crate::{databases, plan};

/// Once a key is found, the search goes on only for so long, to name further prefixes.
const LISTING_TIME: Duration = Duration::from_secs(3);

/// A search through the source's keys.
struct Search<'a> {
    target: EvictionRules,
    /// The sum of the target's limits.
    memory: u64,
    selection: &'a Selection,
    rate: Option<Rate>,
    exposed: Exposed,
    seen: u64,
    ends_at: Option<Instant>,
}

/// Returns a warning if the operator has agreed. `rate` bounds the keys that are read in a second.
pub fn check(
    [source, target]: [Party<'_>; 2],
    selection: &Selection,
    rate: Option<u64>,
    options: &Options,
    operator: &mut dyn Operator,
) -> Result<Vec<String>> {
    let limited = target.shape.shards.iter().find(|shard| shard.info.memory_limit().is_some());
    let Some(limited) = limited else { return Ok(Vec::new()) };
    let mut search = Search {
        target: EvictionRules::in_force(
            &mut target.endpoint.open(&limited.address)?,
            &limited.info,
        )?,
        memory: target.shape.shards.iter().filter_map(|shard| shard.info.memory_limit()).sum(),
        selection,
        rate: rate.map(Rate::new),
        exposed: Exposed::default(),
        seen: 0,
        // With consent, nothing depends on finding the first key.
        ends_at: options.consents.has(Harm::Evictable).then(|| Instant::now() + LISTING_TIME),
    };
    // memcached evicts any item.
    for shard in source.shape.shards.iter().filter(|shard| !side::is_memcached(&shard.info)) {
        search.read(source, shard, operator)?;
    }
    let [problem, cure] = search.exposed.problem_and_cure(!search.is_over());
    let risk = Risk::of_all(Harm::Evictable, Vec::new(), problem).unless(cure);
    Ok(options.consents.require(None, Some(risk).filter(|_| !search.exposed.is_empty()))?)
}

impl Search<'_> {
    fn is_over(&self) -> bool {
        self.ends_at.is_some_and(|at| Instant::now() >= at)
    }

    fn read(
        &mut self,
        source: Party<'_>,
        shard: &Shard,
        operator: &mut dyn Operator,
    ) -> Result<()> {
        let open = || source.endpoint.open(&shard.read_from().address);
        let mut wire = Wire::new(open()?);
        let former = EvictionRules::in_force(&mut wire.connection, &shard.info)?;
        let [with_ttl, without_ttl] = self.target.may_expose(&former);
        let has_ttls = |db: u64| shard.info.part(&format!("db{db}"), "expires") != Some("0");
        let listed = databases::listed(&shard.info).into_iter().map(|(db, _)| db);
        // No command tells a memcached item from another string.
        let without_ttl = without_ttl && self.target.evicts_more_than_items();
        let wanted = listed
            .filter(|db| self.selection.has_db(*db) && (without_ttl || with_ttl && has_ttls(*db)));
        let page_keys = self.rate.as_ref().map_or(u64::MAX, |rate| rate.keys_per_second / 10);
        let mut walk =
            Walk::new(Wire::new(open()?), wanted.collect(), self.selection, page_keys).unchecked();
        while !self.is_over()
            && let Some(page) = walk.next_page()?
        {
            self.judge(&mut wire, &page, &former)?;
            self.seen += page.keys.len() as u64;
            operator.progress(&format!("Checked {} for eviction.", plan::keys(self.seen)));
            std::thread::sleep(
                self.rate.as_ref().map_or(Duration::ZERO, |it| it.delay(page.keys.len())),
            );
            if !self.exposed.is_empty() {
                self.ends_at.get_or_insert_with(|| Instant::now() + LISTING_TIME);
            }
        }
        Ok(())
    }

    fn judge(&mut self, wire: &mut Wire, page: &Page, former: &EvictionRules) -> Result<()> {
        let numbers = [page.db, self.selection.target_db(page.db)].map(u8::try_from);
        let [from, db] = numbers.map(|number| number.unwrap_or(u8::MAX));
        let names: Vec<&[u8]> = page
            .keys
            .iter()
            .map(Vec::as_slice)
            .filter(|name| !self.target.keeps(db, name) || self.target.share_of(db, name).is_some())
            .collect();
        let questions =
            names.iter().flat_map(|name| [vec![b"PTTL".as_slice(), name], vec![b"TYPE", name]]);
        wire.select(page.db)?;
        let answers = wire.connection.pipeline(&questions.collect::<Vec<_>>())?;
        let mut limited = Vec::new();
        for (name, [ttl, kind]) in names.iter().zip(answers.as_chunks().0) {
            // The key may have expired, or be on its way to another shard.
            let Some(ttl) = ttl.as_integer().filter(|ttl| *ttl >= -1) else { continue };
            let key =
                Key { db, name, has_ttl: ttl >= 0, kind: ValueKind::of_type(replies::text(kind)) };
            if self.target.may_evict(key) && !former.may_evict(Key { db: from, ..key }) {
                self.exposed.add(db, name);
            }
            limited.extend(self.target.limits(former, key).map(|share| (key, share)));
        }
        let questions =
            limited.iter().map(|(key, _)| vec![b"MEMORY".as_slice(), b"USAGE", key.name]);
        let sizes = wire.connection.pipeline(&questions.collect::<Vec<_>>())?;
        for ((key, share), size) in limited.into_iter().zip(sizes) {
            let bytes = size.as_integer().and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
            self.exposed.add_to_share((key.db, key.name), bytes, share, self.memory);
        }
        Ok(())
    }
}
