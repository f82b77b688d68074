//! Module types: further value types, which all share the last type code of a record. Redis offers such types through
//! modules, so clients see a module's name for them and files hold them in the format of module values.
//!
//! A type implements [`ModuleValue`] in a file of its own and has a row in [`TYPES`]. All other code sees only a [`Module`].
//! This file knows the fields that a value is saved as, but not their bytes.

pub mod bloom;
pub mod json;
#[cfg(any(test, debug_assertions))]
pub mod test_type;

use std::any::Any;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{Kind, Typed, Value, ValueMut, ValueRef};

/// All module types. A type that reads the values of several modules has a row for each name.
pub const TYPES: &[ModuleType] = &[
    ModuleType::of::<larder_bloom::Filter>(bloom::REDIS.name, 4..=4),
    ModuleType::of::<larder_bloom::Filter>(bloom::VALKEY.name, 1..=1),
    ModuleType::of::<json::Document>(json::NAME, json::ID.version..=json::CBOR_VERSION),
    #[cfg(any(test, debug_assertions))]
    ModuleType::of::<test_type::Pages>(test_type::NAME, 1..=2),
];

/// Everything that the server needs from a module type. Its commands reach it through [`Typed`], if it has a `Default`.
pub trait ModuleValue: Any + Debug + Send + Sync {
    /// The name that TYPE answers, and the encoding version that [`save`](Self::save) writes. A row of [`TYPES`] must
    /// accept both.
    fn id(&self) -> ModuleId;

    /// The answer of OBJECT ENCODING.
    fn encoding_name(&self) -> &'static str;

    /// The bytes that the value holds, without the parts that more than `owners` copies share.
    fn memory_owned(&self, owners: usize) -> usize;

    /// About how many allocations the value has. A value with more than a few dozen is freed in the background.
    fn free_cost(&self) -> usize;

    /// Frees at most a few dozen allocations and returns their number, or 0 if the rest can be dropped at once. The value
    /// is never read afterwards.
    fn free_some(&mut self) -> usize;

    /// One step of defragmentation: passes a few allocations to `larder_heap::relocate`, and returns whether more steps
    /// follow. Steps count from 0, and commands may change the value between two of them.
    fn relocate(&mut self, step: usize) -> bool;

    /// A copy to change, while a snapshot or another key keeps this value. It is made under the lock of a slot, so it
    /// should share all large parts.
    fn copy(&self) -> Box<dyn ModuleValue>;

    /// Lists the fields of the saved form. Loading and saving them again must give the same fields, because a restore that
    /// is repeated compares them.
    fn save(&self, put: &mut dyn FnMut(Field<'_>));

    /// Reads a saved value, whose id a row of this type accepts.
    ///
    /// # Errors
    /// The fields come from a client or a file, so every contradiction must be an error. A count among them is no reason to
    /// reserve memory.
    fn load(id: ModuleId, fields: &mut dyn Fields) -> Result<Self, Invalid>
    where
        Self: Sized;

    /// Lists the contents for DEBUG DIGEST. Equal values must give the same parts in the same order, whatever their form in
    /// memory.
    fn digest(&self, part: &mut dyn FnMut(&[u8]));
}

/// The label of a saved value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId {
    /// Nine characters of `A-Z`, `a-z`, `0-9`, `-` and `_`.
    pub name: &'static str,
    /// The encoding version, below 1024.
    pub version: u16,
}

/// One field of a saved value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Field<'a> {
    /// An unsigned integer.
    Unsigned(u64),
    /// A floating-point number.
    Double(f64),
    /// Any bytes.
    String(&'a [u8]),
    /// A [`Field::String`] that is too large to be joined in memory.
    Pieces(&'a [&'a [u8]]),
}

/// The fields of a saved value, in their order. Each method fails if the next field is missing or of another kind.
pub trait Fields {
    /// Reads a [`Field::Unsigned`].
    fn unsigned(&mut self) -> Result<u64, Invalid>;
    /// Reads a [`Field::Double`].
    fn double(&mut self) -> Result<f64, Invalid>;
    /// Reads a [`Field::String`].
    fn string(&mut self) -> Result<Vec<u8>, Invalid>;
}

/// What is wrong with a saved value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid(pub &'static str);

/// A row of [`TYPES`]: which saved values a type reads.
pub struct ModuleType {
    /// The name in their [`ModuleId`].
    pub name: &'static str,
    /// Their encoding versions.
    pub versions: RangeInclusive<u16>,
    /// The type's [`ModuleValue::load`].
    pub load: fn(ModuleId, &mut dyn Fields) -> Result<Module, Invalid>,
}

impl ModuleType {
    /// The row by which `T` reads these versions of a module's values.
    pub const fn of<T: ModuleValue>(name: &'static str, versions: RangeInclusive<u16>) -> Self {
        ModuleType { name, versions, load: |id, fields| T::load(id, fields).map(Module::new) }
    }
}

/// A value of any module type, in one word. Its clones share the value until one of them changes it.
#[derive(Clone, Debug)]
pub struct Module(Arc<Box<dyn ModuleValue>>);

impl Clone for Box<dyn ModuleValue> {
    fn clone(&self) -> Self {
        self.copy()
    }
}

impl Module {
    /// Wraps a value.
    pub fn new(value: impl ModuleValue) -> Module {
        Module(Arc::new(Box::new(value)))
    }

    /// The value, to read.
    pub fn get(&self) -> &dyn ModuleValue {
        &**self.0
    }

    pub(super) fn address(&self) -> *const u8 {
        Arc::as_ptr(&self.0).cast()
    }

    pub(super) fn memory_owned(&self, owners: usize) -> usize {
        /// The two counts of the `Arc`, and the box.
        const OWN_BYTES: usize = 32;
        // Every clone is an owner of all parts, although the parts count all clones as one.
        let further = owners.checked_sub(Arc::strong_count(&self.0));
        further.map_or(0, |further| OWN_BYTES + self.get().memory_owned(further + 1))
    }

    /// A value that a clone still reads has nothing to free.
    pub(super) fn free_some(&mut self) -> usize {
        Arc::get_mut(&mut self.0).map_or(0, |value| value.free_some())
    }

    /// A value that a clone still reads stays where it is.
    pub(super) fn relocate(&mut self, step: usize) -> bool {
        Arc::get_mut(&mut self.0).is_some_and(|value| value.relocate(step))
    }
}

impl<T: ModuleValue + Default> Typed for T {
    const KIND: Kind = Kind::Module;

    fn fresh() -> T {
        T::default()
    }

    fn wrap(self) -> Value {
        Value::Module(Module::new(self))
    }

    fn of(value: ValueRef<'_>) -> Option<&T> {
        let ValueRef::Module(module) = value else { return None };
        (module.get() as &dyn Any).downcast_ref()
    }

    fn of_mut(value: ValueMut<'_>) -> Option<&mut T> {
        let ValueMut::Module(module) = value else { return None };
        // A value of another module type must not be copied in vain.
        T::of(ValueRef::Module(module))?;
        (&mut **Arc::make_mut(&mut module.0) as &mut dyn Any).downcast_mut()
    }

    /// As in Redis, a key of a module type stays until it is deleted.
    fn is_empty(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use larder_base::modules::VALUE_TYPES;

    use super::*;

    #[test]
    fn every_type_has_a_row_in_the_table_that_the_tools_read() {
        let loaded: BTreeSet<_> =
            TYPES.iter().map(|it| it.name).filter(|name| *name != test_type::NAME).collect();
        assert_eq!(loaded, VALUE_TYPES.iter().map(|it| it.name).collect());
    }
}
