//! `remove-region`. The invalidations that a leaving region has not delivered are lost, so the others may keep stale keys.

use std::time::{Duration, Instant};

use larder_regions::Settings;
use larder_regions::link::{BEAT, CLOCK_OFFSET_MS_MAX};

use super::{CachesElsewhere, Found, Operation, POLL, all_settings, newest_epoch, next_epoch};
use crate::operation::{Failure, Outcome, Remedy};
use crate::regions::{LinkStatus, Primary, Servers, group_at, known_addresses, links_of, servers};
use crate::{Address, Info};

/// The time for a link to prove that it delivers. The lag includes the difference of the regions' clocks.
const DELIVERY_WAIT: Duration = Duration::from_millis(CLOCK_OFFSET_MS_MAX.unsigned_abs() + 2000);

/// The command that takes a region out of a group through one of its own servers.
pub(super) fn command_to_leave(address: &str, name: &str) -> String {
    format!(
        "larder geo remove-region {address} {name}\n\
         With profiles, name its own one first: larder geo remove-region {name} --profile OWN --profile OTHER"
    )
}

impl Found {
    /// A region that is to leave the group. Its servers may be down, but a server that runs has to be told.
    fn leaving(
        name: &str,
        group: &Settings,
        servers: Result<Servers, Failure>,
    ) -> Result<Found, Failure> {
        let warning = |failure: &Failure| {
            format!(
                "{failure} Writes that no other region has received from it are lost. If it comes back, its links are refused. \
                 Take it out with its own address then: {}",
                command_to_leave("ADDRESS", name)
            )
        };
        let (passed_over, mut primaries) = match servers {
            Ok(servers) => (
                servers.missing.iter().map(|missing| warning(&missing.failure)).collect(),
                servers.require(|missing| missing.is_running)?,
            ),
            Err(failure) if matches!(failure.remedy, Remedy::Reach(_)) => {
                (vec![warning(&failure)], Vec::new())
            }
            Err(failure) => {
                let advice = format!(
                    "{} If region {name} is given up, stop that server instead.",
                    failure.advice()
                );
                return Err(failure.advise(advice));
            }
        };
        primaries.retain(|it| it.settings.group == group.group && it.settings.own_name == name);
        Ok(Found::new(name, primaries, passed_over))
    }
}

impl Operation<'_> {
    /// Removes regions from the group of the server at `seed`. They may be unreachable.
    ///
    /// # Errors
    /// A region that stays is unreachable, or may hold stale keys and `elsewhere` does not say what becomes of them.
    pub fn remove_regions(
        &mut self,
        seed: &Address,
        names: &[String],
        elsewhere: Option<CachesElsewhere>,
    ) -> Result<Outcome, Failure> {
        if let Some(outcome) = self.remove_copy(seed, names)? {
            return Ok(outcome);
        }
        let (mut group, mut found) = self.find_members(seed, names)?;
        // The seed may belong to a region that was removed while it was unreachable.
        let mut leaving = Vec::new();
        for name in names.iter().filter(|it| group.member(it).is_some() || **it == group.own_name) {
            let addresses = known_addresses(&mut self.pool, &group, name, seed);
            leaving.push(Found::leaving(name, &group, servers(&mut self.pool, &addresses))?);
        }
        let staying =
            found.first().and_then(|it| it.primaries.first()).map(|it| it.address.clone());
        let mut warnings = Vec::new();
        let lists_any = |it: &Settings| names.iter().any(|name| it.member(name).is_some());
        // An interrupted run may have reached only some of the regions that stay.
        if all_settings(&found).any(lists_any) {
            warnings = self.plan_losses(&group, &mut found, names, elsewhere)?;
        }
        if lists_any(&group) {
            group.members.retain(|member| !names.contains(&member.name));
            group.epoch = next_epoch(newest_epoch(&found).max(newest_epoch(&leaving)));
        }
        for region in leaving {
            // A repeated run finds a region only through the seed's settings, so the others must leave before those change.
            let place = if region.name == group.own_name { found.len() } else { 0 };
            found.insert(place, region);
        }
        let outcome = self.apply(&group, &found, warnings)?;
        if let Some(address) = staying.filter(|_| outcome == Outcome::Done) {
            self.wait_for_links(&address)?;
        }
        if outcome == Outcome::NothingToDo {
            self.operator.note(&format!("The group has no region {}.", names.join(" or ")));
        }
        Ok(outcome)
    }

    /// Plans what the regions that stay do about the writes that have not reached them. Returns the warnings.
    fn plan_losses(
        &mut self,
        group: &Settings,
        staying: &mut [Found],
        names: &[String],
        elsewhere: Option<CachesElsewhere>,
    ) -> Result<Vec<String>, Failure> {
        let late = self.undelivered(staying, names)?.join(" and ");
        match elsewhere {
            Some(CachesElsewhere::Drop) => {
                // A server drops keys when a link compares them, and the last region has no link.
                for region in staying {
                    self.plan_drop(group, region, &|_, _| true)?;
                    region.keys.is_swept = true;
                }
            }
            None if !late.is_empty() => {
                let holders = self.holders_of_caches(group, staying)?.join(" and ");
                if !holders.is_empty() {
                    return Err(Failure::new(format!(
                        "The latest deletions in {late} may not have reached the other regions, so {holders} with an invalidate prefix may be stale."
                    ))
                    .advise(format!(
                        "Repair the link first, or add --drop-everywhere to drop those keys, so that the caches fill again. If no \
                         application in {late} has changed your data since the link broke, add --keep-elsewhere instead."
                    )));
                }
            }
            None | Some(CachesElsewhere::Keep) => {}
        }
        let warning =
            || format!("The link with {late} is down or lags, so its latest writes may be lost.");
        Ok(Vec::from_iter((!late.is_empty()).then(warning)))
    }

    /// The named regions whose writes up to now do not arrive in all that stay. A link that has just broken still calls itself up.
    fn undelivered(&mut self, staying: &[Found], names: &[String]) -> Result<Vec<String>, Failure> {
        let began = Instant::now();
        loop {
            let (waited, mut infos) = (began.elapsed(), Vec::new());
            for Primary { address, .. } in staying.iter().flat_map(|region| &region.primaries) {
                infos.push(Info::parse(&self.pool.text(address, &["INFO", "regions"])?));
            }
            let has_delivered = |link: &LinkStatus| {
                link.state == "up"
                    && link.lag_ms.is_some_and(|ms| Duration::from_millis(ms) + BEAT < waited)
            };
            let mut late = links_of(infos.iter());
            late.retain(|link| names.contains(&link.peer) && !has_delivered(link));
            if late.iter().all(|link| link.state == "down")
                || waited > DELIVERY_WAIT.min(self.options.timeout)
            {
                return Ok(late.into_iter().map(|link| link.peer).collect());
            }
            std::thread::sleep(POLL);
        }
    }

    /// If `seed` may be a copy of the one region that is named, takes only that copy out. The real region must stay.
    fn remove_copy(
        &mut self,
        seed: &Address,
        names: &[String],
    ) -> Result<Option<Outcome>, Failure> {
        let group = group_at(&mut self.pool, seed)?;
        let name = &group.own_name;
        let mut copy =
            Found::leaving(name, &group, servers(&mut self.pool, std::slice::from_ref(seed)))?;
        if names != std::slice::from_ref(name) {
            return copy.require_confirmed().map(|()| None);
        }
        copy.primaries.retain(Primary::is_in_doubt);
        if copy.primaries.is_empty() {
            return Ok(None);
        }
        let warning = format!(
            "{seed} may be a copy of region {name}, so only the copy leaves. To remove the region, name a server of another region."
        );
        let left = Settings { epoch: group.epoch + 1, ..group.left() };
        self.apply(&left, &[copy], vec![warning]).map(Some)
    }
}
