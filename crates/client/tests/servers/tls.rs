//! Encrypted connections: good certificates work, bad ones are named.

use std::path::Path;
use std::process::{Command, Stdio};

use larder_client::{Client, Config, Tls};
use larder_testing::{Cluster, Folder, PATIENCE, Setup, free_port};

use crate::shards::{SlotMove, TAGS, slot_of, three_shards};
use crate::support::until;

fn openssl(folder: &Path, args: &str) {
    let mut command = Command::new("openssl");
    let status = command.current_dir(folder).args(args.split(' ')).stderr(Stdio::null()).status();
    assert!(status.expect("openssl must be installed").success(), "openssl {args}");
}

/// A CA, and its certificates for `localhost` (own.crt), for 127.0.0.1 (ip.crt) and for both (both.crt).
fn certificates(folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2";
    openssl(folder, &format!("req -x509 {key} -keyout ca.key -out ca.crt -subj /CN=authority"));
    openssl(folder, &format!("req {key} -keyout own.key -out own.csr -subj /CN=localhost"));
    for (file, names) in
        [("own", "DNS:localhost"), ("ip", "IP:127.0.0.1"), ("both", "DNS:localhost,IP:127.0.0.1")]
    {
        std::fs::write(folder.join("names"), format!("subjectAltName={names}\n")).unwrap();
        let sign = "x509 -req -in own.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2";
        openssl(folder, &format!("{sign} -extfile names -out {file}.crt"));
    }
}

/// A cluster whose nodes have these certificates, and a client whose URL names the first node as `seed`.
async fn cluster(certificates: [&str; 3], seed: &str, more: &str) -> (Cluster, Client, Folder) {
    let (folder, ports) = (Folder::new("client-tls"), [(); 3].map(|()| free_port()));
    self::certificates(&folder.0);
    let shards = three_shards().with_votes("keepers move slots only whole").each(|at, node| {
        let (port, path) = (ports[at], folder.0.display());
        let options = format!(
            "--tls-port {port} --tls-cluster yes --tls-auth-clients no --tls-ca-cert-file {path}/ca.crt \
             --tls-key-file {path}/own.key --tls-cert-file {path}/{}.crt {more}",
            certificates[at]
        );
        // The nodes meet by their plain ports, but the bus would by default lie beside the TLS port.
        let plain = free_port();
        node.port(plain).option("cluster-port", plain + 10_000).args(&options.split_whitespace().collect::<Vec<_>>())
    });
    let shards = shards.start();
    if more.contains("hostname") {
        let names = || shards[0].ask("CLUSTER NODES").text().matches(",localhost").count();
        until("the seed knows all names", || async { names() == 3 }).await;
    }
    let tls = Tls::new(&std::fs::read(folder.path("ca.crt")).unwrap(), None).unwrap();
    let config = Config::new(&format!("redis://{seed}:{}", ports[0])).unwrap().tls(tls);
    let client = Client::connect(config.timeout(PATIENCE).connect_timeout(PATIENCE)).await.unwrap();
    (shards, client, folder)
}

/// Follows ASK and MOVED, and reaches every shard.
async fn follows_redirects(shards: &Cluster, client: &Client) {
    let moving = SlotMove::begin(slot_of(TAGS[0]), &shards[0], &shards[1]);
    client.set(TAGS[0], 1).await.unwrap();
    moving.finish();
    for key in TAGS {
        client.set(key, 2).await.unwrap();
    }
    assert!(client.stats().asked > 0, "{:?}", client.stats());
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn nodes_without_names_may_have_the_name_of_the_seed_or_their_address() {
    let (shards, client, _folder) = cluster(["own", "own", "ip"], "localhost", "").await;
    follows_redirects(&shards, &client).await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn redirects_keep_the_announced_name() {
    let announce = "--cluster-announce-hostname localhost";
    let (shards, client, _folder) = cluster(["both", "own", "own"], "127.0.0.1", announce).await;
    follows_redirects(&shards, &client).await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn certificates_are_checked() {
    let folder = std::env::temp_dir().join(format!("larder-client-tls-{}", std::process::id()));
    certificates(&folder);
    let file = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let port = free_port();
    let server = Setup::subject()
        .args(&[
            "--tls-port",
            &port.to_string(),
            "--tls-cert-file",
            &file("own.crt"),
            "--tls-key-file",
            &file("own.key"),
            "--tls-ca-cert-file",
            &file("ca.crt"),
        ])
        .start();
    let read = |name: &str| std::fs::read(folder.join(name)).unwrap();
    let (authority, chain, key) = (read("ca.crt"), read("own.crt"), read("own.key"));
    let identity = || Some((&chain[..], &key[..]));
    let connect = async |host: &str, tls: Tls| {
        let config = Config::new(&format!("redis://{host}:{port}")).unwrap();
        Client::connect(config.timeout(PATIENCE).connect_timeout(PATIENCE).tls(tls)).await
    };
    let client = connect("localhost", Tls::new(&authority, identity()).unwrap()).await.unwrap();
    let long = "x".repeat(1_000_000);
    client.set("a", &long).await.unwrap();
    assert_eq!(client.get::<String>("a").await.unwrap(), long);
    let named = Tls::new(&authority, identity()).unwrap().server_name("localhost");
    connect("127.0.0.1", named).await.unwrap().ping().await.unwrap();

    for (host, tls, word) in [
        ("127.0.0.1", Tls::new(&authority, identity()).unwrap(), "not valid for name"),
        ("localhost", Tls::new(&chain, identity()).unwrap(), "UnknownIssuer"),
        ("localhost", Tls::new(&authority, None).unwrap(), "CertificateRequired"),
    ] {
        let Err(error) = connect(host, tls).await else { panic!("{word}: it works") };
        assert!(error.to_string().contains(word), "{error}");
    }
    assert!(Tls::new(b"no certificate", None).is_err());
    drop(server);
    std::fs::remove_dir_all(folder).unwrap();
}
