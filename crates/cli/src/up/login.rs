//! The login that the nodes use among themselves, as they have last reported it.

use std::sync::{Arc, Mutex, PoisonError};

use larder_remote::Access;

#[derive(Clone, Default)]
pub struct NodeLogin(Arc<Mutex<Access>>);

impl NodeLogin {
    /// Takes the rest of a line that begins with `launcher::LOGIN`.
    pub fn note(&self, line: &str) {
        let text = |field| String::from_utf8(hex::decode(field).ok()?).ok();
        let mut fields = line.trim_end().split(',').map(|it| text(it).filter(|it| !it.is_empty()));
        let (user, password) = (fields.next().flatten(), fields.next().flatten());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Access { user, password, tls: None };
    }

    pub fn current(&self) -> Access {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
