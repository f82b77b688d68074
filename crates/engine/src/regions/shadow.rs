//! The state of one key as it is stored: a record of the same name in the shadow database. The deadline of that record is
//! the time at which it can be collected, so the store counts the tombstones and finds them without reading other records.

use larder_base::time::Millis;
use larder_regions::link::Arrival;
use larder_regions::{Head, Malformed, Received, RegionId, Stamp, State};
use larder_store::{DbIndex, Deadline, EventClass, ExpiryMode, Text, View};

/// Access to a key and its shadow. The shadow's slot is locked after the key's, and nothing is locked under it.
pub struct KeyState<'v, 'k> {
    keys: &'v mut View<'k>,
    shadow: View<'k>,
    key: &'v [u8],
    /// The expiry mode that `keys` gets back.
    expiry_mode: ExpiryMode,
}

impl<'v, 'k> KeyState<'v, 'k> {
    /// Locks the shadow of a key whose slot is locked in `keys`.
    pub fn lock(keys: &'v mut View<'k>, key: &'v [u8]) -> KeyState<'v, 'k> {
        let keyspace = keys.keyspace();
        let mut shadow = keyspace.view_none(keys.settings(), DbIndex::SHADOW, keys.now());
        shadow.set_expiry_mode(ExpiryMode::Keep);
        shadow.no_touch = true;
        shadow.lock_key(key, keyspace.locate(key));
        let expiry_mode = keys.expiry_mode();
        keys.set_expiry_mode(ExpiryMode::Keep);
        KeyState { keys, shadow, key, expiry_mode }
    }

    /// The head of the state.
    pub fn head(&mut self) -> Result<Head, Malformed> {
        self.text()?.map_or(Ok(Head::default()), Head::decode)
    }

    /// The whole state.
    pub fn read(&mut self) -> Result<State, Malformed> {
        self.text()?.map_or(Ok(State::default()), State::decode)
    }

    /// Merges the delta of a write in this region.
    pub fn record_own(&mut self, delta: State) -> Result<(), Malformed> {
        let mut state = self.read()?;
        state.merge(delta);
        self.store(&state);
        Ok(())
    }

    /// Screens a state from another region, and says whether [`KeyState::merge_received`] would change anything.
    pub fn screen(
        &mut self,
        incoming: &mut State,
        how: Arrival,
        own: RegionId,
        settled: Stamp,
    ) -> Result<Received, Malformed> {
        let local = self.read()?;
        let received = local.screen(incoming, own, settled);
        let mut merged = local.clone();
        merged.merge(incoming.clone());
        // After a failover, a new deletion can have a lower stamp than an earlier one.
        Ok(Received { changed: how == Arrival::Streamed || merged != local, ..received })
    }

    /// Merges a state from another region. An invalidation deletes whatever the key holds, since even a newer value may
    /// come from a database that lags.
    pub fn merge_received(&mut self, other: State) -> Result<(), Malformed> {
        let (keys, key) = (&mut *self.keys, self.key);
        if keys.remove(key) {
            keys.signal(key, EventClass::Generic, "del");
        }
        if let Some(placeholder) = other.placeholder() {
            keys.set_string(key, placeholder.value, Deadline::At(placeholder.deadline));
            keys.signal(key, EventClass::String, "set");
        }
        self.record_own(other)
    }

    /// Forgets the tombstones that have settled, and returns whether there were any.
    pub fn forget(&mut self, settled: Stamp) -> Result<bool, Malformed> {
        Ok(self.head()?.made <= settled && self.shadow.remove(self.key))
    }

    fn text(&mut self) -> Result<Option<&[u8]>, Malformed> {
        match self.shadow.record(self.key).map(|record| record.text_value()) {
            None => Ok(None),
            Some(Some(Text::Bytes(bytes))) => Ok(Some(bytes)),
            Some(_) => Err(Malformed),
        }
    }

    fn store(&mut self, state: &State) {
        let mut text = Vec::new();
        state.encode(&mut text);
        self.shadow.set_text(self.key, &text, Deadline::At(collectable(state.head.made)), false);
    }
}

impl Drop for KeyState<'_, '_> {
    fn drop(&mut self) {
        self.keys.set_expiry_mode(self.expiry_mode);
        if !self.shadow.events.trash.is_empty() {
            self.keys.events.trash.append(&mut self.shadow.events.trash);
        }
    }
}

/// The first millisecond whose stamps are all above this one.
fn collectable(stamp: Stamp) -> Millis {
    stamp.time().saturating_add(1)
}
