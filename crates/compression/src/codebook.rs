//! The codecs of the process, by their codes. Each counts the values that need it, and goes when it has been replaced and
//! none is left.
#![expect(
    clippy::indexing_slicing,
    reason = "there is an entry for every byte, and a current code for every class"
)]

use std::cell::RefCell;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicUsize};

use parking_lot::RwLock;

use crate::codec::Codec;
use crate::{CLASSES, Method, class_of};

/// Names the codec of a compressed value. It is never 0 or 255, which callers may use for their own purposes.
pub type Code = u8;

/// The codecs without a dictionary have the codes before this one.
const FIRST_TRAINED: Code = 3;

#[repr(align(64))]
struct Entry {
    codec: RwLock<Option<Codec>>,
    values: AtomicUsize,
    /// Bytes of these values, before and after compression.
    bytes: [AtomicUsize; 2],
}

const fn entry(codec: Option<Codec>) -> Entry {
    let bytes = [AtomicUsize::new(0), AtomicUsize::new(0)];
    Entry { codec: RwLock::new(codec), values: AtomicUsize::new(0), bytes }
}

static UNTRAINED: [Entry; 2] =
    [entry(Some(Codec::Zstd(None))), entry(Some(Codec::Lz4(Vec::new())))];
static TRAINED: [Entry; 256] = [const { entry(None) }; 256];
/// How many of those have a codec.
static DICTIONARIES: AtomicUsize = AtomicUsize::new(0);
/// By method and class, the code with which values are compressed now.
static CURRENT: [[AtomicU8; CLASSES]; 2] =
    [[const { AtomicU8::new(1) }; CLASSES], [const { AtomicU8::new(2) }; CLASSES]];

/// The most that a thread keeps of its buffer, which takes the place of data.
const PACKED_BYTES_KEPT: usize = 8 << 10;

thread_local! {
    static PACKED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

fn entry_of(code: Code) -> &'static Entry {
    if code < FIRST_TRAINED {
        &UNTRAINED[usize::from(code - 1)]
    } else {
        &TRAINED[usize::from(code)]
    }
}

impl Method {
    /// The code with which a value of this length would be compressed now.
    pub fn code_for(self, len: usize) -> Code {
        CURRENT[self as usize][class_of(len)].load(Acquire)
    }
}

/// Whether a sample of the bytes looks random, as compressed or encrypted data does. Of 64 random bytes about 57 differ, and of
/// text hardly 40.
fn looks_random(value: &[u8]) -> bool {
    const SAMPLED: usize = 64;
    let mut seen = [0u64; 4];
    for byte in value.iter().step_by((value.len() / SAMPLED).max(1)).take(SAMPLED) {
        seen[usize::from(byte / 64)] |= 1 << (byte % 64);
    }
    seen.iter().map(|word| word.count_ones()).sum::<u32>() >= 50
}

/// Compresses a value, and lends the result to `keep`, which must [`release`] it one day. `None` if that would not save an
/// eighth.
pub fn compress<R>(method: Method, value: &[u8], keep: impl FnOnce(Code, &[u8]) -> R) -> Option<R> {
    if looks_random(value) {
        return None;
    }
    let code = method.code_for(value.len());
    let guard = entry_of(code).codec.read();
    // It may have been replaced and retired just now.
    let codec = guard.as_ref()?;
    PACKED.with_borrow_mut(|packed| {
        let pays = codec.compress(value, packed) && packed.len() <= value.len() / 8 * 7;
        let kept = pays.then(|| {
            retain(code, value.len(), packed.len());
            keep(code, packed)
        });
        if packed.capacity() > PACKED_BYTES_KEPT {
            *packed = Vec::new();
        }
        kept
    })
}

/// Fills `out`, which has the length of the value. False if the bytes are not what [`compress`] gave with this code.
#[must_use]
pub fn decompress(code: Code, packed: &[u8], out: &mut [u8]) -> bool {
    entry_of(code).codec.read().as_ref().is_some_and(|codec| codec.decompress(packed, out))
}

/// A compressed value was copied.
pub fn retain(code: Code, len: usize, packed_len: usize) {
    let entry = entry_of(code);
    entry.values.fetch_add(1, AcqRel);
    entry.bytes[0].fetch_add(len, Relaxed);
    entry.bytes[1].fetch_add(packed_len, Relaxed);
}

/// A compressed value is gone.
pub fn release(code: Code, len: usize, packed_len: usize) {
    let entry = entry_of(code);
    entry.bytes[0].fetch_sub(len, Relaxed);
    entry.bytes[1].fetch_sub(packed_len, Relaxed);
    entry.values.fetch_sub(1, AcqRel);
}

/// Calls `use_it` with the codec that values of a class get now.
pub(crate) fn with_current<R>(
    method: Method,
    class: usize,
    use_it: impl FnOnce(&Codec) -> R,
) -> Option<R> {
    entry_of(CURRENT[method as usize][class].load(Acquire)).codec.read().as_ref().map(use_it)
}

/// Values of a class get this codec from now on. False if all codes are taken.
pub(crate) fn install(class: usize, codec: Codec) -> bool {
    for code in FIRST_TRAINED..Code::MAX {
        if let Some(mut place) = entry_of(code).codec.try_write().filter(|place| place.is_none()) {
            CURRENT[codec.method() as usize][class].store(code, Release);
            *place = Some(codec);
            DICTIONARIES.fetch_add(1, Relaxed);
            return true;
        }
    }
    false
}

/// Frees the dictionaries that were replaced and that no value needs.
pub fn retire_unused() {
    for code in FIRST_TRAINED..=Code::MAX {
        let entry = entry_of(code);
        let is_unused = || {
            let is_current = CURRENT.as_flattened().iter().any(|it| it.load(Acquire) == code);
            !is_current && entry.values.load(Acquire) == 0
        };
        // Asked again under the lock, which `compress` holds until it has counted its value.
        if is_unused()
            && let Some(mut place) = entry.codec.try_write().filter(|_| is_unused())
        {
            DICTIONARIES.fetch_sub(place.take().is_some().into(), Relaxed);
        }
    }
}

/// What is compressed now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Compressed values.
    pub values: usize,
    /// Their original bytes.
    pub original_bytes: usize,
    /// Their bytes in memory.
    pub compressed_bytes: usize,
    /// Dictionaries in memory.
    pub dictionaries: usize,
}

/// The figures of the process.
pub fn figures() -> Figures {
    let mut sum = Figures::default();
    for entry in UNTRAINED.iter().chain(&TRAINED).filter(|entry| entry.values.load(Relaxed) > 0) {
        let [original, compressed] = entry.bytes.each_ref().map(|bytes| bytes.load(Relaxed));
        sum.values += entry.values.load(Relaxed);
        sum.original_bytes += original;
        sum.compressed_bytes += compressed;
    }
    Figures { dictionaries: DICTIONARIES.load(Relaxed), ..sum }
}
