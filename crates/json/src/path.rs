//! Paths in the dialect of RedisJSON 2.8, which is older than RFC 9535. A path that begins with `$.` or `$[`, or is `$`, is
//! JSONPath. Any other is a *legacy* path, which means the same as the JSONPath that [`Path::normalized`] makes of it.

mod search;
mod syntax;

use std::borrow::Cow;

use regex_lite::Regex;
use smallvec::SmallVec;

use crate::{Change, Error, Node, Type, scan};

/// Where a value lies: the position of each child on the way from the root.
pub type Location = SmallVec<[u32; 4]>;

/// A value that a path has selected.
#[derive(Clone, Debug)]
pub struct Match<'a> {
    /// Where it lies.
    pub location: Location,
    /// The value.
    pub value: Node<'a>,
    /// Where its text begins, unless the document has several pieces.
    pub(crate) start: Option<usize>,
}

/// The work that one request may do on a document, in about the time that scanning a byte takes.
#[derive(Clone, Debug)]
pub struct Budget(usize);

impl Budget {
    /// For a write that another server has already accepted.
    pub const UNLIMITED: Budget = Budget(usize::MAX);

    /// What every request gets, whatever its documents.
    pub const BASE: Budget = Budget(64 << 20);

    /// The budget of a request on one document.
    pub fn of(root: Node<'_>) -> Budget {
        let mut budget = Budget::BASE;
        budget.grant(root);
        budget
    }

    /// Adds enough to visit and return every value of a usual document many times over.
    pub fn grant(&mut self, root: Node<'_>) {
        const MAX: usize = 2 << 30;
        self.0 = self.0.max(MAX.min(self.0.saturating_add(64 * root.size())));
    }

    /// Counts work.
    ///
    /// # Errors
    /// The budget is used up.
    #[inline]
    pub fn spend(&mut self, work: usize) -> Result<(), Error> {
        match self.0.checked_sub(work) {
            Some(rest) => self.0 = rest,
            None => return Err(Error::TooMuchWork),
        }
        Ok(())
    }
}

/// A parsed path.
#[derive(Clone, Debug)]
pub struct Path {
    steps: Vec<Step>,
    is_legacy: bool,
}

/// A member's name as a canonical JSON string, which compares with the text of a document byte by byte.
type Name = SmallVec<[u8; 24]>;

#[derive(Clone, Debug)]
enum Step {
    Names(SmallVec<[Name; 1]>),
    Indices(SmallVec<[i64; 2]>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    /// `*`
    Children,
    /// `..`: the value and all values within it.
    Descend,
    Filter(Filter),
}

/// Alternatives, each of which has tests that must all hold.
#[derive(Clone, Debug)]
struct Filter(Vec<Vec<Test>>);

#[derive(Clone, Debug)]
enum Test {
    Group(Filter),
    Exists(Term),
    Compare(Term, Comparison, Term),
    /// `=~` with a literal pattern. An invalid pattern is `None`, and matches nothing.
    Matches(Term, Option<Pattern>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Matches,
}

#[derive(Clone, Debug)]
enum Term {
    /// Canonical text.
    Literal(Vec<u8>),
    /// A path from `@`.
    Current(Vec<Step>),
    /// A path from `$`.
    Root(Vec<Step>),
}

#[derive(Clone, Debug)]
struct Pattern {
    regex: Regex,
    /// The work for each byte of a subject.
    cost: usize,
}

impl Pattern {
    fn new(source: &[u8]) -> Option<Pattern> {
        /// Each byte of a subject may visit all states, so the smallest limit that the pattern fits gives its cost.
        const COMPILED_BYTES_MAX: [usize; 4] = [1 << 10, 4 << 10, 16 << 10, 64 << 10];
        const STATE_BYTES: usize = 32;
        let mut builder = regex_lite::RegexBuilder::new(std::str::from_utf8(source).ok()?);
        COMPILED_BYTES_MAX.into_iter().find_map(|bytes| {
            let regex = builder.size_limit(bytes).build().ok()?;
            Some(Pattern { regex, cost: bytes / STATE_BYTES })
        })
    }
}

impl Path {
    /// Parses a path of either syntax.
    ///
    /// # Errors
    /// The path is invalid, or exceeds a limit on its length or nesting.
    #[inline]
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        let steps = match text {
            b"$" | b"." => Vec::new(),
            _ => syntax::parse(&Path::normalized(text))?,
        };
        Ok(Path { steps, is_legacy: Path::is_legacy_text(text) })
    }

    /// Whether a text, valid or not, has the legacy syntax.
    #[inline]
    pub fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// The JSONPath that a text stands for.
    pub fn normalized(text: &[u8]) -> Cow<'_, [u8]> {
        match text {
            _ if !Path::is_legacy_text(text) => Cow::Borrowed(text),
            b"." => Cow::Borrowed(b"$"),
            [b'.', ..] => Cow::Owned([b"$", text].concat()),
            _ => Cow::Owned([b"$.", text].concat()),
        }
    }

    /// Whether it was written in the legacy syntax.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether it selects the whole document.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether each step names one member or one element, so that there is at most one match.
    pub fn is_static(&self) -> bool {
        self.steps.iter().all(|step| match step {
            Step::Names(names) => names.len() == 1,
            Step::Indices(indices) => indices.len() == 1,
            _ => false,
        })
    }

    /// Whether its last step selects elements by their indices.
    pub fn ends_with_index(&self) -> bool {
        matches!(self.steps.last(), Some(Step::Indices(_)))
    }

    /// The matches with their locations. A union may select a value more than once.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn find<'a>(&self, root: Node<'a>, budget: &mut Budget) -> Result<Vec<Match<'a>>, Error> {
        search::find(&self.steps, root, budget)
    }

    /// The values that match, within the usual budget.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn values<'a>(&self, root: Node<'a>) -> Result<Vec<Node<'a>>, Error> {
        Ok(self.find(root, &mut Budget::of(root))?.into_iter().map(|it| it.value).collect())
    }

    /// For a static path without a match: the edit that adds its last member with this value. `None` if the rest of the path
    /// leads to no object.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn addition(
        &self,
        root: Node<'_>,
        value: &[u8],
        budget: &mut Budget,
    ) -> Result<Option<(Location, Change<'static>)>, Error> {
        let Some((Step::Names(names), steps)) = self.steps.split_last() else { return Ok(None) };
        let parent = search::find(steps, root, budget)?.pop();
        let parent = parent.filter(|parent| parent.value.kind() == Type::Object);
        Ok(parent.zip(names.first()).map(|(parent, name)| {
            let mut member = Vec::with_capacity(name.len() + 1 + value.len());
            scan::label(&mut member, name);
            member.extend_from_slice(value);
            (parent.location, Change::append(member.into()))
        }))
    }
}
