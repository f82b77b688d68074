//! The abstract values of the reach analysis: what a variable or expression may hold in any run.

use smallvec::SmallVec;

use crate::lua::syntax::tree::Symbol;

/// One possibility for a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Atom {
    /// Any value that has escaped or was never tracked. It is never `redis` or `redis.call`: the analysis fails if those escape.
    Unknown,
    Str(Symbol),
    /// The bits of a number.
    Number(u64),
    /// A key that the current call has declared.
    Key,
    /// The table of declared keys that the server passes to the function with this number. `KEYS` belongs to the main function.
    Keys(u32),
    /// A closure of the function with this number.
    Function(u32),
    /// The table `redis`.
    Redis,
    /// `redis.call` or `redis.pcall`.
    Command,
    /// `redis.register_function`.
    Register,
    Unpack,
    /// `pairs` or `ipairs`.
    Pairs,
    /// The global `pcall`.
    ProtectedCall,
}

/// All possibilities for a value other than `nil` and `false`. Those two need no atom: they give access to nothing, and `redis.call`
/// refuses them.
#[derive(Clone, Debug, Default)]
pub struct Set(SmallVec<[Atom; 2]>);

impl Set {
    pub fn of(atom: Atom) -> Set {
        Set(SmallVec::from_slice(&[atom]))
    }

    pub fn atoms(&self) -> impl Iterator<Item = Atom> + '_ {
        self.0.iter().copied()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn contains(&self, atom: Atom) -> bool {
        self.0.contains(&atom)
    }

    pub fn insert(&mut self, atom: Atom) {
        if !self.contains(atom) {
            self.0.push(atom);
        }
    }
}

/// The values of an expression list.
#[derive(Clone, Debug, Default)]
pub struct List {
    pub fixed: Vec<Set>,
    /// The possibilities for each of the further values, if the list ends in a call or `...`.
    pub rest: Option<Set>,
}

impl List {
    pub fn at(&self, position: usize) -> Set {
        self.fixed.get(position).or(self.rest.as_ref()).cloned().unwrap_or_default()
    }

    /// The values from a position on.
    pub fn from(&self, position: usize) -> impl Iterator<Item = &Set> {
        self.fixed.iter().skip(position).chain(&self.rest)
    }

    pub fn without_first(&self) -> List {
        List { fixed: self.fixed.iter().skip(1).cloned().collect(), rest: self.rest.clone() }
    }
}
