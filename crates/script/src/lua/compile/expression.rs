//! Generates expressions for their values. The caller chooses the register of the result, so no instruction is revised afterwards.

use super::assembler::Literal;
use super::generator::{Generated, Generator};
use super::naming::Origin;
use crate::lua::names::NameKind;
use crate::lua::number::id;
use crate::lua::op::{Arithmetic, Op, Operand, Reg};
use crate::lua::syntax::tree::{Chain, Expr, Field, Kind, Name, Path, Step, Unary};

/// A constructor stores its positional values in batches of this size. Scripts can observe the size: in `{'a', [1] = 'b'}` the
/// positional value wins unless its batch was stored already.
const BATCH: u8 = 50;

/// A number of values in consecutive registers.
#[derive(Clone, Copy)]
pub enum Count {
    Exactly(u8),
    /// As many as a call or `...` gives at run time.
    All,
}

impl Count {
    /// The count as instructions hold it.
    pub fn encoded(self) -> u8 {
        match self {
            Count::Exactly(count) => count + 1,
            Count::All => 0,
        }
    }
}

/// What becomes of the last step of a path.
#[derive(Clone, Copy)]
pub enum Ending {
    /// Its one value goes to this register.
    Value(Reg),
    /// It is a call whose results stay in the free registers.
    Results(Count),
    TailCall,
}

impl Generator<'_> {
    /// Puts the first value of an expression into `to`, which is either a variable's register or the first free one. A variable is
    /// written only after everything else has been evaluated, so the expression may read it.
    pub fn evaluate(&mut self, expr: &Expr, to: Reg) -> Generated {
        let base = self.code.top;
        match &expr.kind {
            Kind::Nil => self.code.emit_at(expr.line, Op::LoadNil { a: to, last: to }),
            &Kind::Bool(value) => {
                self.code.emit_at(expr.line, Op::LoadBool { a: to, value, skip: false });
            }
            Kind::Number(value) => self.load(Literal::Number(value.to_bits()), to, expr.line),
            Kind::Str(symbol) => self.load(Literal::Str(*symbol), to, expr.line),
            Kind::Varargs => self.code.emit_at(expr.line, Op::Varargs { a: to, count: 2 }),
            Kind::Name(name) => self.read(*name, to, expr.line),
            Kind::Function(function) => self.closure(function, to)?,
            Kind::Table(fields) => self.table(fields, to)?,
            Kind::Path(path) => self.path(path, Ending::Value(to))?,
            Kind::Group(inner) => self.evaluate(inner, to)?,
            Kind::Unary(operator, operand) => self.unary(*operator, operand, to, expr.line)?,
            Kind::Arithmetic(chain) => self.arithmetic(chain, to)?,
            Kind::Comparison(chain) => self.comparison_value(chain, to)?,
            Kind::Concat(operands) => self.concat(operands, to, expr.line)?,
            Kind::Logical(operator, operands) => self.logical_value(*operator, operands, to)?,
        }
        self.code.top = base;
        Ok(())
    }

    /// Evaluates into a new temporary register.
    pub fn push(&mut self, expr: &Expr) -> Generated<Reg> {
        self.evaluate(expr, self.code.top)?;
        self.code.reserve(1)
    }

    /// The register of a local variable, or else a new temporary register with the value.
    pub fn in_register(&mut self, expr: &Expr) -> Generated<Reg> {
        match expr.ungrouped().kind {
            Kind::Name(Name::Local(variable)) => Ok(self.register_of(variable)),
            _ => self.push(expr),
        }
    }

    /// Like [`Self::in_register`], but a literal needs no register.
    pub fn operand(&mut self, expr: &Expr) -> Generated<Operand> {
        let literal = match expr.ungrouped().kind {
            Kind::Nil => Literal::Nil,
            Kind::Bool(value) => Literal::Bool(value),
            Kind::Number(value) => Literal::Number(value.to_bits()),
            Kind::Str(symbol) => Literal::Str(symbol),
            _ => return self.in_register(expr).map(Operand::from),
        };
        match Operand::constant(self.code.constant(literal)) {
            Some(operand) => Ok(operand),
            None => self.push(expr).map(Operand::from),
        }
    }

    // ---- Lists ----

    /// Pushes all values of a list, and returns how many there are from register `first` on.
    pub fn push_all(&mut self, list: &[Expr], first: Reg) -> Generated<Count> {
        for (at, expr) in list.iter().enumerate() {
            if at + 1 == list.len() && expr.is_multiple() {
                self.spread(expr, Count::All)?;
                return Ok(Count::All);
            }
            self.push(expr)?;
        }
        Ok(Count::Exactly(self.code.top - first))
    }

    /// Pushes the values of a list, cut or filled up with nil to `count`, and returns their first register.
    pub fn push_exactly(&mut self, list: &[Expr], count: usize) -> Generated<Reg> {
        let first = self.code.reserve(count)?;
        let end = std::mem::replace(&mut self.code.top, first);
        let (single, multiple) = match list.split_last() {
            Some((last, others)) if last.is_multiple() => (others, Some(last)),
            _ => (list, None),
        };
        single.iter().try_for_each(|expr| self.push(expr).map(drop))?;
        let missing = end.saturating_sub(self.code.top);
        match multiple {
            Some(last) => self.spread(last, Count::Exactly(missing))?,
            None if missing > 0 => self.code.emit(Op::LoadNil { a: self.code.top, last: end - 1 }),
            None => {}
        }
        self.code.top = end;
        Ok(first)
    }

    /// Leaves values of a call or of `...` in the free registers.
    fn spread(&mut self, expr: &Expr, count: Count) -> Generated {
        if let Kind::Path(path) = &expr.kind {
            return self.path(path, Ending::Results(count));
        }
        let first = self.code.reserve(1)?;
        self.code.emit_at(expr.line, Op::Varargs { a: first, count: count.encoded() });
        self.code.top = first;
        Ok(())
    }

    // ---- Variables and operators ----

    fn load(&mut self, literal: Literal, to: Reg, line: u32) {
        let constant = self.code.constant(literal);
        self.code.emit_at(line, Op::LoadConstant { a: to, constant });
    }

    fn read(&mut self, name: Name, to: Reg, line: u32) {
        self.code.line = line;
        match name {
            Name::Local(variable) => self.code.copy(to, self.register_of(variable)),
            Name::Upvalue(_, index) => self.code.emit(Op::GetUpvalue { a: to, index }),
            Name::Global(name) => {
                let constant = self.code.constant(Literal::Str(name));
                self.code.emit(Op::GetGlobal { a: to, constant });
            }
        }
    }

    fn unary(&mut self, operator: Unary, operand: &Expr, to: Reg, line: u32) -> Generated {
        let (a, b) = (to, self.in_register(operand)?);
        let op = match operator {
            Unary::Negate => Op::Negate { a, b },
            Unary::Not => Op::Not { a, b },
            Unary::Length => Op::Length { a, b },
        };
        if operator != Unary::Not {
            self.name_operand(b, self.origin_of(operand));
        }
        self.code.emit_at(line, op);
        Ok(())
    }

    fn arithmetic(&mut self, chain: &Chain<Arithmetic>, to: Reg) -> Generated {
        let base = self.code.top;
        // A number on the left has no effects, so it can wait until the right side is done.
        let is_number = matches!(chain.first.ungrouped().kind, Kind::Number(_));
        let mut left = if is_number { None } else { Some(self.operand(&chain.first)?) };
        for (at, (operator, right)) in chain.rest.iter().enumerate() {
            let c = self.operand(right)?;
            let b = left.map_or_else(|| self.operand(&chain.first), Ok)?;
            self.code.top = base;
            let a = if at + 1 == chain.rest.len() { to } else { self.code.reserve(1)? };
            let op = match *operator {
                Arithmetic::Add => Op::Add { a, b, c },
                Arithmetic::Subtract => Op::Subtract { a, b, c },
                op => Op::Arith { op, a, b, c },
            };
            if at == 0 {
                self.name_operand(b, self.origin_of(&chain.first));
            }
            self.name_operand(c, self.origin_of(right));
            self.code.emit_at(right.line, op);
            left = Some(a.into());
        }
        Ok(())
    }

    fn concat(&mut self, operands: &[Expr], to: Reg, line: u32) -> Generated {
        let first = self.code.top;
        operands.iter().try_for_each(|operand| self.push(operand).map(drop))?;
        for (register, operand) in (first..self.code.top).zip(operands) {
            self.name_operand(register, self.origin_of(operand));
        }
        self.code.emit_at(line, Op::Concat { a: to, first, last: self.code.top - 1 });
        Ok(())
    }

    // ---- Index operations and calls ----

    /// Evaluates a path. All intermediate values pass through the first free register.
    pub fn path(&mut self, path: &Path, ending: Ending) -> Generated {
        let base = self.code.top;
        let mut value = self.in_register(&path.start)?;
        let mut origin = self.origin_of(&path.start);
        for (at, step) in path.steps.iter().enumerate() {
            let ending = if at + 1 == path.steps.len() { ending } else { Ending::Value(base) };
            match step {
                Step::Index { key, line } => {
                    let key = self.operand(key)?;
                    let a = if let Ending::Value(to) = ending { to } else { base };
                    self.name_operand(value, origin);
                    self.code.emit_at(*line, Op::GetIndex { a, table: value, key });
                }
                Step::Call { method, arguments, line } => {
                    let callee = self.callee(value, origin, method.as_deref(), base)?;
                    let args = self.push_all(arguments, base + 1)?.encoded();
                    self.name_operand(base, callee);
                    self.call(base, args, ending, *line);
                }
            }
            self.code.top = base;
            value = self.code.reserve(1)?;
            origin = Origin::of_step(step);
        }
        self.code.top = base;
        Ok(())
    }

    /// Puts the function to call into `base` and returns its origin. The object of a method follows as the first argument.
    fn callee(
        &mut self,
        value: Reg,
        origin: Option<Origin>,
        method: Option<&Expr>,
        base: Reg,
    ) -> Generated<Option<Origin>> {
        self.code.top = base;
        let Some(method) = method else {
            self.code.copy(base, value);
            return self.code.reserve(1).map(|_| origin);
        };
        self.code.reserve(2)?;
        let key = self.operand(method)?;
        self.name_operand(value, origin);
        self.code.emit_at(method.line, Op::Method { a: base, object: value, key });
        self.code.top = base + 2;
        Ok(Some(Origin::of_key(NameKind::Method, method)))
    }

    fn call(&mut self, a: Reg, args: u8, ending: Ending, line: u32) {
        self.code.line = line;
        match ending {
            Ending::Value(to) => {
                self.code.emit(Op::Call { a, args, results: Count::Exactly(1).encoded() });
                self.code.copy(to, a);
            }
            Ending::Results(count) => {
                self.code.emit(Op::Call { a, args, results: count.encoded() })
            }
            Ending::TailCall => self.code.emit(Op::TailCall { a, args }),
        }
    }

    // ---- Table constructors ----

    fn table(&mut self, fields: &[Field], to: Reg) -> Generated {
        let (fields, open_end) = match fields.split_last() {
            Some((Field::Positional(last), others)) if last.is_multiple() => (others, Some(last)),
            _ => (fields, None),
        };
        let keyed = fields.iter().filter(|field| matches!(field, Field::Keyed(_))).count();
        let array = id(initial_size(fields.len() - keyed));
        let hash = u16::try_from(initial_size(keyed)).unwrap_or(u16::MAX);
        let table = self.code.reserve(1)?;
        self.code.emit(Op::NewTable { a: table, array, hash });
        let mut stored = 0;
        for field in fields {
            match field {
                Field::Keyed(pair) => self.keyed_field(table, &pair.0, &pair.1)?,
                Field::Positional(value) => {
                    if self.push(value)? - table == BATCH {
                        self.code.emit(Op::SetList { a: table, count: BATCH, after: stored });
                        self.code.top = table + 1;
                        stored += u32::from(BATCH);
                    }
                }
            }
        }
        let waiting = self.code.top - table - 1;
        if let Some(last) = open_end {
            self.spread(last, Count::All)?;
            self.code.emit(Op::SetList { a: table, count: 0, after: stored });
        } else if waiting > 0 {
            self.code.emit(Op::SetList { a: table, count: waiting, after: stored });
        }
        self.code.copy(to, table);
        Ok(())
    }

    fn keyed_field(&mut self, table: Reg, key: &Expr, value: &Expr) -> Generated {
        let (base, line) = (self.code.top, value.line);
        let (key, value) = (self.operand(key)?, self.operand(value)?);
        self.code.emit_at(line, Op::SetIndex { table, key, value });
        self.code.top = base;
        Ok(())
    }
}

/// The room that a constructor makes for `count` fields: the count rounded up to four significant bits, as in PUC-Rio's Lua 5.1.
/// Scripts can observe the room through `#` and the order of `pairs`.
fn initial_size(count: usize) -> usize {
    let dropped_bits = count.checked_ilog2().map_or(0, |highest| highest.saturating_sub(3));
    count.next_multiple_of(1 << dropped_bits)
}
