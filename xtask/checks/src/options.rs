//! The options that all tasks have in common.

use std::process::Command;

use anyhow::Result;
use clap::builder::RangedU64ValueParser;
use xtask::foreign;

/// The build of Larder that a task runs.
#[derive(clap::Args)]
pub struct Subject {
    /// The program to run, in place of this workspace's build.
    #[arg(long, global = true, env = foreign::SUBJECT_VARIABLE)]
    #[arg(value_name = "PROGRAM", value_parser = foreign::absolute)]
    subject: Option<String>,
}

impl Subject {
    /// The named program, or the debug build, which `cargo xtask` makes along with the checks.
    pub fn tested(&self) -> String {
        self.subject.clone().unwrap_or_else(|| foreign::built("debug/larder"))
    }

    /// The named program, or the release build, which is made now.
    pub fn measured(&self) -> Result<String> {
        if let Some(program) = &self.subject {
            return Ok(program.clone());
        }
        let build = ["build", "--release", "--bin", "larder"];
        foreign::run(Command::new("cargo").args(build).current_dir(foreign::root()))?;
        Ok(foreign::built("release/larder"))
    }
}

/// Whether a part of a task is to run. If none is named, all are.
pub fn is_chosen(named: &[String], part: &str) -> bool {
    named.is_empty() || named.iter().any(|name| name == part)
}

/// Parses a number that is at least 1.
pub fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..)
}
