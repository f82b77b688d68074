//! Looks up the variables that the AWS tools use. It must never put a value into an error, because many are secrets.

use ureq::http::Uri;

/// The environment.
#[derive(Clone, Copy)]
pub(crate) struct Variables<'a>(pub &'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    /// A variable, unless it is empty. Values from files and Kubernetes secrets often end with a line break.
    pub fn one(self, name: &str) -> Option<String> {
        Some(self.0(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    pub fn first(self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| self.one(name))
    }

    pub fn flag(self, name: &str) -> Result<Option<bool>, String> {
        self.one(name)
            .map(|text| text.parse().map_err(|_| format!("{name} must be true or false")))
            .transpose()
    }
}

/// Parses a URL that comes from the variable `name`.
pub(crate) fn url(name: &str, text: &str) -> Result<Uri, String> {
    let url =
        text.parse().ok().filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")));
    url.ok_or_else(|| format!("{name} must be a URL such as https://HOST or http://HOST:PORT"))
}

/// Amazon's own endpoint of a service.
pub(crate) fn amazon(service: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://{service}.{region}.{domain}")
}
