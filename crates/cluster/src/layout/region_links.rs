//! What can be wrong with a primary's link to another region.

/// A link to another region that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionFault {
    /// The name of the other region.
    pub region: String,
    /// Why the link is down; `None` if it only lags.
    pub error: Option<String>,
    /// How old a write of that region can be and still be missing here.
    pub lag_ms: Option<u64>,
}

impl RegionFault {
    /// A link lags beyond this. The lag includes the offset of the clocks, which may be half of it.
    pub const LAG_MS_MAX: u64 = 10_000;
}
