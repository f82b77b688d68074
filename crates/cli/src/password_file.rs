//! Reads a file that holds one password. Every command uses this reader, so that a file means the same password everywhere.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use larder_server::config::text::decode_string;

/// A larger file was named by mistake.
const BYTES_MAX: u64 = 64 << 10;

/// The password in a file, which is empty for an empty file. `None` if the file does not exist.
pub fn read(path: &Path) -> Result<Option<String>, String> {
    let mut file = Vec::new();
    let text = match File::open(path).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut file)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("Can't read {}: {error}", path.display())),
        Ok(length) if length as u64 == BYTES_MAX => {
            return Err(format!("{} is too large for a password", path.display()));
        }
        Ok(_) => {
            decode_string(&file).map_err(|it| format!("Can't read {}: {it}", path.display()))?
        }
    };
    parse(&text)
        .map(|it| Some(it.to_owned()))
        .map_err(|fault| format!("{} {fault}", path.display()))
}

/// Whether a password that is written to a file is read back unchanged.
pub fn can_hold(password: &str) -> bool {
    decode_string(password.as_bytes()).is_ok_and(|text| parse(&text) == Ok(password))
}

/// The lines of a decoded file that are not blank.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty())
}

/// A trailing space is invisible, and would make later logins fail.
fn parse(text: &str) -> Result<&str, &'static str> {
    let mut lines = lines(text);
    match (lines.next().unwrap_or_default(), lines.next()) {
        (_, Some(_)) => Err("has several lines. It must hold only the password"),
        (line, None) if line.trim() != line => {
            Err("has spaces before or after the password. Remove them")
        }
        (line, None) => Ok(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_may_have_blank_lines_but_no_hidden_spaces() {
        for text in ["a b", "a b\r\n", "a b\n\n", "\u{feff}a b\n \t\n"] {
            assert_eq!(parse(&decode_string(text.as_bytes()).unwrap()), Ok("a b"), "{text:?}");
        }
        for (text, fault) in [("word \n", "spaces"), ("\tword", "spaces"), ("a\nb", "lines")] {
            assert!(parse(text).unwrap_err().contains(fault), "{text:?}");
            assert!(!can_hold(text));
        }
    }
}
