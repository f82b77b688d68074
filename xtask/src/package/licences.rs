//! The licence texts of everything that is linked into the program, read from the sources that cargo has fetched.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::foreign::root;

/// What mdBook adds to the manual's site.
const SITE: &str = "
The manual's site contains these files of others. The scripts name their authors, and the fonts' licences lie beside them.

mdBook's theme (https://github.com/rust-lang/mdBook): MPL-2.0
clipboard.js, elasticlunr.js and mark.js: MIT
highlight.js: BSD-3-Clause
Font Awesome's icons: CC-BY-4.0
Open Sans: Apache-2.0
Source Code Pro: OFL-1.1
";

/// A list of the crates with their licences, then each distinct text once, with the files that hold it.
pub fn third_party() -> Result<String> {
    let mut out = String::from(
        "Larder contains the Rust standard library (MIT OR Apache-2.0) and these libraries:\n\n",
    );
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, licence) in linked_crates()? {
        writeln!(out, "{name}: {licence}")?;
        let folder = sources(&name)?;
        // The second level holds the licences of bundled C libraries, such as jemalloc/COPYING.
        for file in licence_files(&folder, 2)? {
            let place = format!("{name}/{}", file.strip_prefix(&folder)?.display());
            let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
            texts.entry(text).or_default().push(place);
        }
    }
    out.push_str(SITE);
    let lua = fs::read_to_string(root().join("crates/script/LICENSE-LUA"))?;
    texts.entry(lua).or_default().push("Lua 5.1".to_owned());
    for (text, places) in texts {
        write!(out, "\n{}\n{}\n\n{text}", "=".repeat(78), places.join("\n"))?;
    }
    Ok(out)
}

/// Each foreign crate as `name-version`, with its licence expression.
pub fn linked_crates() -> Result<BTreeSet<(String, String)>> {
    let tree = "tree --package larder-cli --edges normal,no-proc-macro --prefix none --no-dedupe";
    let mut cargo = Command::new("cargo");
    let output =
        cargo.current_dir(root()).args(tree.split(' ')).arg("--format={p}|{l}").output()?;
    ensure!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout)?;
    let foreign = lines.lines().filter(|line| !line.starts_with("larder-"));
    let pairs = foreign.filter_map(|line| line.split_once('|'));
    Ok(pairs.map(|(name, licence)| (name.replacen(" v", "-", 1), licence.to_owned())).collect())
}

/// The folder into which cargo has unpacked a crate.
fn sources(name: &str) -> Result<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).context("no home")?;
    let registries = fs::read_dir(home.join("registry/src"))?.flatten();
    let found = registries.map(|registry| registry.path().join(name)).find(|path| path.is_dir());
    found.with_context(|| format!("the sources of {name} are missing: run `cargo build` first"))
}

fn licence_files(folder: &Path, depth: usize) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            if depth > 1 {
                files.extend(licence_files(&entry.path(), depth - 1)?);
            }
        } else if ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"]
            .iter()
            .any(|word| name.starts_with(word))
        {
            files.insert(entry.path());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    #[test]
    fn bundled_c_libraries_are_covered() {
        let text = super::third_party().unwrap();
        for part in [
            "/jemalloc/COPYING",
            "aws-lc-sys-",
            "rustls-0.",
            "PUC-Rio",
            "Permission is hereby granted",
        ] {
            assert!(text.contains(part), "{part}");
        }
    }
}
