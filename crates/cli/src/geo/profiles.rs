//! Regions that come from `larder init`. Each keeps its own CA and passwords. The links get a user of their own and the other
//! regions' CAs as cluster settings, so a node that joins later has them too. An operator's password goes only to its own cluster.

use std::path::PathBuf;

use larder_admin::operation::{self, Change, Failure, Options, Session};
use larder_admin::regions::{LINK_USER, NamedRegion, Preparation};
use larder_admin::{Access, Address, Pool};
use larder_server::config::folder::PRIVATE;

use super::record::{Other, Record, ca_words};
use crate::cluster::console;
use crate::login::Login;
use crate::profile::{self, CA_FILE, Profile};

/// The profiles of a command.
pub struct Profiles {
    regions: Vec<Region>,
    /// The recorded regions whose profiles were not found.
    pub missing: Vec<String>,
}

struct Region {
    profile: Profile,
    name: String,
    /// The addresses that other regions dial, unless they dial the profile's machines.
    addresses: Vec<Address>,
}

impl Profiles {
    /// The named profiles and those that they have recorded. `None` if one login serves all regions.
    pub fn open(login: &Login) -> Result<Option<Profiles>, String> {
        Ok(Profiles::of_group(login)?.filter(|it| it.regions.len() + it.missing.len() > 1))
    }

    /// The same, or the profile of a group's last region, which still has the login and the CAs of its former links.
    pub fn of_group(login: &Login) -> Result<Option<Profiles>, String> {
        let (mut regions, mut others, mut is_recorded) = (Vec::new(), Vec::new(), false);
        for profile in login.only_profiles()? {
            let record = Record::read(&profile)?;
            is_recorded |= record.is_some();
            let beside = profile.folder.join("..");
            regions.push(Region::new(profile, record.as_ref()));
            others
                .extend(record.into_iter().flat_map(|it| it.others).map(|it| (it, beside.clone())));
        }
        if regions.len() < 2 && !is_recorded {
            return Ok(None);
        }
        let mut missing = Vec::new();
        for (other, beside) in others {
            if regions.iter().all(|region| region.name != other.name)
                && !missing.contains(&other.name)
            {
                // Profiles that were moved together still lie side by side.
                let moved = beside.join(other.folder.file_name().unwrap_or_default());
                match [moved, other.folder]
                    .into_iter()
                    .find_map(|it| Region::recorded(&it, &other.name))
                {
                    Some(region) => regions.push(region),
                    None => missing.push(other.name),
                }
            }
        }
        Ok(Some(Profiles { regions, missing }))
    }

    /// Takes the names and addresses that the operator has given. One belongs to the profile that lists its machine, or else to
    /// the profile whose folder has its name.
    pub fn name(&mut self, given: &[NamedRegion]) -> Result<(), String> {
        for NamedRegion { name, addresses } in given {
            let lists = |it: &Region| {
                addresses.iter().all(|own| it.profile.addresses().any(|it| it == *own))
            };
            let by_machine = self.regions.iter().position(lists);
            let at = by_machine.or_else(|| self.regions.iter().position(|it| it.name == *name));
            let region = at.and_then(|at| self.regions.get_mut(at)).ok_or_else(|| {
                format!("No profile lists the address of {name}, or has that name. Add its profile with --profile.")
            })?;
            region.name.clone_from(name);
            region.addresses = if by_machine.is_some() { Vec::new() } else { addresses.clone() };
        }
        Ok(())
    }

    /// All regions, with the addresses that the others dial.
    pub fn named(&self) -> Vec<NamedRegion> {
        let named = |it: &Region| NamedRegion { name: it.name.clone(), addresses: it.dialed() };
        self.regions.iter().map(named).collect()
    }

    /// Gives a pool each region's login. A profile's own CA proves that a node belongs to it. A CA that the operator has supplied
    /// may serve several clusters, so such a profile's login goes only to the machines that it lists.
    pub fn lend_logins(&self, pool: &mut Pool) -> Result<(), String> {
        let mut logins = Vec::new();
        for Region { profile, addresses, .. } in &self.regions {
            let hosts: Vec<String> = profile.addresses().map(|it| it.host).collect();
            logins.push((
                profile.access()?,
                addresses.clone(),
                hosts,
                profile.state.issuing_ca.is_some(),
            ));
        }
        pool.set_logins_for(Box::new(move |address| {
            let named = logins.iter().find(|it| it.1.contains(address));
            let listed = named.or_else(|| logins.iter().find(|it| it.2.contains(&address.host)));
            let proven = logins.iter().filter(|it| it.3 && listed.is_none());
            listed.into_iter().chain(proven).map(|it| it.0.clone()).collect()
        }));
        Ok(())
    }

    /// The steps that give every region the link's login and the others' CAs. All regions accept a password before any uses it.
    pub fn preparations(
        &self,
        options: Options,
        renews: bool,
    ) -> Result<Vec<Preparation<'_>>, String> {
        if let Some(name) = self.missing.first() {
            return Err(format!(
                "The profile of region {name} is missing. Name it with --profile."
            ));
        }
        let (password, is_changed) = self.password(renews)?;
        let option =
            |name: &str, value: &str| Change::SetOption { name: name.into(), value: value.into() };
        let user = |first: &str| Change::SetUser {
            name: LINK_USER.to_owned(),
            rules: vec![first.to_owned(), format!(">{password}"), "+region|link".to_owned()],
        };
        let (mut accepting, mut using, mut retiring) = (Vec::new(), Vec::new(), Vec::new());
        for region in &self.regions {
            let mut cas = Vec::new();
            for other in self.others(region) {
                cas.extend(other.cas()?);
            }
            accepting.push((region, vec![user("on"), option("tls-region-ca", &cas.join(" "))]));
            let login =
                [("tls-regions", "yes"), ("region-user", LINK_USER), ("region-auth", &password)];
            using.push((region, login.map(|(name, value)| option(name, value)).to_vec()));
            retiring.push((region, vec![user("resetpass")]));
        }
        let (pending, last) = (password.clone(), password.clone());
        let mut steps = vec![
            step("Save the password of the links in each profile", move || {
                self.regions
                    .iter()
                    .try_for_each(|it| it.profile.begin_rotation(LINK_USER, &pending))
            }),
            round(
                &format!(
                    "Let each region accept the user {LINK_USER}, and trust the others' CAs for links only"
                ),
                accepting,
                options,
            ),
            round(&format!("Let the links use TLS, and log in as {LINK_USER}"), using, options),
        ];
        steps.extend(is_changed.then(|| round("Accept only the new password", retiring, options)));
        steps.push(step("Record the group in each profile", move || self.record(&last)));
        Ok(steps)
    }

    /// Takes regions out of the records.
    pub fn forget(&self, names: &[String]) -> Result<(), String> {
        for Region { profile, name, .. } in &self.regions {
            let Some(mut record) = Record::read(profile)? else { continue };
            record.others.retain(|other| !names.contains(&other.name));
            if names.contains(name) { Record::remove(profile)? } else { record.write(profile)? }
        }
        Ok(())
    }

    /// The password of the links, and whether any region may have another. An interrupted run has left its password pending.
    fn password(&self, renews: bool) -> Result<(String, bool), String> {
        let (mut pending, mut present) = (None, Vec::new());
        for Region { profile, .. } in &self.regions {
            pending = pending.or(profile.pending_password(LINK_USER)?);
            present.extend(profile.password(LINK_USER)?);
        }
        let known = pending.into_iter().chain(present.iter().cloned());
        let password = { known }.find(|it| !renews || !present.contains(it));
        let password = password.map_or_else(profile::random_secret, Ok)?;
        let is_changed = renews || present.iter().any(|it| *it != password);
        Ok((password, is_changed))
    }

    fn record(&self, password: &str) -> Result<(), String> {
        for region in &self.regions {
            let other = |it: &Region| Other { name: it.name.clone(), folder: it.folder() };
            let record = Record {
                name: region.name.clone(),
                addresses: region.addresses.iter().map(Address::to_string).collect(),
                others: self.others(region).map(other).collect(),
                sent_cas: region.cas()?,
            };
            record.write(&region.profile)?;
            region.profile.write(
                &profile::password_file(LINK_USER),
                &format!("{password}\n"),
                PRIVATE,
            )?;
        }
        self.regions
            .iter()
            .try_for_each(|it| it.profile.record_rotation(LINK_USER, password, false))
    }

    fn others<'p>(&'p self, region: &'p Region) -> impl Iterator<Item = &'p Region> {
        self.regions.iter().filter(move |other| other.name != region.name)
    }
}

impl Region {
    /// A profile that is no region yet has the name of its folder.
    fn new(profile: Profile, record: Option<&Record>) -> Region {
        let mut region = Region { profile, name: String::new(), addresses: Vec::new() };
        let of_folder =
            region.folder().file_name().unwrap_or_default().to_string_lossy().into_owned();
        region.name = record.map_or(of_folder, |record| record.name.clone());
        let addresses = record.into_iter().flat_map(|record| &record.addresses);
        region.addresses = addresses.filter_map(|address| address.parse().ok()).collect();
        region
    }

    /// The region with this name, if the folder holds its profile.
    fn recorded(folder: &std::path::Path, name: &str) -> Option<Region> {
        let profile = Profile::open(folder).ok()??;
        let record = Record::read(&profile).ok()?.filter(|record| record.name == name)?;
        Some(Region::new(profile, Some(&record)))
    }

    fn folder(&self) -> PathBuf {
        self.profile.folder.canonicalize().unwrap_or_else(|_| self.profile.folder.clone())
    }

    fn dialed(&self) -> Vec<Address> {
        let state = &self.profile.state;
        match self.addresses.is_empty() {
            true => state.data_machines().map(|it| Address::new(&it.host, state.port)).collect(),
            false => self.addresses.clone(),
        }
    }

    fn cas(&self) -> Result<Vec<String>, String> {
        let words = ca_words(&self.profile.read(CA_FILE)?.unwrap_or_default());
        let lacking =
            || format!("{} holds no certificate.", self.profile.folder.join(CA_FILE).display());
        Some(words).filter(|words| !words.is_empty()).ok_or_else(lacking)
    }

    fn change(&self, changes: &[Change], options: Options) -> Result<(), Failure> {
        let access: Access = self.profile.access().map_err(Failure::new)?;
        let seed = self.profile.member().map_err(Failure::new)?;
        let mut session =
            Session::open(console::pool(access), &seed, options, Box::new(operation::Confirmed))?;
        operation::change_settings(&mut session, changes).map(drop)
    }
}

fn step<'p>(text: &str, run: impl FnOnce() -> Result<(), String> + 'p) -> Preparation<'p> {
    Preparation { text: text.to_owned(), run: Box::new(|| run().map_err(Failure::new)) }
}

/// A step that changes the settings of one region after the other.
fn round<'p>(
    text: &str,
    changes: Vec<(&'p Region, Vec<Change>)>,
    options: Options,
) -> Preparation<'p> {
    let run =
        move || changes.iter().try_for_each(|(region, changes)| region.change(changes, options));
    Preparation { text: text.to_owned(), run: Box::new(run) }
}
