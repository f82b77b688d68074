//! The grammar of query strings.
//!
//! From dialect 2 on, `-`, `~` and `@field:` apply to the next clause, and a space binds tighter than `|`. In dialect 1 they
//! reach further, and the space and `|` group from the left.

use std::ops::Bound::{Excluded, Included, Unbounded};

use super::scanner::{Scanner, unescape};
use super::{Node, Pattern, Query, Range};
use crate::error::{Error, shown};
use crate::limits::{DEPTH_MAX, QUERY_BYTES_MAX, QUERY_NODES_MAX};
use crate::schema::{Field, FieldKind, Schema};
use crate::text::{for_each_word, is_word_byte, normal_tag, stem, to_lower};

/// A prefix or a suffix with fewer bytes matches nothing, as in Redis.
const AFFIX_BYTES_MIN: usize = 2;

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
    /// The TEXT fields in which a word without a field is searched.
    pub text_fields: Vec<usize>,
}

pub(crate) fn parse(text: &[u8], context: &Context<'_>) -> Result<Query, Error> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(Error::new(format!("ERR A query is limited to {QUERY_BYTES_MAX} bytes")));
    }
    let input = Scanner::new(text, context.params);
    let mut parser = Parser { input, context, ranges: Vec::new(), depth: 0, nodes: 0 };
    let filter = parser.expression(&context.text_fields)?.unwrap_or(Node::NOTHING);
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
    depth: usize,
    nodes: usize,
}

/// A part of a query. It is `None` if it has only stop words, and then counts as if it were not there.
type Parsed = Result<Option<Node>, Error>;

fn join(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(operator(nodes)) } else { nodes.pop() }
}

impl<'a> Parser<'a> {
    fn is_old(&self) -> bool {
        self.context.dialect == 1
    }

    fn count(&mut self, nodes: usize) -> Result<(), Error> {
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

    fn is_at_clause(&mut self) -> bool {
        self.input.skip();
        !matches!(self.input.rest(), [] | [b')' | b'|', ..] | [b'=', b'>', ..])
    }

    fn expression(&mut self, fields: &[usize]) -> Parsed {
        if self.is_old() {
            return self.expression_from_left(fields, false);
        }
        let mut alternatives = Vec::new();
        let mut is_first = true;
        while std::mem::take(&mut is_first) && self.is_at_clause() || self.input.eat("|") {
            let mut all = Vec::from_iter(self.clause(fields)?);
            while self.is_at_clause() {
                all.extend(self.clause(fields)?);
            }
            alternatives.extend(join(all, Node::And));
        }
        Ok(join(alternatives, Node::Or))
    }

    /// An expression of dialect 1. With `is_of_field`, it ends before the next field.
    fn expression_from_left(&mut self, fields: &[usize], is_of_field: bool) -> Parsed {
        let (mut nodes, mut is_union, depth) = (Vec::new(), false, self.depth);
        loop {
            self.input.skip();
            let before = self.input.at;
            let has_bar = self.input.eat("|");
            if !has_bar && !self.is_at_clause() {
                break;
            }
            let mut ahead = self.input.rest().iter().filter(|byte| !b" -~(".contains(byte));
            if is_of_field && ahead.next() == Some(&b'@') {
                self.input.at = before;
                break;
            }
            if has_bar != is_union && nodes.len() > 1 {
                self.descend()?;
                nodes = Vec::from_iter(join(nodes, if is_union { Node::Or } else { Node::And }));
            }
            is_union = has_bar;
            nodes.extend(self.clause(fields)?);
        }
        self.depth = depth;
        Ok(join(nodes, if is_union { Node::Or } else { Node::And }))
    }

    /// One operand, with the attributes that follow it.
    fn clause(&mut self, fields: &[usize]) -> Parsed {
        self.descend()?;
        self.input.skip();
        let mut node = self.operand(fields)?;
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

    fn operand(&mut self, fields: &[usize]) -> Parsed {
        if self.input.eat("(") {
            let node = self.expression(fields)?;
            self.input.expect(")")?;
            return Ok(node);
        }
        for (sign, operator) in [("-", Node::Not as fn(_) -> _), ("~", Node::Optional)] {
            if self.input.eat(sign) {
                let reaches_far = self.is_old();
                let node = if reaches_far { self.expression(fields) } else { self.clause(fields) };
                return Ok(node?.map(|node| operator(Box::new(node))));
            }
        }
        if self.input.eat("@") {
            return self.of_field();
        }
        if self.input.eat("ismissing(") {
            return self.missing();
        }
        if self.input.eat("%") {
            return Err(Error::unsupported("fuzzy matching (%word%)"));
        }
        if self.input.eat("\"") {
            return self.phrase(fields);
        }
        self.term(fields)
    }

    /// The field whose name comes next. Dialect 1 tolerates an unknown one, which matches nothing.
    pub fn field(&mut self) -> Result<Option<(usize, &'a Field)>, Error> {
        let at = self.input.at.saturating_sub(1);
        let name = unescape(self.input.escaped_while(|it| is_word_byte(it) || b"$.".contains(&it)));
        match self.context.schema.field(&name) {
            _ if name.is_empty() => Err(self.input.error()),
            None if !self.is_old() => {
                Err(Error::new(format!("Unknown field at offset {at} near {}", shown(&name))))
            }
            found => Ok(found),
        }
    }

    /// The positions of those fields that queries can match.
    fn searchable(&self, fields: &[(usize, &Field)], kind: &str) -> Result<Vec<usize>, Error> {
        let wrong = fields.iter().find(|(_, field)| field.kind.name() != kind);
        if let Some((_, field)) = wrong.filter(|_| !self.is_old()) {
            let (name, is) = (shown(&field.name), field.kind.name());
            return Err(Error::new(format!("Expected a {kind} field, but `{name}` is {is}")));
        }
        let usable = fields.iter().filter(|(_, it)| it.is_indexed && it.kind.name() == kind);
        Ok(usable.map(|(at, _)| *at).collect())
    }

    fn of_field(&mut self) -> Parsed {
        let mut named = Vec::from_iter(self.field()?);
        while self.input.eat_here("|") {
            self.count(1)?;
            named.extend(self.field()?);
        }
        if !self.input.eat(":") {
            return self.comparison(&named);
        }
        if self.input.eat("{") {
            return self.tags(&self.searchable(&named, "TAG")?);
        }
        if !self.input.eat("[") {
            let fields = self.searchable(&named, "TEXT")?;
            return match self.is_old() {
                true => self.expression_from_left(&fields, true),
                false if self.input.eat("''") => {
                    self.check_empty(&fields)?;
                    Ok(Some(Node::Term { fields, pattern: Pattern::Exact(Vec::new()) }))
                }
                false => self.clause(&fields),
            };
        }
        if self.input.eat("VECTOR_RANGE") {
            return self.vector_range(named.first().copied()).map(Some);
        }
        let low = self.input.bound()?;
        self.input.eat(",");
        let high = if self.input.eat("]") {
            low
        } else {
            let high = self.input.bound()?;
            self.input.expect("]")?;
            high
        };
        let fields = self.searchable(&named, "NUMERIC")?;
        let between = |field| Node::Between { field, range: (low, high) };
        Ok(join(fields.into_iter().map(between).collect(), Node::Or).or(Some(Node::NOTHING)))
    }

    /// `@field >= number` and the like.
    fn comparison(&mut self, named: &[(usize, &Field)]) -> Parsed {
        let operators = ["==", "!=", ">=", "<=", ">", "<"];
        let operator = operators.into_iter().find(|operator| self.input.eat(operator));
        let operator = operator.ok_or_else(|| self.input.error())?;
        let number = self.input.number()?;
        let range = match operator {
            ">=" => (Included(number), Unbounded),
            "<=" => (Unbounded, Included(number)),
            ">" => (Excluded(number), Unbounded),
            "<" => (Unbounded, Excluded(number)),
            _ => (Included(number), Included(number)),
        };
        let field = self.searchable(named, "NUMERIC")?.pop();
        let node = field.map_or(Node::NOTHING, |field| Node::Between { field, range });
        Ok(Some(if operator == "!=" { Node::Not(Box::new(node)) } else { node }))
    }

    fn missing(&mut self) -> Parsed {
        self.input.expect("@")?;
        let found = self.field()?;
        self.input.expect(")")?;
        match found {
            Some((field, it)) if it.indexes_missing => Ok(Some(Node::Missing { field })),
            Some((_, it)) => Err(Error::new(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(&it.name)
            ))),
            None => Ok(Some(Node::NOTHING)),
        }
    }

    fn check_empty(&self, fields: &[usize]) -> Result<(), Error> {
        let allows =
            |at: &usize| self.context.schema.fields.get(*at).is_some_and(|it| it.indexes_empty);
        match fields.is_empty() || fields.iter().any(allows) {
            true => Ok(()),
            false => Err(Error::new(
                "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
            )),
        }
    }

    /// The alternatives between `{` and `}`.
    fn tags(&mut self, fields: &[usize]) -> Parsed {
        let field = fields.first().and_then(|at| self.context.schema.fields.get(*at));
        let keeps_case = field
            .is_some_and(|it| matches!(it.kind, FieldKind::Tag { is_case_sensitive: true, .. }));
        let normal = |tag: &[u8]| normal_tag(tag, keeps_case);
        let mut alternatives = Vec::new();
        loop {
            self.count(fields.len())?;
            let pattern = if self.input.eat("\"") {
                Some(Pattern::Exact(normal(&unescape(self.input.quoted(b'"')?))))
            } else if self.input.eat("'") {
                Some(Pattern::Exact(normal(&unescape(self.input.quoted(b'\'')?))))
            } else if self.input.eat("w'") {
                Some(wildcard(&normal(self.input.quoted(b'\'')?)))
            } else {
                let is_suffix = self.input.eat("*");
                let tag = match self.input.eat_here("$") {
                    true => self.input.parameter()?.to_vec(),
                    false => match self.input.escaped_while(|byte| !b"|{}*".contains(&byte)) {
                        [] => return Err(self.input.error()),
                        tag => unescape(tag),
                    },
                };
                affix_pattern(normal(&tag), is_suffix, self.input.eat_here("*"))
            };
            if pattern == Some(Pattern::Exact(Vec::new())) {
                self.check_empty(fields)?;
            }
            alternatives
                .extend(pattern.map(|pattern| Node::Term { fields: fields.to_vec(), pattern }));
            if !self.input.eat("|") {
                self.input.expect("}")?;
                return Ok(join(alternatives, Node::Or).or(Some(Node::NOTHING)));
            }
        }
    }

    fn phrase(&mut self, fields: &[usize]) -> Parsed {
        let text = self.input.quoted(b'"')?;
        let mut words = Vec::new();
        if text.is_empty() {
            self.check_empty(fields)?;
            words.push(Vec::new());
        }
        for_each_word(text, &mut |word| {
            if !self.context.schema.is_stop_word(word) {
                words.push(word.to_vec());
            }
        });
        self.count(words.len() * fields.len().max(1))?;
        let fields = fields.to_vec();
        Ok(match words.len() {
            0 | 1 => words.pop().map(|word| Node::Term { fields, pattern: Pattern::Exact(word) }),
            _ => Some(Node::Phrase { fields, words }),
        })
    }

    fn term(&mut self, fields: &[usize]) -> Parsed {
        self.count(fields.len())?;
        let term = |pattern| Node::Term { fields: fields.to_vec(), pattern };
        if !self.is_old() && self.input.eat("w'") {
            return Ok(Some(term(wildcard(&to_lower(self.input.quoted(b'\'')?)))));
        }
        let is_suffix = self.input.eat("*");
        let is_parameter = self.input.eat_here("$");
        let word = if is_parameter { self.input.parameter()?.to_vec() } else { self.input.word() };
        if word.is_empty() && !is_parameter {
            return if is_suffix { Ok(Some(Node::All)) } else { Err(self.input.error()) };
        }
        let context = self.context;
        Ok(match affix_pattern(to_lower(&word), is_suffix, self.input.eat_here("*")) {
            Some(Pattern::Exact(word))
                if context.drops_stop_words && context.schema.is_stop_word(&word) =>
            {
                None
            }
            Some(Pattern::Exact(word)) if context.stems => {
                let stem = stem(&word).unwrap_or_else(|| word.clone());
                Some(term(Pattern::Stemmed { word, stem }))
            }
            pattern => Some(pattern.map_or(Node::NOTHING, term)),
        })
    }
}

/// The pattern of a word with a `*` before it, behind it, both or neither. `None` matches nothing.
fn affix_pattern(word: Vec<u8>, is_suffix: bool, is_prefix: bool) -> Option<Pattern> {
    match (is_suffix, is_prefix) {
        (false, false) => Some(Pattern::Exact(word)),
        _ if word.len() < AFFIX_BYTES_MIN => None,
        (false, true) => Some(Pattern::Prefix(word)),
        (true, _) => {
            let mut pattern = vec![b'*'];
            pattern.extend(word.iter().flat_map(|byte| [b'\\', *byte]));
            pattern.extend(is_prefix.then_some(b'*'));
            Some(Pattern::Wildcard(pattern))
        }
    }
}

/// The pattern of `w'...'`, which has no classes of characters.
fn wildcard(text: &[u8]) -> Pattern {
    let mut pattern = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => pattern.extend([byte, bytes.next().unwrap_or(byte)]),
            b'[' => pattern.extend(b"\\["),
            _ => pattern.push(byte),
        }
    }
    Pattern::Wildcard(pattern)
}
