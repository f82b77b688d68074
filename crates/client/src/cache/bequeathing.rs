//! Tells a running loader what it is about to read from a cache.

use std::sync::Arc;

use bytes::Bytes;

use crate::join::join_all;

use super::Shared;
use super::inheritance::Inheritance;
use super::parts::{Form, Inherited, Names, Parts};
use super::policy::Policy;
use super::tag_names;
use super::waiting::heir;

/// Parts that are announced together.
const PAGE: usize = 256;

impl<V> Shared<V> {
    /// If a loader is calling, gives it these keys and the policy's tags, and returns it. That precedes the read, because even a
    /// miss or an error may shape the outer value.
    pub(super) async fn bequeath(
        &self,
        keys: &[impl AsRef<[u8]>],
        policy: &Policy,
    ) -> Option<Arc<Inheritance>> {
        let heir = heir(self)?;
        if heir.form == Form::Stamps {
            let keys = policy.tags.iter().map(|tag| self.tag_key(tag));
            let parts =
                |all: Vec<_>| keys.zip(all).map(|(key, (_, it))| (key, it)).collect::<Parts>();
            heir.add(&self.stamps(policy).await.map_or(Inherited::Unknown, |it| parts(it).into()));
            return Some(heir);
        }
        heir.add(&self.names(policy).map_or(Inherited::Unknown, Inherited::from));
        for page in keys.chunks(PAGE).filter(|_| heir.form == Form::Names) {
            let page: Vec<&[u8]> = page.iter().map(AsRef::as_ref).collect();
            let replies = join_all(page.iter().map(|key| self.store.announce_part(key))).await;
            for (key, further) in page.into_iter().zip(replies) {
                let name = Bytes::copy_from_slice(tag_names::of_key(key));
                let names = further.map(|it| it.into_iter().chain([name]).collect::<Names>());
                heir.add(&names.map_or(Inherited::Unknown, Inherited::from));
            }
        }
        Some(heir)
    }
}
