//! What a node remembers of slots that come here whole, and how far each move of them is.

use larder_base::time::Millis;

use crate::membership::event::LinkId;
use crate::slot_import::SlotImport;

/// How far an import is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::membership) enum Stage {
    /// Data comes.
    Arriving,
    /// All data is here.
    Prepared {
        /// The slots may be requested on this bus link only, which the source closes if it keeps them.
        link: LinkId,
        /// When this stage began. The source had paused its writes shortly before.
        since: Millis,
    },
    /// The source was asked for the slots, and its answer to this ping is the decision.
    Requested(Ping),
    /// On a replica: all data is here, and the source may release the slots at any moment.
    Complete,
    /// All data is here, and the source's decision is not known.
    Undecided {
        /// Since when the source's shard no longer claims the slots.
        released: Option<Millis>,
        /// The source may still accept a request until this moment.
        open_until: Millis,
        /// A ping that was sent to the source after that moment.
        probe: Option<Ping>,
    },
    /// It came to nothing, and the data plane deletes its keys.
    Dropped,
}

impl Stage {
    /// Whether the source may have released the slots, so that the keys here must be kept.
    pub const fn is_complete(self) -> bool {
        matches!(self, Stage::Requested(_) | Stage::Complete | Stage::Undecided { .. })
    }
}

/// A ping, identified by its outbound link and its number on that link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::membership) struct Ping {
    pub link: LinkId,
    pub number: u64,
}

#[derive(Clone, Debug)]
pub(in crate::membership) struct Import {
    pub about: SlotImport,
    pub stage: Stage,
    /// A ping that was sent to the source after the move began.
    pub greeting: Option<Ping>,
}

impl Import {
    pub const fn new(about: SlotImport, stage: Stage) -> Import {
        Import { about, stage, greeting: None }
    }
}
