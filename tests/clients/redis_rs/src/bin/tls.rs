//! Unmodified redis-rs over TLS: arguments = port, folder of certificates, folder of a foreign authority's.

use std::path::{Path, PathBuf};

use redis::{
    AsyncCommands, Client, ClientTlsConfig, Commands, RedisResult, TlsCertificates,
};

fn main() -> RedisResult<()> {
    #[allow(deprecated, reason = "ring builds in seconds")]
    rustls::crypto::ring::default_provider().install_default().expect("the first one");
    let mut args = std::env::args().skip(1);
    let port = args.next().expect("a port");
    let own = PathBuf::from(args.next().expect("certificates"));
    let foreign = PathBuf::from(args.next().expect("foreign certificates"));
    let client = |shown, trusted| client(&port, shown, trusted);
    serves(&client(Some(&own), &own)?)?;
    refused("CertificateRequired", &client(None, &own)?);
    refused("UnknownCA", &client(Some(&foreign), &own)?);
    refused("UnknownIssuer", &client(Some(&own), &foreign)?);
    let mut connection = client(Some(&own), &own)?.get_connection()?;
    redis::cmd("CONFIG").arg(&["SET", "tls-auth-clients", "optional"]).exec(&mut connection)?;
    serves(&client(None, &own)?)?;
    refused("UnknownCA", &client(Some(&foreign), &own)?);
    println!("redis-rs: with and without a certificate, four refusals");
    Ok(())
}

fn client(port: &str, shown: Option<&Path>, trusted: &Path) -> RedisResult<Client> {
    let file = |folder: &Path, name| std::fs::read(folder.join(name));
    let client_tls = match shown {
        Some(shown) => Some(ClientTlsConfig {
            client_cert: file(shown, "client.crt")?,
            client_key: file(shown, "client.key")?,
        }),
        None => None,
    };
    let root_cert = Some(file(trusted, "ca.crt")?);
    Client::build_with_tls(
        format!("rediss://localhost:{port}"),
        TlsCertificates { client_tls, root_cert },
    )
}

/// The reason must come every time, not only if the client happens to read before it writes.
fn refused(reason: &str, client: &Client) {
    for _ in 0..5 {
        let answer = client.get_connection().and_then(|mut connection| connection.ping::<String>());
        let error = answer.expect_err(reason);
        assert!(format!("{error:?}").contains(reason), "{error:?} instead of {reason}");
    }
}

fn serves(client: &Client) -> RedisResult<()> {
    let mut connection = client.get_connection()?;
    let value: Vec<u8> = (0..2_000_000u32).map(|at| at as u8).collect();
    let () = connection.set("large", &value)?;
    assert!(connection.get::<_, Vec<u8>>("large")? == value);
    let mut pipe = redis::pipe();
    for n in 0..2000 {
        pipe.set(format!("k{n}"), n).ignore().get(format!("k{n}"));
    }
    assert_eq!(pipe.query::<Vec<i32>>(&mut connection)?, (0..2000).collect::<Vec<_>>());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut connection = client.get_multiplexed_async_connection().await?;
        let () = connection.set("async", 1).await?;
        assert_eq!(connection.incr::<_, _, i64>("async", 1).await?, 2);
        Ok(())
    })
}
