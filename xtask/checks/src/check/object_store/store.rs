//! SeaweedFS as an S3 store on the loopback interface, and a view of its bucket that does not go through Larder.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::{Folder, Patience, Server, free_port};

use crate::foreign;

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "test-key";
pub const SECRET_KEY: &str = "test-secret";

/// The running store.
pub struct Store {
    _process: Server,
    pub port: u16,
    pub tls_port: u16,
}

impl Store {
    /// Starts it with an empty bucket. `certificates` is a folder of `larder tls-init`.
    pub fn start(folder: &Folder, certificates: &Path) -> Result<Store> {
        // Signed requests must have the right key. Unsigned ones are the check's own.
        let identities = format!(
            r#"{{"identities": [{{"name": "anonymous", "actions": ["Admin", "Read", "List", "Write"]}},
                {{"name": "larder", "actions": ["Read", "List", "Write"],
                  "credentials": [{{"accessKey": "{ACCESS_KEY}", "secretKey": "{SECRET_KEY}"}}]}}]}}"#
        );
        let (port, tls_port, data) = (free_port(), free_port(), folder.path("store"));
        std::fs::create_dir(&data)?;
        let mut command = Command::new(foreign::seaweedfs()?);
        command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").env("HOME", &data);
        command.args(["server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-s3.port.iceberg=0", "-volume.max=64"]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.minFreeSpace=1GiB"]);
        command.arg(format!("-s3.port={port}")).arg(format!("-s3.port.https={tls_port}"));
        let parts = ["master", "volume", "filer"]
            .map(|it| [format!("{it}.port"), format!("{it}.port.grpc")]);
        for option in parts.as_flattened().iter().map(String::as_str).chain(["s3.port.grpc"]) {
            command.arg(format!("-{option}={}", free_port()));
        }
        for (option, path) in [
            ("dir", data),
            ("s3.config", folder.file("identities.json", &identities).into()),
            ("s3.cert.file", certificates.join("server.crt")),
            ("s3.key.file", certificates.join("server.key")),
            ("s3.localSocket", folder.path("s3.sock")),
            ("filer.localSocket", folder.path("filer.sock")),
        ] {
            command.arg(format!("-{option}={}", path.display()));
        }
        let log = File::create(folder.path("store.log"))?;
        command.stdout(log.try_clone()?).stderr(log);
        let store = Store { _process: Server::launch(command, port)?, port, tls_port };

        let mut patience = Patience::of(Duration::from_secs(180));
        while let Err(error) = store.request("PUT", "", b"") {
            let log = std::fs::read_to_string(folder.path("store.log"))?;
            ensure!(patience.nap(Duration::from_millis(200)), "no store: {error:#}\n{log}");
        }
        Ok(store)
    }

    /// Sends a request for a path in the bucket, and returns the body of the reply.
    pub fn request(&self, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        let length = body.len();
        let head = format!(
            "{method} /{BUCKET}{path} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.write_all(&[head.as_bytes(), body].concat())?;
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply)?;
        ensure!(
            reply.get(9) == Some(&b'2'),
            "{method} {path}: {}",
            String::from_utf8_lossy(&reply)
        );
        let end = reply.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no body")?;
        Ok(reply.split_off(end + 4))
    }

    /// The keys of all objects.
    pub fn objects(&self) -> Result<Vec<String>> {
        self.keys("?list-type=2")
    }

    /// The keys of all unfinished uploads.
    pub fn uploads(&self) -> Result<Vec<String>> {
        self.keys("?uploads")
    }

    fn keys(&self, query: &str) -> Result<Vec<String>> {
        let text = String::from_utf8(self.request("GET", query, b"")?)?;
        let keys = text.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
        Ok(keys.filter(|key| !key.ends_with('/')).map(str::to_owned).collect())
    }
}
