//! The files that a step covers. A step needs to run again only after one of them has changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::{Action, Step};
use crate::foreign::root;

const PROGRAM: &str = "crates/cli";
const CHECKS: &str = "xtask/checks/src/check/";
const STAGE: &str = "xtask/checks/src/stage";
/// Every crate is compiled according to these files.
const BUILD_FILES: [&str; 4] = ["Cargo.lock", "Cargo.toml", "rust-toolchain.toml", ".cargo/"];
/// The program contains these files, because `larder init` writes them.
const EMBEDDED: [&str; 2] = ["packaging/recommended/", "packaging/monitoring/"];
/// All checks share these files.
const CHECK_KIT: [&str; 4] =
    ["xtask/checks/Cargo.toml", "xtask/checks/src/", "xtask/src/foreign.rs", "crates/testing/"];

/// A set of files.
#[derive(Default)]
pub struct Coverage {
    /// Each pattern is the beginning of a path, or `*` and the end of one, with the beginning of the paths that it leaves out.
    patterns: BTreeSet<(String, Option<String>)>,
}

impl Coverage {
    /// A step covers its paths, the crates that those build on, and the code of its checks with the program that they test.
    /// A step without paths and without checks has no coverage, and always runs.
    pub fn of(step: &Step) -> Result<Option<Coverage>> {
        let mut coverage = Coverage::default();
        for path in step.paths.iter().copied().flatten() {
            coverage.add(path, None);
            for folder in crates_below(path)? {
                coverage.add_dependencies(&folder, true)?;
            }
        }
        for action in step.builds.iter().chain(step.actions) {
            match action {
                Action::Check(line) => coverage.add_check(line)?,
                Action::Measure(_) => {
                    coverage.add("xtask/measure/", None);
                    coverage.add_check_kit()?;
                }
                Action::Cargo(_) | Action::Built(_) | Action::Call(_) => {}
            }
        }
        Ok((!coverage.patterns.is_empty()).then_some(coverage))
    }

    pub fn contains(&self, path: &str) -> bool {
        self.patterns.iter().any(|(pattern, except)| {
            let matches = match pattern.strip_prefix('*') {
                Some(end) => path.ends_with(end),
                None => path.starts_with(pattern.as_str()),
            };
            matches && except.as_ref().is_none_or(|except| !path.starts_with(except.as_str()))
        })
    }

    /// Returns whether the pattern is new.
    fn add(&mut self, pattern: &str, except: Option<String>) -> bool {
        self.patterns.insert((pattern.to_owned(), except))
    }

    /// Adds a crate that others only use, so its own folder `tests` does not count.
    fn add_library(&mut self, folder: &str) -> Result<()> {
        if self.add(&format!("{folder}/"), Some(format!("{folder}/tests/"))) {
            self.add_dependencies(folder, false)?;
        }
        Ok(())
    }

    fn add_dependencies(&mut self, folder: &str, is_tested: bool) -> Result<()> {
        let embedded = if folder == PROGRAM { &EMBEDDED[..] } else { &[] };
        for path in BUILD_FILES.iter().chain(embedded) {
            self.add(path, None);
        }
        let manifest = root().join(folder).join("Cargo.toml");
        let manifest = fs::read_to_string(manifest).with_context(|| folder.to_owned())?;
        own_dependencies(&manifest, is_tested).iter().try_for_each(|it| self.add_library(it))
    }

    fn add_check_kit(&mut self) -> Result<()> {
        for path in CHECK_KIT {
            self.add(path, Some(CHECKS.to_owned()));
        }
        self.add_library(PROGRAM)
    }

    /// The module of a task is usually named after it, or after the first words of its name. Unknown tasks cover all modules.
    fn add_check(&mut self, line: &str) -> Result<()> {
        self.add_check_kit()?;
        let task = match line.split(' ').next().unwrap_or(line) {
            "growth" | "outages" | "sweeps" => "applications".to_owned(),
            "helm" | "kubelets" => "manifests".to_owned(),
            "image" | "published" | "systemd" => "packages".to_owned(),
            task => task.replace('-', "_"),
        };
        let modules = check_modules()?;
        let is_its_module =
            |name: &&String| task == **name || task.starts_with(&format!("{name}_"));
        if let Some(module) = modules.iter().rfind(is_its_module) {
            return self.add_check_module(module, &modules);
        }
        self.add(CHECKS, None);
        Ok(())
    }

    fn add_check_module(&mut self, module: &str, modules: &BTreeSet<String>) -> Result<()> {
        if !self.add(&format!("{CHECKS}{module}.rs"), None) {
            return Ok(());
        }
        self.add(&format!("{CHECKS}{module}/"), None);
        // In the module's own file, `super` leads to its siblings. In the files below it, `super` stays inside the module.
        let path = root().join(CHECKS).join(module);
        let own_file = fs::read_to_string(path.with_extension("rs"))?.replace("super::", "check::");
        let mut code = own_file + &text_below(&path)?;
        // The stage borrows parts of several checks, such as the disks that fail.
        if code.contains("crate::stage::") {
            code += &text_below(&root().join(STAGE))?;
        }
        for statement in code.split(';').filter(|statement| statement.contains("check::")) {
            let words = statement.split(|it: char| !it.is_alphanumeric() && it != '_');
            for imported in words.filter(|word| modules.contains(*word)) {
                self.add_check_module(imported, modules)?;
            }
        }
        Ok(())
    }
}

/// The folders of the crates whose manifest lies at or below a path.
fn crates_below(path: &str) -> Result<Vec<String>> {
    let mut folders = vec!["fuzz".to_owned(), "xtask/checks".into(), "xtask/measure".into()];
    for entry in fs::read_dir(root().join("crates"))? {
        folders.push(format!("crates/{}", entry?.file_name().to_string_lossy()));
    }
    folders.retain(|folder| format!("{folder}/").starts_with(path));
    Ok(folders)
}

/// The folders of the workspace's crates that a manifest depends on.
fn own_dependencies(manifest: &str, with_tests: bool) -> Vec<String> {
    let (mut folders, mut counts) = (Vec::new(), false);
    for line in manifest.lines() {
        if line.starts_with('[') {
            counts = line.ends_with("dependencies]") && (with_tests || !line.contains("dev-"));
        } else if let Some(rest) = line.strip_prefix("larder-").filter(|_| counts) {
            folders.push(match rest.split(['.', ' ']).next().unwrap_or(rest) {
                "checks" => "xtask/checks".to_owned(),
                name => format!("crates/{name}"),
            });
        }
    }
    folders
}

fn check_modules() -> Result<BTreeSet<String>> {
    let mut modules = BTreeSet::new();
    for entry in fs::read_dir(root().join(CHECKS))? {
        let name = entry?.file_name();
        modules.extend(name.to_string_lossy().strip_suffix(".rs").map(str::to_owned));
    }
    modules.remove("mod");
    Ok(modules)
}

/// The text of all Rust files in a folder and its subfolders, if the folder exists.
fn text_below(folder: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() {
            text += &text_below(&path)?;
        } else if path.extension().is_some_and(|it| it == "rs") {
            text += &fs::read_to_string(path)?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::super::{CI, LONG, Tier};
    use super::*;

    /// The steps that cover a file, without those that always run.
    fn covering(tier: &Tier, path: &str) -> Vec<&'static str> {
        let covers = |step: &&Step| Coverage::of(step).unwrap().is_some_and(|it| it.contains(path));
        tier.steps.iter().filter(covers).map(|step| step.name).collect()
    }

    #[test]
    fn the_python_library_is_covered_only_by_the_steps_that_use_it() {
        let path = "clients/python/larder_cache/django.py";
        assert_eq!(covering(&CI, path), ["script-lints", "manual", "caching", "cities"]);
        assert_eq!(covering(&LONG, path), ["caching", "applications", "failovers"]);
    }

    #[test]
    fn a_crate_is_covered_by_the_steps_of_all_that_builds_on_it() {
        let path = "crates/cluster/src/membership/election/voting.rs";
        for step in ["tests", "more-tests", "simulator", "restarts", "operate", "applications"] {
            assert!(covering(&CI, path).contains(&step), "{step}");
        }
        let long = covering(&LONG, path);
        for step in ["simulator", "failovers", "partitions", "primary-crash", "upgrade"] {
            assert!(long.contains(&step), "{step}");
        }
        assert!(!long.contains(&"simulator-settings") && !long.contains(&"sanitizer"));
        assert!(covering(&LONG, "crates/base/src/lib.rs").contains(&"simulator-settings"));
    }

    #[test]
    fn tests_and_checks_are_covered_only_by_the_steps_that_run_them() {
        assert!(!covering(&LONG, "crates/cli/tests/program/main.rs").contains(&"failovers"));
        let flips = covering(&LONG, &format!("{CHECKS}flips.rs"));
        assert!(flips.contains(&"flips") && !flips.contains(&"failovers"), "{flips:?}");
        // That check imports from this one.
        assert!(covering(&LONG, &format!("{CHECKS}conformance.rs")).contains(&"upgrade"));
    }

    #[test]
    fn every_step_that_compiles_covers_the_lock_file_and_names_paths_that_exist() {
        for step in CI.steps.iter().chain(LONG.steps) {
            let is_covered = Coverage::of(step).unwrap().is_none_or(|it| it.contains("Cargo.lock"));
            assert!(is_covered || step.name == "script-lints", "{}", step.name);
            for path in step.paths.iter().copied().flatten().filter(|it| !it.starts_with('*')) {
                assert!(root().join(path).exists(), "{}: {path}", step.name);
            }
        }
    }

    #[test]
    fn every_test_file_is_covered_by_a_step_that_does_more_than_lint_it() {
        for entry in fs::read_dir(root().join("tests")).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            // The peers' lists and the notes belong to no step.
            if ["lints", "README.md", "valkey-suite.md"].contains(&name) {
                continue;
            }
            let file = format!("tests/{name}{}", if path.is_dir() { "/file" } else { "" });
            assert!(covering(&CI, &file).len() + covering(&LONG, &file).len() > 0, "{file}");
        }
    }
}
