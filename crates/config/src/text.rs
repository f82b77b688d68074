//! Text files as editors and shells save them. Every file that people write passes through here first, because a line end that is not
//! recognised turns every line after a comment into a part of it, passwords included. It must never know what the lines mean.

use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Ctrl-Z, which DOS programs put at the end of a text.
const END_OF_FILE: &[u8] = b"\x1a";
/// The other line ends of Unicode.
const RARE_LINE_ENDS: [char; 5] = ['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];

/// A stream without its byte order mark. UTF-16 with a mark becomes UTF-8. Other bytes stay as they are, since comments, keys and the
/// patterns of ACL files need not be UTF-8.
pub fn reader(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// A whole file as [`reader`] gives it, with LF line ends.
///
/// # Errors
/// Why the file cannot be read, and what to do.
pub fn decode(file: &[u8]) -> Result<Vec<u8>, &'static str> {
    let mut text = Vec::new();
    reader(file).read_to_end(&mut text).map_err(|_| "The file cannot be decoded")?;
    let shown = String::from_utf8_lossy(&text);
    if text.contains(&0) {
        return Err(
            "The file has zero bytes, as UTF-32 and UTF-16 without a byte order mark do: save it as UTF-8",
        );
    } else if !file.ends_with(&text) && shown.contains(char::REPLACEMENT_CHARACTER) {
        return Err("The file begins as UTF-16, but not all of it is: save it as UTF-8");
    } else if shown.contains(RARE_LINE_ENDS) && !shown.contains(['\n', '\r']) {
        return Err("The file has unusual line ends: save it with LF or CRLF");
    }
    let mut fed = Vec::with_capacity(text.len());
    for line in text.strip_suffix(END_OF_FILE).unwrap_or(&text).split_inclusive(|it| *it == b'\n') {
        // Files that were joined have marks in the middle, too.
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        let (mut line, end) = line.split_at(line.len() - usize::from(line.ends_with(b"\n")));
        // A file that was converted twice has CR CR LF.
        while let (Some(rest), b"\n") = (line.strip_suffix(b"\r"), end) {
            line = rest;
        }
        fed.extend(line.iter().map(|&byte| if byte == b'\r' { b'\n' } else { byte }));
        fed.extend_from_slice(end);
    }
    Ok(fed)
}

/// The same for a file that must be Unicode throughout.
///
/// # Errors
/// Why the file cannot be read, and what to do.
pub fn decode_string(file: &[u8]) -> Result<String, &'static str> {
    String::from_utf8(decode(file)?).map_err(|_| "The file is not UTF-8: save it as UTF-8")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn what_is_no_line_end_or_mark_stays() {
        for text in [&b""[..], b"#", b"# caf\xe9\n~\xff\n", "a\u{2028}b \u{feff}\x1a\n".as_bytes()]
        {
            assert_eq!(decode(text).unwrap(), text);
        }
        assert_eq!(decode(b"\xef\xbb\xbf~\xff\r\n").unwrap(), b"~\xff\n");
    }

    #[test]
    fn joined_files_may_differ_in_their_form() {
        let joined = "\u{feff}# a\r\n\u{feff}b\r# c\rd\ne\r\n\x1a";
        assert_eq!(decode(joined.as_bytes()).unwrap(), b"# a\nb\n# c\nd\ne\n");
    }

    #[test]
    fn encodings_that_cannot_be_read_are_named() {
        let utf32: Vec<u8> = "# a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for unmarked in [utf32, utf16("word", u16::to_le_bytes), utf16("word", u16::to_be_bytes)] {
            assert!(decode(&unmarked).unwrap_err().contains("zero bytes"));
        }
        assert!(decode("# a\u{2028}b".as_bytes()).unwrap_err().contains("line ends"));
        for damaged in [&b"\xff\xfe#\0\n"[..], b"\xff\xfe#\0\x00\xd8\n\0"] {
            assert!(decode(damaged).unwrap_err().contains("UTF-16"));
        }
    }

    proptest! {
        #[test]
        fn every_form_gives_the_same_lines(
            lines in prop::collection::vec("[#a-z][ -~äж😀]{0,9}", 1..6),
            end in prop::sample::select(&["\n", "\r\n", "\r", "\r\r\n"][..]),
            mark in prop::sample::select(&["", "\u{feff}"][..]),
        ) {
            let text = format!("{mark}{}{end}", lines.join(end));
            let wanted = format!("{}\n", lines.join("\n")).into_bytes();
            let wide = [u16::to_le_bytes, u16::to_be_bytes].map(|it| utf16(&format!("\u{feff}{text}"), it));
            for file in wide.into_iter().chain([text.into_bytes()]) {
                prop_assert_eq!(decode(&file), Ok(wanted.clone()));
            }
        }

        #[test]
        fn any_bytes_give_lines_or_an_error(file in prop::collection::vec(any::<u8>(), 0..40)) {
            prop_assert!(!decode(&file).unwrap_or_default().contains(&b'\r'));
        }
    }
}
