//! The value of `storage-provider`. It must never touch the folder that it names.

/// Where cold values are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageProvider {
    /// The folder of the storage tier; `None` keeps all values in memory.
    pub folder: Option<String>,
}

impl StorageProvider {
    pub(crate) fn parse(words: &[&str]) -> Result<StorageProvider, &'static str> {
        let is_path = |path: &str| !path.is_empty() && !path.contains(char::is_control);
        match words {
            [none] if none.eq_ignore_ascii_case("none") => Ok(StorageProvider { folder: None }),
            [flash, path] if flash.eq_ignore_ascii_case("flash") && is_path(path) => {
                Ok(StorageProvider { folder: Some((*path).to_owned()) })
            }
            _ => Err("it must be 'flash PATH' or 'none'"),
        }
    }

    pub(crate) fn render(&self, quote: impl Fn(&str) -> String) -> String {
        self.folder.as_ref().map_or("none".to_owned(), |path| format!("flash {}", quote(path)))
    }
}
