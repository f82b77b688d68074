//! Finds out whether a standalone primary has been replaced. After a failover by Sentinel, the old primary may not know that for
//! a long time, and merely looks quiet. It must never decide which of two primaries is the right one.

use std::collections::BTreeSet;
use std::time::Duration;

use larder_admin::{Access, Address, Connection, Info, Pool, replies};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Replicas acknowledge once a second.
const ACK_SECONDS_MAX: u64 = 2;

/// The servers that have been seen as replicas of one primary.
pub struct Successors {
    pool: Pool,
    run_id: String,
    addresses: BTreeSet<Address>,
    has_sentinels: bool,
}

impl Successors {
    pub fn new(access: &Access) -> Successors {
        Successors {
            pool: Pool::new(access.clone(), TIMEOUT),
            run_id: String::new(),
            addresses: BTreeSet::new(),
            has_sentinels: false,
        }
    }

    /// Adds replicas that have answered. Those of an earlier primary are forgotten.
    pub fn note(&mut self, primary: &Info, replicas: impl Iterator<Item = Address>) {
        if self.run_id != primary.text("run_id") {
            primary.text("run_id").clone_into(&mut self.run_id);
            self.addresses.clear();
        }
        self.addresses.extend(replicas);
    }

    /// Why the primary may have been replaced. `connection` leads to it.
    pub fn doubt(&mut self, primary: &Info, connection: &mut Connection) -> Option<String> {
        if self.addresses.is_empty() {
            return None;
        }
        if !self.has_sentinels && primary.number("pubsub_channels") > Some(0) {
            let reply = connection.call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]);
            self.has_sentinels = !reply.is_ok_and(|it| {
                replies::items(&it).last().and_then(|count| count.as_integer()) == Some(0)
            });
        }
        let (addresses, own): (Vec<Address>, _) =
            (self.addresses.iter().cloned().collect(), connection.address());
        let answers = self.pool.each(&addresses, |replica| replica.text(&["INFO", "replication"]));
        addresses.iter().zip(answers).find_map(|(address, answer)| match answer.map(|text| Info::parse(&text)) {
            Ok(info) if has_branched(&info, primary) => Some(format!(
                "{own} may have been replaced: its replica {address} was promoted or has a new primary. If that is no failover, start the import again"
            )),
            Err(_) if self.has_sentinels && !has_acknowledged(primary, address) => Some(format!(
                "{own} may have been replaced: its replica {address} does not answer. Name a Sentinel, or start the import again"
            )),
            _ => None,
        })
    }
}

fn has_branched(replica: &Info, primary: &Info) -> bool {
    let history = primary.text("master_replid");
    !history.is_empty() && replica.text("master_replid2") == history
}

fn has_acknowledged(primary: &Info, replica: &Address) -> bool {
    primary.figures("slave", "lag").any(|(number, lag)| {
        let part = |name| primary.part(&format!("slave{number}"), name);
        lag <= ACK_SECONDS_MAX
            && part("ip") == Some(&replica.host)
            && part("port") == Some(&replica.port.to_string())
    })
}
