//! Finds the values that the steps of a path select. Every visit, scan and match is paid from a budget.

use std::cmp::Ordering;

use super::{Budget, Comparison, Filter, Location, Match, Pattern, Step, Term, Test};
use crate::node::Form;
use crate::{Error, Node, Type};

/// The work of a visit, besides its bytes.
const VISIT_COST: usize = 8;
/// The work of compiling a pattern that a document supplies.
const COMPILE_COST: usize = 16 << 10;
/// Bounds the memory of a list of matches.
const MATCHES_MAX: usize = 8 << 20;
/// Bounds the stack. A filter's path from `$` descends again, on top of the levels of its candidate.
const LEVELS_MAX: usize = 2 * (crate::DEPTH_MAX + 1);

pub(super) fn find<'a>(
    steps: &[Step],
    root: Node<'a>,
    budget: &mut Budget,
) -> Result<Vec<Match<'a>>, Error> {
    let mut search = Search { root, budget, location: Location::new(), found: Vec::new() };
    search.follow(steps, root)?;
    Ok(search.found)
}

struct Search<'a, 'b> {
    root: Node<'a>,
    budget: &'b mut Budget,
    location: Location,
    found: Vec<Match<'a>>,
}

/// A negative index counts from the end, and stops at the first element.
fn position_of(index: i64, array: Node<'_>) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { array.len().saturating_sub(distance) } else { distance }
}

/// The work of finding one child. In a value of several pieces, only one piece is scanned.
fn lookup_cost(node: Node<'_>) -> usize {
    match node.0 {
        Form::Text(text) => VISIT_COST + text.len(),
        Form::Pieces(container) => 4096 + container.pieces.len(),
    }
}

impl<'a> Search<'a, '_> {
    fn follow(&mut self, steps: &[Step], node: Node<'a>) -> Result<(), Error> {
        let Some((step, rest)) = steps.split_first() else {
            self.budget.spend(4 * (VISIT_COST + self.location.len()) + node.size())?;
            if self.found.len() == MATCHES_MAX {
                return Err(Error::TooMuchWork);
            }
            let start = match (self.root.0, node.0) {
                (Form::Text(all), Form::Text(own)) => {
                    Some(own.as_ptr().addr() - all.as_ptr().addr())
                }
                _ => None,
            };
            self.found.push(Match { location: self.location.clone(), value: node, start });
            return Ok(());
        };
        match step {
            Step::Names(names) if node.kind() == Type::Object => {
                names.iter().try_for_each(|name| {
                    self.budget.spend(lookup_cost(node).max(node.size() / 16))?;
                    node.member(name).map_or(Ok(()), |(at, child)| self.enter(rest, at, child))
                })
            }
            Step::Indices(indices) if node.kind() == Type::Array => {
                indices.iter().try_for_each(|it| {
                    self.budget.spend(lookup_cost(node))?;
                    let at = position_of(*it, node);
                    node.child(at).map_or(Ok(()), |child| self.enter(rest, at, child))
                })
            }
            Step::Slice { start, end, step } if node.kind() == Type::Array => {
                self.budget.spend(node.size())?;
                let positions = position_of(*start, node)..position_of(*end, node);
                let children = positions.clone().zip(node.children_from(positions.start));
                children
                    .step_by(*step)
                    .try_for_each(|(at, child)| self.enter(rest, at, child.value))
            }
            Step::Names(_) | Step::Indices(_) | Step::Slice { .. } => Ok(()),
            Step::Children => self.enter_children(rest, node, None),
            Step::Descend => {
                self.follow(rest, node)?;
                self.enter_children(steps, node, None)
            }
            Step::Filter(filter) if node.is_container() => {
                self.enter_children(rest, node, Some(filter))
            }
            // A scalar has no children, so the filter tests the scalar itself.
            Step::Filter(filter) if self.holds(filter, node)? => self.follow(rest, node),
            Step::Filter(_) => Ok(()),
        }
    }

    fn enter(&mut self, steps: &[Step], position: usize, child: Node<'a>) -> Result<(), Error> {
        self.budget.spend(VISIT_COST)?;
        if self.location.len() == LEVELS_MAX {
            return Err(Error::TooMuchWork);
        }
        self.location.push(u32::try_from(position).map_err(|_| Error::TooLarge)?);
        self.follow(steps, child)?;
        self.location.pop();
        Ok(())
    }

    fn enter_children(
        &mut self,
        steps: &[Step],
        node: Node<'a>,
        filter: Option<&Filter>,
    ) -> Result<(), Error> {
        for (at, child) in node.children().enumerate() {
            if let Form::Text(text) = child.value.0 {
                self.budget.spend(child.name.len() + text.len())?;
            }
            if filter.map_or(Ok(true), |filter| self.holds(filter, child.value))? {
                self.enter(steps, at, child.value)?;
            }
        }
        Ok(())
    }

    fn holds(&mut self, filter: &Filter, current: Node<'a>) -> Result<bool, Error> {
        'alternatives: for tests in &filter.0 {
            for test in tests {
                if !self.passes(test, current)? {
                    continue 'alternatives;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn passes(&mut self, test: &Test, current: Node<'a>) -> Result<bool, Error> {
        self.budget.spend(2 * VISIT_COST)?;
        match test {
            Test::Group(filter) => self.holds(filter, current),
            Test::Exists(term) => Ok(self.value(term, current)?.is_some()),
            Test::Matches(term, pattern) => {
                let subject = self.value(term, current)?;
                subject.map_or(Ok(false), |subject| self.matches(subject, pattern.as_ref()))
            }
            Test::Compare(left, comparison, right) => {
                let sides = (self.value(left, current)?, self.value(right, current)?);
                let (Some(left), Some(right)) = sides else {
                    return Ok(*comparison == Comparison::Unequal);
                };
                self.budget.spend(left.size() + right.size())?;
                let order = order(left, right);
                let is_equal = || order.map_or_else(|| left.equals(right), Ordering::is_eq);
                Ok(match comparison {
                    Comparison::Equal => is_equal(),
                    Comparison::Unequal => !is_equal(),
                    Comparison::Less => order.is_some_and(Ordering::is_lt),
                    Comparison::AtMost => order.is_some_and(Ordering::is_le),
                    Comparison::Greater => order.is_some_and(Ordering::is_gt),
                    Comparison::AtLeast => order.is_some_and(Ordering::is_ge),
                    Comparison::Matches => {
                        let Some(source) = right.as_str() else { return Ok(false) };
                        self.budget.spend(COMPILE_COST + 256 * source.len())?;
                        self.matches(left, Pattern::new(&source).as_ref())?
                    }
                })
            }
        }
    }

    fn matches(&mut self, subject: Node<'_>, pattern: Option<&Pattern>) -> Result<bool, Error> {
        let (Some(subject), Some(pattern)) = (subject.as_str(), pattern) else { return Ok(false) };
        self.budget.spend(subject.len().saturating_mul(pattern.cost))?;
        Ok(std::str::from_utf8(&subject).is_ok_and(|subject| pattern.regex.is_match(subject)))
    }

    /// The value of a term. A path has one only if it has exactly one match.
    fn value<'t>(&mut self, term: &'t Term, current: Node<'a>) -> Result<Option<Node<'t>>, Error>
    where
        'a: 't,
    {
        let (steps, start) = match term {
            Term::Literal(text) => return Ok(Some(Node::of(text))),
            Term::Current(steps) => (steps, current),
            Term::Root(steps) => (steps, self.root),
        };
        let before = self.found.len();
        self.follow(steps, start)?;
        let only = self.found.last().filter(|_| self.found.len() == before + 1).map(|it| it.value);
        self.found.truncate(before);
        Ok(only)
    }
}

/// The order of two scalars of the same type.
fn order(left: Node<'_>, right: Node<'_>) -> Option<Ordering> {
    match (left.kind(), right.kind()) {
        (Type::String, Type::String) => Some(left.as_str().cmp(&right.as_str())),
        (Type::Boolean, Type::Boolean) => Some(left.as_bool().cmp(&right.as_bool())),
        (Type::Null, Type::Null) => Some(Ordering::Equal),
        _ => left.as_number()?.compare(right.as_number()?),
    }
}
