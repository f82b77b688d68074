//! The heap under random use. It is one per process, so the tests take turns.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use larder_base::Rng;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    CHUNK, Compaction, Heap, alignment, allocate, footprint, free, resize, should_move, usage, used,
};

fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    let guard = ALONE.lock();
    crate::arena::stop_waiting_for_room();
    crate::limit_arenas(usize::MAX);
    Compaction::begin().release_empty(|| {});
    guard
}

/// An allocation that is filled with one byte, and checks that when it ends.
struct Object {
    at: NonNull<u8>,
    size: usize,
    fill: u8,
}

// SAFETY: it owns its allocation.
unsafe impl Send for Object {}

impl Object {
    fn new(size: usize, fill: u8) -> Object {
        let at = allocate(size);
        assert!(at.addr().get().is_multiple_of(alignment(size)), "{size}");
        // SAFETY: just allocated.
        unsafe { at.write_bytes(fill, size) };
        Object { at, size, fill }
    }

    fn check(&self, len: usize) {
        // SAFETY: the first `len` bytes are ours, and were written.
        let bytes = unsafe { std::slice::from_raw_parts(self.at.as_ptr(), len) };
        assert!(
            *bytes == *vec![self.fill; len],
            "an object of {} bytes was overwritten",
            self.size
        );
    }

    fn resize(&mut self, size: usize) {
        // SAFETY: ours, with this size.
        self.at = unsafe { resize(self.at, self.size, size) };
        self.check(size.min(self.size));
        self.size = size;
        // SAFETY: it has this size now.
        unsafe { self.at.write_bytes(self.fill, size) };
    }

    fn relocate(&mut self) {
        // SAFETY: ours, with this size.
        if unsafe { should_move(self.at, self.size) } {
            *self = Object::new(self.size, self.fill);
        }
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        self.check(self.size);
        // SAFETY: ours, with this size.
        unsafe { free(self.at, self.size) };
    }
}

fn random_size(rng: &mut Rng) -> usize {
    let bits = 1 + rng.below_usize(17);
    1 + rng.below_usize(1 << bits)
}

fn random_step(objects: &mut Vec<Object>, rng: &mut Rng, grows: bool) {
    let (at, size) = (rng.below_usize(objects.len().max(1)), random_size(rng));
    match (rng.below(6), objects.get_mut(at)) {
        (0 | 1, Some(object)) if object.size.is_multiple_of(8) => {
            let near = (object.size + size % 512).saturating_sub(256).max(1);
            object.resize([size, near][rng.below_usize(2)].next_multiple_of(8));
        }
        (2, Some(object)) => object.relocate(),
        (3, Some(_)) => drop(objects.swap_remove(at)),
        (_, Some(_)) if !grows => drop(objects.swap_remove(at)),
        _ => objects.push(Object::new(size, rng.next_u64().to_le_bytes()[0])),
    }
}

#[test]
fn objects_stay_intact_among_threads_and_compactions() {
    let _alone = alone();
    let shared = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for seed in 0..3 {
            let shared = &shared;
            scope.spawn(move || {
                let (mut rng, mut objects) = (Rng::new(seed), Vec::new());
                for round in 0..40 {
                    let mut compaction = Compaction::begin();
                    compaction.close_sparse(|| {});
                    (0..2000).for_each(|_| random_step(&mut objects, &mut rng, round % 4 < 2));
                    compaction.release_empty(|| {});
                    // What one thread has allocated, another frees.
                    std::mem::swap(&mut objects, &mut shared.lock());
                }
            });
        }
    });
    let objects = shared.into_inner();
    let sizes = objects.iter().map(|object| object.size).filter(|size| *size <= crate::SIZE_MAX);
    assert_eq!(used(), sizes.map(footprint).sum());
    drop(objects);
    Compaction::begin().release_empty(|| {});
    assert_eq!((usage().used, usage().held), (0, 0));
}

#[test]
fn sizes_are_nearly_exact_and_a_compaction_returns_what_was_freed() {
    let _alone = alone();
    for size in [54, 336, 1128, 4228, 20_000] {
        let mut objects: Vec<Object> =
            (0..20 * CHUNK / size).map(|_| Object::new(size, 1)).collect();
        assert!(usage().held <= 21 * CHUNK, "{size}: {:?}", usage());
        let mut rng = Rng::new(1);
        objects.retain(|_| rng.below(5) == 0);
        let (before, mut compaction) = (usage().held, Compaction::begin());
        compaction.close_sparse(|| {});
        objects.iter_mut().for_each(Object::relocate);
        assert!(usage().held <= before + CHUNK, "moving needs no more memory");
        compaction.release_empty(|| {});
        assert!(usage().held <= 6 * CHUNK, "{size}: {:?}", usage());
        drop((objects, compaction));
        Compaction::begin().release_empty(|| {});
    }
}

#[test]
fn a_vector_is_aligned_to_a_cache_line_at_every_size() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    #[repr(align(64))]
    struct Line(usize);

    let _alone = alone();
    let mut lines = crate::Vec::new_in(Heap);
    for number in 0..1100 {
        lines.reserve_exact(1);
        lines.push(Line(number));
        crate::relocate(&mut lines);
        assert!(lines.as_ptr().is_aligned());
    }
    assert!(lines.iter().copied().eq((0..1100).map(Line)));
}

#[test]
fn waiting_for_room_reuses_what_another_thread_frees() {
    let _alone = alone();
    crate::wait_for_room();
    let before = usage().held;
    // Four chunks' worth of objects are under way.
    let (sender, receiver) = std::sync::mpsc::sync_channel(4 * CHUNK / 1024);
    let peak = std::thread::scope(|scope| {
        scope.spawn(move || receiver.into_iter().for_each(drop::<Object>));
        let store = move |_| sender.send(Object::new(1024, 1)).map(|()| usage().held).unwrap();
        (0..200_000).map(store).max().unwrap()
    });
    assert!(peak <= before + 7 * CHUNK, "{peak} bytes are held, and {before} were before");
}

#[test]
fn near_the_limit_no_arena_grows_while_another_has_room() {
    let _alone = alone();
    crate::limit_arenas(4 * CHUNK);
    for arena in [0, 1] {
        crate::arena::prefer(arena);
        let _objects: Vec<_> = (0..1000).map(|_| Object::new(12_000, 1)).collect();
    }
    assert_eq!(usage().held, 6 * CHUNK);
}

#[test]
fn partly_used_chunks_stay_within_the_limit_on_arenas() {
    let _alone = alone();
    crate::limit_arenas(8 * CHUNK);
    let in_arena = |arena| {
        crate::arena::prefer(arena);
        [Object::new(100, 1), Object::new(1000, 1)]
    };
    let _objects: Vec<_> = (0..64).map(in_arena).collect();
    assert!(usage().held <= 8 * CHUNK);
}

#[test]
fn objects_of_another_arena_are_used_again_and_keep_no_chunk() {
    let _alone = alone();
    for size in [17, 54, 336, 1128] {
        crate::arena::prefer(1);
        let mut objects: Vec<Object> = (0..10_000).map(|_| Object::new(size, 1)).collect();
        crate::arena::prefer(0);
        let at = objects.pop().unwrap().at;
        let balance = crate::own_balance();
        assert_eq!(used(), 9999 * footprint(size));
        // This size shares the list of the freed object.
        assert_ne!(Object::new(size + 8 * 257, 2).at, at);
        assert_eq!(Object::new(size, 2).at, at);
        drop(objects);
        assert_eq!(used(), 0);
        assert_eq!(balance - crate::own_balance(), (9999 * footprint(size)).cast_signed());
        Compaction::begin().release_empty(|| {});
        assert_eq!(usage().held, 0);
    }
}
