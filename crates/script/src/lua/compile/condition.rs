//! Generates comparisons, `and`, `or` and `not`. A condition becomes jumps, and a truth value is produced only where one is stored.

use super::assembler::Label;
use super::generator::{Generated, Generator};
use crate::lua::op::{Op, Operand, Reg};
use crate::lua::syntax::tree::{Chain, Comparison, Expr, Kind, Logical, Unary};

/// Where the operands of `and` and `or` go when they decide the value.
struct Exits {
    /// The register of the value.
    to: Reg,
    /// For operands that have stored the value.
    end: Label,
    /// For operands that leave it to the code at these labels to store `false` or `true`.
    store_false: Option<Label>,
    store_true: Option<Label>,
}

impl Generator<'_> {
    /// Jumps to `target` if the truth of `expr` equals `when`, and goes on otherwise.
    pub fn branch(&mut self, expr: &Expr, when: bool, target: Label) -> Generated {
        if let Some(truth) = expr.known_truth() {
            if truth == when {
                self.code.jump(target);
            }
            return Ok(());
        }
        let base = self.code.top;
        match &expr.ungrouped().kind {
            Kind::Unary(Unary::Not, operand) => return self.branch(operand, !when, target),
            Kind::Logical(operator, operands) => {
                return self.each_deciding(*operator, operands, when, |this, operand| {
                    this.branch(operand, when, target)
                });
            }
            Kind::Comparison(chain) => self.compare(chain, when)?,
            _ => {
                let value = self.in_register(expr)?;
                self.code.emit(Op::Test { a: value, expected: when });
            }
        }
        self.code.jump(target);
        self.code.top = base;
        Ok(())
    }

    /// Calls `leave` for each operand whose truth `when` is the truth of the whole expression. The other operands only decide whether
    /// the last one is evaluated.
    fn each_deciding(
        &mut self,
        operator: Logical,
        operands: &[Expr],
        when: bool,
        mut leave: impl FnMut(&mut Self, &Expr) -> Generated,
    ) -> Generated {
        let after = self.code.label();
        for (at, operand) in operands.iter().enumerate() {
            if operator.decided_by() == when || at + 1 == operands.len() {
                leave(self, operand)?;
            } else {
                self.branch(operand, !when, after)?;
            }
        }
        self.code.place(after);
        Ok(())
    }

    pub fn logical_value(&mut self, operator: Logical, operands: &[Expr], to: Reg) -> Generated {
        let mut exits = Exits { to, end: self.code.label(), store_false: None, store_true: None };
        if let Some((last, others)) = operands.split_last() {
            for operand in others {
                self.leave_with_value(operand, operator.decided_by(), &mut exits)?;
            }
            self.evaluate(last, to)?;
        }
        if exits.store_false.or(exits.store_true).is_some() {
            self.code.jump(exits.end);
        }
        if let Some(label) = exits.store_false {
            self.code.place(label);
            self.code.emit(Op::LoadBool { a: to, value: false, skip: exits.store_true.is_some() });
        }
        if let Some(label) = exits.store_true {
            self.code.place(label);
            self.code.emit(Op::LoadBool { a: to, value: true, skip: false });
        }
        self.code.place(exits.end);
        Ok(())
    }

    /// Leaves through `exits` with the value of `expr` if its truth equals `when`, and goes on otherwise.
    fn leave_with_value(&mut self, expr: &Expr, when: bool, exits: &mut Exits) -> Generated {
        let base = self.code.top;
        match (&expr.ungrouped().kind, expr.known_truth()) {
            (_, Some(truth)) if truth != when => return Ok(()),
            (_, Some(_)) => self.evaluate(expr, exits.to)?,
            (Kind::Logical(operator, operands), _) => {
                return self.each_deciding(*operator, operands, when, |this, operand| {
                    this.leave_with_value(operand, when, exits)
                });
            }
            (Kind::Comparison(_) | Kind::Unary(Unary::Not, _), _) => {
                let store = if when { &mut exits.store_true } else { &mut exits.store_false };
                let store = *store.get_or_insert_with(|| self.code.label());
                return self.branch(expr, when, store);
            }
            _ => {
                let (a, b) = (exits.to, self.in_register(expr)?);
                let expected = when;
                self.code.emit(if a == b {
                    Op::Test { a, expected }
                } else {
                    Op::TestSet { a, b, expected }
                });
            }
        }
        self.code.jump(exits.end);
        self.code.top = base;
        Ok(())
    }

    pub fn comparison_value(&mut self, chain: &Chain<Comparison>, to: Reg) -> Generated {
        self.compare(chain, true)?;
        self.store_outcome(to);
        Ok(())
    }

    /// Stores whether the comparison just emitted had the expected outcome.
    fn store_outcome(&mut self, to: Reg) {
        self.code.emit(Op::LoadBool { a: to, value: true, skip: true });
        self.code.emit(Op::LoadBool { a: to, value: false, skip: false });
    }

    /// Emits comparisons. The instruction that follows them runs only if the last outcome equals `when`.
    fn compare(&mut self, chain: &Chain<Comparison>, when: bool) -> Generated {
        let base = self.code.top;
        let mut left = self.operand(&chain.first)?;
        for (at, (operator, operand)) in chain.rest.iter().enumerate() {
            let right = self.operand(operand)?;
            let is_last = at + 1 == chain.rest.len();
            self.code.emit_at(operand.line, instruction(*operator, left, right, when || !is_last));
            self.code.top = base;
            if !is_last {
                self.store_outcome(base);
                left = self.code.reserve(1)?.into();
            }
        }
        Ok(())
    }
}

/// Section 2.5.2 of the manual defines `a > b` as `b < a`, and `a >= b` as `b <= a`.
fn instruction(operator: Comparison, left: Operand, right: Operand, expected: bool) -> Op {
    match operator {
        Comparison::Equal => Op::Equal { expected, b: left, c: right },
        Comparison::NotEqual => Op::Equal { expected: !expected, b: left, c: right },
        Comparison::Less => Op::Less { expected, b: left, c: right },
        Comparison::LessEqual => Op::LessEqual { expected, b: left, c: right },
        Comparison::Greater => Op::Less { expected, b: right, c: left },
        Comparison::GreaterEqual => Op::LessEqual { expected, b: right, c: left },
    }
}
