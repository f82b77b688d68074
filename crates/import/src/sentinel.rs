//! Asks a Sentinel which server is the primary. It must never ask for a failover.

use std::time::Duration;

use larder_admin::operation::Failure;
use larder_admin::replies::{field_text, items};
use larder_admin::{Access, Address, Connection, Error, Info, Pool, Value};

use crate::stop;

const TIMEOUT: Duration = Duration::from_secs(10);

/// What is needed if the address of a side is that of a Sentinel. It has no `Debug`, because of the password.
#[derive(Clone, Default)]
pub struct SentinelOptions {
    /// The name of the primary. `None`: the only one that the Sentinel monitors.
    pub primary: Option<String>,
    /// The Sentinel's own password. `None`: it has the login of the servers, or none.
    pub password: Option<String>,
}

pub struct Sentinel {
    pool: Pool,
    address: Address,
    name: String,
}

fn is_sentinel(info: &Info) -> bool {
    ["redis_mode", "server_mode"].iter().any(|field| info.text(field) == "sentinel")
}

impl Sentinel {
    /// The Sentinel at this address, if it is one. `answer` is its INFO under the login of the servers.
    pub fn at(
        address: &Address,
        access: &Access,
        options: &SentinelOptions,
        answer: &Result<Info, Error>,
    ) -> Result<Option<Sentinel>, Failure> {
        let own =
            Access { user: None, password: options.password.clone(), tls: access.tls.clone() };
        let accepts_own = || {
            let text =
                Connection::open(address, &own, TIMEOUT).and_then(|mut it| it.text(&["INFO"]));
            text.is_ok_and(|text| is_sentinel(&Info::parse(&text)))
        };
        let access = match answer {
            Ok(info) if is_sentinel(info) => access.clone(),
            Err(error) if error.reply().is_some() && accepts_own() => own,
            Ok(_) if options.primary.is_some() => {
                return Err(Failure::new(format!(
                    "A primary's name was given, but {address} is no Sentinel."
                ))
                .advise("Name a Sentinel, or leave out --source-primary and --target-primary."));
            }
            _ => return Ok(None),
        };
        let mut pool = Pool::new(access, TIMEOUT);
        let monitored = pool.call(address, &["SENTINEL", "MASTERS"]).map_err(stop::failure)?;
        let names: Vec<&str> = items(&monitored).iter().map(|it| field_text(it, "name")).collect();
        let name = match (options.primary.as_deref(), names.as_slice()) {
            (Some(name), _) if names.contains(&name) => name,
            (None, [only]) => only,
            _ => {
                let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                return Err(Failure::new(format!(
                    "The Sentinel {address} monitors these primaries: {names}."
                ))
                .advise("Choose one with --source-primary NAME or --target-primary NAME."));
            }
        };
        Ok(Some(Sentinel { pool, address: address.clone(), name: name.to_owned() }))
    }

    /// The primary, if the Sentinel finds it healthy and has the quorum that would tell it of a failover.
    pub fn primary(&mut self) -> Result<Address, Failure> {
        let Sentinel { pool, address, name } = self;
        let about: Value =
            pool.call(address, &["SENTINEL", "MASTER", name]).map_err(stop::failure)?;
        let doubt = |reason: &str| {
            Failure::passing(format!(
                "The Sentinel {address} does not confirm the primary {name}: {reason}."
            ))
        };
        if pool
            .call(address, &["SENTINEL", "CKQUORUM", name])
            .is_err_and(|it| it.has_code("NOQUORUM"))
        {
            return Err(doubt("it reaches too few other Sentinels"));
        }
        match (field_text(&about, "flags"), field_text(&about, "port").parse()) {
            ("master" | "primary", Ok(port)) => Ok(Address::new(field_text(&about, "ip"), port)),
            (flags, _) => Err(doubt(&format!("its flags are {flags}"))),
        }
    }
}
