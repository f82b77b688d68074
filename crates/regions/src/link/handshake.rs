//! The first two messages of a link, and the checks that decide whether two servers may be linked.

use larder_base::time::Millis;

use super::{CLOCK_OFFSET_MS_MAX, LinkError};
use crate::bytes::{Malformed, Reader, put_bytes, put_list, put_word, require};
use crate::settings::{Member, Settings, is_address};
use crate::slot_map::Slots;

/// The sender introduces itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's settings.
    pub settings: Settings,
    /// The name of the region that it meant to reach.
    pub to: String,
    /// The time on its clock.
    pub time: Millis,
    /// Its [`Ledger::incarnation`](super::Ledger::incarnation).
    pub incarnation: u64,
}

/// The receiver says what it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The time on the receiver's clock.
    pub time: Millis,
    /// Its incarnation.
    pub incarnation: u64,
    /// The slots that it is the primary of.
    pub owned: Slots,
    /// The slots for which it still has everything that this sender sent earlier.
    pub known: Slots,
    /// The other servers of its region.
    pub nodes: Vec<NodeAddress>,
}

/// A server of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Its `host:port`.
    pub address: String,
    /// The slots that it is believed to own.
    pub slots: Slots,
}

impl Hello {
    /// The sender's region, if a server with these settings may take its changes. The error is for the sender's operator.
    pub fn check<'s>(&self, own: &'s Settings, now: Millis) -> Result<&'s Member, LinkError> {
        let refuse = |text: String| Err(LinkError(text));
        let (theirs, name, to) = (&self.settings, &self.settings.own_name, &self.to);
        let Some(me) = own.own() else {
            return refuse(
                "the server there is not a region: run `larder geo add-region` for it".to_owned(),
            );
        };
        if theirs.group != own.group {
            return refuse("the server there belongs to another group of regions".to_owned());
        }
        if me.name != *to {
            return refuse(format!("the server there is region '{}', not '{to}'", me.name));
        }
        if !theirs.has_same_keys(own)
            || (&theirs.former, theirs.former_databases) != (&own.former, own.former_databases)
        {
            return refuse(format!(
                "regions '{name}' and '{to}' have different prefixes: if no change is running then finish it with `larder geo change-prefixes`"
            ));
        }
        let is_listed = |member: &Member, settings: &Settings| {
            let listed = settings.member(&member.name);
            listed.is_some_and(|listed| (listed.id, listed.joined) == (member.id, member.joined))
        };
        let sender = theirs.own().filter(|sender| is_listed(sender, own) && name != to);
        let Some(sender) = sender.and_then(|_| own.member(name)) else {
            return refuse(format!(
                "region '{name}' is not in the list of '{to}': it was removed, or `larder geo add-region` was interrupted"
            ));
        };
        let has_same_members = own.members.len() == theirs.members.len()
            && own.members.iter().all(|member| is_listed(member, theirs));
        if !has_same_members {
            return refuse(format!(
                "regions '{name}' and '{to}' list different members: repeat the last `larder geo` command"
            ));
        }
        let offset = self.time.since(now);
        if offset.saturating_abs() > CLOCK_OFFSET_MS_MAX {
            return refuse(format!(
                "the clock of region '{name}' is {} ms {} that of '{to}': synchronize the clocks",
                offset.unsigned_abs(),
                if offset > 0 { "ahead of" } else { "behind" },
            ));
        }
        Ok(sender)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.settings.to_string().as_bytes());
        put_bytes(out, self.to.as_bytes());
        put_word(out, self.time.0.cast_unsigned());
        put_word(out, self.incarnation);
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Hello, Malformed> {
        Ok(Hello {
            settings: input.text()?.parse().map_err(|_| Malformed)?,
            to: input.text()?.to_owned(),
            time: Millis(input.u64_le()?.cast_signed()),
            incarnation: input.u64_le()?,
        })
    }
}

impl Welcome {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_word(out, self.time.0.cast_unsigned());
        put_word(out, self.incarnation);
        self.owned.put(out);
        self.known.put(out);
        let nodes: Vec<_> = self.nodes.iter().filter(|node| is_address(&node.address)).collect();
        put_list(out, &nodes, |out, node| {
            put_bytes(out, node.address.as_bytes());
            node.slots.put(out);
        });
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Welcome, Malformed> {
        Ok(Welcome {
            time: Millis(input.u64_le()?.cast_signed()),
            incarnation: input.u64_le()?,
            owned: Slots::read(input)?,
            known: Slots::read(input)?,
            nodes: input.list(|input| {
                let address = input.text()?.to_owned();
                require(is_address(&address))?;
                Ok(NodeAddress { address, slots: Slots::read(input)? })
            })?,
        })
    }
}
