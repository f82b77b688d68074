//! The clauses of a query that search TEXT fields: words, patterns and phrases.

use super::parser::{Parsed, Parser};
use super::scanner::unescape;
use super::{Node, Test};
use crate::error::{Error, shown};
use crate::limits::{FUZZY_BYTES_MAX, WILDCARD_BYTES_MAX};
use crate::pattern::Pattern;
use crate::text::{for_each_word, to_lower};

/// The most `%` on each side of a fuzzy word.
const EDITS_MAX: u32 = 3;

impl Parser<'_> {
    pub fn term(&mut self, fields: &[usize]) -> Parsed {
        self.count(fields.len())?;
        let term = |pattern| Node::leaf(fields, Test::Term(pattern));
        if self.input.eat("%") {
            return Ok(Some(term(self.fuzzy()?)));
        }
        if !self.is_old() && self.input.eat("w'") {
            let text = to_lower(self.input.quoted(b'\'')?);
            return Ok(Some(term(self.wildcard(&text)?)));
        }
        let is_suffix = self.input.eat("*");
        let is_parameter = self.input.peek() == Some(b'$');
        let word = if self.input.eat_here("\"") {
            let text = self.input.quoted(b'"')?;
            if !is_suffix && self.input.peek() != Some(b'*') {
                return self.phrase(fields, text);
            }
            to_lower(&unescape(text))
        } else {
            match self.word()? {
                Some(word) => word,
                None if is_suffix => return Ok(Some(Node::All)),
                None => return Err(self.input.error()),
            }
        };
        Ok(match Pattern::of_affix(word, is_suffix, self.input.eat_here("*")) {
            // A parameter is a value to look for, so its condition must not vanish.
            Some(Pattern::Exact(word)) if self.drops(&word) => is_parameter.then(Node::nothing),
            Some(Pattern::Exact(word)) if self.context.stems => Some(term(Pattern::stemmed(word))),
            pattern => Some(pattern.map_or_else(Node::nothing, term)),
        })
    }

    /// The word or the parameter that comes here, in lower case.
    fn word(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.input.eat_here("$") {
            return Ok(Some(to_lower(self.input.parameter()?)));
        }
        let word = self.input.word_or_numeral();
        Ok((!word.is_empty()).then(|| to_lower(&word)))
    }

    pub fn wildcard(&mut self, text: &[u8]) -> Result<Pattern, Error> {
        if text.iter().skip_while(|byte| **byte != b'*').count() > WILDCARD_BYTES_MAX {
            return Err(Error::new(format!(
                "ERR A wildcard is limited to {WILDCARD_BYTES_MAX} bytes from its first `*` on"
            )));
        }
        Ok(Pattern::of_wildcard(text))
    }

    /// What follows the first `%`.
    fn fuzzy(&mut self) -> Result<Pattern, Error> {
        let mut edits = 1;
        while edits < EDITS_MAX && self.input.eat("%") {
            edits += 1;
        }
        self.input.skip_spaces();
        let word = self.word()?.ok_or_else(|| self.input.error())?;
        (0..edits).try_for_each(|_| self.input.expect("%"))?;
        match String::from_utf8(word) {
            Ok(word) if word.len() <= FUZZY_BYTES_MAX => Ok(Pattern::Fuzzy { word, edits }),
            _ => Err(Error::new(format!(
                "ERR A fuzzy word is limited to {FUZZY_BYTES_MAX} bytes of UTF-8"
            ))),
        }
    }

    /// The condition for the text between two quotes.
    pub fn phrase(&mut self, fields: &[usize], text: &[u8]) -> Parsed {
        let mut words = Vec::new();
        if text.is_empty() {
            self.check_empty(fields)?;
            words.push(Vec::new());
        }
        for_each_word(text, &mut |word| words.push(word.to_vec()));
        self.count(words.len() * fields.len().max(1))?;
        if let Some(word) = words.iter().find(|word| self.is_old() && self.drops(word)) {
            return Err(Error::new(format!(
                "Syntax error at offset {} near {}: a phrase cannot have a stop word. Leave it out, or create the index with STOPWORDS 0",
                self.input.at - text.len() - 1,
                shown(word)
            )));
        }
        // The index has no stop words, so it cannot show that any key has such a phrase.
        if words.is_empty() || words.iter().any(|word| self.context.schema.is_stop_word(word)) {
            return Ok(Some(Node::nothing()));
        }
        let test = <[_; 1]>::try_from(words)
            .map_or_else(Test::Phrase, |[word]| Test::Term(Pattern::Exact(word)));
        Ok(Some(Node::leaf(fields, test)))
    }
}
