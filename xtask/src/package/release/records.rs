//! The two JSON records of a release: its software bill of materials in CycloneDX, and its provenance as an in-toto statement. The
//! task runner has no JSON library, because it must compile within seconds.

use anyhow::{Context, Result};

use super::super::Program;
use super::super::licences::linked_crates;
use super::super::shells::{BASH, BUSYBOX};
use super::{Release, VERSION, in_root};

/// What the programs are linked with, and what the images add.
pub fn bill_of_materials(programs: &[Program]) -> Result<String> {
    let mut components = Vec::new();
    for (package, licence) in linked_crates()? {
        // A version begins with three numbers, and may have dashes after them.
        let dash = package.split_once('.').and_then(|(head, _)| head.rfind('-'));
        let (name, version) = package.split_at(dash.with_context(|| package.clone())?);
        let version = version.trim_start_matches('-');
        let url = format!("pkg:cargo/{name}@{}", escape_version(version));
        // Old crates separate alternatives with a slash, which SPDX does not allow.
        let licence = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        components.push(component(name, version, &url, Some(&licence), "the program"));
    }
    let compiler = in_root("rustc", &["--version"])?;
    let version = compiler.split(' ').nth(1).context("rustc prints no version")?;
    let url = format!("pkg:generic/rust-std@{version}");
    components.push(component("rust-std", version, &url, Some("MIT OR Apache-2.0"), "the program"));
    for machine in programs.iter().map(|program| program.machine) {
        let architecture = machine.debian;
        for shell in [BUSYBOX, BASH] {
            let (name, version) = (shell.package, shell.version(machine)?);
            let url =
                format!("pkg:deb/debian/{name}@{}?arch={architecture}", escape_version(&version));
            components.push(component(name, &version, &url, Some(shell.licence), "the tag compat"));
        }
        let libc = match machine.name == std::env::consts::ARCH {
            true => "libc6-dev".to_owned(),
            false => format!("libc6-dev-{architecture}-cross"),
        };
        components.push(installed(&libc, Some("LGPL-2.1-or-later"), "the program")?);
    }
    components.push(installed("ca-certificates", None, "both tags")?);
    Ok(format!(
        r#"{{
  "bomFormat": "CycloneDX",
  "specVersion": "1.5",
  "version": 1,
  "metadata": {{"component": {{"type": "application", "name": "larder", "version": "{VERSION}", "licenses": [{{"expression": "MIT OR Apache-2.0"}}]}}}},
  "components": [
    {}
  ]
}}
"#,
        components.join(",\n    ")
    ))
}

/// A package of this machine.
fn installed(name: &str, licence: Option<&str>, part: &str) -> Result<String> {
    let versions = in_root("dpkg-query", &["--show", "--showformat=${Version}\n", name])?;
    let version = versions.lines().next().unwrap_or_default();
    let system = in_root("sh", &["-c", ". /etc/os-release; echo $ID"])?;
    let url = format!("pkg:deb/{system}/{name}@{}", escape_version(version));
    Ok(component(name, version, &url, licence, part))
}

fn component(name: &str, version: &str, url: &str, licence: Option<&str>, part: &str) -> String {
    let licence = licence.map(|it| format!(r#"{{"expression": {}}}"#, quote(it)));
    format!(
        r#"{{"type": "library", "name": {}, "version": {}, "purl": {}, "licenses": [{}], "description": "A part of {part}"}}"#,
        quote(name),
        quote(version),
        quote(url),
        licence.unwrap_or_default()
    )
}

/// Says from which commit and with which compiler the files were made. It is not signed: a workflow adds a signed statement.
pub fn provenance(release: &Release, checksums: &str) -> Result<String> {
    let subject = |(digest, name)| {
        format!(r#"{{"name": {}, "digest": {{"sha256": "{digest}"}}}}"#, quote(name))
    };
    let files = checksums.lines().filter_map(|line| line.split_once("  "));
    let subjects = files.map(subject).collect::<Vec<_>>().join(",\n    ");
    let options = &release.options;
    let list = |words: Vec<String>| words.iter().map(|it| quote(it)).collect::<Vec<_>>().join(", ");
    let optional = |text: &Option<String>| text.as_deref().map_or("null".to_owned(), quote);
    let commit = release.revision.trim_end_matches("-dirty");
    Ok(format!(
        r#"{{
  "_type": "https://in-toto.io/Statement/v1",
  "subject": [
    {subjects}
  ],
  "predicateType": "https://slsa.dev/provenance/v1",
  "predicate": {{
    "buildDefinition": {{
      "buildType": "urn:larder:xtask-release",
      "externalParameters": {{"source": {}, "tag": {}, "image": {}, "targets": [{}], "prebuiltPrograms": [{}]}},
      "internalParameters": {{"rustc": {}, "uncommittedChanges": {}}},
      "resolvedDependencies": [{{"name": "source", "digest": {{"gitCommit": "{commit}"}}}}]
    }},
    "runDetails": {{"builder": {{"id": "urn:larder:xtask"}}}}
  }}
}}
"#,
        optional(&options.source),
        optional(&options.tag),
        optional(&options.image),
        list(options.targets.clone()),
        list(options.programs.iter().map(|path| path.display().to_string()).collect()),
        quote(&in_root("rustc", &["--version"])?),
        commit != release.revision
    ))
}

/// A version as a part of a package URL.
fn escape_version(version: &str) -> String {
    version.replace('+', "%2B")
}

/// A JSON string.
fn quote(text: &str) -> String {
    let escape = |it: char| match it {
        '"' | '\\' => format!("\\{it}"),
        ..' ' => format!("\\u{:04x}", u32::from(it)),
        _ => it.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    #[test]
    fn strings_are_escaped() {
        assert_eq!(super::quote("a\"\\\né"), r#""a\"\\\u000aé""#);
    }
}
