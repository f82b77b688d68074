//! What is different when the target is a region: restored and deleted keys are new writes that reach all regions, and database 0
//! cannot be flushed. It must never write before the plan is confirmed.

use std::time::Duration;

use larder_persist::rdb::Entry;
use larder_regions::{Mode, Settings};
use larder_remote::{Connection, Error};
use larder_store::Typed;
use larder_store::ValueRef;
use larder_store::value::module::json::Document;

use super::scope::{OFFER, settings_of};
use super::source::Source;
use super::{Existing, values};
use crate::backup::{counted, now};
use crate::info::Info;
use crate::operation::{Failure, Session, in_each_database};
use crate::regions::{links_of, scan};
use crate::survey::Survey;

/// Time for links that are just starting.
const LINK_WAIT: Duration = Duration::from_secs(10);

/// After the restore, a join could not tell the backup's shared keys from those that the applications have written since.
fn check_unlinked(session: &Session, with_travelling_keys: bool) -> Result<Vec<String>, Failure> {
    let expected = session.pool.expected_region.as_ref();
    let Some(region) = expected.filter(|it| it.fault(session.survey()).is_some()) else {
        return Ok(Vec::new());
    };
    let danger = format!(
        "The profile records this cluster as region {}, but it is not linked. When it joins, shared keys that were deleted since the \
         backup can come back in all regions.",
        region.name
    );
    if with_travelling_keys {
        return Ok(vec![danger]);
    }
    Err(Failure::new(danger).advise(format!(
        "Link it first with `larder geo refresh --profile {}`, which brings the shared keys, and then restore with --local. If no \
         other region has them any more, add --all-keys.",
        region.profile
    )))
}

/// Refuses a restore that a region could not finish, or whose effect on the other regions cannot be known or was not chosen.
/// Returns the warnings for the plan.
pub fn check(
    session: &mut Session,
    source: &Source,
    existing: Existing,
    with_travelling_keys: bool,
) -> Result<Vec<String>, Failure> {
    if source.scope.is_local() {
        let keys = counted(source.left_out, "key");
        return Ok(vec![format!(
            "Left out because of a shared or invalidate prefix: {keys}. Kept keys with an invalidate prefix are written, but none is deleted. \
             No other region is changed, unless the target has to evict shared keys."
        )]);
    }
    let Some(settings) = settings_of(session)? else {
        return check_unlinked(session, with_travelling_keys);
    };
    let (shared, cached) = count_travelling(source, &settings)?;
    let peers: Vec<&str> = settings.peers().map(|peer| &*peer.name).collect();
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    let (name, peers) = (&settings.own_name, peers.join(", "));
    let dangers = [
        (shared > 0).then(|| format!(
            "The files hold {}, which would replace newer values and bring deleted keys back in {peers} too.",
            counted(shared, "shared key")
        )),
        (cached > 0).then(|| format!(
            "The files hold {} with an invalidate prefix, which may have been invalidated since.",
            counted(cached, "key")
        )),
        (existing == Existing::Replace).then(|| format!("--replace would delete keys in {peers} too.")),
    ];
    let dangers = Vec::from_iter(dangers.into_iter().flatten()).join(" ");
    if !with_travelling_keys && !dangers.is_empty() {
        return Err(Failure::new(format!("The target is region {name}. {dangers}"))
            .advise(format!("{OFFER} To restore those keys too, add --all-keys.")));
    }
    // Only with its links up does the target hold what the other regions hold.
    let needs_links = existing == Existing::Replace || (existing == Existing::Refuse && shared > 0);
    let limit = LINK_WAIT.min(session.options.timeout);
    if let Some(problem) = needs_links.then(|| session.wait_at_most(limit, link_not_up)).flatten() {
        let problem = format!(
            "The target is region {name}, and a restore would change keys in {peers} that it may not have received. {problem}"
        );
        return Err(Failure::new(problem).advise(format!(
            "{OFFER} A region that has lost its data gets the shared keys from the others: check with `larder geo status`. \
             To overwrite them in all regions with the values in the files, add --merge.",
        )));
    }
    let mut warnings = vec![OFFER.to_owned()];
    if existing == Existing::Replace {
        let patterns = [Mode::Shared, Mode::Invalidate].map(|mode| settings.patterns(mode));
        let patterns = patterns.concat().join(" ");
        warnings.push(format!(
            "The target is region {name}. Its keys that match {patterns} are deleted in {peers} too."
        ));
    }
    if shared > 0 {
        warnings.push(format!(
            "The target is region {name}, and the files hold {}. They replace newer values in {peers} too, and keys that \
             were deleted since come back in all regions.",
            counted(shared, "shared key")
        ));
    }
    Ok(warnings)
}

/// Begins the advice of a refusal with the restore of the own keys, if the target is a region.
pub fn offer_own_keys(session: &Session, source: &Source, failure: Failure) -> Failure {
    let survey = session.survey();
    let mut owners = survey.layout.owners().filter_map(|node| survey.info(node.id));
    if source.scope.is_local() || !owners.any(Info::is_region) {
        return failure;
    }
    let advice = format!("{OFFER} {}", failure.advice());
    failure.advise(advice)
}

/// The numbers of shared and of `invalidate` keys in the files. Fails for one that a region refuses.
fn count_travelling(source: &Source, settings: &Settings) -> Result<(u64, u64), Failure> {
    let (mut shared, mut cached, now) = (0, 0, now());
    source.each_key(|entry| {
        let mode = u8::try_from(entry.db).ok().and_then(|db| settings.mode_at(db, &entry.key));
        let mode = mode.filter(|_| !values::has_expired(&entry, now));
        cached += u64::from(mode == Some(Mode::Invalidate));
        if mode != Some(Mode::Shared) {
            return Ok(());
        }
        shared += 1;
        if let Some(what) = obstacle(&entry) {
            let problem = format!(
                "The key '{}' is {what}, which region {} cannot share.",
                crate::replies::shown(&entry.key),
                settings.own_name
            );
            let advice = format!("{OFFER} Otherwise restore into a server that is not a region, delete or rename such keys, and take a backup there.");
            return Err(Failure::new(problem).advise(advice));
        }
        Ok(())
    })?;
    Ok((shared, cached))
}

/// Names a value that regions cannot share.
fn obstacle(entry: &Entry) -> Option<&'static str> {
    let is_refused = match entry.value.as_ref() {
        value if Document::of(value).is_some() => false,
        ValueRef::Module(_) => return Some("a value of a module type"),
        ValueRef::List(_) | ValueRef::Stream(_) => true,
        ValueRef::Hash(_) => values::has_field_ttl(&entry.value),
        ValueRef::Text(_) | ValueRef::Set(_) | ValueRef::SortedSet(_) => entry.note.is_some(),
    };
    is_refused.then_some("a list, a stream, a hash with field TTLs or a memcached item")
}

fn link_not_up(survey: &Survey) -> Option<String> {
    let links = links_of(survey.layout.owners().filter_map(|node| survey.info(node.id)));
    let link = links.iter().find(|link| link.state != "up")?;
    Some(format!("Its link to {} is {}.", link.peer, link.state))
}

/// Deletes all keys of a primary of a region. Those of database 0 go one by one, so that the other regions follow.
pub fn flush(connection: &mut Connection) -> Result<(), Error> {
    in_each_database(connection, |connection, database| {
        if database != "0" {
            return connection.call(&["FLUSHDB", "SYNC"]).map(drop);
        }
        scan(connection, |connection, keys| {
            let deletions: Vec<_> = keys.iter().map(|key| vec![b"DEL".as_slice(), key]).collect();
            let mut replies = connection.pipeline(&deletions)?.into_iter();
            replies.try_for_each(|reply| connection.checked(reply).map(drop))
        })
    })
}
