//! CLIENT TRACKING, TRACKINGINFO and CACHING.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::sort::CompactSort;
use larder_commands::{Args, CommandError};
use larder_forward::clients::is_unique;
use larder_forward::join::NO_LISTENER;
use parking_lot::Mutex;

use super::{on_off, to_i64};

use crate::dispatch::listings;
use crate::dispatch::runner::Call;
use crate::pubsub::Address;
use crate::tracking::{Mode, Prefixes, Reader, Tracker, Way};

use crate::client::session::{PortRole, Via};

/// Where the connection of a number is.
fn address_of(call: &Call<'_, '_, '_>, id: i64) -> Option<Address> {
    if to_i64(call.session.id) == id {
        return Some(Address { worker: call.runner.worker, token: call.token });
    }
    for (worker, state) in call.others.iter().flat_map(|others| others.iter()).enumerate() {
        for (at, client_slot) in state.clients.iter().enumerate() {
            if client_slot.client.as_ref().is_some_and(|client| to_i64(client.session.id) == id) {
                return Some(Address {
                    worker,
                    token: u64::from(client_slot.generation()) << 32 | at as u64,
                });
            }
        }
    }
    None
}

/// Options of CLIENT TRACKING.
#[derive(Default)]
struct Wishes {
    /// The listener, and its address if it is on this node.
    redirect: Option<(u64, Option<Address>)>,
    prefixes: Vec<Vec<u8>>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    noloop: bool,
}

fn wishes(call: &Call<'_, '_, '_>, args: Args<'_>) -> Result<Wishes, CommandError> {
    let mut wishes = Wishes::default();
    let mut at = 3;
    while at < args.len() {
        let value = args.get(at + 1);
        if args.is(at, "REDIRECT") && value.is_some() {
            if wishes.redirect.is_some() {
                return Err(CommandError::text(
                    "ERR A client can only redirect to a single other client",
                ));
            }
            let id = args.i64(at + 1)?;
            let target = address_of(call, id);
            let may_be_elsewhere =
                call.session.via == Via::Forwarding && !call.in_exec && is_unique(id);
            if target.is_none() && !may_be_elsewhere {
                return Err(CommandError::text(NO_LISTENER));
            }
            wishes.redirect = Some((u64::try_from(id).unwrap_or(0), target));
            at += 1;
        } else if args.is(at, "BCAST") {
            wishes.broadcast = true;
        } else if args.is(at, "OPTIN") {
            wishes.opt_in = true;
        } else if args.is(at, "OPTOUT") {
            wishes.opt_out = true;
        } else if args.is(at, "NOLOOP") {
            wishes.noloop = true;
        } else if let (true, Some(prefix)) = (args.is(at, "PREFIX"), value) {
            wishes.prefixes.push(prefix.to_vec());
            at += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    Ok(wishes)
}

fn check_broadcast(call: &Call<'_, '_, '_>, wishes: &Wishes) -> Result<(), CommandError> {
    let is_allowed = !wishes.broadcast
        || listings::may_broadcast(call.runner.server, call.session, &wishes.prefixes);
    is_allowed.then_some(()).ok_or(CommandError::text(
        "NOPERM With acl-filter-listings, BCAST needs a PREFIX under which the user may read all keys",
    ))
}

pub(super) fn tracking(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    // A Sentinel has no keys, and its clients may lack a login, so they must not hear of this node's.
    if call.session.port == PortRole::Sentinel {
        return on_off(args).map(|_| call.reply().ok());
    }
    if let Some(tracker) = call.session.relaying_tracker().filter(|_| args.is(2, "RELAY")) {
        let keys = args.from(3).iter().map(|key| Box::from(*key));
        tracker.invalidate(&server.node.engine, (args.len() > 3).then(|| keys.collect()));
        call.reply().ok();
        return Ok(());
    }
    let wishes = wishes(call, args)?;
    if args.is(2, "OFF") {
        call.session.relay = None;
        if let Some(tracker) = call.session.tracker.take() {
            server.node.engine.tracking.end(&tracker);
            server.node.observe();
        }
        call.session.modes.caching = None;
        call.reply().ok();
        return Ok(());
    }
    if !args.is(2, "ON") {
        return Err(CommandError::SYNTAX);
    }
    if !wishes.broadcast && !wishes.prefixes.is_empty() {
        return Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if (wishes.opt_in || wishes.opt_out) && wishes.broadcast {
        return Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if wishes.opt_in && wishes.opt_out {
        return Err(CommandError::text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
    }
    check_broadcast(call, &wishes)?;
    let mode = match (wishes.broadcast, wishes.opt_in, wishes.opt_out) {
        (true, ..) => Mode::Broadcast,
        (_, true, _) => Mode::OptIn,
        (_, _, true) => Mode::OptOut,
        _ => Mode::Read,
    };
    if let Some(old) = &call.session.tracker {
        if (old.mode == Mode::Broadcast) != wishes.broadcast {
            return Err(CommandError::text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            ));
        }
        if (old.mode == Mode::OptIn && wishes.opt_out)
            || (old.mode == Mode::OptOut && wishes.opt_in)
        {
            return Err(CommandError::text(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            ));
        }
    }
    let old = call.session.tracker.as_ref().map_or(&[][..], |old| old.prefixes.all());
    let prefixes = merged(wishes.broadcast, wishes.prefixes, old)?;
    let owner = Address { worker: call.runner.worker, token: call.token };
    let id = call.session.id;
    let to = wishes.redirect.and_then(|(_, at)| at).unwrap_or(owner);
    let is_relayed = matches!(wishes.redirect, Some((_, None)));
    let before = call.session.tracker.as_ref().filter(|old| !old.broken.load(Ordering::Acquire));
    if before.is_none_or(|old| old.redirect != wishes.redirect.map(|(id, _)| id)) {
        call.session.relay = is_relayed.then(Box::default);
        if let Some(relay) = &mut call.session.relay {
            relay.replaces_tracking = before.is_some();
        }
    }
    let way = Way { to, is_relayed, but_by: wishes.noloop.then_some(id) };
    let tracker = Arc::new(Tracker {
        reader: Reader::of(call.session.tracker.as_deref(), way),
        owner: Mutex::new(owner),
        id,
        redirect: wishes.redirect.map(|(id, _)| id),
        mode,
        noloop: wishes.noloop,
        hears_primaries: AtomicBool::new(
            server.cluster.is_on()
                && call.session.via == Via::Forwarding
                && call.session.port != PortRole::Reader
                && !call.session.modes.reads_here,
        ),
        prefixes: Prefixes::new(prefixes),
        broken: AtomicBool::new(false),
    });
    server.node.engine.tracking.begin(Arc::clone(&tracker));
    if let Some(old) = call.session.tracker.replace(tracker) {
        server.node.engine.tracking.replaced(&old);
    }
    server.node.observe();
    call.reply().ok();
    Ok(())
}

/// The prefixes that a connection has with those that it names now, in their order.
fn merged(
    broadcast: bool,
    mut fresh: Vec<Vec<u8>>,
    old: &[Vec<u8>],
) -> Result<Vec<Vec<u8>>, CommandError> {
    let named: HashSet<&[u8]> = fresh.iter().map(Vec::as_slice).collect();
    let mut all: Vec<Vec<u8>> =
        old.iter().filter(|prefix| !named.contains(prefix.as_slice())).cloned().collect();
    check_prefixes(&fresh, &all)?;
    // Without a prefix it is the empty one, which every key begins with.
    if broadcast && fresh.is_empty() && !all.iter().any(Vec::is_empty) {
        fresh.push(Vec::new());
    }
    all.append(&mut fresh);
    all.compact_sort();
    Ok(all)
}

/// Prefixes of one connection must not overlap: it would be told twice. The first of the fresh ones is named that does.
fn check_prefixes(fresh: &[Vec<u8>], old: &[Vec<u8>]) -> Result<(), CommandError> {
    let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
    let Some((at, prefix)) = first_overlapping(fresh, old) else { return Ok(()) };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (what, other) = match old.iter().find(|other| overlap(prefix, other)) {
        Some(other) => ("an existing prefix", other),
        None => {
            let others = fresh.iter().skip(at + 1).find(|other| overlap(prefix, other));
            ("another provided prefix", others.unwrap_or(prefix))
        }
    };
    Err(CommandError::new(format!(
        "ERR Prefix '{}' overlaps with {what} '{}'. Prefixes for a single client must not overlap.",
        text(prefix),
        text(other)
    )))
}

/// The first of the fresh prefixes that overlaps with any other, and its place. The old ones do not among themselves.
fn first_overlapping<'p>(fresh: &'p [Vec<u8>], old: &[Vec<u8>]) -> Option<(usize, &'p Vec<u8>)> {
    let mut all: Vec<(&[u8], usize)> =
        fresh.iter().chain(old).enumerate().map(|(at, prefix)| (prefix.as_slice(), at)).collect();
    all.compact_sort();
    // In order, all that begin with a prefix stand right behind it.
    let mut first = usize::MAX;
    let mut short = None;
    for (prefix, at) in all {
        match short {
            Some((start, its)) if prefix.starts_with(start) => first = first.min(at).min(its),
            _ => short = Some((prefix, at)),
        }
    }
    Some((first, fresh.get(first)?))
}

pub(super) fn tracking_info(call: &mut Call<'_, '_, '_>) {
    let tracker = call.session.tracker.clone();
    let caching = call.session.modes.caching;
    let mut flags = Vec::new();
    match &tracker {
        None => flags.push("off"),
        Some(tracker) => {
            flags.push("on");
            match tracker.mode {
                Mode::Read => {}
                Mode::Broadcast => flags.push("bcast"),
                Mode::OptIn => flags.push("optin"),
                Mode::OptOut => flags.push("optout"),
            }
            match (tracker.mode, caching) {
                (Mode::OptIn, Some(true)) => flags.push("caching-yes"),
                (Mode::OptOut, Some(false)) => flags.push("caching-no"),
                _ => {}
            }
            if tracker.noloop {
                flags.push("noloop");
            }
            if tracker.broken.load(Ordering::Acquire) {
                flags.push("broken_redirect");
            }
        }
    }
    let mut reply = call.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(match &tracker {
        None => -1,
        Some(tracker) => tracker.redirect.map_or(0, to_i64),
    });
    reply.bulk(b"prefixes");
    let prefixes = tracker.as_ref().map_or(&[][..], |tracker| tracker.prefixes.all());
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

pub(super) fn caching(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let Some(mode) = call.session.tracker.as_ref().map(|tracker| tracker.mode) else {
        return Err(CommandError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
             OPTOUT mode enabled",
        ));
    };
    call.session.modes.caching = match (args.is(2, "YES"), args.is(2, "NO"), mode) {
        (true, _, Mode::OptIn) => Some(true),
        (_, true, Mode::OptOut) => Some(false),
        (true, ..) => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
        (_, true, _) => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
        _ => return Err(CommandError::SYNTAX),
    };
    call.reply().ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn the_first_overlapping_prefix_is_found_as_by_comparing_all() {
        let mut rng = Rng::new(7);
        let mut refused = 0;
        for _ in 0..2000 {
            let mut draw = |count: u64| -> Vec<Vec<u8>> {
                let letters = |rng: &mut Rng| {
                    let len = rng.below(5);
                    (0..len).map(|_| b"abc"[rng.below_usize(3)]).collect()
                };
                (0..count).map(|_| letters(&mut rng)).collect()
            };
            let (fresh, mut old) = (draw(3), draw(3));
            let overlap = |a: &Vec<u8>, b: &Vec<u8>| a.starts_with(b) || b.starts_with(a);
            while let Some(at) =
                (1..old.len()).find(|at| (0..*at).any(|b| overlap(&old[*at], &old[b])))
            {
                old.remove(at);
            }
            let others = |at: usize| fresh[at + 1..].iter().chain(&old);
            let wanted = (0..fresh.len()).find(|at| others(*at).any(|b| overlap(&fresh[*at], b)));
            assert_eq!(
                first_overlapping(&fresh, &old).map(|(at, _)| at),
                wanted,
                "{fresh:?} {old:?}"
            );
            refused += usize::from(check_prefixes(&fresh, &old).is_err());
        }
        assert!((200..1900).contains(&refused), "{refused}");
    }
}
