//! The allocator: jemalloc, and for huge sizes the system itself, behind a front that counts. What is allocated is known exactly, at the size
//! class that jemalloc really spends, without asking it. Knows nothing of what the memory is for.
#![allow(unsafe_code)]
#![cfg_attr(larder_asan, expect(unused, reason = "the sanitizer replaces jemalloc"))]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use larder_server::AllocatorFigures;
use larder_server::system::thread_priority::{self, Share};
use tikv_jemalloc_sys as jemalloc;

/// Counters, each with a cache line of its own. The first is everybody's; each other is written by one thread alone, which
/// therefore needs no atomic addition: that would be a fiftieth of a pipelined SET.
const COUNTERS: usize = 256;

#[repr(align(128))]
struct Counter {
    bytes: AtomicIsize,
    /// What `bytes` was when the thread's present work began; `IDLE` while it has none.
    before_work: AtomicIsize,
    is_taken: AtomicBool,
}

impl Counter {
    const fn new() -> Counter {
        Counter {
            bytes: AtomicIsize::new(0),
            before_work: AtomicIsize::new(IDLE),
            is_taken: AtomicBool::new(false),
        }
    }
}

/// Returns the thread's counter when the thread ends. Without a counter, the buffers of a thread's work would evict keys.
struct Tenancy;

impl Drop for Tenancy {
    fn drop(&mut self) {
        return_counter(COUNTERS);
    }
}

const IDLE: isize = isize::MAX;

static USED: [Counter; COUNTERS] = [const { Counter::new() }; COUNTERS];
/// So many counters behind the first have ever been taken.
static THREADS: AtomicUsize = AtomicUsize::new(0);

/// The bytes of the threads that have called [`observe`]. They are in none of the counters above.
static OBSERVED: Counter = Counter::new();
/// Such a thread has this in place of its counter's position.
const OBSERVER: usize = usize::MAX - 1;

thread_local! {
    static MINE: Cell<usize> = const { Cell::new(usize::MAX) };
    static TENANCY: Tenancy = const { Tenancy };
    /// The last sum of [`estimate`], and the thread's own part of it.
    static LAST_SUM: Cell<(usize, isize)> = const { Cell::new((0, 0)) };
    /// How many more estimates may use that sum.
    static USES_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// An estimate reads the other threads' counters again after so many calls,
const ESTIMATE_USES: u32 = 128;
/// or when the thread's own memory has changed by so many bytes.
const ESTIMATE_DRIFT: usize = 16 << 10;

/// Bytes allocated now, at size classes, and those of the heap of keys and values. It leaves out [`observed`].
pub fn used_memory() -> usize {
    // The caller may be checking an estimate that has become wrong.
    USES_LEFT.set(0);
    let threads = THREADS.load(Ordering::Relaxed);
    let sum: isize =
        USED.iter().take(threads + 1).map(|counter| counter.bytes.load(Ordering::Relaxed)).sum();
    in_use(sum)
}

/// The bytes in use, given the sum of the counters.
fn in_use(counted: isize) -> usize {
    let counted = usize::try_from(counted).unwrap_or(0);
    counted.saturating_sub(larder_server::spare_slot_bytes()) + larder_heap::used()
}

/// About [`used_memory`] less [`in_progress`]. Within a piece of work it follows the caller's own allocations exactly, but those
/// of other threads only now and then, because each of their counters is a cache miss.
pub fn estimate() -> usize {
    let Some(own) = USED.split_at(1).1.get(MINE.get()) else { return used_memory() };
    let balance = own.bytes.load(Ordering::Relaxed).wrapping_add(larder_heap::own_balance());
    let (sum, balance_then) = LAST_SUM.get();
    let drift = balance.wrapping_sub(balance_then);
    match USES_LEFT.get().checked_sub(1) {
        Some(left) if drift.unsigned_abs() < ESTIMATE_DRIFT => {
            USES_LEFT.set(left);
            sum.saturating_add_signed(drift)
        }
        _ => renew_estimate(own, balance),
    }
}

#[inline(never)]
fn renew_estimate(own: &Counter, balance: isize) -> usize {
    let settled = |counter: &Counter| {
        counter.bytes.load(Ordering::Relaxed).min(counter.before_work.load(Ordering::Relaxed))
    };
    let all: isize = USED.iter().take(THREADS.load(Ordering::Relaxed) + 1).map(settled).sum();
    let own_work = own.bytes.load(Ordering::Relaxed) - settled(own);
    let sum = in_use(all + own_work);
    LAST_SUM.set((sum, balance));
    // Outside a piece of work, any time may pass until the next call.
    let is_working = own.before_work.load(Ordering::Relaxed) != IDLE;
    USES_LEFT.set(if is_working { ESTIMATE_USES } else { 0 });
    sum
}

/// The calling thread begins or ends a piece of work; see [`in_progress`].
pub fn set_working(is_working: bool) {
    USES_LEFT.set(0);
    if let Some(own) = USED.split_at(1).1.get(MINE.get()) {
        let before = if is_working { own.bytes.load(Ordering::Relaxed) } else { IDLE };
        own.before_work.store(before, Ordering::Relaxed);
    }
}

/// Bytes that other threads have allocated and not freed since their present work began.
pub fn in_progress() -> usize {
    let counters = USED.iter().skip(1).take(THREADS.load(Ordering::Relaxed)).enumerate();
    counters.filter(|(at, _)| *at != MINE.get()).map(|(_, counter)| growth_in_work(counter)).sum()
}

/// The same for the calling thread.
pub fn own_in_progress() -> usize {
    USED.split_at(1).1.get(MINE.get()).map_or(0, growth_in_work)
}

fn growth_in_work(counter: &Counter) -> usize {
    let before = counter.before_work.load(Ordering::Relaxed);
    usize::try_from(counter.bytes.load(Ordering::Relaxed).saturating_sub(before)).unwrap_or(0)
}

/// From now on, the calling thread's allocations count in [`observed`] and not in [`used_memory`].
pub fn observe() {
    if MINE.get() == usize::MAX {
        MINE.with(take_counter);
    }
    return_counter(OBSERVER);
}

/// The bytes that observing threads hold, which are at most `bound`. Their sum drifts, because some memory is freed by another
/// thread than allocated it. So what lies outside the bounds is returned to [`used_memory`].
pub fn observed(bound: usize) -> usize {
    let bytes = OBSERVED.bytes.load(Ordering::Relaxed);
    let held = bytes.clamp(0, isize::try_from(bound).unwrap_or(isize::MAX));
    let (order, [everybodys, ..]) = (Ordering::Relaxed, &USED);
    if held != bytes && OBSERVED.bytes.compare_exchange(bytes, held, order, order).is_ok() {
        everybodys.bytes.fetch_add(bytes - held, order);
    }
    held.unsigned_abs()
}

/// What jemalloc and the heap say of the memory that they hold. Costs microseconds: for INFO, not for commands.
pub fn figures() -> AllocatorFigures {
    use tikv_jemalloc_ctl::{epoch, raw, stats};
    // Figures are those of the moment of this call; if it fails they are older ones.
    let _ = epoch::advance();
    // SAFETY: this name has a value of this type in jemalloc.
    let muzzy = unsafe { raw::read::<usize>(b"stats.arenas.4096.pmuzzy\0") };
    // SAFETY: so has this one.
    let cached = unsafe { raw::read::<usize>(b"stats.arenas.4096.tcache_bytes\0") };
    let mapped = MAPPED_BYTES.load(Ordering::Relaxed);
    let heap = larder_heap::usage();
    AllocatorFigures {
        allocated: stats::allocated::read().unwrap_or(0) + mapped + heap.used,
        active: stats::active::read().unwrap_or(0) + mapped + heap.held,
        resident: stats::resident::read().unwrap_or(0) + mapped + heap.held,
        muzzy: muzzy.unwrap_or(0) * page(),
        cached: cached.unwrap_or(0),
    }
}

/// Jemalloc's own report, for people.
pub fn report() -> String {
    let mut text = Vec::new();
    match tikv_jemalloc_ctl::stats_print::stats_print(&mut text, Default::default()) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) => format!("The allocator gave no report: {error}"),
    }
}

/// Gives pages that nothing lies in back to the system.
pub fn purge() {
    release(spare().mapping.take());
    larder_heap::Compaction::begin().release_empty(|| {});
    let (no_value, no_size) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: 4096 stands for all arenas; this name takes no value and gives none.
    unsafe {
        jemalloc::mallctl(c"arena.4096.purge".as_ptr(), no_value, no_size, std::ptr::null_mut(), 0);
    }
}

/// Returns the freed objects that the calling thread keeps for reuse.
pub fn flush_cache() {
    let (no_value, no_size) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: this name takes no value and gives none.
    unsafe { jemalloc::mallctl(c"thread.tcache.flush".as_ptr(), no_value, no_size, no_value, 0) };
}

/// From here on threads of jemalloc's own look for such pages. Otherwise whoever allocates or frees does so now and then: a
/// thousand calls of the system amid one SET, 5 milliseconds, after tables had grown.
pub fn purge_beside() {
    // They are started by whoever asks for them, and are as polite as that one.
    let asking = std::thread::Builder::new().spawn(|| {
        thread_priority::give_way(Share::Quarter);
        let mut on = true;
        let (old, length) = (std::ptr::null_mut(), std::ptr::null_mut());
        let (name, mut most) = (c"max_background_threads".as_ptr(), 2_usize);
        // SAFETY: this name takes a value of this type. A refusal leaves jemalloc's default of four.
        unsafe {
            jemalloc::mallctl(name, old, length, (&raw mut most).cast(), size_of_val(&most));
        }
        let name = c"background_thread".as_ptr();
        // SAFETY: this name takes a value of this type. Where there can be no such threads all stays as it was.
        unsafe {
            jemalloc::mallctl(name, old, length, (&raw mut on).cast(), size_of_val(&on));
        }
    });
    if let Ok(asking) = asking {
        // It only asks, and cannot panic.
        let _ = asking.join();
    }
}

#[inline]
fn count(bytes: isize) {
    // A thread that ends may free after its thread-local is gone: the first counter takes it.
    let mine = MINE.try_with(|mine| match mine.get() {
        usize::MAX => take_counter(mine),
        at => at,
    });
    let (first, own) = USED.split_at(1);
    match mine.ok().and_then(|at| own.get(at)) {
        Some(Counter { bytes: own, .. }) => {
            own.store(own.load(Ordering::Relaxed).wrapping_add(bytes), Ordering::Relaxed);
        }
        None if mine == Ok(OBSERVER) => _ = OBSERVED.bytes.fetch_add(bytes, Ordering::Relaxed),
        None => {
            for Counter { bytes: everybodys, .. } in first {
                everybodys.fetch_add(bytes, Ordering::Relaxed);
            }
        }
    }
}

/// A counter for this thread alone, behind the first. While all are taken, a further thread has none.
#[cold]
fn take_counter(mine: &Cell<usize>) -> usize {
    let take = |counter: &Counter| !counter.is_taken.swap(true, Ordering::Acquire);
    let free = USED.iter().skip(1).position(take);
    THREADS.fetch_max(free.map_or(0, |at| at + 1), Ordering::Relaxed);
    // This comes first, because registering the destructor may allocate.
    mine.set(free.unwrap_or(COUNTERS));
    if TENANCY.try_with(|_| ()).is_err() {
        return_counter(COUNTERS);
    }
    #[cfg(target_os = "linux")]
    crate::pieces::adopt();
    mine.get()
}

/// The counter keeps its bytes, which may outlive the thread, and its next thread goes on from them.
fn return_counter(instead: usize) {
    if let Some(own) = USED.split_at(1).1.get(MINE.get()) {
        MINE.set(instead);
        own.before_work.store(IDLE, Ordering::Relaxed);
        own.is_taken.store(false, Ordering::Release);
    } else if instead == OBSERVER {
        MINE.set(OBSERVER);
    }
}

/// Bytes between two size classes up to 64. `.cargo/config.toml` sets 8, but cargo reads that file only inside the checkout:
/// elsewhere, as with `cargo install --git`, jemalloc is built with its default.
const QUANTUM: usize = match option_env!("JEMALLOC_SYS_WITH_LG_QUANTUM") {
    Some(text) => match text.as_bytes() {
        b"3" => 8,
        b"4" => 16,
        _ => panic!("JEMALLOC_SYS_WITH_LG_QUANTUM must be 3 or 4"),
    },
    None => 16,
};
/// From so many of its pages on jemalloc rounds to whole ones.
const LARGE_PAGES: usize = 4;
/// Up to here it does so nowhere.
const MEDIUM: usize = LARGE_PAGES * PAGE_MIN;
/// Up to here allocations share slabs, whatever they are aligned to.
const SMALL: isize = 8 * 1024;
/// The smallest page of any system.
const PAGE_MIN: usize = 4096;

/// The page that jemalloc was built for, which no page of the system exceeds: 64 KiB on some Arm machines.
#[cold]
fn page() -> usize {
    static PAGE: AtomicUsize = AtomicUsize::new(0);
    let known = PAGE.load(Ordering::Relaxed);
    if known > 0 {
        return known;
    }
    let (mut page, mut length) = (0usize, size_of::<usize>());
    let (name, value) = (c"arenas.page".as_ptr(), (&raw mut page).cast());
    // SAFETY: this name has a value of this type in jemalloc.
    unsafe { jemalloc::mallctl(name, value, &raw mut length, std::ptr::null_mut(), 0) };
    let page = page.max(PAGE_MIN);
    PAGE.store(page, Ordering::Relaxed);
    page
}

/// The size class of a request: 8, every [`QUANTUM`] bytes up to 64, then four per doubling, then whole pages.
#[inline]
fn class(size: usize, align: usize) -> isize {
    let size = size.max(8);
    let rounded = if align > 8 {
        // Aligned requests come from a class that is a multiple of the alignment.
        size.next_multiple_of(align)
    } else {
        size
    };
    let spacing = match rounded {
        ..=8 => 8,
        9..=64 => QUANTUM,
        65..=MEDIUM => rounded.next_power_of_two() / 8,
        _ if rounded <= LARGE_PAGES * page() => rounded.next_power_of_two() / 8,
        _ => page(),
    };
    // The spacing is a power of two, so no division is needed.
    isize::try_from((rounded + (spacing - 1)) & !(spacing - 1)).unwrap_or(isize::MAX)
}

/// Jemalloc may be built with 8-byte size classes: then it aligns to 8 by itself, and to more only if told.
#[inline]
fn flags(align: usize) -> c_int {
    if align <= 8 { 0 } else { jemalloc::MALLOCX_ALIGN(align) }
}

/// From this size on, all threads allocate in jemalloc's first arena. Only its own arena can reuse a freed value, so in a full cache
/// the others would keep taking fresh pages, whose faults cost several times as much as filling them.
const SHARED: usize = 256 << 10;

/// The flags for allocating so many bytes.
#[inline]
fn placement(size: usize, align: usize) -> c_int {
    flags(align) | if size >= SHARED { jemalloc::MALLOCX_ARENA(0) } else { 0 }
}

/// A larger allocation gets small pages. Larger ones would leave parts of their huge pages unused, up to half of each, and
/// those parts are resident although jemalloc's figures leave them out.
const HUGE_PAGES_MAX: usize = 64 << 10;

/// Calls jemalloc for so many bytes.
#[inline]
fn paged(size: usize, allocate: impl FnOnce() -> *mut c_void) -> *mut u8 {
    match size > HUGE_PAGES_MAX {
        #[cfg(target_os = "linux")]
        true => crate::pieces::with_small_pages(allocate).cast(),
        _ => allocate().cast(),
    }
}

/// From here on memory comes from the system itself, which can enlarge it without copying: the input of a huge
/// request grows as its bytes come. And all but one such buffer are gone at once when they are freed: what jemalloc calls oversize stays for
/// ten seconds where its own threads purge, 36 MB behind the replies to one client that does not read.
const MAPPED: usize = 8 << 20;

/// Bytes of such memory.
static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The last freed mapping. A full cache frees one large value for each that it receives, and the faults of fresh pages would cost
/// more than receiving it.
struct Spare {
    /// Its address and size.
    mapping: Option<(usize, usize)>,
    is_old: bool,
    /// Some thread calls [`age_spare`], so a mapping cannot stay for ever.
    is_watched: bool,
}

/// A larger mapping is not kept, and neither is one of more than a quarter of the memory in use.
const SPARE_MAX: usize = 128 << 20;

fn spare() -> MutexGuard<'static, Spare> {
    static SPARE: Mutex<Spare> =
        Mutex::new(Spare { mapping: None, is_old: false, is_watched: false });
    // An allocator must not panic.
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Gives the spare mapping back if it has not been used since the last call.
pub fn age_spare() {
    let mut spare = spare();
    spare.is_watched = true;
    let old = if std::mem::replace(&mut spare.is_old, true) { spare.mapping.take() } else { None };
    drop(spare);
    release(old);
}

/// Unmaps what was taken out of [`Spare`], or has not gone in.
fn release(mapping: Option<(usize, usize)>) {
    if let Some((address, size)) = mapping {
        // SAFETY: nobody else has these pages. It can only fail for addresses that are not mapped.
        unsafe { libc::munmap(std::ptr::with_exposed_provenance_mut(address), size) };
        MAPPED_BYTES.fetch_sub(size, Ordering::Relaxed);
    }
}

/// Like [`map`], with any content.
#[cold]
fn reuse_or_map(size: usize) -> *mut u8 {
    let Some((address, old)) = spare().mapping.take() else { return map(size) };
    let size = size.next_multiple_of(page());
    // SAFETY: the mapping was taken out, so it is ours alone.
    let fresh = unsafe { resize(std::ptr::with_exposed_provenance_mut(address), old, size) };
    if fresh == libc::MAP_FAILED {
        release(Some((address, old)));
        return map(size);
    }
    MAPPED_BYTES.fetch_add(size.wrapping_sub(old), Ordering::Relaxed);
    fresh.cast()
}

#[inline]
fn is_mapped(size: usize, align: usize) -> bool {
    size >= MAPPED && align <= PAGE_MIN
}

#[cold]
fn map(size: usize) -> *mut u8 {
    let size = size.next_multiple_of(page());
    let (access, kind) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a fresh mapping wherever the system likes disturbs nobody.
    let at = unsafe { libc::mmap(std::ptr::null_mut(), size, access, kind, -1, 0) };
    if at == libc::MAP_FAILED {
        // It was counted already, and whoever asked may live on.
        count(-class(size, 1));
        return std::ptr::null_mut();
    }
    MAPPED_BYTES.fetch_add(size, Ordering::Relaxed);
    at.cast()
}

/// # Safety
/// `map` or `remap` gave `at` for `size`, and nobody uses it any more.
#[cold]
unsafe fn unmap(at: *mut u8, size: usize) {
    let size = size.next_multiple_of(page());
    let mut freed = Some((at.expose_provenance(), size));
    // Without mremap, reusing a mapping would copy it.
    if cfg!(target_os = "linux")
        && size <= SPARE_MAX.min(used_memory() / 4)
        && let mut spare = spare()
        && spare.is_watched
    {
        (freed, spare.is_old) = (std::mem::replace(&mut spare.mapping, freed), false);
    }
    release(freed);
}

/// # Safety
/// `map` or `remap` gave `at` for `old`; it is at the new address alone afterwards, unless that is null.
#[cold]
unsafe fn remap(at: *mut u8, old: usize, size: usize) -> *mut u8 {
    let (old, size) = (old.next_multiple_of(page()), size.next_multiple_of(page()));
    // SAFETY: by contract these pages are ours alone.
    let fresh = unsafe { resize(at.cast(), old, size) };
    if fresh == libc::MAP_FAILED {
        count(class(old, 1) - class(size, 1));
        return std::ptr::null_mut();
    }
    MAPPED_BYTES.fetch_add(size.wrapping_sub(old), Ordering::Relaxed);
    fresh.cast()
}

/// # Safety
/// The pages are the caller's alone.
#[cfg(target_os = "linux")]
unsafe fn resize(at: *mut c_void, old: usize, size: usize) -> *mut c_void {
    // SAFETY: by contract.
    unsafe { libc::mremap(at, old, size, libc::MREMAP_MAYMOVE) }
}

/// The same where the system cannot move pages: what fits is copied.
///
/// # Safety
/// The pages are the caller's alone.
#[cfg(not(target_os = "linux"))]
unsafe fn resize(at: *mut c_void, old: usize, size: usize) -> *mut c_void {
    let (access, kind) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a fresh mapping disturbs nobody; both hold what is copied, and by contract the old one is not used afterwards.
    unsafe {
        let fresh = libc::mmap(std::ptr::null_mut(), size, access, kind, -1, 0);
        if fresh != libc::MAP_FAILED {
            std::ptr::copy_nonoverlapping(at.cast::<u8>(), fresh.cast(), old.min(size));
            libc::munmap(at, old);
        }
        fresh
    }
}

/// The global allocator.
pub struct Counting;

// SAFETY: jemalloc's own functions, each given size and alignment as the layout says, or for huge sizes the system's;
// which of them follows from the layout alone. The counting allocates nothing.
#[cfg(not(larder_asan))]
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(class(layout.size(), layout.align()));
        // SAFETY: the size is not zero, as the trait demands of callers.
        unsafe {
            match placement(layout.size(), layout.align()) {
                // Only `malloc` has jemalloc's fast path.
                0 if layout.size() <= HUGE_PAGES_MAX => jemalloc::malloc(layout.size()).cast(),
                _ if is_mapped(layout.size(), layout.align()) => reuse_or_map(layout.size()),
                flags => paged(layout.size(), || jemalloc::mallocx(layout.size(), flags)),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(class(layout.size(), layout.align()));
        if is_mapped(layout.size(), layout.align()) {
            // Fresh pages are zero.
            return map(layout.size());
        }
        let flags = placement(layout.size(), layout.align()) | jemalloc::MALLOCX_ZERO;
        // SAFETY: as above.
        paged(layout.size(), || unsafe { jemalloc::mallocx(layout.size(), flags) })
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-class(layout.size(), layout.align()));
        if is_mapped(layout.size(), layout.align()) {
            // SAFETY: mapped by this allocator with this size, as the trait demands.
            return unsafe { unmap(at, layout.size()) };
        }
        // SAFETY: allocated by this allocator with this layout, as the trait demands.
        unsafe { jemalloc::sdallocx(at.cast(), layout.size(), flags(layout.align())) }
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let (was, will) =
            (is_mapped(layout.size(), layout.align()), is_mapped(size, layout.align()));
        let (old, new) = (class(layout.size(), layout.align()), class(size, layout.align()));
        if old == new && !was && !will {
            // Jemalloc would find the same, after it has looked up what is here: two misses of the cache.
            return at;
        }
        // What has its place in a slab is never enlarged where it lies; and here, too, nothing need be looked up.
        if was != will || old.max(new) <= SMALL {
            // SAFETY: the alignment is a valid one, the size not zero; what is copied fits both, and what was there
            // is not used afterwards.
            return unsafe {
                let fresh = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !fresh.is_null() {
                    std::ptr::copy_nonoverlapping(at, fresh, size.min(layout.size()));
                    self.dealloc(at, layout);
                }
                fresh
            };
        }
        count(new - old);
        if was {
            // SAFETY: mapped by this allocator with this size, as the trait demands.
            return unsafe { remap(at, layout.size(), size) };
        }
        // SAFETY: as above, and the new size is not zero.
        paged(size, || unsafe {
            jemalloc::rallocx(at.cast(), size, placement(size, layout.align()))
        })
    }
}

// SAFETY: each call goes unchanged to the system's allocator, which AddressSanitizer replaces.
#[cfg(larder_asan)]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(class(layout.size(), layout.align()));
        // SAFETY: the caller keeps the same contract.
        unsafe { std::alloc::System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-class(layout.size(), layout.align()));
        // SAFETY: the caller keeps the same contract.
        unsafe { std::alloc::System.dealloc(at, layout) }
    }
}

/// Held by tests that take much memory, or look at how much there is: what one takes is not to show in another.
#[cfg(test)]
pub fn alone() -> std::sync::MutexGuard<'static, ()> {
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    // A test that failed is over.
    ALONE.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jemalloc_says_what_it_holds() {
        let _alone = alone();
        let kept = vec![1u8; 10 << 20];
        let figures = figures();
        assert!(figures.allocated >= kept.len() && figures.active >= figures.allocated);
        assert!(figures.resident >= figures.active);
        purge();
        assert!(report().contains("jemalloc statistics"));
    }

    /// What grows beyond jemalloc's share and back keeps its bytes, and is counted meanwhile.
    #[test]
    fn huge_memory_grows_where_it_lies() {
        let _alone = alone();
        let mut bytes: Vec<u8> = (0..=255u8).cycle().take(1 << 20).collect();
        for size in [MAPPED, MAPPED + 1, 3 * MAPPED, 2 * MAPPED] {
            bytes.resize(size, 7);
            bytes.shrink_to_fit();
            assert!(bytes.capacity() == size && figures().allocated >= size);
            assert!(MAPPED_BYTES.load(Ordering::Relaxed) >= size.next_multiple_of(page()));
        }
        bytes.truncate(1 << 20);
        bytes.shrink_to_fit();
        assert!(bytes.iter().zip((0..=255u8).cycle()).all(|(byte, want)| *byte == want));
        let zero = vec![0u8; 2 * MAPPED];
        assert!(zero.iter().all(|byte| *byte == 0));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_freed_mapping_is_reused_until_it_is_old() {
        let _alone = alone();
        let _in_use = std::hint::black_box(Vec::<u8>::with_capacity(8 * MAPPED));
        let fill = |byte| drop(std::hint::black_box(vec![byte; MAPPED]));
        age_spare();
        fill(1u8);
        let with_spare = MAPPED_BYTES.load(Ordering::Relaxed);
        let reused = std::hint::black_box(vec![2u8; MAPPED]);
        assert_eq!(MAPPED_BYTES.load(Ordering::Relaxed), with_spare);
        drop(reused);
        assert!(vec![0u8; MAPPED].iter().all(|byte| *byte == 0));
        age_spare();
        assert_eq!(MAPPED_BYTES.load(Ordering::Relaxed), with_spare);
        age_spare();
        assert_eq!(MAPPED_BYTES.load(Ordering::Relaxed), with_spare - MAPPED);
        spare().is_watched = false;
    }

    /// What has its class in common with the first size that is the system's is jemalloc's all the same.
    #[test]
    fn memory_changes_hands_within_a_class() {
        let _alone = alone();
        let mut bytes: Vec<u8> = Vec::with_capacity(MAPPED - 8);
        bytes.resize(MAPPED - 8, 7);
        let before = MAPPED_BYTES.load(Ordering::Relaxed);
        bytes.reserve_exact(8);
        assert_eq!(MAPPED_BYTES.load(Ordering::Relaxed), before + MAPPED);
        bytes.reserve_exact(9);
        assert!(bytes.iter().all(|byte| *byte == 7));
        drop(bytes);
        assert_eq!(MAPPED_BYTES.load(Ordering::Relaxed), before);
    }

    /// Small memory keeps its bytes and is counted while it grows and shrinks, by whichever thread.
    #[test]
    fn small_memory_grows_and_is_counted() {
        let _alone = alone();
        let mut kept: Vec<Vec<u8>> = vec![Vec::new(); 2000];
        let before = used_memory();
        for len in (1..9000).step_by(97) {
            for (number, bytes) in kept.iter_mut().enumerate().take(20) {
                bytes.resize(len, u8::try_from(number).unwrap());
                bytes.shrink_to_fit();
                assert!(bytes.iter().all(|byte| usize::from(*byte) == number));
            }
        }
        kept.iter_mut().for_each(|bytes| *bytes = vec![1; 100_000]);
        assert!(used_memory() - before >= 190_000_000);
        std::thread::spawn(move || drop(kept)).join().unwrap();
        assert!(used_memory() < before + 10_000_000);
    }

    #[test]
    fn an_estimate_follows_the_own_thread_at_once_and_others_soon() {
        const LARGE: usize = 200 << 20;
        let _alone = alone();
        let elsewhere = || std::thread::spawn(|| Vec::<u8>::with_capacity(LARGE)).join().unwrap();
        set_working(true);
        let before = estimate();
        let large_ones = || (estimate() + LARGE / 2 - before) / LARGE;
        let _own = std::hint::black_box(Vec::<u8>::with_capacity(LARGE));
        assert_eq!(large_ones(), 1);
        let _during_work = elsewhere();
        assert!((0..=ESTIMATE_USES).any(|_| large_ones() == 2));
        assert_eq!((own_in_progress() + LARGE / 2) / LARGE, 1);
        set_working(false);
        assert_eq!(own_in_progress(), 0);
        assert_eq!(large_ones(), 2);
        let _after_work = elsewhere();
        assert_eq!(large_ones(), 3);
    }

    #[test]
    fn a_thread_has_a_counter_however_many_have_ended() {
        const LARGE: usize = 1 << 20;
        let _alone = alone();
        for _ in 0..2 * COUNTERS {
            let work = std::thread::spawn(|| {
                drop(std::hint::black_box(Box::new(0)));
                set_working(true);
                let _buffer = std::hint::black_box(Vec::<u8>::with_capacity(LARGE));
                own_in_progress()
            });
            assert_eq!(work.join().unwrap(), LARGE);
        }
    }

    #[test]
    fn large_allocations_of_all_threads_share_an_arena() {
        let arena_of = |bytes: &[u8]| {
            let (mut at, mut arena, mut length) = (bytes.as_ptr(), u32::MAX, size_of::<u32>());
            let (name, old, new) =
                (c"arenas.lookup", (&raw mut arena).cast(), (&raw mut at).cast());
            // SAFETY: this name takes an address that jemalloc has allocated, and gives an unsigned int.
            unsafe {
                jemalloc::mallctl(name.as_ptr(), old, &raw mut length, new, size_of_val(&at))
            };
            arena
        };
        let _alone = alone();
        let all_started = std::sync::Barrier::new(4);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    let values = [vec![0; SHARED], vec![1; SHARED]];
                    all_started.wait();
                    assert_eq!(values.map(|value| arena_of(&value)), [0, 0]);
                });
            }
        });
    }

    /// Our arithmetic is jemalloc's.
    #[test]
    fn classes_agree_with_jemalloc() {
        for align in [1usize, 8, 16, 64] {
            for size in (1..5000).chain([16_384, 16_385, 100_000, 1 << 20, (1 << 20) + 1]) {
                // SAFETY: the size is not zero.
                let real = unsafe { jemalloc::nallocx(size, flags(align)) };
                assert_eq!(class(size, align).cast_unsigned(), real, "size {size} align {align}");
            }
        }
    }
}
