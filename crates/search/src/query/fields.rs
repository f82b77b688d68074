//! The clauses of a query that name a field: tags, numbers, places and `ismissing`.

use std::ops::Bound::{Excluded, Included, Unbounded};

use super::parser::{Parsed, Parser, join};
use super::scanner::unescape;
use super::{Node, Test};
use crate::error::{Error, shown};
use crate::geo::Circle;
use crate::pattern::Pattern;
use crate::schema::{Field, FieldKind};
use crate::text::{is_word_byte, normal_tag};

impl<'a> Parser<'a> {
    /// The field whose name comes next. Dialect 1 tolerates an unknown one, which matches nothing.
    pub fn field(&mut self) -> Result<Option<(usize, &'a Field)>, Error> {
        self.fields_named += 1;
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

    /// What follows an `@`. `outer` are the fields in which words are searched here.
    pub fn of_field(&mut self, outer: &[usize], has_sign: bool) -> Parsed {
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
            let mut fields = self.searchable(&named, "TEXT")?;
            let allowed = if self.is_old() { outer } else { &self.context.text_fields };
            fields.retain(|field| allowed.contains(field));
            if !self.is_old() && self.input.eat("''") {
                return self.phrase(&fields, b"");
            }
            return self.words_of_field(&fields, has_sign);
        }
        if self.input.eat("VECTOR_RANGE") {
            return self.vector_range(named.first().copied()).map(Some);
        }
        let test = self.range_or_circle()?;
        let kind = if let Test::Near(_) = test { "GEO" } else { "NUMERIC" };
        Ok(Some(Node::leaf(&self.searchable(&named, kind)?, test)))
    }

    /// What follows a `[`: one number, two bounds, or a longitude, a latitude, a radius and its unit.
    fn range_or_circle(&mut self) -> Result<Test, Error> {
        let first = self.input.bound()?;
        self.input.eat(",");
        if self.input.eat("]") {
            return Ok(Test::between(first, first));
        }
        let second = self.input.bound()?;
        self.input.eat(",");
        if self.input.eat("]") {
            return Ok(Test::between(first, second));
        }
        let (Included(lon), Included(lat)) = (first, second) else {
            return Err(self.input.error());
        };
        let radius = self.input.number()?;
        self.input.eat(",");
        let circle = Circle::new((lon, lat), radius, self.input.operand()?)?;
        self.input.expect("]").map(|()| Test::Near(circle))
    }

    /// `@field >= number` and the like.
    fn comparison(&mut self, named: &[(usize, &Field)]) -> Parsed {
        let operators = ["==", "!=", ">=", "<=", ">", "<"];
        let operator = operators.into_iter().find(|operator| self.input.eat(operator));
        let operator = operator.ok_or_else(|| self.input.error())?;
        let number = self.input.number()?;
        let (low, high) = match operator {
            ">=" => (Included(number), Unbounded),
            "<=" => (Unbounded, Included(number)),
            ">" => (Excluded(number), Unbounded),
            "<" => (Unbounded, Excluded(number)),
            _ => (Included(number), Included(number)),
        };
        let node = Node::leaf(&self.searchable(named, "NUMERIC")?, Test::between(low, high));
        Ok(Some(if operator == "!=" { Node::Not(node.into()) } else { node }))
    }

    pub fn missing(&mut self) -> Parsed {
        self.input.expect("@")?;
        let found = self.field()?;
        self.input.expect(")")?;
        match found {
            Some((field, it)) if it.indexes_missing => {
                Ok(Some(Node::leaf(&[field], Test::Missing)))
            }
            Some((_, it)) => Err(Error::new(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(&it.name)
            ))),
            None => Ok(Some(Node::nothing())),
        }
    }

    pub fn check_empty(&self, fields: &[usize]) -> Result<(), Error> {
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
            let pattern = if self.input.eat("w'") {
                let text = normal(self.input.quoted(b'\'')?);
                Some(self.wildcard(&text)?)
            } else {
                let is_suffix = self.input.eat("*");
                Pattern::of_affix(normal(&self.tag()?), is_suffix, self.input.eat_here("*"))
            };
            if pattern == Some(Pattern::Exact(Vec::new())) {
                self.check_empty(fields)?;
            }
            alternatives.extend(pattern.map(|pattern| Node::leaf(fields, Test::Term(pattern))));
            if !self.input.eat("|") {
                self.input.expect("}")?;
                return Ok(join(alternatives, Node::Or).or_else(|| Some(Node::nothing())));
            }
        }
    }

    fn tag(&mut self) -> Result<Vec<u8>, Error> {
        if let Some(quote @ (b'"' | b'\'')) = self.input.peek() {
            self.input.at += 1;
            return self.input.quoted(quote).map(unescape);
        }
        if self.input.eat_here("$") {
            return self.input.parameter().map(<[u8]>::to_vec);
        }
        match self.input.escaped_while(|byte| !b"|{}*".contains(&byte)) {
            [] => Err(self.input.error()),
            tag => Ok(unescape(tag)),
        }
    }
}
