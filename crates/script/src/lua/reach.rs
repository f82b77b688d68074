//! Which commands a script or function can run, and on which keys. Code that names only its declared keys may run beside other code.
//! The answer comes from the syntax tree ([`flow`]) and errs only towards more commands and less certain arguments. This module does
//! not know what any command does.
//!
//! The analysis ignores the order of statements. It follows keys and command names through variables, parameters and results,
//! and assumes the worst of a value that goes into a table or to an unknown function. In a function library, a captured
//! variable never counts as a declared key, because an earlier call may have set it.

mod flow;
#[cfg(test)]
mod tests;
mod values;

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use super::syntax::tree::{Symbols, Tree};
use flow::{AllFacts, Lifetime};
use values::{Atom, List, Set};

/// The most functions and arguments that are visited to collect the calls of a script, or of all functions of a library.
const WORK_MAX: usize = 1 << 20;

/// A call of `redis.call` or `redis.pcall`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommandCall {
    /// Its arguments, the command's name first.
    pub args: Vec<Argument>,
    /// What follows them, if it is not known how many that are (`unpack`).
    pub rest: Option<Argument>,
}

/// What is known of an argument.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Argument {
    /// One of the declared keys.
    Key,
    /// This text.
    Text(Arc<[u8]>),
    /// Nothing.
    Unknown,
}

/// What code can do to keys.
#[derive(Debug, Default)]
pub struct Reach {
    /// All commands that it can run; `None` if that cannot be told.
    calls: Option<Vec<CommandCall>>,
    extent: OnceLock<Extent>,
}

/// What code touches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// Declared keys.
    Declared,
    /// Keys that its commands name as it goes.
    Named,
    /// More, or that cannot be told.
    Everything,
}

impl Reach {
    /// The reach of a script.
    pub(crate) fn of_script(tree: &Tree) -> Reach {
        let mut analysis = Analysis::new(tree, Lifetime::OneRun);
        Reach { calls: analysis.calls_from(tree.main.number), extent: OnceLock::new() }
    }

    /// What all commands that the code can run touch, as `extent_of` says of each. That is asked once: its answers must not change.
    pub fn extent(&self, extent_of: impl Fn(&CommandCall) -> Extent) -> Extent {
        let widest = |calls: &Vec<CommandCall>| calls.iter().map(extent_of).max();
        *self.extent.get_or_init(|| match &self.calls {
            Some(calls) => widest(calls).unwrap_or(Extent::Declared),
            None => Extent::Everything,
        })
    }

    /// All commands that the code can run; `None` if that cannot be told.
    pub fn calls(&self) -> Option<&[CommandCall]> {
        self.calls.as_deref()
    }
}

/// The analysis of a whole chunk.
pub(crate) struct Analysis<'t> {
    symbols: &'t Symbols,
    functions: Option<AllFacts<'t>>,
    /// Functions that have escaped. Any code may reach them, if only through a metamethod.
    escaped: Vec<u32>,
    work_left: usize,
}

impl<'t> Analysis<'t> {
    pub fn of_library(tree: &'t Tree) -> Analysis<'t> {
        Analysis::new(tree, Lifetime::ManyCalls)
    }

    fn new(tree: &'t Tree, lifetime: Lifetime) -> Analysis<'t> {
        let functions = flow::analyse(tree, lifetime);
        let has_escaped =
            |&number: &u32| functions.as_ref().is_some_and(|all| all[number].has_escaped);
        let escaped = (0..tree.function_count).filter(has_escaped).collect();
        Analysis { symbols: &tree.symbols, functions, escaped, work_left: WORK_MAX }
    }

    /// The reach of the function with this number, which the library has registered.
    pub fn reach_of(&mut self, number: u32) -> Reach {
        let facts = self.functions.as_ref().and_then(|all| all.0.get(number as usize));
        let is_foreseen = facts.is_some_and(|facts| facts.is_registered || facts.has_escaped);
        let calls = if is_foreseen { self.calls_from(number) } else { None };
        Reach { calls, extent: OnceLock::new() }
    }

    /// The commands of a function and of all functions that it may call.
    fn calls_from(&mut self, entry: u32) -> Option<Vec<CommandCall>> {
        let functions = self.functions.as_ref()?;
        self.work_left = self.work_left.checked_sub(self.escaped.len())?;
        let mut pending = [&[entry], &self.escaped[..]].concat();
        let (mut visited, mut calls) = (HashSet::new(), HashSet::new());
        while let Some(number) = pending.pop() {
            if !visited.insert(number) {
                continue;
            }
            let facts = &functions[number];
            self.work_left = self.work_left.checked_sub(1 + facts.callees.len())?;
            pending.extend(&facts.callees);
            for arguments in &facts.commands {
                let variants = command_calls(self.symbols, arguments);
                let work = 1 + variants.len().max(1) * arguments.fixed.len();
                self.work_left = self.work_left.checked_sub(work)?;
                calls.extend(variants);
            }
        }
        Some(calls.into_iter().collect())
    }
}

/// One call for each name that the command may have. There is none if an argument can only be nil, since `redis.call` refuses that.
fn command_calls(symbols: &Symbols, arguments: &List) -> Vec<CommandCall> {
    let rest = arguments.rest.as_ref().and_then(|rest| argument(symbols, rest));
    let Some((names, others)) = arguments.fixed.split_first() else {
        return vec![CommandCall { args: Vec::new(), rest }];
    };
    let others: Option<Vec<_>> = others.iter().map(|value| argument(symbols, value)).collect();
    let with_name = |name| {
        let name = argument(symbols, &Set::of(name))?;
        Some(CommandCall { args: [&[name], others.as_deref()?].concat(), rest: rest.clone() })
    };
    names.atoms().filter_map(with_name).collect()
}

/// What is certain about an argument; `None` if it can only be nil.
fn argument(symbols: &Symbols, value: &Set) -> Option<Argument> {
    Some(match value.atoms().next()? {
        _ if value.len() > 1 => Argument::Unknown,
        Atom::Key => Argument::Key,
        Atom::Str(symbol) => Argument::Text(Arc::clone(&symbols[symbol])),
        // The sign of a zero depends on the other constants of its function.
        Atom::Number(bits) if f64::from_bits(bits) != 0.0 => {
            let mut text = Vec::new();
            super::number::write_exact(&mut text, f64::from_bits(bits));
            Argument::Text(text.into())
        }
        _ => Argument::Unknown,
    })
}
