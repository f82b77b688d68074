//! The certificates with which a measurement runs Larder and its peers over TLS.

use std::process::{Command, Stdio};

use anyhow::{Result, anyhow};
use larder_net::TlsConfig;
use larder_testing::Folder;

use crate::foreign;

/// The files of `larder tls-init`, which are deleted with this value.
pub struct Certificates {
    folder: Folder,
    /// What a client connects with.
    pub client: TlsConfig,
}

impl Certificates {
    pub fn create(larder: &str) -> Result<Certificates> {
        let folder = Folder::new("certificates");
        let mut init = Command::new(larder);
        init.arg("tls-init").arg(folder.path("tls")).arg("127.0.0.1");
        foreign::run(init.stdout(Stdio::null()))?;
        let client = TlsConfig::to_connect(&folder.path("tls/ca.crt"), None);
        Ok(Certificates { folder, client: client.map_err(|error| anyhow!(error))? })
    }

    /// The lines of a configuration file that make a server use them. They open no port.
    pub fn config(&self) -> String {
        let files = [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")];
        let lines = files.map(|(option, file)| {
            format!("tls-{option}-file {}\n", self.folder.path("tls").join(file).display())
        });
        lines.concat() + "tls-replication yes\ntls-auth-clients no"
    }
}
