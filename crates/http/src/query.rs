//! The query of a URL.

use percent_encoding::percent_decode_str;

/// The value of a parameter, if it is there and is UTF-8.
#[must_use]
pub fn parameter(query: &str, name: &str) -> Option<String> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    percent_decode_str(&value.replace('+', " ")).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_found_by_their_whole_name() {
        let query = "dbs=1&db=2&name=a+b%2B%26&bad=%ff";
        assert_eq!(parameter(query, "db").as_deref(), Some("2"));
        assert_eq!(parameter(query, "name").as_deref(), Some("a b+&"));
        assert_eq!([parameter(query, "bad"), parameter(query, "d")], [None, None]);
    }
}
