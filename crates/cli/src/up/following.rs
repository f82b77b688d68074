//! The follower of `larder up --follow`. It logs in as the nodes do to each other.

use larder_net::TlsConfig;
use larder_remote::Access;

use super::options::Options;
use super::process::Process;
use crate::follow::embedded::{Embedded, Running};

/// Starts it for these nodes.
pub fn start(follower: Embedded, nodes: &[Process], options: &Options) -> Result<Running, String> {
    let (tls, login) = (super::proxy::tls_files(nodes, options)?, options.login.clone());
    let access = move || {
        Ok(Access { tls: tls.as_ref().map(TlsConfig::read).transpose()?, ..login.current() })
    };
    follower.start(super::proxy::members(nodes), Box::new(access))
}
