//! `cargo xtask site`: builds the manual as a site with search, and checks that it has every page and no broken link. It reads
//! the built pages, because readers follow those, and it must never need the program.

mod charts;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::foreign::{path, root};
use crate::setup::Need;

/// The folder of the pages, as in book.toml.
pub const SOURCES: &str = "docs";
/// The folder of the built site, as in book.toml.
pub const BUILT: &str = "target/site";

/// The contents of files, by their paths below a folder.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Builds the site, and reports all its faults at once.
pub fn run() -> Result<()> {
    charts::redraw()?;
    Need::MdBook.provide()?;
    let mut mdbook = Command::new("mdbook");
    mdbook.arg("build").arg(root()).env("PATH", path()).env("MDBOOK_LOG", "warn");
    let output = mdbook.output().context("mdbook does not start")?;
    // A warning means lost text, as when `<name>` outside backticks is taken for a tag.
    let warnings = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && warnings.is_empty(), "mdbook: {warnings}");
    let site = files(&root().join(BUILT))?;
    let mut faults = missing_pages(&files(&root().join(SOURCES))?, &site);
    faults.extend(broken_links(&site));
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    println!("the site is at {}", root().join(BUILT).join("index.html").display());
    Ok(())
}

/// Reads a folder with its subfolders.
pub fn files(top: &Path) -> Result<Files> {
    let (mut files, mut folders) = (Files::new(), vec![PathBuf::from(top)]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                files.insert(path.strip_prefix(top)?.display().to_string(), fs::read(&path)?);
            }
        }
    }
    Ok(files)
}

/// mdBook silently leaves out the pages that SUMMARY.md does not list.
fn missing_pages(sources: &Files, site: &Files) -> Vec<String> {
    let pages = sources.keys().filter_map(|name| name.strip_suffix(".md"));
    let is_built = |page: &str| {
        let built = page.strip_suffix("README").map_or(page.to_owned(), |it| format!("{it}index"));
        site.contains_key(&format!("{built}.html"))
    };
    let missing = pages.filter(|page| *page != "SUMMARY" && !is_built(page));
    missing.map(|page| format!("{SOURCES}/{page}.md is missing in SUMMARY.md")).collect()
}

/// Links to other sites are not followed, so that the result depends only on the repository.
fn broken_links(site: &Files) -> Vec<String> {
    let pages = site.iter().filter(|(name, _)| name.ends_with(".html"));
    let pages: BTreeMap<&str, _> =
        pages.map(|(name, html)| (name.as_str(), String::from_utf8_lossy(html))).collect();
    let anchors: BTreeMap<&str, Vec<&str>> =
        pages.iter().map(|(name, html)| (*name, attributes(html, "id"))).collect();
    let mut faults = Vec::new();
    for (page, html) in &pages {
        let links = [attributes(html, "href"), attributes(html, "src")].concat();
        for link in links.into_iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let has_anchor =
                |target: &str| anchors.get(target).is_some_and(|all| all.contains(&anchor));
            let fault = match resolve(page, file) {
                None => "leaves the site",
                Some(target) if !site.contains_key(&target) => "leads to no file",
                Some(target) if !anchor.is_empty() && !has_anchor(&target) => "leads to no heading",
                Some(_) => continue,
            };
            faults.push(format!("{page}: the link {link} {fault}"));
        }
    }
    faults
}

/// The values of one attribute in all tags. mdBook puts each in double quotes, and escapes `<` outside tags.
fn attributes<'h>(html: &'h str, name: &str) -> Vec<&'h str> {
    let start = format!(" {name}=\"");
    let tags = html.split('<').skip(1).filter_map(|rest| rest.split('>').next());
    tags.filter_map(|tag| tag.split_once(&start)?.1.split('"').next()).collect()
}

/// The path that a link on a page leads to; `None` if it lies outside the site.
fn resolve(page: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" if link.starts_with('/') => return None,
            "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(files: &[(&str, &str)]) -> Files {
        files.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect()
    }

    #[test]
    fn each_kind_of_broken_link_is_reported() {
        let page = r##"<h1 id="own"><a href="#own">A</a></h1> <a href="../index.html#top">up</a>
            <a href="https://example.org/#x">away</a> <code> href="text" id="text"</code>
            <a href="#text">1</a> <a href="./gone.html">2</a> <a href="../../README.html">3</a>
            <a href="/index.html">4</a> <img src="../here.png"> <img src="here.png">"##;
        let site =
            folder(&[("a/page.html", page), ("index.html", r#"<p id="top">"#), ("here.png", "")]);
        assert_eq!(
            broken_links(&site),
            [
                "a/page.html: the link #text leads to no heading",
                "a/page.html: the link ./gone.html leads to no file",
                "a/page.html: the link ../../README.html leaves the site",
                "a/page.html: the link /index.html leaves the site",
                "a/page.html: the link here.png leads to no file",
            ]
        );
    }

    #[test]
    fn a_page_that_was_not_built_is_reported() {
        let sources = ["README.md", "SUMMARY.md", "a/built.md", "a/lost.md", "picture.png"];
        let site = folder(&[("index.html", ""), ("a/built.html", "")]);
        assert_eq!(
            missing_pages(&folder(&sources.map(|name| (name, ""))), &site),
            ["docs/a/lost.md is missing in SUMMARY.md"]
        );
    }
}
