//! The files of `larder init`. The check of the manual and the applications' scene `secured` run clusters from them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use larder_net::{KeyFile, TlsConfig, TlsFiles};
use larder_testing::Folder;
use serde_json::{Value, json};

use crate::harness::PROGRAM;

const INIT: &str = "init p 10.0.0.1=a [fd00::2]=b Cache.example=c";

#[track_caller]
fn expect(folder: &Folder, line: &str, succeeds: bool, phrase: &str) -> String {
    let output = Command::new(PROGRAM).args(line.split(' ')).current_dir(folder).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() == succeeds && said.contains(phrase), "{line}: {said}");
    said
}

fn files(path: &Path) -> BTreeMap<PathBuf, String> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => [(path.to_owned(), fs::read_to_string(path).unwrap())].into(),
    }
}

#[test]
fn a_folder_works_anywhere_and_has_only_its_own_secrets() {
    let folder = Folder::new("init");
    expect(&folder, INIT, true, "larder cluster apply --profile p");
    let all = files(&folder.0);
    for name in [
        "ca/ca-1.key",
        "passwords/larder",
        "passwords/default",
        "passwords/backup",
        "passwords/monitor",
        "passwords/node",
        "cluster-secret",
    ] {
        let secret = all[&folder.path("p").join(name)].trim();
        for (path, _) in all.iter().filter(|(_, text)| text.contains(secret)) {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
            assert!(
                ["passwords/node", "cluster-secret"].contains(&name)
                    || !path.starts_with(folder.path("p/nodes")),
                "{path:?}"
            );
        }
    }
    for host in ["10.0.0.1", "fd00::2", "cache.example"] {
        fs::rename(folder.path("p/nodes").join(host), folder.path(host)).unwrap();
        expect(&folder, &format!("check {host}/larder.conf"), true, "sound");
    }
}

#[test]
fn a_further_run_changes_only_what_was_asked() {
    let folder = Folder::new("init-again");
    expect(&folder, INIT, true, "");
    folder.file("p/cluster.json", "edited");
    let changed = |line: &str, phrase: &str| {
        let before = files(&folder.0);
        expect(&folder, line, true, phrase);
        let changed =
            before.iter().filter(|(path, text)| fs::read_to_string(path).unwrap() != **text);
        changed
            .map(|(path, _)| path.file_name().unwrap().to_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(changed(INIT, "No file"), "");
    assert_eq!(changed("init p --renew", "Copy"), ["node.crt node.key"; 3].join(" "));
    assert_eq!(
        changed("init p 10.0.0.4=a", "cluster.json.new"),
        "cluster-urls haproxy-a.cfg haproxy-b.cfg haproxy-c.cfg haproxy.cfg backup.env prometheus.yml larder.conf node.crt node.key larder.conf node.crt node.key larder.conf node.crt node.key profile.json nodes"
    );
    let balancer = fs::read_to_string(folder.path("p/application/haproxy-a.cfg")).unwrap();
    assert!(balancer.contains(" 10.0.0.4:6380\n") && balancer.matches(":6380 backup").count() == 3);
    assert_eq!(changed("init p --overwrite", ""), "cluster.json");
    expect(&folder, "check p/nodes/10.0.0.4/larder.conf", true, "sound");
    expect(&folder, "init p --rotate-ca finish", false, "next step is --rotate-ca trust");
    fs::remove_file(folder.path("p/passwords/node")).unwrap();
    expect(&folder, "init p", false, "Restore it");
}

#[test]
fn every_certificate_lists_every_host_that_a_url_has_named() {
    let folder = Folder::new("init-hosts");
    let lists = |machine: &str, hosts: &[&str]| {
        let [certificate, key] =
            ["crt", "key"].map(|kind| folder.path(&format!("p/nodes/{machine}/node.{kind}")));
        let own = KeyFile { certificate, key, pass: String::new() };
        let tls = TlsConfig::read(&TlsFiles::new(own)).unwrap();
        hosts.iter().all(|host| tls.is_issued_for(host))
    };
    let hosts = ["10.0.0.1", "fd00::2", "cache.example", "d"];
    expect(&folder, INIT, true, "");
    assert!(hosts[..3].iter().all(|machine| lists(machine, &hosts[..3])));
    expect(&folder, "init p d=a --remove 10.0.0.1", true, "Copy the changed folders before");
    assert!(hosts[1..].iter().all(|machine| lists(machine, &hosts)));

    // Release 0.7 gave each node only its own name.
    expect(&folder, "tls-init own d", true, "");
    for kind in ["crt", "key"] {
        let own = folder.path(&format!("own/server.{kind}"));
        fs::copy(&own, folder.path(&format!("p/nodes/d/node.{kind}"))).unwrap();
        fs::copy(&own, folder.path(&format!("own/node.{kind}"))).unwrap();
    }
    expect(
        &folder,
        "init p",
        true,
        "of d do not list all of these hosts: 10.0.0.1, cache.example,",
    );
    expect(&folder, "init p --renew", true, "");
    assert!(lists("d", &hosts));

    expect(&folder, "init q d=a localhost=b --certificates own", true, "");
    expect(&folder, "init q --remove d", true, "");
    expect(&folder, "tls-init other e", true, "");
    for kind in ["crt", "key"] {
        let [from, to] = ["server", "node"].map(|it| folder.path(&format!("other/{it}.{kind}")));
        fs::rename(from, to).unwrap();
    }
    expect(&folder, "init q e=a --certificates other --renew", true, "these hosts: d. A Go client");
}

#[test]
fn a_new_machine_reaches_an_edited_declaration() {
    let folder = Folder::new("init-edited");
    expect(&folder, "init p a=x b=y c=z", true, "");
    let path = folder.path("p/cluster.json");
    let options = r#"{"options": {"maxmemory": "8gb"},"#;
    fs::write(&path, fs::read_to_string(&path).unwrap().replacen('{', options, 1)).unwrap();
    for (line, nodes) in [
        ("init p d=z --remove c", ["a:7000", "b:7000", "d:7000"]),
        ("init p e=x --remove a", ["b:7000", "d:7000", "e:7000"]),
    ] {
        expect(&folder, line, true, "larder cluster apply --profile p");
        assert_eq!(
            serde_json::from_slice::<Value>(&fs::read(&path).unwrap()).unwrap(),
            json!({"nodes": nodes, "shards": 1, "replicas": 2, "options": {"maxmemory": "8gb"}})
        );
    }
    assert!(!folder.path("p/cluster.json.new").exists());
}

#[test]
fn a_removed_machine_keeps_its_clients_until_the_next_run() {
    let folder = Folder::new("init-leaving");
    let read = |name: &str| fs::read_to_string(folder.path(&format!("p/{name}"))).unwrap();
    expect(&folder, "init p 10.0.0.1=a 10.0.0.2=b 10.0.0.3=c", true, "");
    expect(&folder, "init p 10.0.0.4=c --remove 10.0.0.3", true, "");
    let said = expect(&folder, "init p 10.0.0.5=b --remove 10.0.0.2", true, "");
    assert!(!said.contains("HAProxy"), "{said}");
    let balancer = read("application/haproxy-a.cfg");
    assert!(
        balancer.contains("leaving2 10.0.0.2:6379\n") && balancer.contains("# A removed machine")
    );
    assert!(balancer.contains(" 10.0.0.3:6379\n") && !balancer.contains("10.0.0.3:6380"));
    assert!(!read("cluster.json").contains("10.0.0.3"));
    expect(&folder, "init p", true, "");
    assert!(!read("application/haproxy-a.cfg").contains("10.0.0.3"));
    assert!(!read("profile.json").contains("leaving"));
}

#[test]
fn the_files_for_other_programs_follow_the_flags() {
    let folder = Folder::new("init-others");
    let read = |name: &str| fs::read_to_string(folder.path(&format!("p/{name}"))).unwrap();
    expect(&folder, INIT, true, "");
    assert!(read("application/haproxy.cfg").contains("bind 127.0.0.1:6379"));
    assert!(read("monitoring/prometheus.yml").contains("backups: scheduled"));
    assert!(serde_json::from_str::<Value>(&read("monitoring/grafana-dashboard.json")).is_ok());
    expect(&folder, "init p --backups no", true, "");
    expect(&folder, "init p --name balancer.example --renew", true, "");
    assert!(read("application/haproxy.cfg").contains("bind :6379"));
    assert!(!read("monitoring/prometheus.yml").contains("backups"));
}

#[test]
fn haproxy_listens_on_ipv6_where_the_profile_uses_it() {
    let folder = Folder::new("init-ipv6");
    for (number, (flags, binds)) in [
        ("10.0.0.1=a --name balancer.example", ":6379"),
        ("10.0.0.1=a --name fd00::9", ":6379 [::]:6379 v6only"),
        ("fd00::1=a --name balancer.example", ":6379 [::]:6379 v6only"),
        ("127.0.0.2=a --bind-own-address --name ::1", "127.0.0.1:6379 [::1]:6379"),
    ]
    .into_iter()
    .enumerate()
    {
        expect(&folder, &format!("init p{number} {flags}"), true, "");
        let file = fs::read_to_string(folder.path(&format!("p{number}/application/haproxy.cfg")));
        let file = file.unwrap();
        let found = file.lines().filter_map(|line| line.trim().strip_prefix("bind "));
        assert_eq!(
            found.collect::<Vec<_>>().join(" "),
            format!("{binds} {}", binds.replace("6379", "6380"))
        );
    }
}

#[test]
fn a_witness_is_a_seed_but_gets_no_data_and_no_clients() {
    let folder = Folder::new("init-witness");
    expect(&folder, "init p a=x b=y --witness w=z", true, "");
    let read = |name: &str| fs::read_to_string(folder.path(&format!("p/{name}"))).unwrap();
    let declared = || serde_json::from_str::<Value>(&read("cluster.json")).unwrap();
    let whole =
        json!({"nodes": ["a:7000", "b:7000"], "witnesses": ["w:7000"], "shards": 1, "replicas": 1});
    assert_eq!(declared(), whole);
    assert!(read("nodes/w/larder.conf").contains("cluster-witness yes"));
    let own = read("nodes/a/larder.conf");
    assert!(own.contains("cluster-seeds a b w\n") && !own.contains("cluster-witness"), "{own}");
    assert!(!read("application/haproxy.cfg").contains(" w:"));
    expect(&folder, "init p w=z", false, "cannot change between witness");
    fs::write(
        folder.path("p/cluster.json"),
        read("cluster.json").replacen('{', "{\"noLoss\": true,", 1),
    )
    .unwrap();
    expect(&folder, "init p c=z --remove w", true, "");
    assert_eq!(declared().get("witnesses"), None);
}

#[test]
fn one_run_cannot_replace_all_machines() {
    let folder = Folder::new("init-all");
    expect(&folder, "init p a=x b=y", true, "");
    let before = files(&folder.0);
    expect(&folder, "init p c=x d=y --remove a --remove b", false, "Keep one of them");
    assert_eq!(files(&folder.0), before);
    expect(&folder, "init p c=x d=y --remove a", true, "");
    expect(&folder, "init p --remove b", true, "");
}

#[test]
fn wrong_arguments_write_nothing() {
    let folder = Folder::new("init-wrong");
    expect(&folder, "tls-init own a", true, "");
    for kind in ["crt", "key"] {
        for (from, to) in [("server", "node"), ("client", "c")] {
            fs::rename(
                folder.path(&format!("own/{from}.{kind}")),
                folder.path(&format!("own/{to}.{kind}")),
            )
            .unwrap();
        }
    }
    for (arguments, phrase) in [
        ("p", "no profile yet"),
        ("p a", "zone"),
        ("p a:7000=z", "without a port"),
        ("p ../a=z", "DNS name"),
        ("p 10.0.0.256=z", "DNS name"),
        ("p a=y A=z", "twice"),
        ("p a=z --shards 2", "equal shards"),
        ("p a=z --bind-own-address", "needs IP addresses"),
        ("p a=z b=z --certificates own", "does not list b"),
        ("p c=z --certificates own", "another purpose"),
        ("own a=z", "not empty"),
    ] {
        expect(&folder, &format!("init {arguments}"), false, phrase);
        assert!(!folder.path("p").exists(), "{arguments}");
    }
    expect(&folder, "init p a=z --certificates own", true, "three zones");
    expect(&folder, "check p/nodes/a/larder.conf", true, "sound");
}

#[test]
fn an_edited_password_file_means_what_it_means_to_the_other_commands() {
    let folder = Folder::new("init-edited");
    expect(&folder, INIT, true, "");
    let edit = |text: &str| fs::write(folder.path("p/passwords/default"), text).unwrap();
    edit("\u{feff}\r\nmyownword\r\n \r\n");
    expect(&folder, "init p", true, "");
    let url = fs::read_to_string(folder.path("p/application/url")).unwrap();
    assert!(url.contains(":myownword@"), "{url}");
    let urls = fs::read_to_string(folder.path("p/application/cluster-urls")).unwrap();
    let is_seed =
        |url: &&str| url.starts_with("rediss://default:myownword@") && url.ends_with(":7000");
    assert_eq!(urls.lines().filter(is_seed).count(), 3, "{urls}");
    edit("myownword \n");
    expect(&folder, "init p", false, "passwords/default has spaces");
}
