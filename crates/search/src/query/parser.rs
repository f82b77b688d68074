//! The grammar of query strings.
//!
//! From dialect 2 on, `-`, `~` and `@field:` apply to the next clause, and a space binds tighter than `|`.
//!
//! In dialect 1, plain words that follow each other are one operand. Then come, from the tightest to the loosest: `|`, `@field:`,
//! the space, `-` and `~`. A `-` reaches up to the next `-`, `~` or quote, and a `~` up to the next `~`.
//!
//! Where the documentation of Redis is silent, these rules follow its replies. `cargo xtask check search` compares them.

use std::sync::Arc;

use super::scanner::Scanner;
use super::{Node, Query, Range};
use crate::error::Error;
use crate::limits::{DEPTH_MAX, QUERY_BYTES_MAX, QUERY_NODES_MAX};
use crate::schema::Schema;
use crate::text::{is_word_byte, to_lower};

/// What a query string is read against.
pub(crate) struct Context<'a> {
    pub schema: &'a Schema,
    /// Names and values, alternating.
    pub params: &'a [&'a [u8]],
    pub dialect: usize,
    /// Not VERBATIM.
    pub stems: bool,
    /// Not NOSTOPWORDS.
    pub drops_stop_words: bool,
    /// The TEXT fields in which words are searched: all, or those of INFIELDS.
    pub text_fields: Vec<usize>,
}

pub(crate) fn parse(text: &[u8], context: &Context<'_>) -> Result<Query, Error> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(Error::new(format!("ERR A query is limited to {QUERY_BYTES_MAX} bytes")));
    }
    let input = Scanner::new(text, context.params);
    let mut parser =
        Parser { input, context, ranges: Vec::new(), depth: 0, nodes: 0, fields_named: 0 };
    let filter = parser.expression(&context.text_fields)?.unwrap_or_else(Node::nothing);
    let knn = if parser.input.eat("=>") { Some(parser.knn()?) } else { None };
    parser.input.skip();
    match parser.input.peek() {
        None => Ok(Query { filter, knn, ranges: parser.ranges }),
        Some(_) => Err(parser.input.error()),
    }
}

pub(super) struct Parser<'a> {
    pub input: Scanner<'a>,
    pub context: &'a Context<'a>,
    pub ranges: Vec<Range>,
    /// Counts the `@field` so far.
    pub fields_named: usize,
    depth: usize,
    nodes: usize,
}

/// A part of a query. It is `None` if it has only stop words, and then counts as if it were not there.
pub(super) type Parsed = Result<Option<Node>, Error>;

pub(super) fn join(mut nodes: Vec<Node>, operator: fn(Arc<[Node]>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(operator(nodes.into())) } else { nodes.pop() }
}

/// How the next clause begins. That decides how far an earlier operator reaches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ahead {
    /// No clause follows.
    End,
    Word,
    StopWord,
    Numeral,
    /// A prefix, a suffix, a wildcard, a fuzzy word or a parameter.
    Pattern,
    Quote,
    Minus,
    Tilde,
    Other,
}

impl Parser<'_> {
    pub fn is_old(&self) -> bool {
        self.context.dialect == 1
    }

    pub fn count(&mut self, nodes: usize) -> Result<(), Error> {
        self.nodes += nodes.max(1);
        match self.nodes > QUERY_NODES_MAX {
            true => Err(Error::new(format!("ERR A query is limited to {QUERY_NODES_MAX} terms"))),
            false => Ok(()),
        }
    }

    fn descend(&mut self) -> Result<(), Error> {
        self.depth += 1;
        match self.depth > DEPTH_MAX {
            true => Err(Error::new(format!("ERR A query is limited to {DEPTH_MAX} levels"))),
            false => Ok(()),
        }
    }

    fn ahead(&mut self) -> Ahead {
        self.input.skip();
        let is_numeral = self.input.numeral_len() > 0;
        match self.input.rest() {
            [] | [b')' | b'|', ..] | [b'=', b'>', ..] => Ahead::End,
            [b'-', ..] if !is_numeral => Ahead::Minus,
            [b'~', ..] => Ahead::Tilde,
            [b'"', ..] => Ahead::Quote,
            [b'*' | b'%' | b'$', ..] => Ahead::Pattern,
            [b'w', b'\'', ..] if !self.is_old() => Ahead::Pattern,
            [first, ..] if is_numeral || is_word_byte(*first) || *first == b'\\' => {
                let mut later = Scanner::new(self.input.rest(), &[]);
                let word = to_lower(&later.word_or_numeral());
                match later.peek() {
                    Some(b'*') => Ahead::Pattern,
                    Some(b'(') if word == b"ismissing" => Ahead::Other,
                    _ if is_numeral => Ahead::Numeral,
                    _ if self.drops(&word) => Ahead::StopWord,
                    _ => Ahead::Word,
                }
            }
            _ => Ahead::Other,
        }
    }

    /// Whether a word without quotes is left out.
    pub fn drops(&self, word: &[u8]) -> bool {
        self.context.drops_stop_words && self.context.schema.is_stop_word(word)
    }

    fn expression(&mut self, fields: &[usize]) -> Parsed {
        if self.ahead() == Ahead::End {
            return Ok(None);
        }
        if self.is_old() {
            return self.sequence(fields, &[]);
        }
        let (mut alternatives, mut all, mut bars) = (Vec::new(), Vec::new(), 0);
        let (named_before, mut follows_bar) = (self.fields_named, false);
        loop {
            let had_only_words = self.fields_named == named_before;
            let clause = self.clause(fields, false)?;
            // Redis reads `a|b|c @f:{x}` as `(a|b|c) @f:{x}`, and applications rely on that filter.
            if bars >= 2 && !follows_bar && had_only_words && self.fields_named > named_before {
                alternatives.extend(join(std::mem::take(&mut all), Node::And));
                all.extend(join(std::mem::take(&mut alternatives), Node::Or));
            }
            all.extend(clause);
            follows_bar = self.ahead() == Ahead::End;
            if follows_bar {
                alternatives.extend(join(std::mem::take(&mut all), Node::And));
                if !self.input.eat("|") {
                    return Ok(join(alternatives, Node::Or));
                }
                bars += 1;
            }
        }
    }

    /// Clauses of dialect 1 that must all match, up to one that begins like one of `ends`.
    fn sequence(&mut self, fields: &[usize], ends: &[Ahead]) -> Parsed {
        let mut all = Vec::new();
        loop {
            all.extend(self.union(fields)?);
            let next = self.ahead();
            if next == Ahead::End || ends.contains(&next) {
                return Ok(join(all, Node::And));
            }
        }
    }

    /// The alternatives of dialect 1.
    fn union(&mut self, fields: &[usize]) -> Parsed {
        let mut alternatives = Vec::from_iter(self.clause(fields, false)?);
        while self.ahead() == Ahead::End && self.input.eat("|") {
            alternatives.extend(self.clause(fields, false)?);
        }
        Ok(join(alternatives, Node::Or))
    }

    /// What follows the `@field:` of TEXT fields.
    pub fn words_of_field(&mut self, fields: &[usize], has_sign: bool) -> Parsed {
        if self.is_old() {
            return self.union(fields);
        }
        let mut all = Vec::from_iter(self.clause(fields, has_sign)?);
        // Redis keeps these in the field. It also keeps them under a `-`, but that would let excluded keys through.
        while !has_sign && matches!(self.ahead(), Ahead::Numeral | Ahead::Pattern) {
            all.extend(self.clause(fields, false)?);
        }
        Ok(join(all, Node::And))
    }

    /// One operand, with the attributes that follow it. `has_sign` if a `-` or `~` applies to it.
    fn clause(&mut self, fields: &[usize], has_sign: bool) -> Parsed {
        self.descend()?;
        let mut node = self.operand(fields, has_sign)?;
        let before = self.input.at;
        if self.input.eat("=>") && self.input.eat("{") {
            node = self.with_attributes(node)?;
        } else {
            self.input.at = before;
        }
        self.depth -= 1;
        self.count(1)?;
        Ok(node)
    }

    fn operand(&mut self, fields: &[usize], has_sign: bool) -> Parsed {
        match self.ahead() {
            Ahead::Minus => {
                self.signed(fields, Node::Not, &[Ahead::Minus, Ahead::Tilde, Ahead::Quote])
            }
            Ahead::Tilde => self.signed(fields, Node::Optional, &[Ahead::Tilde]),
            Ahead::Word | Ahead::Numeral if self.is_old() => self.plain_words(fields),
            Ahead::Other if self.input.eat("(") => {
                let node = self.expression(fields)?;
                self.input.expect(")").map(|()| node)
            }
            Ahead::Other if self.input.eat("@") => self.of_field(fields, has_sign),
            Ahead::Other if self.input.eat("ismissing(") => self.missing(),
            _ => self.term(fields),
        }
    }

    fn signed(
        &mut self,
        fields: &[usize],
        operator: fn(Arc<Node>) -> Node,
        ends: &[Ahead],
    ) -> Parsed {
        self.input.at += 1;
        let node =
            if self.is_old() { self.sequence(fields, ends) } else { self.clause(fields, true) }?;
        Ok(node.map(|node| operator(Arc::new(node))))
    }

    /// The run of words that dialect 1 takes as one operand. Only the first two may be numbers.
    fn plain_words(&mut self, fields: &[usize]) -> Parsed {
        let mut all = Vec::from_iter(self.term(fields)?);
        loop {
            match (self.ahead(), all.len()) {
                (Ahead::Word, _) | (Ahead::Numeral, 1) => all.extend(self.term(fields)?),
                _ => return Ok(join(all, Node::And)),
            }
        }
    }
}
