//! Compares a cluster with the region that its profile records. A rebuilt cluster cannot know that it was one.

use super::links_of;
use crate::Survey;

/// The region that a cluster should be.
#[derive(Clone, Debug)]
pub struct ExpectedRegion {
    /// Its name.
    pub name: String,
    /// The names of the other regions.
    pub others: Vec<String>,
    /// The profile's folder, as a word for a shell.
    pub profile: String,
}

impl ExpectedRegion {
    /// The sentence of the finding, if a primary that answers is not linked as expected.
    pub(crate) fn fault(&self, survey: &Survey) -> Option<String> {
        let ExpectedRegion { name, others, profile } = self;
        let head = format!("The profile records this cluster as region {name}");
        for owner in survey.layout.owners().filter(|_| !others.is_empty()) {
            // A node that loads its data has not read its settings yet.
            let Some(info) = survey.info(owner.id).filter(|it| it.is_ready()) else { continue };
            let (address, found) = (&owner.address, info.text("region_name"));
            if !info.is_region() {
                return Some(format!(
                    "{head}, but {address} is not linked with {}. Invalidations and shared keys do not travel, so stale values can be served. \
                     Run `larder geo refresh --profile {profile}`; the applications can keep running. \
                     If they have changed data meanwhile, add --drop-everywhere.",
                    others.join(", ")
                ));
            }
            if found != name {
                let found = found.escape_debug();
                return Some(format!(
                    "{head}, but {address} is region {found}. Take it out of that group with `larder geo remove-region {found} --profile {profile}`, \
                     and then run `larder geo refresh --profile {profile}`."
                ));
            }
            let links = links_of(std::iter::once(info));
            // A node that has just lost its role shows no links.
            let is_listed = |other: &&String| links.iter().any(|link| link.peer == **other);
            if let Some(other) = others.iter().find(|it| !is_listed(it) && !info.is_replica()) {
                return Some(format!(
                    "{head}, but its group has no region {other}. Add that with `larder geo add-region {other}=ADDRESS --profile {profile}`, \
                     or take it out of the profile with `larder geo remove-region {other} --profile {profile}`."
                ));
            }
        }
        None
    }
}
