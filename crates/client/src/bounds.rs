//! Bounds for the numbers that callers configure, so that no arithmetic on them can overflow or panic.

use std::time::Duration;

/// The longest duration that the crate computes with: a hundred years. It can be added to any `Instant`.
pub(crate) const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A caller's duration, cut to [`FOREVER`].
pub(crate) fn bounded(duration: Duration) -> Duration {
    duration.min(FOREVER)
}

/// A caller's fraction, from 0 to 1. NaN counts as 0.
pub(crate) fn fraction(share: f64) -> f64 {
    if share.is_nan() { 0.0 } else { share.clamp(0.0, 1.0) }
}
