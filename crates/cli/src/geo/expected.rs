//! The region that a cluster should be, for the commands that warn if it is not.

use larder_admin::regions::ExpectedRegion;

use super::record::Record;
use crate::login::Login;

/// The region that the profile of a login records.
pub fn expected_region(login: &Login) -> Result<Option<ExpectedRegion>, String> {
    let Some(profile) = login.profile()? else { return Ok(None) };
    Ok(Record::read(&profile)?.map(|record| ExpectedRegion {
        name: record.name,
        others: record.others.into_iter().map(|other| other.name).collect(),
        profile: crate::init::shell_word(&profile.folder),
    }))
}
