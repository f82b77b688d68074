//! Empty nodes with configuration files, and the `larder cluster` commands that operate them.

use std::ops::Deref;
use std::process::{Command, Stdio};

use larder_testing::{Folder, Server, Setup, free_port, until};

use crate::harness::PROGRAM;
use crate::harness::nodes::placed;

pub struct Operated {
    pub nodes: Vec<Server>,
    pub folder: Folder,
}

impl Deref for Operated {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.nodes
    }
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
    #[track_caller]
    pub fn add(&mut self, program: &str, lines: &str) {
        let own = format!("logfile {:?}\ncluster-node-timeout 5000", self.folder.path("log"));
        let setup = placed(Setup::new(program), &self.folder, free_port());
        self.nodes.push(setup.config(&own).config(lines).start());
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
        command.env_remove("LARDER_PASSWORD").env_remove("LARDER_USER").env_remove("REDISCLI_AUTH");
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
        until(&format!("{line} exits with {code} and says {phrases:?}"), || {
            let output = self.command(line).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            output.status.code() == Some(code)
                && phrases.iter().all(|phrase| text.contains(&self.fill_in(phrase)))
        });
    }

    /// The numbers of the nodes that are primaries.
    pub fn primaries(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self[*node].ask("ROLE").starts_with("master")).collect()
    }

    /// The number of the node that owns a key, as the first node sees it.
    pub fn owner(&self, key: &str) -> usize {
        let reply = self[0].ask_any(["EXISTS", key]).text();
        self.nodes.iter().position(|node| reply.ends_with(&format!(":{}", node.port))).unwrap_or(0)
    }
}
