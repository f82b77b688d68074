//! A cursor over the arguments of a command.

use larder_base::number::{parse_f64, parse_u64};

use crate::error::{Error, shown};

/// The arguments that have not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Words<'a>(pub &'a [&'a [u8]]);

impl<'a> Words<'a> {
    pub fn next(&mut self) -> Option<&'a [u8]> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(first)
    }

    /// The next argument in upper case, if it is short enough to be a keyword, and as it was sent.
    pub fn keyword(&mut self) -> Option<(String, &'a [u8])> {
        self.next().map(|word| (upper(word), word))
    }

    /// Skips the next argument if it is this keyword.
    pub fn eat(&mut self, keyword: &str) -> bool {
        let is_it = self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        is_it && self.next().is_some()
    }

    /// The argument of `option`.
    pub fn value(&mut self, option: &str) -> Result<&'a [u8], Error> {
        self.next().ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    pub fn count(&mut self, option: &str) -> Result<usize, Error> {
        count(self.value(option)?, option)
    }

    pub fn number(&mut self, option: &str) -> Result<f64, Error> {
        let number = parse_f64(self.value(option)?).filter(|number| number.is_finite());
        number.ok_or_else(|| bad(option, "Could not convert argument to expected type"))
    }

    /// A count, followed by that many arguments.
    pub fn list(&mut self, option: &str) -> Result<Words<'a>, Error> {
        let count = self.count(option)?;
        let split = self.0.split_at_checked(count);
        let (list, rest) =
            split.ok_or_else(|| bad(option, "Expected an argument, but none provided"))?;
        self.0 = rest;
        Ok(Words(list))
    }

    pub fn to_vec(self) -> Vec<Vec<u8>> {
        self.0.iter().map(|word| word.to_vec()).collect()
    }
}

pub(crate) fn upper(word: &[u8]) -> String {
    shown(word).to_ascii_uppercase()
}

pub(crate) fn count(text: &[u8], option: &str) -> Result<usize, Error> {
    let count = parse_u64(text).and_then(|count| usize::try_from(count).ok());
    count.ok_or_else(|| bad(option, "Could not convert argument to expected type"))
}

pub(crate) fn bad(option: &str, reason: &str) -> Error {
    Error::new(format!("Bad arguments for {option}: {reason}"))
}

pub(crate) fn unknown(word: &[u8]) -> Error {
    Error::new(format!("Unknown argument `{}`", shown(word)))
}

pub(crate) fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
