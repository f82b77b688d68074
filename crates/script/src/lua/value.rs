//! The values of Lua. All are copied freely: what does not fit into a word lives in the heap, and a value holds its place there.

/// A value. The tag takes a whole word, so that a value moves as two words and not in pieces of several sizes.
#[derive(Clone, Copy, Debug, Default)]
#[repr(u64)]
pub enum Value {
    /// `nil`.
    #[default]
    Nil,
    /// `true` or `false`.
    Bool(bool),
    /// Any number: Lua 5.1 has doubles only.
    Number(f64),
    /// A string of any bytes.
    Str(Str),
    /// A table.
    Table(TableId),
    /// A function written in Lua, or one of ours with values bound to it.
    Function(ClosureId),
    /// A function of ours.
    Native(&'static Native),
    /// A coroutine.
    Coroutine(CoroutineId),
    /// `cjson.null`: the one light userdata that scripts meet.
    Null,
}

/// A string's place in the heap, and its hash.
#[derive(Clone, Copy, Debug)]
pub struct Str {
    pub id: u32,
    pub hash: u32,
}

/// A table's place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableId(pub u32);

/// A closure's place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosureId(pub u32);

/// A coroutine's place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoroutineId(pub u32);

/// A function of ours that scripts can call.
pub struct Native {
    /// For `tostring` and for whoever debugs the interpreter.
    pub name: &'static str,
    pub run: super::vm::NativeFn,
}

impl std::fmt::Debug for Native {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Value {
    /// Whether a condition takes the value as true: all but `nil` and `false` are.
    #[inline]
    pub fn is_true(self) -> bool {
        !matches!(self, Value::Nil | Value::Bool(false))
    }

    #[inline]
    pub fn is_nil(self) -> bool {
        matches!(self, Value::Nil)
    }

    /// What `type` says.
    pub fn type_name(self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::Str(_) => "string",
            Value::Table(_) => "table",
            Value::Function(_) | Value::Native(_) => "function",
            Value::Coroutine(_) => "thread",
            Value::Null => "userdata",
        }
    }
}
