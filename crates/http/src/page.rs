//! The files of the status page, built into the program. They are in the folder `page` of this crate.
//!
//! The page is plain HTML, CSS and JavaScript, so the build needs no Node. Strings become text nodes only. The
//! Content-Security-Policy and a lint forbid everything that parses markup.

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($($name:literal: $content_type:expr,)*) => {
        &[$(($name, $content_type, include_str!(concat!("../page/", $name))),)*]
    };
}

const FILES: &[(&str, &str, &str)] = files! {
    "index.html": "text/html; charset=utf-8",
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "api.js": SCRIPT,
    "chart.js": SCRIPT,
    "dom.js": SCRIPT,
    "format.js": SCRIPT,
    "history.js": SCRIPT,
    "login.js": SCRIPT,
    "main.js": SCRIPT,
    "place.js": SCRIPT,
    "shards.js": SCRIPT,
    "steady.js": SCRIPT,
    "panels/browser.js": SCRIPT,
    "panels/charts.js": SCRIPT,
    "panels/clients.js": SCRIPT,
    "panels/kept.js": SCRIPT,
    "panels/keys.js": SCRIPT,
    "panels/memory.js": SCRIPT,
    "panels/metrics.js": SCRIPT,
    "panels/misses.js": SCRIPT,
    "panels/no_loss.js": SCRIPT,
    "panels/prefixes.js": SCRIPT,
    "panels/proxies.js": SCRIPT,
    "panels/following.js": SCRIPT,
    "panels/regions.js": SCRIPT,
    "panels/sizing.js": SCRIPT,
    "panels/slots.js": SCRIPT,
    "panels/slow.js": SCRIPT,
    "panels/storage.js": SCRIPT,
    "panels/text.js": SCRIPT,
    "panels/timeline.js": SCRIPT,
    "panels/users.js": SCRIPT,
    "panels/value.js": SCRIPT,
    "panels/verdict.js": SCRIPT,
    "panels/why.js": SCRIPT,
    "panels/zones.js": SCRIPT,
};

/// The content type and the content of the file at a path.
pub fn file(path: &str) -> Option<(&'static str, &'static str)> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (_, content_type, content) = FILES.iter().find(|(name, ..)| *name == wanted)?;
    Some((content_type, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_imported_module_is_served() {
        for (name, _, content) in FILES {
            let imports =
                content.lines().filter_map(|line| line.strip_suffix("\";")?.split_once(" from \""));
            for (_, import) in imports {
                let folder = if name.starts_with("panels/") && import.starts_with("./") {
                    "/panels/"
                } else {
                    "/"
                };
                let path = format!("{folder}{}", import.trim_start_matches(['.', '/']));
                assert!(file(&path).is_some(), "{name} imports {import}");
            }
        }
    }
}
