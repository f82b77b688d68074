//! Request templates for the benchmark. A template is encoded once, and its fixed-width placeholders are filled with new
//! numbers each time it is sent.
//!
//! | In a template | Meaning |
//! |---|---|
//! | `{k}` | The number of the key, in ten digits |
//! | `{r}` | The number of any key |
//! | `{500}` | A random number below 500 |
//! | `=300` | A word of 300 bytes |
//! | `[ 10 f{i} v ]` | The words ten times, with `{i}` counting |
//! | `;` | The end of one request, and the start of another |

use anyhow::{Context, Result};
use larder_base::rng::Rng;

const KEY_DIGITS: usize = 10;

struct Place {
    at: usize,
    digits: usize,
    /// `None` for the number of the key.
    below: Option<u64>,
}

/// One or more encoded requests.
#[derive(Default)]
pub struct Template {
    bytes: Vec<u8>,
    places: Vec<Place>,
    /// How many requests it has.
    pub requests: usize,
}

impl Template {
    /// Parses a template for a data set of so many keys.
    pub fn parse(text: &str, keys: u64) -> Result<Template> {
        let mut template = Template::default();
        for request in text.split(';').filter(|request| !request.is_empty()) {
            let words = expand(request)?;
            template.bytes.extend(format!("*{}\r\n", words.len()).bytes());
            words.iter().try_for_each(|word| template.push_word(word, keys))?;
            template.requests += 1;
        }
        Ok(template)
    }

    fn push_word(&mut self, word: &str, keys: u64) -> Result<()> {
        let (mut bytes, mut places) = (Vec::new(), Vec::new());
        if let Some(len) = word.strip_prefix('=') {
            let mut rng = Rng::new(1);
            let letters = b"abcdefghijklmnopqrstuvwxyz";
            bytes.resize_with(len.parse()?, || letters[rng.below_usize(letters.len())]);
        } else {
            let mut rest = word;
            while let Some((before, after)) = rest.split_once('{') {
                let (name, after) = after.split_once('}').context("a brace is not closed")?;
                let (digits, below) = match name {
                    "k" => (KEY_DIGITS, None),
                    "r" => (KEY_DIGITS, Some(keys)),
                    _ => ((name.parse::<u64>()? - 1).to_string().len(), Some(name.parse()?)),
                };
                bytes.extend(before.bytes());
                places.push(Place { at: bytes.len(), digits, below });
                bytes.resize(bytes.len() + digits, b'0');
                rest = after;
            }
            bytes.extend(rest.bytes());
        }
        self.bytes.extend(format!("${}\r\n", bytes.len()).bytes());
        let start = self.bytes.len();
        self.places.extend(places.into_iter().map(|place| Place { at: start + place.at, ..place }));
        self.bytes.extend(bytes.iter().chain(b"\r\n"));
        Ok(())
    }

    /// Appends the requests for one key.
    pub fn write(&self, key: u64, rng: &mut Rng, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for place in &self.places {
            let mut number = place.below.map_or(key, |below| rng.below(below));
            for digit in out[start + place.at..][..place.digits].iter_mut().rev() {
                *digit = b'0' + u8::try_from(number % 10).unwrap_or(0);
                number /= 10;
            }
        }
    }
}

/// The words of a request, with its repetitions written out.
fn expand(request: &str) -> Result<Vec<String>> {
    let (mut words, mut expanded) = (request.split_whitespace(), Vec::new());
    while let Some(word) = words.next() {
        if word != "[" {
            expanded.push(word.to_owned());
            continue;
        }
        let times: usize = words.next().context("a repetition has a count")?.parse()?;
        let repeated: Vec<&str> = words.by_ref().take_while(|word| *word != "]").collect();
        for time in 0..times {
            expanded.extend(repeated.iter().map(|word| word.replace("{i}", &time.to_string())));
        }
    }
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_written_as_requests() {
        let (template, mut out) =
            (Template::parse("HSET h{k} [ 2 f{i} {1} ] ; GET =1", 5).unwrap(), Vec::new());
        template.write(42, &mut Rng::new(1), &mut out);
        let text = String::from_utf8(out).unwrap().replace("\r\n", " ");
        let wanted = "*6 $4 HSET $11 h0000000042 $2 f0 $1 0 $2 f1 $1 0 *2 $3 GET $1 ";
        assert_eq!((template.requests, &text[..text.len() - 2]), (2, wanted));
    }
}
