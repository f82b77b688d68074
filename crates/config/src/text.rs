//! Text files as editors and shells save them: any line ends, byte order marks, UTF-16. Configuration and ACL files pass through
//! here first, because a line end that is not recognised turns every line after a comment into a part of it, passwords included.
//! It must never know what the lines mean.

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Ctrl-Z, which DOS programs put at the end of a text.
const END_OF_FILE: &[u8] = b"\x1a";
/// The other line ends of Unicode.
const RARE_LINE_ENDS: [char; 5] = ['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];

/// The text with LF line ends and without byte order marks. UTF-16 becomes UTF-8; other bytes stay as they are, since comments and
/// the patterns of ACL files need not be UTF-8.
///
/// # Errors
/// Why the encoding cannot be read, and what to do.
pub fn decode(file: &[u8]) -> Result<Vec<u8>, &'static str> {
    let text = match file {
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0x7f, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0x7f, ..] => {
            return Err("The file is UTF-32: save it as UTF-8");
        }
        // Without a byte order mark, UTF-16 shows in its first character, which is ASCII.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => from_utf16(file, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => from_utf16(file, u16::from_be_bytes)?,
        _ => file.to_vec(),
    };
    let text = with_line_feeds(text.strip_suffix(END_OF_FILE).unwrap_or(&text));
    // Files that were joined have marks in the middle, too.
    let lines = text.split_inclusive(|byte| *byte == b'\n').flat_map(|mut line| {
        while let Some(rest) = line.strip_prefix(BYTE_ORDER_MARK) {
            line = rest;
        }
        line
    });
    Ok(lines.copied().collect())
}

fn from_utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, &'static str> {
    const DAMAGED: &str = "The file begins as UTF-16, but not all of it is: save it as UTF-8";
    let (pairs, []) = file.as_chunks() else { return Err(DAMAGED) };
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.map(String::into_bytes).map_err(|_| DAMAGED)
}

fn with_line_feeds(text: &[u8]) -> Vec<u8> {
    // In a file with ordinary line ends the rare ones are characters of a comment or a value.
    if !text.iter().any(|byte| matches!(byte, b'\n' | b'\r'))
        && let Ok(text) = str::from_utf8(text)
    {
        return text.replace(RARE_LINE_ENDS, "\n").into_bytes();
    }
    let mut fed = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let (mut line, end) = line.split_at(line.len() - usize::from(line.ends_with(b"\n")));
        // A file that was converted twice has CR CR LF.
        while let (Some(rest), b"\n") = (line.strip_suffix(b"\r"), end) {
            line = rest;
        }
        fed.extend(line.iter().map(|&byte| if byte == b'\r' { b'\n' } else { byte }));
        fed.extend_from_slice(end);
    }
    fed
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
    }

    #[test]
    fn joined_files_may_differ_in_their_form() {
        let joined = "\u{feff}# a\r\n\u{feff}b\r# c\rd\ne\r\n\x1a";
        assert_eq!(decode(joined.as_bytes()).unwrap(), b"# a\nb\n# c\nd\ne\n");
    }

    #[test]
    fn encodings_that_cannot_be_read_are_named() {
        let utf32: Vec<u8> = "# a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        assert!(decode(&utf32).unwrap_err().contains("UTF-32"));
        for damaged in [&b"\xff\xfe#\0\n"[..], b"\xff\xfe#\0\x00\xd8\n\0"] {
            assert!(decode(damaged).unwrap_err().contains("UTF-16"));
        }
    }

    proptest! {
        #[test]
        fn every_form_gives_the_same_lines(
            lines in prop::collection::vec("[#a-z][ -~äж😀]{0,9}", 1..6),
            end in prop::sample::select(&["\n", "\r\n", "\r", "\r\r\n", "\u{85}", "\u{2028}"][..]),
            mark in prop::sample::select(&["", "\u{feff}"][..]),
        ) {
            let text = format!("{mark}{}{end}", lines.join(end));
            let wanted = format!("{}\n", lines.join("\n")).into_bytes();
            let wide = [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes)];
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
