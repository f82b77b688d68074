//! Counts the connections of running `larder cluster` commands. The cluster changes no roles by itself while one exists.

use std::sync::Arc;

/// The count. Each such session holds a token, so it stops counting however the session ends.
#[derive(Default)]
pub struct Operators(Arc<()>);

impl Operators {
    /// A token that counts until it is dropped.
    pub fn token(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    /// Whether a token exists.
    pub fn any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
