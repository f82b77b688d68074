//! Replies as text: as they are for programs, and with types and quotes for people.

use larder_admin::Value;

use super::session::word;

/// The characters that a quoted string shows as they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Alphabet {
    /// All printable ones.
    Unicode,
    /// Only those of ASCII, as in redis-cli.
    Ascii,
}

/// Whether the reply to a command is prose or a table, which people want to see without quotes.
pub fn answers_with_text(words: &[Vec<u8>]) -> bool {
    matches!(
        (word(words, 0).as_str(), word(words, 1).as_str()),
        ("INFO" | "LOLWUT", _)
            | ("CLUSTER", "INFO" | "NODES")
            | ("CLIENT", "INFO" | "LIST")
            | ("MEMORY", "DOCTOR" | "MALLOC-STATS")
            | ("LATENCY", "DOCTOR" | "GRAPH")
    )
}

/// Each string or number of a reply on a line of its own. A missing value is an empty line.
pub fn raw(reply: &Value) -> Vec<u8> {
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            values.iter().flat_map(raw).collect()
        }
        Value::Map(pairs) => {
            pairs.iter().flat_map(|(key, value)| [raw(key), raw(value)].concat()).collect()
        }
        Value::Attribute(_, value) => raw(value),
        Value::Integer(number) => format!("{number}\n").into_bytes(),
        Value::Boolean(truth) => format!("{}\n", u8::from(*truth)).into_bytes(),
        other => [other.as_bytes().unwrap_or_default(), b"\n"].concat(),
    }
}

/// A reply for a terminal. No control character of the server's gets through.
pub fn typed(reply: &Value, is_text: bool, alphabet: Alphabet) -> String {
    lines(reply, is_text, alphabet).into_iter().map(|line| line + "\n").collect()
}

/// A string in the quotes that the prompt reads.
pub fn quoted(bytes: &[u8], alphabet: Alphabet) -> String {
    let ascii = |byte: &u8| match byte {
        b'\'' => "'".to_owned(),
        7 => r"\a".to_owned(),
        8 => r"\b".to_owned(),
        _ => byte.escape_ascii().to_string(),
    };
    match alphabet {
        Alphabet::Unicode => format!("\"{}\"", escaped(bytes, &['"', '\\'])),
        Alphabet::Ascii => format!("\"{}\"", bytes.iter().map(ascii).collect::<String>()),
    }
}

fn lines(reply: &Value, is_text: bool, alphabet: Alphabet) -> Vec<String> {
    let lines = |reply: &Value, is_text| lines(reply, is_text, alphabet);
    let tagged = |tag: &str, text: &[u8]| format!("({tag}) {}", escaped(text, &[]));
    vec![match reply {
        Value::Bulk(text) if is_text => return text_lines(text),
        Value::Verbatim(_, text) => return text_lines(text),
        Value::Attribute(_, value) => return lines(value, is_text),
        Value::Array(values) | Value::Push(values) | Value::Set(values) if !values.is_empty() => {
            let mark = if matches!(reply, Value::Set(_)) { '~' } else { ')' };
            return numbered(values.iter().map(|value| lines(value, false)).collect(), mark);
        }
        Value::Map(pairs) if !pairs.is_empty() => {
            let pair = |(key, value): &(Value, Value)| {
                indented(&format!("{} => ", lines(key, false).join(" ")), lines(value, false))
            };
            return numbered(pairs.iter().map(pair).collect(), '#');
        }
        Value::Array(_) | Value::Push(_) => "(empty array)".to_owned(),
        Value::Set(_) => "(empty set)".to_owned(),
        Value::Map(_) if alphabet == Alphabet::Ascii => "(empty hash)".to_owned(),
        Value::Map(_) => "(empty map)".to_owned(),
        Value::Null | Value::NullArray => "(nil)".to_owned(),
        Value::Simple(text) => escaped(text, &[]),
        Value::Bulk(text) => quoted(text, alphabet),
        Value::Error(text) | Value::BulkError(text) => tagged("error", text),
        Value::Double(text) => tagged("double", text),
        Value::BigNumber(text) => tagged("big number", text),
        Value::Integer(number) => format!("(integer) {number}"),
        Value::Boolean(truth) => format!("({truth})"),
    }]
}

fn text_lines(text: &[u8]) -> Vec<String> {
    let lines = text.trim_ascii_end().split(|byte| *byte == b'\n');
    lines.map(|line| escaped(line.trim_ascii_end(), &[])).collect()
}

fn numbered(items: Vec<Vec<String>>, mark: char) -> Vec<String> {
    let width = items.len().to_string().len();
    (1_usize..)
        .zip(items)
        .flat_map(|(number, item)| indented(&format!("{number:>width$}{mark} "), item))
        .collect()
}

/// Puts `head` before the first line, and as many blanks before the others.
fn indented(head: &str, lines: Vec<String>) -> Vec<String> {
    let blanks = " ".repeat(head.chars().count());
    let heads = std::iter::once(head).chain(std::iter::repeat(blanks.as_str()));
    heads.zip(lines).map(|(head, line)| format!("{head}{line}")).collect()
}

/// Bytes in the notation that the prompt reads. Printable UTF-8 stays as it is.
fn escaped(bytes: &[u8], special: &[char]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() {
                text += &letter.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().to_string();
            } else {
                text.extend(special.contains(&letter).then_some('\\').into_iter().chain([letter]));
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_replies_are_numbered_and_aligned() {
        let wire = b"*3\r\n:1\r\n*2\r\n$1\r\na\r\n_\r\n%1\r\n+k\r\n~2\r\n#t\r\n,1.5\r\n";
        let (reply, _) = larder_protocol::parse(wire).unwrap().unwrap();
        let expected = "1) (integer) 1\n2) 1) \"a\"\n   2) (nil)\n3) 1# k => 1~ (true)\n           2~ (double) 1.5\n";
        assert_eq!(typed(&reply, false, Alphabet::Unicode), expected);
        assert_eq!(raw(&reply), b"1\na\n\nk\n1\n1.5\n");
    }

    #[test]
    fn a_printed_string_can_be_typed_again_and_cannot_command_the_terminal() {
        let bytes: Vec<u8> = (0..=255).chain("é\u{9b}".bytes()).collect();
        let printed = typed(&Value::Bulk(bytes.clone()), false, Alphabet::Unicode);
        assert!(printed.contains('é') && !printed.trim_end().contains(char::is_control));
        assert_eq!(larder_protocol::split_words(printed.as_bytes()), Some(vec![bytes]));
    }
}
