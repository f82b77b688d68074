//! The shell blocks of the migration pages. The line before each block names it, or says why it is not run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_testing::Folder;

use crate::check::import::tool::Tool;
use crate::foreign::root;

const PAGES: [&str; 3] =
    ["docs/migrate/from-redis.md", "docs/migrate/in-place.md", "docs/reference/import.md"];

pub struct Manual {
    blocks: BTreeMap<String, Vec<String>>,
    used: RefCell<BTreeSet<String>>,
}

/// Runs blocks with the programs, addresses and paths of one scene in place of the manual's.
pub struct Shell<'a> {
    manual: &'a Manual,
    pub folder: Folder,
    replacements: Vec<(String, String)>,
    is_verbose: bool,
}

impl Manual {
    pub fn read() -> Result<Manual> {
        let mut blocks = BTreeMap::new();
        for page in PAGES {
            let text = fs::read_to_string(root().join(page))?;
            let (mut lines, mut before) = (text.lines().map(str::trim), "");
            while let Some(line) = lines.next() {
                let is_shell = ["```sh", "```bash", "```shell", "```console"].contains(&line);
                if is_shell && !before.starts_with("<!-- not run: ") {
                    let block: Vec<_> =
                        lines.by_ref().take_while(|it| *it != "```").map(str::to_owned).collect();
                    let name =
                        before.strip_prefix("<!-- check: ").and_then(|it| it.strip_suffix(" -->"));
                    let name = name.with_context(|| format!("{page}: {block:?} has no mark"))?;
                    ensure!(
                        blocks.insert(name.to_owned(), block).is_none(),
                        "two blocks are named {name}"
                    );
                }
                before = line;
            }
        }
        Ok(Manual { blocks, used: RefCell::default() })
    }

    pub fn require_all_used(&self) -> Result<()> {
        let unused: Vec<_> =
            self.blocks.keys().filter(|it| !self.used.borrow().contains(*it)).collect();
        ensure!(unused.is_empty(), "no scene runs the blocks {unused:?}");
        Ok(())
    }

    pub fn shell(&self, scene: &str, is_verbose: bool) -> Shell<'_> {
        let folder = Folder::new(&format!("migrating-{scene}"));
        folder.file("answer", "y\n");
        Shell { manual: self, folder, replacements: Vec::new(), is_verbose }
    }
}

impl Shell<'_> {
    /// A later replacement takes precedence.
    pub fn replace(&mut self, text: &str, with: impl ToString) {
        self.replacements.insert(0, (text.to_owned(), with.to_string()));
    }

    /// The commands of a block. Their questions are answered with yes.
    pub fn commands(&self, block: &str) -> Result<Vec<Command>> {
        let lines =
            self.manual.blocks.get(block).with_context(|| format!("no block is named {block}"))?;
        self.manual.used.borrow_mut().insert(block.to_owned());
        let command = |line: &String| {
            let line = self
                .replacements
                .iter()
                .fold(line.clone(), |line, (text, with)| line.replace(text, with));
            ensure!(
                !line
                    .split([' ', ':'])
                    .any(|it| it == "6379" || it == "sudo" || it.starts_with("/etc/")),
                "a placeholder is left in `{line}`"
            );
            let mut command = Command::new("sh");
            command.args(["-c", &format!("exec <answer {line}")]).current_dir(&self.folder);
            command.env("SSL_CERT_FILE", self.folder.path("tls/ca.crt"));
            Ok(command)
        };
        lines.iter().map(command).collect()
    }

    /// The only command of a block.
    pub fn command(&self, block: &str) -> Result<Command> {
        let mut commands = self.commands(block)?;
        ensure!(commands.len() == 1, "the block {block} must have one command");
        Ok(commands.remove(0))
    }

    pub fn run(&self, block: &str) -> Result<()> {
        self.run_while(block, 0, || Ok(()))
    }

    /// Each command must end with `status`.
    pub fn run_while(
        &self,
        block: &str,
        status: i32,
        mut meanwhile: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        for command in self.commands(block)? {
            let (code, output) = Tool::run(command, &self.folder)?.finish(&mut meanwhile)?;
            ensure!(code == Some(status), "{block} ends with {code:?}:\n{output}");
            self.show(&output);
        }
        Ok(())
    }

    pub fn show(&self, output: &str) {
        if self.is_verbose {
            println!("{output}");
        }
    }
}
