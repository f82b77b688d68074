//! Empty nodes with configuration files, and the `larder cluster` commands that operate them.

use std::fs;
use std::process::{Command, Stdio};

use larder_testing::free_port;

use super::{Folder, PROGRAM, Server};

pub struct Operated {
    pub nodes: Vec<Server>,
    pub folder: Folder,
}

impl Operated {
    /// One Larder node for each letter of `zones`, with these further lines of configuration.
    pub fn start(zones: &str, lines: &str) -> Operated {
        let mut operated = Operated { nodes: Vec::new(), folder: Folder::new("operated") };
        for zone in zones.chars() {
            operated.add(PROGRAM, &format!("availability-zone {zone}\nworkers 1\n{lines}"));
        }
        operated
    }

    /// Starts one more node.
    pub fn add(&mut self, program: &str, lines: &str) {
        let port = free_port();
        let (home, log) = (self.folder.path(&port.to_string()), self.folder.path("log"));
        fs::create_dir_all(&home).unwrap();
        let text = format!(
            "port {port}\ndir {home:?}\nlogfile {log:?}\nsave \"\"\ncluster-enabled yes\n\
             cluster-node-timeout 5000\nrepl-diskless-sync-delay 0\n{lines}\n"
        );
        let file = self.folder.file(&format!("{port}.conf"), &text);
        self.nodes.push(Server::start(program, &[&file], port, None));
    }

    /// The text with the address of node `n` in place of each `@n`.
    pub fn fill_in(&self, text: &str) -> String {
        self.nodes.iter().enumerate().fold(text.to_owned(), |text, (number, node)| {
            text.replace(&format!("@{number}"), &format!("127.0.0.1:{}", node.port))
        })
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.arg("cluster").args(self.fill_in(line).split(' ')).stdin(Stdio::null());
        command.env_remove("LARDER_PASSWORD").env_remove("REDISCLI_AUTH");
        command
    }

    /// Runs `larder cluster`, which must exit with `code` and print all the `phrases`. Returns what it printed.
    #[track_caller]
    pub fn expect(&self, line: &str, code: i32, phrases: &[&str]) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}:\n{text}");
        for phrase in phrases {
            assert!(
                text.contains(&self.fill_in(phrase)),
                "{line} does not say '{phrase}':\n{text}"
            );
        }
        text
    }

    /// The same for a command that only reads, while a change may still be spreading among the nodes.
    #[track_caller]
    pub fn expect_soon(&self, line: &str, code: i32, phrases: &[&str]) {
        super::until(&format!("{line} exits with {code} and says {phrases:?}"), || {
            let output = self.command(line).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            output.status.code() == Some(code)
                && phrases.iter().all(|phrase| text.contains(&self.fill_in(phrase)))
        });
    }

    pub fn ask(&self, node: usize, line: &str) -> String {
        self.nodes[node].ask(line).join(" ")
    }

    pub fn id(&self, node: usize) -> String {
        self.ask(node, "CLUSTER MYID")
    }

    /// The numbers of the nodes that are primaries.
    pub fn primaries(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.ask(*node, "ROLE").starts_with("master")).collect()
    }

    /// The number of the node that owns a key, as the first node sees it.
    pub fn owner(&self, key: &str) -> usize {
        let reply = self.ask(0, &format!("EXISTS {key}"));
        self.nodes.iter().position(|node| reply.ends_with(&format!(":{}", node.port))).unwrap_or(0)
    }
}
