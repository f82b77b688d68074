//! Follows values through a syntax tree, to find the arguments of every `redis.call`.
//!
//! The analysis ignores the order of statements. Each variable has one set of possible values, the union of all that is ever assigned
//! to it, and each function has one set for its results. The tree is walked until no set grows.
//!
//! A value *escapes* when it goes where the analysis does not follow: into a table, to an unknown function, or to an operator that may
//! run a metamethod. It can come back anywhere as [`Atom::Unknown`], so the worst is assumed at once:
//!
//! | escaping value | consequence |
//! |---|---|
//! | a function | it may be called at any time with any arguments, and its results escape |
//! | the table of keys | it may be changed, so its elements are no longer known to be declared keys |
//! | `redis`, `redis.call` | any command may run, and the analysis fails |

use std::ops::{Index, IndexMut};

use super::values::{Atom, List, Set};
use crate::lua::syntax::tree::{
    Chain, Expr, Field, ForLoop, Function, Kind, Logical, Name, Path, PerVariable, Statement, Step,
    Target, Tree, VariableId,
};

/// The most atoms in a set. Further ones escape.
const ATOMS_MAX: usize = 16;
/// The most walks over a tree. A value needs one walk for each step that it takes backwards in the source.
const WALKS_MAX: usize = 64;
/// The most expressions and arguments that all walks together may visit.
const WORK_MAX: usize = 1 << 21;
/// The deepest `pcall(pcall, ...)` that is followed.
const PROTECTED_CALLS_MAX: usize = 1;

/// Globals that give no access to `redis` or to the table of keys. `_G`, `load` and `loadstring` are deliberately absent.
const HARMLESS_GLOBALS: &[&[u8]] = &[
    b"ARGV",
    b"_VERSION",
    b"assert",
    b"bit",
    b"cjson",
    b"cmsgpack",
    b"collectgarbage",
    b"coroutine",
    b"error",
    b"gcinfo",
    b"getmetatable",
    b"math",
    b"next",
    b"os",
    b"rawequal",
    b"rawget",
    b"rawset",
    b"select",
    b"setmetatable",
    b"string",
    b"struct",
    b"table",
    b"tonumber",
    b"tostring",
    b"type",
    b"xpcall",
];

/// How long the variables of a chunk live.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// A script: nothing outlives the run.
    OneRun,
    /// A library: a captured variable may still hold a key that only an earlier call has declared.
    ManyCalls,
}

/// What is known of one function.
#[derive(Default)]
pub struct Facts<'t> {
    /// Known once a walk has passed the function's definition, which is before any set contains the function.
    definition: Option<&'t Function>,
    results: Set,
    pub has_escaped: bool,
    /// Whether it is passed to `redis.register_function`.
    pub is_registered: bool,
    /// Whether the table of keys that the server passes to it may be changed.
    has_changed_keys: bool,
    /// The arguments of each `redis.call` in its body.
    pub commands: Vec<List>,
    /// The numbers of the known functions that its body calls.
    pub callees: Vec<u32>,
}

/// The facts of all functions, by their numbers.
pub struct AllFacts<'t>(pub Vec<Facts<'t>>);

impl<'t> Index<u32> for AllFacts<'t> {
    type Output = Facts<'t>;

    #[expect(clippy::indexing_slicing, reason = "the parser numbers the functions that it counts")]
    fn index(&self, number: u32) -> &Facts<'t> {
        &self.0[number as usize]
    }
}

impl IndexMut<u32> for AllFacts<'_> {
    #[expect(clippy::indexing_slicing, reason = "the parser numbers the functions that it counts")]
    fn index_mut(&mut self, number: u32) -> &mut Self::Output {
        &mut self.0[number as usize]
    }
}

/// The facts of all functions of a tree; `None` if it may run any command, or is too large to tell.
pub fn analyse(tree: &Tree, lifetime: Lifetime) -> Option<AllFacts<'_>> {
    let mut flow = Flow {
        tree,
        lifetime,
        variables: tree.variables.parallel(),
        functions: AllFacts((0..tree.function_count).map(|_| Facts::default()).collect()),
        current: 0,
        work: 0,
        has_grown: false,
        has_failed: false,
    };
    for _ in 0..WALKS_MAX {
        flow.has_grown = false;
        flow.function(&tree.main);
        if flow.has_failed {
            return None;
        }
        if !flow.has_grown {
            return Some(flow.functions);
        }
    }
    None
}

struct Flow<'t> {
    tree: &'t Tree,
    lifetime: Lifetime,
    variables: PerVariable<Set>,
    functions: AllFacts<'t>,
    /// The number of the function whose body is being walked.
    current: u32,
    work: usize,
    /// Whether this walk has learned anything.
    has_grown: bool,
    has_failed: bool,
}

// ---- Values ----

impl Flow<'_> {
    /// Counts work, and tells whether the analysis goes on.
    fn spend(&mut self, work: usize) -> bool {
        self.work += work;
        self.has_failed |= self.work > WORK_MAX;
        !self.has_failed
    }

    fn escape_atom(&mut self, atom: Atom) {
        let flag = match atom {
            Atom::Redis | Atom::Command => &mut self.has_failed,
            Atom::Keys(owner) => &mut self.functions[owner].has_changed_keys,
            Atom::Function(number) => &mut self.functions[number].has_escaped,
            // Called as unknown functions, the last four let their arguments escape, which covers all that they can do.
            Atom::Unknown | Atom::Str(_) | Atom::Number(_) | Atom::Key => return,
            Atom::Register | Atom::Unpack | Atom::Pairs | Atom::ProtectedCall => return,
        };
        self.has_grown |= !std::mem::replace(flag, true);
    }

    fn escape(&mut self, value: &Set) {
        value.atoms().for_each(|atom| self.escape_atom(atom));
    }

    fn escape_from(&mut self, list: &List, position: usize) {
        list.from(position).for_each(|value| self.escape(value));
    }

    /// Adds `more` to a set, and tells whether the set has grown.
    fn unite(&mut self, set: &mut Set, more: &Set) -> bool {
        let before = set.len();
        for atom in more.atoms() {
            if set.len() < ATOMS_MAX || set.contains(atom) {
                set.insert(atom);
            } else {
                self.escape_atom(atom);
                set.insert(Atom::Unknown);
            }
        }
        set.len() > before
    }

    fn assign(&mut self, variable: VariableId, value: &Set) {
        let mut set = std::mem::take(&mut self.variables[variable]);
        self.has_grown |= self.unite(&mut set, value);
        self.variables[variable] = set;
    }

    fn assign_each(&mut self, variables: &[VariableId], values: &List) {
        self.spend(variables.len());
        for (at, &variable) in variables.iter().enumerate() {
            self.assign(variable, &values.at(at));
        }
    }

    /// A value that a closure reads from or writes to a captured variable.
    fn through_capture(&mut self, value: Set) -> Set {
        if self.lifetime == Lifetime::OneRun {
            return value;
        }
        let mut kept = Set::default();
        for atom in value.atoms() {
            let belongs_to_one_call = matches!(atom, Atom::Key | Atom::Keys(_));
            if belongs_to_one_call {
                self.escape_atom(atom);
            }
            kept.insert(if belongs_to_one_call { Atom::Unknown } else { atom });
        }
        kept
    }

    fn read(&mut self, name: Name) -> Set {
        let global = match name {
            Name::Local(variable) => return self.variables[variable].clone(),
            Name::Upvalue(variable, _) => {
                return self.through_capture(self.variables[variable].clone());
            }
            Name::Global(symbol) => &*self.tree.symbols[symbol],
        };
        Set::of(match global {
            b"KEYS" if self.lifetime == Lifetime::OneRun => Atom::Keys(0),
            b"redis" | b"server" => Atom::Redis,
            b"unpack" => Atom::Unpack,
            b"pairs" | b"ipairs" => Atom::Pairs,
            b"pcall" => Atom::ProtectedCall,
            other => {
                self.has_failed |= !HARMLESS_GLOBALS.contains(&other);
                Atom::Unknown
            }
        })
    }

    /// What `table[key]` may be.
    fn element(&mut self, table: &Set, key: &Set) -> Set {
        self.escape(key);
        let mut element = Set::default();
        for atom in table.atoms() {
            match atom {
                Atom::Keys(owner) if !self.functions[owner].has_changed_keys => {
                    element.insert(Atom::Key)
                }
                Atom::Redis => key.atoms().for_each(|key| self.add_member(&mut element, key)),
                _ => element.insert(Atom::Unknown),
            }
        }
        element
    }

    /// Adds what `redis[key]` may be.
    fn add_member(&self, members: &mut Set, key: Atom) {
        let Atom::Str(name) = key else {
            members.insert(Atom::Command);
            return members.insert(Atom::Unknown);
        };
        members.insert(match &*self.tree.symbols[name] {
            b"call" | b"pcall" => Atom::Command,
            b"register_function" => Atom::Register,
            _ => Atom::Unknown,
        });
    }

    /// What any element of `table` may be.
    fn any_element(&mut self, table: &Set) -> Set {
        self.element(table, &Set::of(Atom::Unknown))
    }
}

// ---- Calls ----

impl Flow<'_> {
    /// Applies the effects of a call, and returns what each of its results may be.
    fn call(&mut self, callee: &Set, arguments: &List, protected_calls: usize) -> Set {
        let mut results = Set::default();
        for atom in callee.atoms() {
            if !self.spend(1 + arguments.fixed.len()) {
                break;
            }
            let more = match atom {
                Atom::Function(number) => {
                    self.functions[self.current].callees.push(number);
                    self.enter(number, arguments);
                    self.functions[number].results.clone()
                }
                Atom::Command => {
                    self.functions[self.current].commands.push(arguments.clone());
                    Set::of(Atom::Unknown)
                }
                Atom::Unpack => self.any_element(&arguments.at(0)),
                Atom::Register if arguments.fixed.len() == 2 => {
                    self.register(&arguments.at(1));
                    Set::default()
                }
                Atom::ProtectedCall if protected_calls < PROTECTED_CALLS_MAX => {
                    let (callee, passed) = (arguments.at(0), arguments.without_first());
                    let mut results = self.call(&callee, &passed, protected_calls + 1);
                    results.insert(Atom::Unknown);
                    results
                }
                _ => {
                    self.escape_from(arguments, 0);
                    Set::of(Atom::Unknown)
                }
            };
            self.unite(&mut results, &more);
        }
        results
    }

    /// Passes arguments to a known function.
    fn enter(&mut self, number: u32, arguments: &List) {
        let Some(function) = self.functions[number].definition else {
            self.has_failed = true;
            return;
        };
        self.assign_each(&function.parameters, arguments);
        if function.has_varargs {
            self.escape_from(arguments, function.parameters.len());
        }
    }

    /// Only the server calls a registered function, and no script can read it back, so the function does not escape.
    fn register(&mut self, callback: &Set) {
        for atom in callback.atoms() {
            let Atom::Function(number) = atom else {
                self.escape_atom(atom);
                continue;
            };
            self.functions[number].is_registered = true;
            let fixed = vec![Set::of(Atom::Keys(number)), Set::of(Atom::Unknown)];
            self.enter(number, &List { fixed, rest: None });
        }
    }
}

// ---- Statements ----

impl<'t> Flow<'t> {
    fn function(&mut self, function: &'t Function) -> Set {
        let outer = std::mem::replace(&mut self.current, function.number);
        let facts = &mut self.functions[function.number];
        facts.definition = Some(function);
        facts.commands.clear();
        facts.callees.clear();
        if facts.has_escaped {
            let results = facts.results.clone();
            self.escape(&results);
            self.enter(function.number, &unknown_values());
        }
        self.assign_each(function.arg.as_slice(), &unknown_values());
        self.block(&function.body);
        self.current = outer;
        Set::of(Atom::Function(function.number))
    }

    fn block(&mut self, block: &'t [Statement]) {
        for statement in block {
            if self.spend(1) {
                self.statement(statement);
            }
        }
    }

    fn statement(&mut self, statement: &'t Statement) {
        match statement {
            Statement::Local { variables, values } => {
                let values = self.list(values);
                self.assign_each(variables, &values);
            }
            Statement::LocalFunction(variable, function) => {
                let closure = self.function(function);
                self.assign(*variable, &closure);
            }
            Statement::Assign { targets, values, .. } => {
                let values = self.list(values);
                for (at, target) in targets.iter().enumerate() {
                    self.store(target, values.at(at));
                }
            }
            Statement::Call(path) => _ = self.path(path),
            Statement::Do(body) => self.block(body),
            Statement::While(clause) | Statement::Repeat(clause) => {
                self.value(&clause.condition);
                self.block(&clause.body);
            }
            Statement::If { clauses, otherwise } => {
                for clause in clauses {
                    self.value(&clause.condition);
                    self.block(&clause.body);
                }
                self.block(otherwise.as_deref().unwrap_or_default());
            }
            Statement::NumericFor(head) | Statement::GenericFor(head) => self.for_loop(head),
            Statement::Return(values) => self.return_values(values),
            Statement::Break => {}
        }
    }

    fn store(&mut self, target: &'t Target, value: Set) {
        match target {
            Target::Name { name: Name::Local(variable), .. } => self.assign(*variable, &value),
            Target::Name { name: Name::Upvalue(variable, _), .. } => {
                let value = self.through_capture(value);
                self.assign(*variable, &value);
            }
            Target::Name { name: Name::Global(_), .. } => self.has_failed = true,
            Target::Element(element) => {
                self.escaping(&element.table);
                self.escaping(&element.key);
                self.escape(&value);
            }
        }
    }

    fn return_values(&mut self, values: &'t [Expr]) {
        let values = self.list(values);
        let mut results = std::mem::take(&mut self.functions[self.current].results);
        for value in values.from(0) {
            self.has_grown |= self.unite(&mut results, value);
        }
        self.functions[self.current].results = results;
    }

    fn for_loop(&mut self, head: &'t ForLoop) {
        let variables = match self.traversed_elements(&head.values) {
            Some(element) => List { fixed: vec![Set::of(Atom::Unknown), element], rest: None },
            None => {
                let values = self.list(&head.values);
                self.escape_from(&values, 0);
                unknown_values()
            }
        };
        self.assign_each(&head.variables, &variables);
        self.block(&head.body);
    }

    /// The elements of `t`, if the values of a loop are `pairs(t)` or `ipairs(t)`. The table stays in the hidden state of the loop, so
    /// it does not escape.
    fn traversed_elements(&mut self, values: &'t [Expr]) -> Option<Set> {
        let [Expr { kind: Kind::Path(path), .. }] = values else { return None };
        let arguments = self.arguments_of_only(Atom::Pairs, path)?;
        let table = self.list(arguments).at(0);
        Some(self.any_element(&table))
    }

    /// The arguments, if a path is one call of a variable that can hold no other function than `callee`.
    fn arguments_of_only(&mut self, callee: Atom, path: &'t Path) -> Option<&'t [Expr]> {
        let (Kind::Name(name), [Step::Call { method: None, arguments, .. }]) =
            (&path.start.kind, &*path.steps)
        else {
            return None;
        };
        self.read(*name).atoms().all(|atom| atom == callee).then_some(arguments)
    }
}

// ---- Expressions ----

impl<'t> Flow<'t> {
    fn list(&mut self, list: &'t [Expr]) -> List {
        let mut fixed: Vec<Set> = list.iter().map(|expr| self.value(expr)).collect();
        let rest = if list.last().is_some_and(Expr::is_multiple) { fixed.pop() } else { None };
        List { fixed, rest }
    }

    fn escaping(&mut self, expr: &'t Expr) {
        let value = self.value(expr);
        self.escape(&value);
    }

    /// What an expression may be. For a call and `...`, the set covers each of the values.
    fn value(&mut self, expr: &'t Expr) -> Set {
        if !self.spend(1) {
            return Set::default();
        }
        match &expr.kind {
            Kind::Nil | Kind::Bool(false) => return Set::default(),
            Kind::Number(value) => return Set::of(Atom::Number(value.to_bits())),
            Kind::Str(symbol) => return Set::of(Atom::Str(*symbol)),
            Kind::Name(name) => return self.read(*name),
            Kind::Function(function) => return self.function(function),
            Kind::Path(path) => return self.path(path),
            Kind::Group(inner) => return self.value(inner),
            Kind::Logical(operator, operands) => return self.logical(*operator, operands),
            Kind::Bool(true) | Kind::Varargs => {}
            Kind::Table(fields) => fields.iter().for_each(|field| self.field(field)),
            Kind::Concat(operands) => operands.iter().for_each(|operand| self.escaping(operand)),
            Kind::Arithmetic(chain) => operands(chain).for_each(|operand| self.escaping(operand)),
            // These run a metamethod only if every operand has one, and a table gets a metatable only by escaping.
            Kind::Unary(_, operand) => _ = self.value(operand),
            Kind::Comparison(chain) => operands(chain).for_each(|operand| _ = self.value(operand)),
        }
        Set::of(Atom::Unknown)
    }

    fn field(&mut self, field: &'t Field) {
        match field {
            Field::Positional(value) => self.escaping(value),
            Field::Keyed(pair) => {
                self.escaping(&pair.0);
                self.escaping(&pair.1);
            }
        }
    }

    fn logical(&mut self, operator: Logical, operands: &'t [Expr]) -> Set {
        let mut result = Set::default();
        for (at, operand) in operands.iter().enumerate() {
            let value = self.value(operand);
            // An earlier operand of `and` is the result only if it is nil or false.
            if operator == Logical::Or || at + 1 == operands.len() {
                self.unite(&mut result, &value);
            }
        }
        result
    }

    fn path(&mut self, path: &'t Path) -> Set {
        let mut value = self.value(&path.start);
        self.spend(path.steps.len());
        for step in &path.steps {
            value = match step {
                Step::Index { key, .. } => {
                    let key = self.value(key);
                    self.element(&value, &key)
                }
                Step::Call { method: None, arguments, .. } => self.plain_call(&value, arguments),
                Step::Call { method: Some(method), arguments, .. } => {
                    let key = self.value(method);
                    let callee = self.element(&value, &key);
                    let mut arguments = self.list(arguments);
                    arguments.fixed.insert(0, value);
                    self.call(&callee, &arguments, 0)
                }
            };
        }
        value
    }

    fn plain_call(&mut self, callee: &Set, arguments: &'t [Expr]) -> Set {
        if let [Expr { kind: Kind::Table(fields), .. }] = arguments
            && callee.atoms().all(|atom| atom == Atom::Register)
        {
            self.register_named(fields);
            return Set::default();
        }
        let arguments = self.list(arguments);
        self.call(callee, &arguments, 0)
    }

    /// `redis.register_function{callback = ...}`. Nothing else sees this table, so the callback does not escape.
    fn register_named(&mut self, fields: &'t [Field]) {
        for field in fields {
            if let Field::Keyed(pair) = field
                && let Kind::Str(name) = pair.0.kind
                && *self.tree.symbols[name] == *b"callback"
            {
                let callback = self.value(&pair.1);
                self.register(&callback);
            } else {
                self.field(field);
            }
        }
    }
}

/// Any number of unknown values.
fn unknown_values() -> List {
    List { fixed: Vec::new(), rest: Some(Set::of(Atom::Unknown)) }
}

fn operands<Operator>(chain: &Chain<Operator>) -> impl Iterator<Item = &Expr> {
    std::iter::once(&chain.first).chain(chain.rest.iter().map(|(_, operand)| operand))
}
