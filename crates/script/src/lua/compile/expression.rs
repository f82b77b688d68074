//! Expressions that are not in a register yet, and the ways to get them there.

use super::super::lexer::SyntaxError;
use super::super::op::{Arithmetic, Constant, Op, Operand, Reg};
use super::emit::{FunctionState, NO_JUMP, NO_REGISTER, constant_operand, register};

/// Where an expression's value is.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Void,
    Nil,
    True,
    False,
    Constant(u32),
    Number(f64),
    Local(Reg),
    Upvalue(u8),
    Global(u32),
    Index {
        table: Reg,
        key: Operand,
    },
    /// The outcome of a comparison: the jump taken if it holds.
    Jump(u32),
    /// The instruction there gives the value, to a register still to be chosen.
    Pending(u32),
    Register(Reg),
    Call(u32),
    Varargs(u32),
}

/// An expression, and the jumps out of it that decide its truth.
#[derive(Clone, Copy, Debug)]
pub struct Expression {
    pub kind: Kind,
    pub on_true: u32,
    pub on_false: u32,
}

/// Operators with two operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binary {
    Arithmetic(Arithmetic),
    Concat,
    NotEqual,
    Equal,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    And,
    Or,
}

/// Operators with one operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unary {
    Negate,
    Not,
    Length,
}

impl Expression {
    pub fn new(kind: Kind) -> Expression {
        Expression { kind, on_true: NO_JUMP, on_false: NO_JUMP }
    }

    fn has_jumps(&self) -> bool {
        self.on_true != self.on_false
    }

    /// The number, if the expression is nothing else.
    fn plain_number(&self) -> Option<f64> {
        match self.kind {
            Kind::Number(value) if self.on_true == NO_JUMP && self.on_false == NO_JUMP => {
                Some(value)
            }
            _ => None,
        }
    }
}

type Done<T = ()> = Result<T, SyntaxError>;

impl FunctionState {
    /// Lets go of the register of an expression.
    pub fn release_expression(&mut self, e: &Expression) {
        if let Kind::Register(reg) = e.kind {
            self.release(reg);
        }
    }

    /// Variables, elements and calls become a value that is loaded by an instruction.
    pub fn discharge(&mut self, e: &mut Expression) {
        e.kind = match e.kind {
            Kind::Local(reg) => Kind::Register(reg),
            Kind::Upvalue(index) => Kind::Pending(self.emit(Op::GetUpvalue { a: 0, index })),
            Kind::Global(constant) => Kind::Pending(self.emit(Op::GetGlobal { a: 0, constant })),
            Kind::Index { table, key } => {
                self.release_operand(key);
                self.release(table);
                Kind::Pending(self.emit(Op::GetIndex { a: 0, table, key }))
            }
            Kind::Call(_) | Kind::Varargs(_) => return self.take_one_result(e),
            other => other,
        };
    }

    fn release_operand(&mut self, operand: Operand) {
        if operand.0 < Operand::FIRST_CONSTANT {
            self.release(register(usize::from(operand.0)));
        }
    }

    /// Cuts a call or `...` to one value.
    pub fn take_one_result(&mut self, e: &mut Expression) {
        match e.kind {
            Kind::Call(at) => {
                if let Some(Op::Call { a, .. }) = self.op(at) {
                    e.kind = Kind::Register(*a);
                }
            }
            Kind::Varargs(at) => {
                self.edit(at, |op| {
                    if let Op::Varargs { count, .. } = op {
                        *count = 2;
                    }
                });
                e.kind = Kind::Pending(at);
            }
            _ => {}
        }
    }

    /// Asks a call or `...` for `wanted` values, `None` for all.
    pub fn take_results(&mut self, e: &Expression, wanted: Option<usize>) -> Done {
        let coded = wanted.map_or(0, |wanted| register(wanted + 1));
        match e.kind {
            Kind::Call(at) => self.edit(at, |op| {
                if let Op::Call { results, .. } = op {
                    *results = coded;
                }
            }),
            Kind::Varargs(at) => {
                let free = register(self.free);
                self.edit(at, |op| {
                    if let Op::Varargs { a, count } = op {
                        (*a, *count) = (free, coded);
                    }
                });
                self.reserve(1)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn discharge_to(&mut self, e: &mut Expression, reg: Reg) -> Done {
        self.discharge(e);
        match e.kind {
            Kind::Void | Kind::Jump(_) => return Ok(()),
            Kind::Nil => self.load_nil(reg, 1),
            Kind::True | Kind::False => {
                let value = matches!(e.kind, Kind::True);
                self.emit(Op::LoadBool { a: reg, value, skip: false });
            }
            Kind::Constant(constant) => {
                self.emit(Op::LoadConstant { a: reg, constant });
            }
            Kind::Number(value) => {
                let constant = self.constant(Constant::Number(value))?;
                self.emit(Op::LoadConstant { a: reg, constant });
            }
            Kind::Pending(at) => self.edit(at, |op| set_destination(op, reg)),
            Kind::Register(from) if from != reg => {
                self.emit(Op::Move { a: reg, b: from });
            }
            // `discharge` leaves none of the other kinds.
            _ => {}
        }
        e.kind = Kind::Register(reg);
        Ok(())
    }

    fn discharge_to_any(&mut self, e: &mut Expression) -> Done {
        if !matches!(e.kind, Kind::Register(_)) {
            self.reserve(1)?;
            self.discharge_to(e, register(self.free - 1))?;
        }
        Ok(())
    }

    /// Puts the value into `reg`.
    pub fn load_into(&mut self, e: &mut Expression, reg: Reg) -> Done {
        self.discharge_to(e, reg)?;
        if let Kind::Jump(jump) = e.kind {
            self.join_before(&mut e.on_true, jump);
        }
        if e.has_jumps() {
            let (mut at_false, mut at_true) = (NO_JUMP, NO_JUMP);
            if self.lacks_value(e.on_true) || self.lacks_value(e.on_false) {
                let over = if matches!(e.kind, Kind::Jump(_)) { NO_JUMP } else { self.jump() };
                self.target();
                at_false = self.emit(Op::LoadBool { a: reg, value: false, skip: true });
                self.target();
                at_true = self.emit(Op::LoadBool { a: reg, value: true, skip: false });
                self.patch_here(over);
            }
            let end = self.target();
            self.patch(e.on_false, end, reg, at_false);
            self.patch(e.on_true, end, reg, at_true);
        }
        *e = Expression::new(Kind::Register(reg));
        Ok(())
    }

    /// Puts the value into the next free register.
    pub fn load_next(&mut self, e: &mut Expression) -> Done {
        self.discharge(e);
        self.release_expression(e);
        self.reserve(1)?;
        self.load_into(e, register(self.free - 1))
    }

    /// Puts the value into a register, if it is in none.
    pub fn load_any(&mut self, e: &mut Expression) -> Done<Reg> {
        self.discharge(e);
        if let Kind::Register(reg) = e.kind {
            if !e.has_jumps() {
                return Ok(reg);
            }
            if usize::from(reg) >= self.active.len() {
                self.load_into(e, reg)?;
                return Ok(reg);
            }
        }
        self.load_next(e)?;
        Ok(register(self.free - 1))
    }

    pub fn make_value(&mut self, e: &mut Expression) -> Done {
        if e.has_jumps() {
            self.load_any(e)?;
        } else {
            self.discharge(e);
        }
        Ok(())
    }

    /// Makes the value an operand: a constant if it can be one.
    pub fn make_operand(&mut self, e: &mut Expression) -> Done<Operand> {
        self.make_value(e)?;
        let constant = match e.kind {
            Kind::Nil => Some(self.constant(Constant::Nil)?),
            Kind::True => Some(self.constant(Constant::Bool(true))?),
            Kind::False => Some(self.constant(Constant::Bool(false))?),
            Kind::Number(value) => Some(self.constant(Constant::Number(value))?),
            Kind::Constant(constant) => Some(constant),
            _ => None,
        };
        if let Some(place) = constant {
            e.kind = Kind::Constant(place);
            if let Some(operand) = constant_operand(place) {
                return Ok(operand);
            }
        }
        Ok(Operand(u16::from(self.load_any(e)?)))
    }

    /// Assigns a value to a variable or an element.
    pub fn store(&mut self, variable: &Expression, value: &mut Expression) -> Done {
        match variable.kind {
            Kind::Local(reg) => {
                self.release_expression(value);
                return self.load_into(value, reg);
            }
            Kind::Upvalue(index) => {
                let a = self.load_any(value)?;
                self.emit(Op::SetUpvalue { a, index });
            }
            Kind::Global(constant) => {
                let a = self.load_any(value)?;
                self.emit(Op::SetGlobal { a, constant });
            }
            Kind::Index { table, key } => {
                let value = self.make_operand(value)?;
                self.emit(Op::SetIndex { table, key, value });
            }
            _ => {}
        }
        self.release_expression(value);
        Ok(())
    }

    /// Loads the method `key` of an object, and the object after it.
    pub fn method(&mut self, e: &mut Expression, key: &mut Expression) -> Done {
        let object = self.load_any(e)?;
        self.release_expression(e);
        let a = register(self.free);
        self.reserve(2)?;
        let key_operand = self.make_operand(key)?;
        self.emit(Op::Method { a, object, key: key_operand });
        self.release_expression(key);
        e.kind = Kind::Register(a);
        Ok(())
    }

    /// Makes `e` the element of itself at `key`.
    pub fn index(&mut self, e: &mut Expression, key: &mut Expression) -> Done {
        let key = self.make_operand(key)?;
        if let Kind::Register(table) = e.kind {
            e.kind = Kind::Index { table, key };
        }
        Ok(())
    }

    // ---- Conditions ----

    fn invert(&mut self, jump: u32) {
        let at = self.control(jump);
        self.edit(at, |op| {
            if let Op::Equal { expected, .. }
            | Op::Less { expected, .. }
            | Op::LessEqual { expected, .. } = op
            {
                *expected = !*expected;
            }
        });
    }

    fn jump_if(&mut self, e: &mut Expression, expected: bool) -> Done<u32> {
        if let Kind::Pending(at) = e.kind
            && let Some(&Op::Not { b, .. }) = self.op(at)
        {
            self.remove_last();
            return Ok(self.conditional_jump(Op::Test { a: b, expected: !expected }));
        }
        self.discharge_to_any(e)?;
        self.release_expression(e);
        let Kind::Register(b) = e.kind else { return Ok(NO_JUMP) };
        Ok(self.conditional_jump(Op::TestSet { a: NO_REGISTER, b, expected }))
    }

    /// Goes on if the expression is true, and jumps away otherwise.
    ///
    /// Even `false` is tested, as `true` is for the opposite: a bare jump would take along the
    /// jumps that end at it, and with them values that they were to drop.
    pub fn go_if_true(&mut self, e: &mut Expression) -> Done {
        self.discharge(e);
        let jump = match e.kind {
            Kind::Constant(_) | Kind::Number(_) | Kind::True => NO_JUMP,
            Kind::Jump(jump) => {
                self.invert(jump);
                jump
            }
            _ => self.jump_if(e, false)?,
        };
        self.join_before(&mut e.on_false, jump);
        self.patch_here(e.on_true);
        e.on_true = NO_JUMP;
        Ok(())
    }

    fn go_if_false(&mut self, e: &mut Expression) -> Done {
        self.discharge(e);
        let jump = match e.kind {
            Kind::Nil | Kind::False => NO_JUMP,
            Kind::Jump(jump) => jump,
            _ => self.jump_if(e, true)?,
        };
        self.join_before(&mut e.on_true, jump);
        self.patch_here(e.on_false);
        e.on_false = NO_JUMP;
        Ok(())
    }

    fn not(&mut self, e: &mut Expression) -> Done {
        self.discharge(e);
        match e.kind {
            Kind::Nil | Kind::False => e.kind = Kind::True,
            Kind::Constant(_) | Kind::Number(_) | Kind::True => e.kind = Kind::False,
            Kind::Jump(jump) => self.invert(jump),
            _ => {
                self.discharge_to_any(e)?;
                self.release_expression(e);
                if let Kind::Register(b) = e.kind {
                    e.kind = Kind::Pending(self.emit(Op::Not { a: 0, b }));
                }
            }
        }
        std::mem::swap(&mut e.on_true, &mut e.on_false);
        self.drop_values(e.on_false);
        self.drop_values(e.on_true);
        Ok(())
    }

    // ---- Operators ----

    pub fn unary(&mut self, op: Unary, e: &mut Expression) -> Done {
        match op {
            Unary::Not => return self.not(e),
            Unary::Negate => {
                if let Some(value) = e.plain_number() {
                    e.kind = Kind::Number(-value);
                    return Ok(());
                }
            }
            Unary::Length => {}
        }
        let b = self.load_any(e)?;
        self.release_expression(e);
        let op = if op == Unary::Negate { Op::Negate { a: 0, b } } else { Op::Length { a: 0, b } };
        e.kind = Kind::Pending(self.emit(op));
        Ok(())
    }

    /// What is to be done with the left operand before the right one is read.
    pub fn before_right(&mut self, op: Binary, e: &mut Expression) -> Done {
        match op {
            Binary::And => self.go_if_true(e),
            Binary::Or => self.go_if_false(e),
            Binary::Concat => self.load_next(e),
            Binary::Arithmetic(_) if e.plain_number().is_some() => Ok(()),
            _ => self.make_operand(e).map(|_| ()),
        }
    }

    pub fn binary(&mut self, op: Binary, left: &mut Expression, right: &mut Expression) -> Done {
        match op {
            Binary::And => {
                self.discharge(right);
                let mut list = right.on_false;
                self.join(&mut list, left.on_false);
                *left = Expression { on_false: list, ..*right };
                Ok(())
            }
            Binary::Or => {
                self.discharge(right);
                let mut list = right.on_true;
                self.join(&mut list, left.on_true);
                *left = Expression { on_true: list, ..*right };
                Ok(())
            }
            Binary::Concat => self.concat(left, right),
            Binary::Arithmetic(op) => self.arithmetic(op, left, right),
            Binary::Equal => self.compare(left, right, |b, c| Op::Equal { expected: true, b, c }),
            Binary::NotEqual => {
                self.compare(left, right, |b, c| Op::Equal { expected: false, b, c })
            }
            Binary::Less => self.compare(left, right, |b, c| Op::Less { expected: true, b, c }),
            Binary::LessEqual => {
                self.compare(left, right, |b, c| Op::LessEqual { expected: true, b, c })
            }
            Binary::Greater => {
                self.compare(left, right, |b, c| Op::Less { expected: true, b: c, c: b })
            }
            Binary::GreaterEqual => {
                self.compare(left, right, |b, c| Op::LessEqual { expected: true, b: c, c: b })
            }
        }
    }

    /// Joins with what follows: one instruction for a whole chain.
    fn concat(&mut self, left: &mut Expression, right: &mut Expression) -> Done {
        self.make_value(right)?;
        let Kind::Register(from) = left.kind else { return Ok(()) };
        if let Kind::Pending(at) = right.kind
            && let Some(Op::Concat { .. }) = self.op(at)
        {
            self.release_expression(left);
            self.edit(at, |op| {
                if let Op::Concat { first, .. } = op {
                    *first = from;
                }
            });
            left.kind = right.kind;
            return Ok(());
        }
        self.load_next(right)?;
        let Kind::Register(last) = right.kind else { return Ok(()) };
        self.release_expression(right);
        self.release_expression(left);
        left.kind = Kind::Pending(self.emit(Op::Concat { a: 0, first: from, last }));
        Ok(())
    }

    fn arithmetic(
        &mut self,
        op: Arithmetic,
        left: &mut Expression,
        right: &mut Expression,
    ) -> Done {
        if let (Some(x), Some(y)) = (left.plain_number(), right.plain_number())
            && let Some(value) = fold(op, x, y)
        {
            left.kind = Kind::Number(value);
            return Ok(());
        }
        let c = self.make_operand(right)?;
        let b = self.make_operand(left)?;
        self.release_expression(right);
        self.release_expression(left);
        left.kind = Kind::Pending(self.emit(match op {
            Arithmetic::Add => Op::Add { a: 0, b, c },
            Arithmetic::Subtract => Op::Subtract { a: 0, b, c },
            _ => Op::Arith { op, a: 0, b, c },
        }));
        Ok(())
    }

    fn compare(
        &mut self,
        left: &mut Expression,
        right: &mut Expression,
        op: impl FnOnce(Operand, Operand) -> Op,
    ) -> Done {
        let b = self.make_operand(left)?;
        let c = self.make_operand(right)?;
        self.release_expression(right);
        self.release_expression(left);
        left.kind = Kind::Jump(self.conditional_jump(op(b, c)));
        Ok(())
    }

    fn remove_last(&mut self) {
        self.code.pop();
        self.remove_last_line();
    }
}

/// The result of an operation on constants; `None` where Lua leaves it to the run.
fn fold(op: Arithmetic, x: f64, y: f64) -> Option<f64> {
    if y == 0.0 && matches!(op, Arithmetic::Divide | Arithmetic::Modulo) {
        return None;
    }
    let value = op.apply(x, y);
    (!value.is_nan()).then_some(value)
}

fn set_destination(op: &mut Op, reg: Reg) {
    match op {
        Op::GetUpvalue { a, .. }
        | Op::GetGlobal { a, .. }
        | Op::GetIndex { a, .. }
        | Op::NewTable { a, .. }
        | Op::Arith { a, .. }
        | Op::Add { a, .. }
        | Op::Subtract { a, .. }
        | Op::Negate { a, .. }
        | Op::Not { a, .. }
        | Op::Length { a, .. }
        | Op::Concat { a, .. }
        | Op::Closure { a, .. }
        | Op::Varargs { a, .. } => *a = reg,
        _ => {}
    }
}
