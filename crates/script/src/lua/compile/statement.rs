//! Generates statements. Between two statements, the only registers in use are those of variables.

use super::assembler::{Label, Literal};
use super::expression::{Count, Ending};
use super::generator::{Generated, Generator, Loop};
use super::naming::Origin;
use crate::lua::op::{Op, Operand, Reg};
use crate::lua::syntax::CompileError;
use crate::lua::syntax::tree::{Clause, Expr, ForLoop, Kind, Name, Statement, Target};

/// A target of an assignment whose table and key have been evaluated.
#[derive(Clone, Copy)]
enum Place {
    Local(Reg),
    Upvalue(u8),
    Global(u32),
    Element { table: Reg, key: Operand, origin: Option<Origin> },
}

impl Generator<'_> {
    pub fn statements(&mut self, statements: &[Statement]) -> Generated {
        statements.iter().try_for_each(|statement| self.statement(statement))
    }

    fn block(&mut self, statements: &[Statement]) -> Generated {
        let base = self.code.top;
        self.statements(statements)?;
        self.end_scope(base);
        Ok(())
    }

    fn statement(&mut self, statement: &Statement) -> Generated {
        match statement {
            Statement::Local { variables, values } => {
                self.code.top = self.push_exactly(values, variables.len())?;
                self.declare(variables)
            }
            Statement::LocalFunction(variable, function) => {
                self.declare(&[*variable])?;
                self.closure(function, self.register_of(*variable))
            }
            Statement::Assign { targets, values, line } => self.assign(targets, values, *line),
            Statement::Call(path) => self.path(path, Ending::Results(Count::Exactly(0))),
            Statement::Do(body) => self.block(body),
            Statement::If { clauses, otherwise } => self.conditional(clauses, otherwise.as_deref()),
            Statement::While(clause) => self.in_loop(|this, exit| this.while_loop(clause, exit)),
            Statement::Repeat(clause) => self.in_loop(|this, _| this.repeat_loop(clause)),
            Statement::NumericFor(head) => self.in_loop(|this, _| this.numeric_for(head)),
            Statement::GenericFor(head) => self.in_loop(|this, _| this.generic_for(head)),
            Statement::Return(values) => self.return_values(values),
            Statement::Break => self.break_loop(),
        }
    }

    fn conditional(&mut self, clauses: &[Clause], otherwise: Option<&[Statement]>) -> Generated {
        let end = self.code.label();
        for (at, clause) in clauses.iter().enumerate() {
            let next = self.code.label();
            self.branch(&clause.condition, false, next)?;
            self.block(&clause.body)?;
            if at + 1 < clauses.len() || otherwise.is_some() {
                self.code.jump(end);
            }
            self.code.place(next);
        }
        self.block(otherwise.unwrap_or_default())?;
        self.code.place(end);
        Ok(())
    }

    fn return_values(&mut self, values: &[Expr]) -> Generated {
        let base = self.code.top;
        let (first, count) = match values {
            [Expr { kind: Kind::Path(path), .. }] if path.is_call() => {
                self.path(path, Ending::TailCall)?;
                (base, Count::All)
            }
            [value] if !value.is_multiple() => (self.in_register(value)?, Count::Exactly(1)),
            _ => (base, self.push_all(values, base)?),
        };
        self.code.emit(Op::Return { a: first, count: count.encoded() });
        self.code.top = base;
        Ok(())
    }

    // ---- Loops ----

    /// Generates a loop, which is given the label of its exit.
    fn in_loop(&mut self, generate: impl FnOnce(&mut Self, Label) -> Generated) -> Generated {
        let (exit, base) = (self.code.label(), self.code.top);
        let outer = self.current_loop.replace(Loop { exit, base });
        generate(self, exit)?;
        self.end_scope(base);
        self.code.place(exit);
        self.current_loop = outer;
        Ok(())
    }

    fn break_loop(&mut self) -> Generated {
        let outside = || CompileError::invalid(self.code.line, "no loop to break");
        let Loop { exit, base } = self.current_loop.ok_or_else(outside)?;
        self.close_from(base);
        self.code.jump(exit);
        Ok(())
    }

    fn while_loop(&mut self, clause: &Clause, exit: Label) -> Generated {
        let start = self.code.label_here();
        self.code.line = clause.condition.line;
        self.branch(&clause.condition, false, exit)?;
        self.block(&clause.body)?;
        self.code.jump(start);
        Ok(())
    }

    fn repeat_loop(&mut self, clause: &Clause) -> Generated {
        let (start, base) = (self.code.label_here(), self.code.top);
        self.statements(&clause.body)?;
        self.code.line = clause.condition.line;
        if !self.has_captured_from(base) {
            return self.branch(&clause.condition, false, start);
        }
        // Each iteration has variables of its own, but the condition still needs them.
        let done = self.code.label();
        self.branch(&clause.condition, true, done)?;
        self.close_from(base);
        self.code.jump(start);
        self.code.place(done);
        Ok(())
    }

    fn numeric_for(&mut self, head: &ForLoop) -> Generated {
        let (state, step) = (self.loop_state(head)?, self.code.label());
        self.code.emit_at(head.line, Op::ForPrepare { a: state, to: step.0 });
        let body = self.for_body(head)?;
        self.code.place(step);
        self.code.emit_at(head.line, Op::ForLoop { a: state, to: body.0 });
        Ok(())
    }

    fn generic_for(&mut self, head: &ForLoop) -> Generated {
        let (state, step) = (self.loop_state(head)?, self.code.label());
        self.code.jump(step);
        let body = self.for_body(head)?;
        self.code.place(step);
        let first = self.code.reserve(head.variables.len())?;
        let results = self.code.top - first;
        // The iterator is called with a copy of the state, in the registers of the variables.
        self.code.top = first;
        self.code.top = self.code.reserve(head.hidden.len())?;
        // The copy has no name, so a value that cannot be called is reported by its type alone. Redis sometimes adds the name of an
        // unrelated value that the same register held earlier.
        let [iterator, ..] = head.hidden;
        self.name_operand(state, Some(self.origin_of_local(iterator)));
        self.code.emit_at(head.line, Op::ForEach { a: state, results });
        self.code.jump(body);
        Ok(())
    }

    /// Evaluates the hidden variables of a `for` loop and returns their first register.
    fn loop_state(&mut self, head: &ForLoop) -> Generated<Reg> {
        let state = self.push_exactly(&head.values, head.hidden.len())?;
        self.code.top = state;
        self.declare(&head.hidden)?;
        Ok(state)
    }

    fn for_body(&mut self, head: &ForLoop) -> Generated<Label> {
        let (start, base) = (self.code.label_here(), self.code.top);
        self.declare(&head.variables)?;
        self.statements(&head.body)?;
        self.end_scope(base);
        Ok(start)
    }

    // ---- Assignments ----

    /// Evaluates the targets and then the values from left to right, and stores from right to left. The manual leaves the order of
    /// the stores open; this is the one that scripts observe in Redis.
    fn assign(&mut self, targets: &[Target], values: &[Expr], line: u32) -> Generated {
        let base = self.code.top;
        let mut places = Vec::with_capacity(targets.len());
        let mut rest = targets;
        while let [target, later @ ..] = rest {
            places.push(self.place(target, later)?);
            rest = later;
        }
        let first = self.code.top;
        match values.split_last() {
            // The last value is stored first, so it needs no register of its own.
            Some((last, others)) if values.len() == places.len() => {
                others.iter().try_for_each(|value| self.push(value).map(drop))?;
                places.pop().map_or(Ok(()), |place| self.evaluate_into(place, last, line))?;
            }
            _ => _ = self.push_exactly(values, places.len())?,
        }
        for (value, place) in (first..self.code.top).zip(places).rev() {
            self.store(place, value, line);
        }
        self.code.top = base;
        Ok(())
    }

    fn place(&mut self, target: &Target, later: &[Target]) -> Generated<Place> {
        let element = match target {
            Target::Name { name, .. } => {
                return Ok(match *name {
                    Name::Local(variable) => Place::Local(self.register_of(variable)),
                    Name::Upvalue(_, index) => Place::Upvalue(index),
                    Name::Global(name) => Place::Global(self.code.constant(Literal::Str(name))),
                });
            }
            Target::Element(element) => element,
        };
        // In `t[i], i = 1, 2` the element is chosen by the old `i`, which must be copied.
        let is_overwritten = |expr: &Expr| {
            let Kind::Name(Name::Local(read)) = expr.ungrouped().kind else { return false };
            later.iter().any(|target| {
                matches!(target, Target::Name { name: Name::Local(written), .. } if *written == read)
            })
        };
        let (table, key) = (&element.table, &element.key);
        let table =
            if is_overwritten(table) { self.push(table)? } else { self.in_register(table)? };
        let key = if is_overwritten(key) { self.push(key)?.into() } else { self.operand(key)? };
        Ok(Place::Element { table, key, origin: self.origin_of(&element.table) })
    }

    fn evaluate_into(&mut self, place: Place, value: &Expr, line: u32) -> Generated {
        match place {
            Place::Local(register) => self.evaluate(value, register)?,
            Place::Element { table, key, origin } => {
                let value = self.operand(value)?;
                self.name_operand(table, origin);
                self.code.emit_at(line, Op::SetIndex { table, key, value });
            }
            Place::Upvalue(_) | Place::Global(_) => {
                let value = self.in_register(value)?;
                self.store(place, value, line);
            }
        }
        Ok(())
    }

    fn store(&mut self, place: Place, value: Reg, line: u32) {
        let op = match place {
            Place::Local(register) => Op::Move { a: register, b: value },
            Place::Upvalue(index) => Op::SetUpvalue { a: value, index },
            Place::Global(constant) => Op::SetGlobal { a: value, constant },
            Place::Element { table, key, origin } => {
                self.name_operand(table, origin);
                Op::SetIndex { table, key, value: value.into() }
            }
        };
        self.code.emit_at(line, op);
    }
}
