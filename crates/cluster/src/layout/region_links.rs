//! What can be wrong with a primary's link to another region, and the sentence for it.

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

    pub(super) fn kind(&self) -> &'static str {
        if self.error.is_some() { "region_link_down" } else { "region_link_lagging" }
    }

    pub(super) fn sentence(&self, node: &str) -> String {
        let (region, seconds) = (self.region.escape_debug(), self.lag_ms.unwrap_or(0) / 1000);
        match &self.error {
            Some(error) => format!(
                "The link of {node} with region {region} is down: {}. Writes and invalidations do not travel. `larder geo status` shows all links.",
                error.replace(char::is_control, " ")
            ),
            None => format!(
                "The writes of region {region} reach {node} only after {seconds} s. Check the network between the regions, and `larder geo status`."
            ),
        }
    }
}
