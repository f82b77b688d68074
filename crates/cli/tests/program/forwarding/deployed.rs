//! With `LARDER_DEPLOYED=USER`, the clusters of these tests get the users, TLS and options of `larder init`, and their clients log in
//! as that user. `cargo xtask long` runs them so, because a command that a node sends on its own may lack a right.

use std::fs;

use larder_testing::{Client, Folder, Server, Setup, free_port};

use crate::harness::run;

const PASSWORD: &str = "the-password-of-the-tests";
/// The options of `init` that name a machine, its ports or its files.
const OF_THE_MACHINE: [&str; 4] =
    ["bind", "dir", "cluster-seeds", "cluster-announce-human-nodename"];

fn user() -> Option<String> {
    std::env::var("LARDER_DEPLOYED").ok()
}

/// The files of `larder init` for a machine on loopback.
pub struct Profile(Folder);

impl Profile {
    /// `None` unless the variable is set.
    pub fn wanted() -> Option<Profile> {
        let (user, folder) = (user()?, Folder::new("forward-deployed"));
        let path = folder.path("p").display().to_string();
        let init = || assert!(run(&["init", &path, "127.0.0.1=a"]).status.success());
        init();
        for user in [user.as_str(), "larder"] {
            fs::write(folder.path("p/passwords").join(user), PASSWORD).unwrap();
        }
        init();
        Some(Profile(folder))
    }

    /// Nodes reach each other only by TLS. The test's own options and its ports without TLS are added.
    pub fn apply(&self, node: Setup, port: usize) -> Setup {
        let files = self.0.path("p/nodes/127.0.0.1");
        let text = fs::read_to_string(files.join("larder.conf")).unwrap();
        let stays = |line: &&str| {
            let name = line.split(' ').next().unwrap();
            !name.ends_with("port") && !OF_THE_MACHINE.contains(&name)
        };
        let lines: Vec<&str> = text.lines().filter(stays).collect();
        node.config(&lines.join("\n").replace("${CONFIG_DIR}", &files.display().to_string()))
            .option("tls-port", free_port())
            .option("cluster-port", port + 10_000)
            .login("larder", PASSWORD)
    }
}

/// Logs a new client in, if the variable is set. A server that a test has started by itself refuses that, and needs no login.
pub fn log_in(client: &mut Client) {
    if let Some(user) = user() {
        let _ = client.try_ask_any(["AUTH", &user, PASSWORD]);
    }
}

/// The same on a memcached port.
pub fn log_in_by_text(client: &mut Client) {
    if let Some(login) = user().map(|user| format!("{user} {PASSWORD}")) {
        client.send_bytes(format!("set login 0 0 {}\r\n{login}\r\n", login.len()));
        assert_eq!(client.try_read_line().unwrap(), "STORED");
    }
}

/// The port at which MIGRATE reaches a node, and the arguments with which it logs in there.
pub fn way_to(node: &Server) -> (u16, String) {
    match user() {
        Some(_) => {
            (node.ask("CONFIG GET tls-port")[1].number(), format!(" AUTH2 larder {PASSWORD}"))
        }
        None => (node.port, String::new()),
    }
}

/// The address of a server for the tools, with a login if it needs one.
pub fn address(server: &Server) -> String {
    match user() {
        Some(_) => format!("redis://larder:{PASSWORD}@{}", server.address()),
        None => server.address(),
    }
}
