//! Active-active regions without I/O: stamps, the state of a key and its merge, the marks that say what may be
//! forgotten, and both ends of a link. Time is an argument, and data is reached through [`link::Node`].

mod bytes;
mod invalidations;
pub mod link;
mod marks;
mod marks_update;
mod names;
mod rules;
mod settings;
#[cfg(test)]
mod sim;
mod slot_map;
mod stamp;
mod state;
mod steady;
mod variant;

pub use bytes::Malformed;
pub use invalidations::{Invalidations, Selector};
pub use marks::{Evicted, Mark, Marks};
pub use marks_update::MarksUpdate;
pub use names::{has_name, key_of, name_of};
pub use rules::RULES_VERSION;
pub use settings::{
    InvalidSettings, Member, Mode, Origin, Prefix, REGIONS_MAX, SOLE_QUEUE_CURE, Settings,
};
pub use slot_map::{SlotMap, Slots};
pub use stamp::{Clock, RegionId, Stamp};
pub use state::{
    Cell, Cells, Head, Kind, Placeholder, Recall, Receipt, Received, Role, Share, State, Writer,
};
pub use steady::{Reading, SteadyTime};
