//! Decides from the syntax tree what an error message calls an operand, and collects those names for one function.

use std::collections::HashMap;
use std::sync::Arc;

use crate::lua::names::{NameKind, NamedOperand, OperandNames};
use crate::lua::number::id;
use crate::lua::op::Reg;
use crate::lua::syntax::tree::{Expr, Kind, Logical, Name, Step, Symbol, Symbols, Tree, Unary};

/// The variable, field or method that a value was read from.
#[derive(Clone, Copy)]
pub struct Origin {
    kind: NameKind,
    /// `None` for a key that is not a string literal. Messages show it as `?`.
    name: Option<Symbol>,
}

impl Origin {
    /// `None` for literals and for the results of calls and operators.
    pub fn of(expr: &Expr, tree: &Tree) -> Option<Origin> {
        match &expr.ungrouped().kind {
            Kind::Name(name) => Some(Origin::of_name(*name, tree)),
            Kind::Path(path) => Origin::of_step(path.steps.last()?),
            Kind::Logical(operator, operands) => {
                Origin::of(presumed_last(*operator, operands)?, tree)
            }
            _ => None,
        }
    }

    pub fn of_name(name: Name, tree: &Tree) -> Origin {
        let (kind, name) = match name {
            Name::Local(variable) => (NameKind::Local, tree.variables[variable].name),
            Name::Upvalue(variable, _) => (NameKind::Upvalue, tree.variables[variable].name),
            Name::Global(name) => (NameKind::Global, name),
        };
        Origin { kind, name: Some(name) }
    }

    /// The origin of the result of a step.
    pub fn of_step(step: &Step) -> Option<Origin> {
        match step {
            Step::Index { key, .. } => Some(Origin::of_key(NameKind::Field, key)),
            Step::Call { .. } => None,
        }
    }

    pub fn of_key(kind: NameKind, key: &Expr) -> Origin {
        let name = if let Kind::Str(name) = key.ungrouped().kind { Some(name) } else { None };
        Origin { kind, name }
    }
}

/// The last operand of `and` or `or`, if messages name the result after it.
///
/// The name does not depend on the values at run time. Redis's messages read as if every operand other than a literal
/// short-circuited the operator that follows it. So `a or b` has no name, while `nil or c` and `a and b or c` are both called `c`.
fn presumed_last(operator: Logical, operands: &[Expr]) -> Option<&Expr> {
    let (last, others) = operands.split_last()?;
    let deciding = operator.decided_by();
    others.iter().all(|operand| presumed_truth(operand, deciding) != deciding).then_some(last)
}

/// The truth of `expr` under that presumption, where the truth `deciding` short-circuits the operator that follows.
fn presumed_truth(expr: &Expr, deciding: bool) -> bool {
    match &expr.ungrouped().kind {
        Kind::Unary(Unary::Not, operand) => !presumed_truth(operand, !deciding),
        Kind::Logical(operator, operands) => presumed_last(*operator, operands)
            .map_or(operator.decided_by(), |last| presumed_truth(last, deciding)),
        _ => expr.known_truth().unwrap_or(deciding),
    }
}

/// Builds the [`OperandNames`] of a function. Each name is stored once.
#[derive(Default)]
pub struct NameRecorder {
    operands: Vec<NamedOperand>,
    strings: Vec<Option<Symbol>>,
    string_numbers: HashMap<Option<Symbol>, u32>,
}

impl NameRecorder {
    /// Instructions must be recorded in ascending order.
    pub fn record(&mut self, instruction: u32, register: Reg, Origin { kind, name }: Origin) {
        let string = *self.string_numbers.entry(name).or_insert_with(|| {
            self.strings.push(name);
            id(self.strings.len() - 1)
        });
        self.operands.push(NamedOperand { instruction, register, kind, string });
    }

    pub fn finish(self, symbols: &Symbols) -> OperandNames {
        let strings = self.strings.iter().map(|name| match *name {
            Some(symbol) => Arc::clone(&symbols[symbol]),
            None => Arc::from(*b"?"),
        });
        OperandNames::new(self.operands.into(), strings.collect())
    }
}
