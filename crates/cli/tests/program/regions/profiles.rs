//! Regions from `larder init`: one command links them, and the links outlast new CAs and passwords.

use std::fs;
use std::process::{Child, Command, Stdio};

use larder_testing::{Folder, until};

use crate::harness::PROGRAM;

/// The profiles have fixed ports, so each node needs an address that no other test uses.
const REGIONS: [(&str, &str); 2] = [("eu", "127.0.73.1"), ("us", "127.0.73.2")];

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn tool(folder: &Folder, line: &str) -> (bool, String) {
    let output = Command::new(PROGRAM).args(line.split(' ')).current_dir(folder).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn expect(folder: &Folder, line: &str, succeeds: bool, phrase: &str) {
    let (has_succeeded, said) = tool(folder, line);
    assert!(has_succeeded == succeeds && said.contains(phrase), "{line}: {said}");
}

fn start(folder: &Folder, (name, host): (&str, &str)) -> Node {
    let config = format!("{name}/nodes/{host}/larder.conf");
    let mut command = Command::new(PROGRAM);
    command.args(["server", &config, "--workers", "1"]).current_dir(folder).stdout(Stdio::null());
    let node = Node(command.spawn().unwrap());
    until("the node answers", || {
        tool(folder, &format!("cli --profile {name} PING")).1.contains("PONG")
    });
    node
}

#[track_caller]
fn check_links(folder: &Folder, value: &str) {
    until("the links are up", || tool(folder, "geo status --profile eu").0);
    expect(folder, &format!("cli --profile eu SET s:k {value}"), true, "OK");
    until("the write has arrived", || tool(folder, "cli --profile us GET s:k").1.contains(value));
}

/// Follows the advice of each command.
fn remove_while_down_and_add_again(folder: &Folder) -> Node {
    expect(folder, "geo remove-region us --profile eu --yes", true, "geo refresh --new-password");
    let password = fs::read_to_string(folder.path("us/passwords/region-link")).unwrap();
    let old_login = format!("cli --profile eu --user region-link -a {} PING", password.trim());
    let trusts = || tool(folder, "cli --profile eu CONFIG GET tls-region-ca").1.contains("MII");
    assert!(trusts() && !tool(folder, &old_login).1.contains("WRONGPASS"));
    expect(folder, "geo refresh --profile eu --new-password --yes", true, "Done");
    assert!(!trusts() && tool(folder, &old_login).1.contains("WRONGPASS"));

    let us = start(folder, REGIONS[1]);
    let add = "geo add-region us=127.0.73.2:7000 --profile eu --profile us --merge-shared --yes";
    let advice = "geo remove-region us --profile OWN --profile OTHER";
    expect(folder, add, false, advice);
    expect(folder, &(advice.replace("OWN", "us").replace("OTHER", "eu") + " --yes"), true, "Done");
    expect(folder, add, true, "Done");
    check_links(folder, "fourth");
    us
}

#[test]
#[ignore = "needs several servers"]
fn linked_profiles_keep_their_own_ca_and_outlast_rotations() {
    let folder = Folder::new("region-profiles");
    let [eu, us] = REGIONS.map(|(name, host)| {
        expect(&folder, &format!("init {name} {host}=zone --bind-own-address"), true, "");
        let node = start(&folder, (name, host));
        expect(&folder, &format!("cluster apply --profile {name} --yes --allow-risk"), true, "");
        node
    });
    expect(
        &folder,
        "geo create --shared s: --profile eu --profile us --dry-run",
        true,
        "region-link",
    );
    assert!(!folder.path("eu/regions.json").exists());
    expect(&folder, "geo create --shared s: --profile eu --profile us --yes", true, "Done");
    check_links(&folder, "first");
    let read = |name: &str| fs::read_to_string(folder.path(name)).unwrap();
    assert!(!read("eu/nodes/127.0.73.1/ca.crt").contains(&read("us/ca.crt")));

    expect(&folder, "init eu --rotate-ca trust", true, "The other regions (us) need the new CA");
    expect(&folder, "init eu --rotate-ca issue", false, "larder geo refresh --profile eu");
    let password = read("us/passwords/region-link");
    expect(&folder, "geo refresh --profile eu --new-password --yes", true, "Done");
    assert_ne!(read("us/passwords/region-link"), password);
    let old_login = format!("cli --profile us --user region-link -a {} PING", password.trim());
    expect(&folder, &old_login, false, "WRONGPASS");
    expect(&folder, "init eu --rotate-ca issue", true, "");
    expect(&folder, "init eu --rotate-ca finish", true, "");
    expect(
        &folder,
        "cluster rotate-password --profile eu --for-user region-link",
        false,
        "geo refresh",
    );
    drop(eu);
    let eu = start(&folder, REGIONS[0]);
    check_links(&folder, "second");
    expect(&folder, "cluster backup saved --profile eu --yes", true, "");

    drop(eu);
    for file in fs::read_dir(folder.path("eu/nodes/127.0.73.1")).unwrap() {
        let (path, lost) =
            (file.unwrap().path(), ["appendonly", "nodes.", "settings.", "regions."]);
        if lost.iter().any(|it| path.file_name().unwrap().to_str().unwrap().starts_with(it)) {
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
        }
    }
    let _eu = start(&folder, REGIONS[0]);
    let cure = "Run `larder geo refresh --profile eu`";
    expect(&folder, "cluster apply --profile eu --yes --allow-risk", true, cure);
    expect(&folder, "cluster apply --profile eu --dry-run --allow-risk", true, cure);
    expect(&folder, "cluster status --profile eu --json", false, "region_not_linked");
    expect(&folder, "cluster restore saved --profile eu --yes", false, "restore with --local");
    expect(&folder, "cluster restore saved --profile eu --all-keys --dry-run", true, "not linked");
    expect(&folder, "cli --profile eu SET s:new merged", true, "OK");
    expect(&folder, "geo refresh --profile us --yes", false, "holds 1 shared key");
    expect(&folder, "geo refresh --profile eu --merge-shared --yes", true, "Done");
    expect(&folder, "cli --profile us GET s:new", true, "merged");
    assert!(!tool(&folder, "cluster status --profile eu --json").1.contains("region_not_linked"));
    expect(&folder, "geo change-prefixes --invalidate c: --profile eu --yes", true, "Done");
    check_links(&folder, "third");

    drop(us);
    let _us = remove_while_down_and_add_again(&folder);

    fs::rename(folder.path("us"), folder.path("elsewhere")).unwrap();
    expect(&folder, "geo status --profile eu", true, "Region us was not asked");
    expect(&folder, "geo remove-region us --profile eu --profile elsewhere --yes", true, "Done");
    assert!(!folder.path("elsewhere/regions.json").exists());
}
