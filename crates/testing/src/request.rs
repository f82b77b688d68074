//! The forms in which a test writes a command.

use std::io::{self, ErrorKind, Write};

/// One command. It is always sent as an array of strings, as client libraries send it.
///
/// - A string is split at spaces: `"SET key 'two words'"`. A quote counts only at the start of an argument. Double
///   quotes allow the escapes `\n`, `\r`, `\t`, `\xff`, `\"` and `\\`.
/// - An array, slice or vector holds the arguments as they are, which may be binary: `["SET", key, value]`.
pub trait Request {
    /// The name of the command and its arguments. Fails if a string is not one well-formed line.
    fn words(&self) -> io::Result<Vec<Vec<u8>>>;

    /// Appends the command as RESP.
    fn encode_into(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let words = self.words()?;
        write!(out, "*{}\r\n", words.len())?;
        for word in words {
            write!(out, "${}\r\n", word.len())?;
            out.extend_from_slice(&word);
            out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }
}

impl Request for str {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        split(self).ok_or_else(|| {
            let text = format!("a command must be one line with balanced quotes: {self:.200}");
            io::Error::new(ErrorKind::InvalidInput, text)
        })
    }
}

impl Request for String {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        self.as_str().words()
    }
}

impl<W: AsRef<[u8]>> Request for [W] {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.iter().map(|word| word.as_ref().to_vec()).collect())
    }
}

impl<W: AsRef<[u8]>, const N: usize> Request for [W; N] {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        self.as_slice().words()
    }
}

impl<W: AsRef<[u8]>> Request for Vec<W> {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        self.as_slice().words()
    }
}

impl<R: Request + ?Sized> Request for &R {
    fn words(&self) -> io::Result<Vec<Vec<u8>>> {
        (**self).words()
    }
}

/// Adds the start of a command to an error that it caused.
pub(crate) fn blame(request: &dyn Request, error: io::Error) -> io::Error {
    let Ok(words) = request.words() else { return error };
    let line = words.join(&b' ');
    io::Error::new(error.kind(), format!("{:.200}: {error}", String::from_utf8_lossy(&line)))
}

fn split(line: &str) -> Option<Vec<Vec<u8>>> {
    if line.contains('\n') {
        return None;
    }
    let (mut rest, mut words) = (line.trim_ascii_start(), Vec::new());
    while !rest.is_empty() {
        let (word, after) = if rest.starts_with(['"', '\'']) {
            unquote(rest)?
        } else {
            let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
            (word.into(), after)
        };
        words.push(word);
        rest = after.trim_ascii_start();
    }
    (!words.is_empty()).then_some(words)
}

/// The quoted argument at the start of a text, and the text after it.
fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    let (mut bytes, mut word) = (text.bytes(), Vec::new());
    let quote = bytes.next()?;
    loop {
        word.push(match bytes.next()? {
            byte if byte == quote => break,
            b'\\' if quote == b'"' => match bytes.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'x' => {
                    let digits = [bytes.next()?, bytes.next()?];
                    u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
                }
                byte => byte,
            },
            byte => byte,
        });
    }
    let after = text.get(text.len() - bytes.len()..)?;
    (after.is_empty() || after.starts_with(' ')).then_some((word, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_at_spaces_outside_quotes() {
        let words = r#" SET  '' 'a \n' "\xff\"\n" {"k":1}"#.words().unwrap();
        assert_eq!(words, [&b"SET"[..], b"", b"a \\n", b"\xff\"\n", b"{\"k\":1}"]);
        for line in ["", "GET 'a", "GET 'a'b", "PING\r\nPING", r#"GET "\xg0""#] {
            assert!(line.words().is_err(), "{line}");
        }
    }
}
