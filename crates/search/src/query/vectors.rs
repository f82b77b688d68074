//! The clauses of a query that compare vectors, and the attributes after `=>`.

use super::parser::Parser;
use super::{Knn, Node, Range, Target};
use crate::document::vector_of_bytes;
use crate::error::{Error, shown};
use crate::limits::{NEIGHBOURS_MAX, RANGES_MAX};
use crate::schema::{Field, FieldKind, VectorOptions};
use crate::words::{Words, bad, count, upper};

impl<'a> Parser<'a> {
    /// `[KNN count @field $vector options]`, and its attributes.
    pub fn knn(&mut self) -> Result<Knn, Error> {
        self.check_dialect()?;
        self.input.expect("[")?;
        self.input.expect("KNN")?;
        let count = neighbours(self.input.operand()?, "KNN")?;
        self.input.expect("@")?;
        let field = self.field()?;
        let (mut target, options) = self.target(field)?;
        target.distance_name = field.map(|(_, it)| [b"__", &*it.name, b"_score"].concat());
        let mut knn = Knn { target, count, ef_runtime: options.ef_runtime, scans: false };
        while !self.input.eat("]") {
            let option = upper(self.input.operand()?);
            knn.set(&option, self.input.operand()?)?;
        }
        if self.input.eat("=>") {
            self.input.expect("{")?;
            while let Some((option, value)) = self.attribute()? {
                knn.set(&option, value)?;
            }
        }
        Ok(knn)
    }

    /// What follows `@field:[VECTOR_RANGE`.
    pub fn vector_range(&mut self, field: Option<(usize, &Field)>) -> Result<Node, Error> {
        self.check_dialect()?;
        let radius = self.input.number()?;
        if radius < 0.0 {
            return Err(bad("VECTOR_RANGE", "The radius must not be negative"));
        }
        if self.ranges.len() == RANGES_MAX {
            return Err(Error::new(format!(
                "ERR A query is limited to {RANGES_MAX} vector ranges"
            )));
        }
        let (target, options) = self.target(field)?;
        self.input.expect("]")?;
        self.ranges.push(Range { target, radius, epsilon: options.epsilon });
        Ok(Node::Within(self.ranges.len() - 1))
    }

    /// Applies the attributes that follow `=>{` to a clause.
    pub fn with_attributes(&mut self, node: Option<Node>) -> Result<Option<Node>, Error> {
        let mut weight = None;
        while let Some((option, value)) = self.attribute()? {
            let range = match node {
                Some(Node::Within(at)) => self.ranges.get_mut(at),
                _ => None,
            };
            match (option.as_str(), range) {
                ("YIELD_DISTANCE_AS", Some(range)) => {
                    range.target.distance_name = Some(value.to_vec());
                }
                ("EPSILON", Some(range)) => {
                    range.epsilon = Words(&[value]).number("EPSILON")?.max(0.0)
                }
                ("WEIGHT", _) => weight = Some(Words(&[value]).number("WEIGHT")?.max(0.0)),
                _ => return Err(Error::unsupported(&format!("the attribute ${option} here"))),
            }
        }
        Ok(match weight {
            Some(weight) => node.map(|node| Node::Weighted(weight, node.into())),
            None => node,
        })
    }

    /// The next `$name: value`, or `None` at the closing brace.
    fn attribute(&mut self) -> Result<Option<(String, &'a [u8])>, Error> {
        self.input.eat(";");
        if self.input.eat("}") {
            return Ok(None);
        }
        self.input.expect("$")?;
        let option = upper(&self.input.word());
        self.input.expect(":")?;
        Ok(Some((option, self.input.operand()?)))
    }

    fn check_dialect(&self) -> Result<(), Error> {
        match self.context.dialect {
            1 => Err(Error::new(format!("{}: vector queries need DIALECT 2", self.input.error()))),
            _ => Ok(()),
        }
    }

    fn target(&mut self, field: Option<(usize, &Field)>) -> Result<(Target, VectorOptions), Error> {
        let Some((field, Field { kind: FieldKind::Vector(options), .. })) = field else {
            let name = field.map(|(_, it)| shown(&it.name)).unwrap_or_default();
            return Err(Error::new(format!("Expected a VECTOR field, but `{name}` is none")));
        };
        self.input.expect("$")?;
        let vector = vector_of_bytes(options, self.input.parameter()?).map_err(|reason| {
            Error::new(format!("Error parsing vector similarity query: query {reason}."))
        })?;
        Ok((Target { field, vector, distance_name: None }, *options))
    }
}

impl Knn {
    fn set(&mut self, option: &str, value: &[u8]) -> Result<(), Error> {
        match option {
            "AS" | "YIELD_DISTANCE_AS" => self.target.distance_name = Some(value.to_vec()),
            "EF_RUNTIME" => self.ef_runtime = neighbours(value, option)?,
            "HYBRID_POLICY" => {
                self.scans = match upper(value).as_str() {
                    "ADHOC_BF" => true,
                    "BATCHES" => false,
                    _ => return Err(bad(option, "Expected ADHOC_BF or BATCHES")),
                }
            }
            // A filter is applied within the search, so there are no batches to size.
            "BATCH_SIZE" => _ = count(value, option)?,
            _ => return Err(Error::unsupported(&format!("the option {option} of KNN"))),
        }
        Ok(())
    }
}

fn neighbours(text: &[u8], option: &str) -> Result<usize, Error> {
    match count(text, option)? {
        count @ ..=NEIGHBOURS_MAX => Ok(count),
        _ => Err(bad(option, &format!("The limit is {NEIGHBOURS_MAX}"))),
    }
}
