//! A value in the one word that each type takes, apart from the type itself, which the meta word says.
#![allow(unsafe_code)]

use std::ptr;
use std::sync::Arc;

use crate::value::{Hash, Kind, List, Module, Set, SortedSet, Stream, Value, ValueMut, ValueRef};

type Shared = Arc<Vec<u8>>;

const fn is_a_word<T>() -> bool {
    size_of::<T>() == 8 && align_of::<T>() <= 8
}
const _: () = assert!(
    is_a_word::<Shared>()
        && is_a_word::<List>()
        && is_a_word::<Set>()
        && is_a_word::<Hash>()
        && is_a_word::<SortedSet>()
        && is_a_word::<Stream>()
        && is_a_word::<Module>()
);

/// # Safety
/// `at` is aligned to 8 and may be written to.
#[inline]
pub unsafe fn write(at: *mut u8, value: Value) {
    // SAFETY: by contract there is room for a word.
    unsafe {
        match value {
            Value::Text(text) => ptr::write(at.cast::<Shared>(), text),
            Value::List(list) => ptr::write(at.cast::<List>(), list),
            Value::Set(set) => ptr::write(at.cast::<Set>(), set),
            Value::Hash(hash) => ptr::write(at.cast::<Hash>(), hash),
            Value::SortedSet(sorted) => ptr::write(at.cast::<SortedSet>(), sorted),
            Value::Stream(stream) => ptr::write(at.cast::<Stream>(), stream),
            Value::Module(module) => ptr::write(at.cast::<Module>(), module),
        }
    }
}

/// # Safety
/// A value of this type was written there, and is nobody else's from now on.
#[inline]
pub unsafe fn read(at: *mut u8, kind: Kind) -> Value {
    // SAFETY: as the contract says.
    unsafe {
        match kind {
            Kind::String => Value::Text(ptr::read(at.cast::<Shared>())),
            Kind::List => Value::List(ptr::read(at.cast::<List>())),
            Kind::Set => Value::Set(ptr::read(at.cast::<Set>())),
            Kind::Hash => Value::Hash(ptr::read(at.cast::<Hash>())),
            Kind::SortedSet => Value::SortedSet(ptr::read(at.cast::<SortedSet>())),
            Kind::Stream => Value::Stream(ptr::read(at.cast::<Stream>())),
            Kind::Module => Value::Module(ptr::read(at.cast::<Module>())),
        }
    }
}

/// # Safety
/// A value of this type was written there, and nobody changes or drops it during `'a`.
#[inline]
pub unsafe fn borrow<'a>(at: *mut u8, kind: Kind) -> ValueRef<'a> {
    // SAFETY: as the contract says.
    unsafe {
        match kind {
            Kind::String => ValueRef::Text(&*at.cast::<Shared>()),
            Kind::List => ValueRef::List(&*at.cast::<List>()),
            Kind::Set => ValueRef::Set(&*at.cast::<Set>()),
            Kind::Hash => ValueRef::Hash(&*at.cast::<Hash>()),
            Kind::SortedSet => ValueRef::SortedSet(&*at.cast::<SortedSet>()),
            Kind::Stream => ValueRef::Stream(&*at.cast::<Stream>()),
            Kind::Module => ValueRef::Module(&*at.cast::<Module>()),
        }
    }
}

/// # Safety
/// A value of this type was written there, and nobody else touches it during `'a`.
#[inline]
pub unsafe fn borrow_mut<'a>(at: *mut u8, kind: Kind) -> ValueMut<'a> {
    // SAFETY: as the contract says.
    unsafe {
        match kind {
            Kind::String => ValueMut::Text(&mut *at.cast::<Shared>()),
            Kind::List => ValueMut::List(&mut *at.cast::<List>()),
            Kind::Set => ValueMut::Set(&mut *at.cast::<Set>()),
            Kind::Hash => ValueMut::Hash(&mut *at.cast::<Hash>()),
            Kind::SortedSet => ValueMut::SortedSet(&mut *at.cast::<SortedSet>()),
            Kind::Stream => ValueMut::Stream(&mut *at.cast::<Stream>()),
            Kind::Module => ValueMut::Module(&mut *at.cast::<Module>()),
        }
    }
}
