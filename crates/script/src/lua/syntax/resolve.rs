//! Binds each name of a tree to its declaration, by the visibility rules in section 2.6 of the reference manual. The pass gives
//! variables their registers and functions their captures, and enforces the limits on both.

use std::collections::HashMap;

use super::error::CompileError;
use super::tree::{
    Capture, Chain, Expr, Field, ForLoop, Function, Kind, Name, Path, PerVariable, Statement, Step,
    Symbol, Target, Tree, Variable, VariableId,
};

/// The most variables of one function that are in scope together.
const LOCALS_MAX: usize = 200;
/// The most captures of one function.
const CAPTURES_MAX: usize = 60;

type Resolved = Result<(), CompileError>;

pub fn resolve(tree: &mut Tree) -> Resolved {
    let mut resolver = Resolver {
        variables: &mut tree.variables,
        visible: HashMap::new(),
        declared: Vec::new(),
        current: Frame::default(),
        outer: Vec::new(),
    };
    resolver.function(&mut tree.main)
}

struct Resolver<'t> {
    variables: &'t mut PerVariable<Variable>,
    /// The innermost declaration of each name.
    visible: HashMap<Symbol, Binding>,
    /// The names in scope in the order of their declaration, each with the binding that it hides.
    declared: Vec<(Symbol, Option<Binding>)>,
    current: Frame,
    /// The functions around the current one, outermost first.
    outer: Vec<Frame>,
}

#[derive(Clone, Copy)]
struct Binding {
    variable: VariableId,
    /// The number of functions around the declaring one.
    depth: usize,
}

/// A function whose body is being resolved.
#[derive(Default)]
struct Frame {
    line: u32,
    /// Where its variables begin in [`Resolver::declared`].
    first_declared: usize,
    captures: Vec<Capture>,
}

impl Frame {
    fn capture_index(&self, variable: VariableId) -> Option<u8> {
        let mut numbered = (0..).zip(&self.captures);
        numbered.find(|(_, capture)| capture.variable == variable).map(|(index, _)| index)
    }

    fn add_capture(&mut self, capture: Capture, line: u32) -> Result<u8, CompileError> {
        let index = u8::try_from(self.captures.len()).ok();
        let Some(index) = index.filter(|&index| usize::from(index) < CAPTURES_MAX) else {
            return Err(CompileError::too_many(line, self.line, CAPTURES_MAX, "upvalues"));
        };
        self.captures.push(capture);
        Ok(index)
    }
}

impl Resolver<'_> {
    fn function(&mut self, function: &mut Function) -> Resolved {
        let first_declared = self.declared.len();
        let frame = Frame { line: function.line, first_declared, captures: Vec::new() };
        self.outer.push(std::mem::replace(&mut self.current, frame));
        self.scoped(|resolver| {
            resolver.declare(&function.parameters)?;
            resolver.declare(function.arg.as_slice())?;
            resolver.statements(&mut function.body)
        })?;
        if let Some(outer) = self.outer.pop() {
            function.captures = std::mem::replace(&mut self.current, outer).captures;
        }
        Ok(())
    }

    /// Ends the scope of all variables that `resolve` declares.
    fn scoped(&mut self, resolve: impl FnOnce(&mut Self) -> Resolved) -> Resolved {
        let start = self.declared.len();
        resolve(self)?;
        for (name, hidden) in self.declared.drain(start..).rev() {
            match hidden {
                Some(binding) => self.visible.insert(name, binding),
                None => self.visible.remove(&name),
            };
        }
        Ok(())
    }

    fn declare(&mut self, variables: &[VariableId]) -> Resolved {
        for &variable in variables {
            let Variable { name, line, .. } = self.variables[variable];
            let position = u8::try_from(self.declared.len() - self.current.first_declared).ok();
            let Some(register) = position.filter(|&at| usize::from(at) < LOCALS_MAX) else {
                let what = "local variables";
                return Err(CompileError::too_many(line, self.current.line, LOCALS_MAX, what));
            };
            self.variables[variable].register = register;
            let hidden = self.visible.insert(name, Binding { variable, depth: self.outer.len() });
            self.declared.push((name, hidden));
        }
        Ok(())
    }

    fn name(&mut self, name: &mut Name, line: u32) -> Resolved {
        let Name::Global(symbol) = *name else { return Ok(()) };
        let Some(&binding) = self.visible.get(&symbol) else { return Ok(()) };
        self.variables[binding.variable].is_used = true;
        *name = if binding.depth == self.outer.len() {
            Name::Local(binding.variable)
        } else {
            Name::Upvalue(binding.variable, self.capture(binding, line)?)
        };
        Ok(())
    }

    /// Hands a variable down from its own function to the current one, and returns its position among the current captures.
    fn capture(&mut self, binding: Binding, line: u32) -> Result<u8, CompileError> {
        let variable = binding.variable;
        if let Some(index) = self.current.capture_index(variable) {
            return Ok(index);
        }
        self.variables[variable].is_captured = true;
        let (_, between) = self.outer.split_at_mut(binding.depth + 1);
        let mut from_inside = between.iter().enumerate().rev();
        let holder = from_inside.find_map(|(at, frame)| Some((at, frame.capture_index(variable)?)));
        let mut outer_index = holder.map(|(_, index)| index);
        for frame in between.iter_mut().skip(holder.map_or(0, |(at, _)| at + 1)) {
            outer_index = Some(frame.add_capture(Capture { variable, outer_index }, line)?);
        }
        self.current.add_capture(Capture { variable, outer_index }, line)
    }

    fn block(&mut self, block: &mut [Statement]) -> Resolved {
        self.scoped(|resolver| resolver.statements(block))
    }

    fn statements(&mut self, statements: &mut [Statement]) -> Resolved {
        statements.iter_mut().try_for_each(|statement| self.statement(statement))
    }

    fn statement(&mut self, statement: &mut Statement) -> Resolved {
        match statement {
            Statement::Local { variables, values } => {
                self.expressions(values)?;
                self.declare(variables)
            }
            Statement::LocalFunction(variable, function) => {
                self.declare(&[*variable])?;
                self.function(function)
            }
            Statement::Assign { targets, values, .. } => {
                targets.iter_mut().try_for_each(|target| self.target(target))?;
                self.expressions(values)
            }
            Statement::Call(path) => self.path(path),
            Statement::Do(body) => self.block(body),
            Statement::While(clause) => {
                self.expression(&mut clause.condition)?;
                self.block(&mut clause.body)
            }
            // The condition sees the variables of the body.
            Statement::Repeat(clause) => self.scoped(|resolver| {
                resolver.statements(&mut clause.body)?;
                resolver.expression(&mut clause.condition)
            }),
            Statement::If { clauses, otherwise } => {
                for clause in clauses {
                    self.expression(&mut clause.condition)?;
                    self.block(&mut clause.body)?;
                }
                otherwise.as_mut().map_or(Ok(()), |body| self.block(body))
            }
            Statement::NumericFor(head) | Statement::GenericFor(head) => self.for_loop(head),
            Statement::Return(values) => self.expressions(values),
            Statement::Break => Ok(()),
        }
    }

    fn for_loop(&mut self, head: &mut ForLoop) -> Resolved {
        self.expressions(&mut head.values)?;
        self.scoped(|resolver| {
            resolver.declare(&head.hidden)?;
            resolver.declare(&head.variables)?;
            resolver.statements(&mut head.body)
        })
    }

    fn target(&mut self, target: &mut Target) -> Resolved {
        match target {
            Target::Name { name, line } => self.name(name, *line),
            Target::Element(element) => {
                self.expression(&mut element.table)?;
                self.expression(&mut element.key)
            }
        }
    }

    fn expressions(&mut self, list: &mut [Expr]) -> Resolved {
        list.iter_mut().try_for_each(|expr| self.expression(expr))
    }

    fn expression(&mut self, expr: &mut Expr) -> Resolved {
        match &mut expr.kind {
            Kind::Nil | Kind::Bool(_) | Kind::Number(_) | Kind::Str(_) | Kind::Varargs => Ok(()),
            Kind::Name(name) => self.name(name, expr.line),
            Kind::Function(function) => self.function(function),
            Kind::Table(fields) => fields.iter_mut().try_for_each(|field| match field {
                Field::Positional(value) => self.expression(value),
                Field::Keyed(pair) => {
                    self.expression(&mut pair.0)?;
                    self.expression(&mut pair.1)
                }
            }),
            Kind::Path(path) => self.path(path),
            Kind::Group(inner) | Kind::Unary(_, inner) => self.expression(inner),
            Kind::Arithmetic(chain) => self.chain(chain),
            Kind::Comparison(chain) => self.chain(chain),
            Kind::Concat(operands) | Kind::Logical(_, operands) => self.expressions(operands),
        }
    }

    fn chain<Operator>(&mut self, chain: &mut Chain<Operator>) -> Resolved {
        self.expression(&mut chain.first)?;
        chain.rest.iter_mut().try_for_each(|(_, operand)| self.expression(operand))
    }

    fn path(&mut self, path: &mut Path) -> Resolved {
        self.expression(&mut path.start)?;
        path.steps.iter_mut().try_for_each(|step| match step {
            Step::Index { key, .. } => self.expression(key),
            Step::Call { arguments, .. } => self.expressions(arguments),
        })
    }
}
