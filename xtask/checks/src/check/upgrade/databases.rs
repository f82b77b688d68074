//! A stored group of regions has database 0, and must gain no other by an upgrade.

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::Client;

use crate::stage::shared::{ABROAD, HOME, Port};
use crate::stage::world::World;

/// Both keys have one slot, so they use one link, which keeps their order.
const KEY: &str = "p:{apart}";
const SIGNAL: &str = "p:{apart}signal";

/// Asks the first of a region's nodes whose forwarding port acts as a primary.
fn ask(ports: &[u16], db: u8, line: &str) -> Result<String> {
    let mut clients =
        ports.iter().filter_map(|port| Client::try_to(Port::Forwarding.of(*port)).ok());
    let primary = clients.find_map(|mut it| it.try_ask("DEL absent").is_ok().then_some(it));
    let mut client = primary.context("no node takes writes")?;
    client.try_ask(format!("SELECT {db}"))?;
    Ok(client.try_ask(line)?.text())
}

/// Deletes in every way in database 1 of each region, and checks that the other one loses nothing in either database.
pub fn check_apart(world: &World) -> Result<()> {
    let [first, second] = &[HOME, ABROAD].map(|site| world.ports(site));
    let deletions = [&format!("DEL {KEY}"), "CACHE.INVALIDATE MATCH p:{apart}", "FLUSHDB"];
    for (from, to) in [(first, second), (second, first)] {
        for (db, key) in [(0, KEY), (1, KEY), (0, SIGNAL)] {
            eventually(|| ask(to, db, &format!("SET {key} 1")).map(drop))?;
        }
        for line in deletions {
            eventually(|| ask(from, 1, line).map(drop))?;
        }
        eventually(|| ask(from, 0, &format!("DEL {SIGNAL}")).map(drop))?;
        eventually(|| {
            let found = [(0, SIGNAL), (0, KEY), (1, KEY)]
                .map(|(db, key)| ask(to, db, &format!("EXISTS {key}")));
            let found = found.into_iter().collect::<Result<Vec<_>>>()?;
            ensure!(
                found == ["0", "1", "1"],
                "the signal and the keys of databases 0 and 1: {found:?}"
            );
            Ok(())
        })?;
        // `geo status` reports such a key, because its changes reach no other region.
        eventually(|| ask(to, 1, &format!("DEL {KEY}")).map(drop))?;
    }
    Ok(())
}
