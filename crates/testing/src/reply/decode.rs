//! Reads one reply from a blocking stream, and refuses anything that is not well-formed.

use std::io::{self, BufRead, ErrorKind, Read};
use std::str::FromStr;

use super::Reply;

/// Reads a reply, and appends its bytes to `frame`.
pub(crate) fn decode(input: &mut dyn BufRead, frame: &mut Vec<u8>) -> io::Result<Reply> {
    Decoder { input, frame }.reply()
}

impl Reply {
    /// Reads one reply from the start of a stream or a byte slice. A command in an AOF reads as an array.
    pub fn read_from(input: &mut impl BufRead) -> io::Result<Reply> {
        decode(input, &mut Vec::new())
    }
}

struct Decoder<'d> {
    input: &'d mut dyn BufRead,
    frame: &'d mut Vec<u8>,
}

impl Decoder<'_> {
    fn reply(&mut self) -> io::Result<Reply> {
        let line = self.line()?;
        Ok(match line.split_at_checked(1).ok_or_else(|| malformed(&line))? {
            ("+", text) => Reply::Status(text.to_owned()),
            ("-", text) => Reply::Error(text.to_owned()),
            (":", digits) => Reply::Integer(number(digits)?),
            (",", text) => Reply::Double(text.to_owned()),
            ("(", digits) => Reply::BigNumber(digits.to_owned()),
            ("#", truth @ ("t" | "f")) => Reply::Boolean(truth == "t"),
            ("$", "-1") | ("_", "") => Reply::Nil,
            ("*", "-1") => Reply::NilArray,
            ("$", size) => Reply::Bulk(self.bulk(size)?),
            ("!", size) => Reply::Error(lossy(&self.bulk(size)?)),
            ("=", size) => match self.bulk(size)?.split_at_checked(3) {
                Some((format, [b':', text @ ..])) => Reply::Verbatim(lossy(format), text.to_vec()),
                _ => return Err(malformed(&line)),
            },
            ("*", count) => Reply::Array(self.items(count)?),
            ("~", count) => Reply::Set(self.items(count)?),
            (">", count) => Reply::Push(self.items(count)?),
            ("%", count) => Reply::Map(self.pairs(count)?),
            ("|", count) => Reply::Attribute(self.pairs(count)?, Box::new(self.reply()?)),
            _ => return Err(malformed(&line)),
        })
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.input.read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(lossy(&self.without_line_end(line)?))
    }

    fn bulk(&mut self, size: &str) -> io::Result<Vec<u8>> {
        let (size, mut bytes) = (number::<u64>(size)?.saturating_add(2), Vec::new());
        if self.input.take(size).read_to_end(&mut bytes)? as u64 != size {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.without_line_end(bytes)
    }

    fn without_line_end(&mut self, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if !bytes.ends_with(b"\r\n") {
            return Err(malformed(&lossy(&bytes)));
        }
        self.frame.extend_from_slice(&bytes);
        bytes.truncate(bytes.len() - 2);
        Ok(bytes)
    }

    fn items(&mut self, count: &str) -> io::Result<Vec<Reply>> {
        (0..number::<usize>(count)?).map(|_| self.reply()).collect()
    }

    fn pairs(&mut self, count: &str) -> io::Result<Vec<(Reply, Reply)>> {
        (0..number::<usize>(count)?).map(|_| Ok((self.reply()?, self.reply()?))).collect()
    }
}

fn number<T: FromStr>(digits: &str) -> io::Result<T> {
    digits.parse().map_err(|_| malformed(digits))
}

/// Escapes the bytes that are not UTF-8, so that two errors which quote different binary arguments stay different.
fn lossy(bytes: &[u8]) -> String {
    let escaped = |chunk: std::str::Utf8Chunk<'_>| {
        format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())
    };
    str::from_utf8(bytes).map_or_else(|_| bytes.utf8_chunks().map(escaped).collect(), str::to_owned)
}

fn malformed(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the reply is not RESP: '{text:.200}'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY_TYPE: &[u8] =
        b"*9\r\n+OK\r\n:-7\r\n$3\r\n\xff\r\n\r\n%1\r\n+k\r\n,1.5\r\n~2\r\n_\r\n*-1\r\n\
        >1\r\n#t\r\n=5\r\ntxt:a\r\n|1\r\n+a\r\n$-1\r\n(12\r\n!5\r\nERR x\r\n";

    #[test]
    fn every_type_is_kept() {
        let mut frame = Vec::new();
        let reply = decode(&mut &*[EVERY_TYPE, b"+next\r\n"].concat(), &mut frame).unwrap();
        assert_eq!(frame, EVERY_TYPE);
        assert_eq!(
            format!("{reply:?}"),
            r#"[+OK, -7, "\xff\r\n", map [(+k, double 1.5)], set [nil, nil array], push [true], txt "a", big number 12 with attributes [(+a, nil)], -ERR x]"#
        );
        assert_eq!(reply[1], -7);
        assert_ne!(Reply::Bulk(b"-7".to_vec()), -7);
        assert_eq!(reply[3], ["k", "1.5"]);
        assert_ne!(reply[3], ["k"]);
        assert_eq!(reply[3]["k"], "1.5");
        assert_eq!(reply[4].outline(), "[nil nil]");
        assert_eq!(reply.first_error(), Some("ERR x"));
    }

    #[test]
    fn short_and_malformed_replies_are_told_apart() {
        let failure = |mut bytes: &[u8]| Reply::read_from(&mut bytes).unwrap_err().kind();
        for end in 0..EVERY_TYPE.len() {
            assert_eq!(failure(&EVERY_TYPE[..end]), ErrorKind::UnexpectedEof, "{end}");
        }
        for text in ["\r\n", "+OK\n", "?\r\n", ":x\r\n", "$1\r\nabc", "*-2\r\n", "=1\r\na\r\n"] {
            assert_eq!(failure(text.as_bytes()), ErrorKind::InvalidData, "{text}");
        }
    }
}
