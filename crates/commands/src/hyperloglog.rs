//! HyperLogLogs: strings that estimate how many different elements were added. The bytes are those of
//! Redis: a header of 16 bytes (magic, encoding, cached count), then 16,384 registers of 6 bits, or
//! runs of equal registers while most are zero. Any client may write any bytes into such a string, so
//! everything is checked on every way in. Knows nothing of keys beyond its commands.

use larder_base::bytes::Exactly;
use larder_store::{EventClass, Impact, Text};
use smallvec::SmallVec;

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::Cost;
use crate::error::CommandError;
use crate::kernels::{count_equal, run_length, vectorized};
use crate::rules::Rules;
use crate::sharing::Rule;
use crate::table::{Command, Flags, Group, KeySpec};

/// Registers.
const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// Bits of a hash that are left to count zeros in.
const COUNTED_BITS: u32 = 64 - INDEX_BITS;
const HEADER: usize = 16;
const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// A dense string: six bits a register.
const DENSE_LEN: usize = HEADER + REGISTERS * 6 / 8;
/// The largest value that a sparse run can carry.
const SPARSE_VALUE_MAX: u8 = 32;
const SEED: u64 = 0xadc8_3b19;

const NOT_VALID: CommandError =
    CommandError::data("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: CommandError = CommandError::data("INVALIDOBJ Corrupted HLL object detected");

/// The HyperLogLog commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "pfadd",
        arity: -2,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, "RW insert")],
        since: "2.8.9",
        complexity: "O(1) an element",
        summary: "Adds elements to a HyperLogLog, and returns whether it has changed.",
        usage: "key [element [element ...]]",
        ..Command::data(Group::HyperLogLog, pfadd, Rules::merge(Rule::Raise))
    },
    Command {
        name: "pfcount",
        arity: -2,
        flags: Flags::READONLY.or(Flags::MAY_REPLICATE),
        keys: &[KeySpec::range(1, -1, 1, "RW access")],
        since: "2.8.9",
        complexity: "O(1) for one key, O(N) for the union of N keys",
        cost: Some(Cost::steps(|args| args.len() * 100).with_words(3)),
        summary: "Estimates the number of distinct elements in one or more HyperLogLogs.",
        usage: "key [key ...]",
        ..Command::data(Group::HyperLogLog, pfcount, Rules::READ)
    },
    Command {
        name: "pfdebug",
        arity: 3,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::ADMIN),
        keys: &[KeySpec::one(2, "RW access")],
        since: "2.8.9",
        complexity: "O(1), the number of registers being fixed",
        summary: "Inspects the registers and the encoding of a HyperLogLog, for debugging.",
        usage: "<GETREG | DECODE | ENCODING | TODENSE> key",
        ..Command::data(Group::HyperLogLog, pfdebug, Rules::EDIT)
    },
    Command {
        name: "pfmerge",
        arity: -2,
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, "RW access insert"), KeySpec::range(2, -1, 1, "RO access")],
        since: "2.8.9",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::steps(|args| args.len() * 100).with_words(3)),
        summary: "Stores the union of several HyperLogLogs in a key.",
        usage: "destkey [sourcekey [sourcekey ...]]",
        ..Command::data(Group::HyperLogLog, pfmerge, Rules::merge(Rule::Raise))
    },
    Command {
        name: "pfselftest",
        arity: 1,
        flags: Flags::ADMIN,
        since: "2.8.9",
        complexity: "O(1), though a large one",
        cost: Some(Cost::steps(|_| usize::MAX)),
        summary: "Runs a self-test of the HyperLogLog code.",
        ..Command::data(Group::HyperLogLog, pfselftest, Rules::LOCAL)
    },
];

// ---- hashing ----

/// The register of an element, and the value that it would raise the register to.
fn place(element: &[u8]) -> (usize, u8) {
    let hash = larder_base::hash::murmur64a(element, SEED);
    let index = usize::try_from(hash & ((1 << INDEX_BITS) - 1)).unwrap_or(0);
    // The bit set above the counted ones bounds the run of zeros.
    let rest = hash >> INDEX_BITS | 1 << COUNTED_BITS;
    (index, u8::try_from(rest.trailing_zeros() + 1).unwrap_or(u8::MAX))
}

// ---- registers ----

/// All registers, a byte each.
struct Registers(Box<[u8; REGISTERS]>);

impl Registers {
    fn new() -> Registers {
        Registers(Box::new([0; REGISTERS]))
    }

    /// Raises one register; true if that changed it.
    fn raise(&mut self, index: usize, value: u8) -> bool {
        match self.0.get_mut(index) {
            Some(register) if *register < value => {
                *register = value;
                true
            }
            _ => false,
        }
    }

    /// Raises each register to the other's.
    fn merge(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        if bytes.get(4) == Some(&DENSE) {
            let packed = bytes.exactly(HEADER..).as_chunks::<3>().0;
            let mut other = [[0; 4]; REGISTERS / 4];
            vectorized(
                #[inline(always)]
                || {
                    for (four, [a, b, c]) in other.iter_mut().zip(packed) {
                        *four = [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2];
                    }
                    for (own, other) in self.0.iter_mut().zip(other.as_flattened()) {
                        *own = (*own).max(*other);
                    }
                },
            );
            return Ok(());
        }
        visit(bytes, |index, run, value| {
            if value > 0 {
                (index..index + run).for_each(|at| {
                    self.raise(at, value);
                });
            }
        })
    }

    fn estimate(&self) -> u64 {
        estimate(&self.histogram())
    }

    /// One vectorized pass for each of the few common values is faster than one increment for each register.
    fn histogram(&self) -> [u32; 64] {
        /// So many registers with higher values are counted singly.
        const RARE: usize = 64;
        let mut histogram = [0u32; 64];
        let (mut left, mut counted) = (REGISTERS, 0);
        for (value, bar) in (0u8..).zip(&mut histogram) {
            let count = count_equal(self.0.as_slice(), value);
            (*bar, left, counted) = (u32::try_from(count).unwrap_or(u32::MAX), left - count, value);
            if left <= RARE {
                break;
            }
        }
        let has_higher =
            |block: &&[u8; 16]| block.iter().fold(0, |max: u8, it| max.max(*it)) > counted;
        let blocks = self.0.as_chunks::<16>().0.iter().filter(has_higher);
        for value in blocks.flatten().filter(|value| **value > counted) {
            if let Some(bar) = histogram.get_mut(usize::from(*value)) {
                *bar += 1;
            }
        }
        histogram
    }

    fn dense(&self) -> Vec<u8> {
        let mut out = header(DENSE);
        out.resize(DENSE_LEN, 0);
        let packed = out.split_at_mut(HEADER).1.as_chunks_mut::<3>().0;
        vectorized(
            #[inline(always)]
            || {
                for (three, [a, b, c, d]) in packed.iter_mut().zip(self.0.as_chunks::<4>().0) {
                    *three = [a & 63 | b << 6, b >> 2 & 15 | c << 4, c >> 4 & 3 | d << 2];
                }
            },
        );
        out
    }

    /// The sparse form; `None` if a value does not fit into one.
    fn sparse(&self) -> Option<Vec<u8>> {
        let mut out = header(SPARSE);
        let mut rest = self.0.as_slice();
        while let Some(&value) = rest.first() {
            if value > SPARSE_VALUE_MAX {
                return None;
            }
            let len = run_length(rest, value);
            push_run(&mut out, len, value);
            rest = rest.split_at(len).1;
        }
        Some(out)
    }

    /// The sparse form while it is small enough, else the dense one.
    fn encode(&self, sparse_max: usize) -> Vec<u8> {
        match self.sparse() {
            Some(text) if text.len() <= sparse_max => text,
            _ => self.dense(),
        }
    }
}

/// A header whose cached count is not valid.
fn header(encoding: u8) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&[encoding, 0, 0, 0]);
    out.extend_from_slice(&(1u64 << 63).to_le_bytes());
    out
}

/// Appends a run of equal registers: `00llllll` zeros, `01llllll llllllll` many zeros, `1vvvvvll`.
fn push_run(out: &mut Vec<u8>, len: usize, value: u8) {
    let low = |n: usize| u8::try_from(n & 0xff).unwrap_or(0);
    if value > 0 {
        let mut left = len;
        while left > 0 {
            let now = left.min(4);
            out.push(0x80 | (value - 1) << 2 | low(now - 1));
            left -= now;
        }
    } else if len > 64 {
        let len = len.min(REGISTERS) - 1;
        out.extend_from_slice(&[0x40 | low(len >> 8), low(len)]);
    } else {
        out.push(low(len - 1));
    }
}

/// One sparse run at a position of `bytes`: registers, value, bytes taken.
fn run_at(bytes: &[u8], at: usize) -> Option<(usize, u8, usize)> {
    let first = *bytes.get(at)?;
    Some(match first {
        0x00..=0x3f => (usize::from(first) + 1, 0, 1),
        0x40..=0x7f => {
            let second = *bytes.get(at + 1)?;
            ((usize::from(first & 0x3f) << 8 | usize::from(second)) + 1, 0, 2)
        }
        _ => (usize::from(first & 3) + 1, (first >> 2 & 0x1f) + 1, 1),
    })
}

/// The dense register at an index.
fn dense_at(bytes: &[u8], index: usize) -> u8 {
    let bit = index * 6;
    let at = HEADER + bit / 8;
    let low = bytes.get(at).copied().unwrap_or(0);
    let high = bytes.get(at + 1).copied().unwrap_or(0);
    let [value, _] = (u16::from_le_bytes([low, high]) >> (bit % 8) & 63).to_le_bytes();
    value
}

fn set_dense(bytes: &mut [u8], index: usize, value: u8) {
    let bit = index * 6;
    let at = HEADER + bit / 8;
    let shift = bit % 8;
    let (mask, value) = (63u16 << shift, u16::from(value & 63) << shift);
    let pairs = mask.to_le_bytes().into_iter().zip(value.to_le_bytes());
    for (byte, (mask, value)) in bytes.iter_mut().skip(at).zip(pairs) {
        *byte = *byte & !mask | value;
    }
}

/// Calls `each` with first register, number and value of every run of a sparse string.
fn visit(bytes: &[u8], mut each: impl FnMut(usize, usize, u8)) -> Result<(), CommandError> {
    let (mut at, mut index) = (HEADER, 0usize);
    while at < bytes.len() {
        let (run, value, taken) = run_at(bytes, at).ok_or(CORRUPTED)?;
        if index + run > REGISTERS {
            return Err(CORRUPTED);
        }
        each(index, run, value);
        index += run;
        at += taken;
    }
    if index == REGISTERS { Ok(()) } else { Err(CORRUPTED) }
}

/// The sparse register at an index.
fn sparse_at(bytes: &[u8], index: usize) -> Result<u8, CommandError> {
    let (mut at, mut end) = (HEADER, 0usize);
    loop {
        let (run, value, taken) = run_at(bytes, at).ok_or(CORRUPTED)?;
        end += run;
        at += taken;
        if index < end {
            return Ok(value);
        }
    }
}

/// Changes one register of a sparse string, unless the string is corrupted. Only the runs between the nearest other runs of
/// zeros are written again, because equal neighbours cannot merge beyond those.
fn set_sparse(text: &mut Vec<u8>, index: usize, value: u8) -> Result<(), CommandError> {
    let (mut at, mut first) = (HEADER, 0);
    // The first byte and the first register that are written again.
    let mut start = (at, first);
    while at < text.len() {
        let (len, old, taken) = run_at(text, at).ok_or(CORRUPTED)?;
        (at, first) = (at + taken, first + len);
        if old == 0 && first <= index {
            start = (at, first);
        }
    }
    if first != REGISTERS {
        return Err(CORRUPTED);
    }
    (at, first) = start;
    let mut runs = SmallVec::<[(usize, u8); 8]>::new();
    while let Some((len, old, taken)) = run_at(text, at).filter(|run| run.1 > 0 || first <= index) {
        match index.checked_sub(first).filter(|before| *before < len) {
            Some(before) => runs.extend([(before, old), (1, value), (len - before - 1, old)]),
            None => runs.push((len, old)),
        }
        (at, first) = (at + taken, first + len);
    }
    runs.retain(|(len, _)| *len > 0);
    let mut new = Vec::new();
    for equal in runs.chunk_by(|one, other| one.1 == other.1) {
        let (len, value) = equal.iter().fold((0, 0), |(sum, _), (len, value)| (sum + len, *value));
        push_run(&mut new, len, value);
    }
    text.splice(start.0..at, new);
    Ok(())
}

/// Otmar Ertl's estimator over the histogram of register values.
fn estimate(histogram: &[u32; 64]) -> u64 {
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let registers = f64::from(1u32 << INDEX_BITS);
    let bar = |at: u32| {
        let at = usize::try_from(at).unwrap_or(0);
        f64::from(histogram.get(at).copied().unwrap_or(0))
    };
    let mut z = registers * tau((registers - bar(COUNTED_BITS + 1)) / registers);
    for at in (1..=COUNTED_BITS).rev() {
        z = (z + bar(at)) * 0.5;
    }
    z += registers * sigma(bar(0) / registers);
    let count = (ALPHA * registers * registers / z).round();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a float to integer cast saturates; the estimate is never negative"
    )]
    let count = count as u64;
    count
}

fn sigma(x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut x, mut y, mut z) = (x, 1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z <= before {
            return z;
        }
    }
}

fn tau(x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut x, mut y, mut z) = (x, 1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z >= before {
            return z / 3.0;
        }
    }
}

// ---- strings ----

/// Refuses strings that are no HyperLogLog.
fn check(bytes: &[u8]) -> Result<&[u8], CommandError> {
    let fits = bytes.len() >= HEADER
        && bytes.starts_with(MAGIC)
        && match bytes.get(4) {
            Some(&DENSE) => bytes.len() == DENSE_LEN,
            Some(&SPARSE) => true,
            _ => false,
        };
    if fits { Ok(bytes) } else { Err(NOT_VALID) }
}

/// The checked bytes of a key.
fn find<'a>(ctx: &'a mut Context<'_>, key: &[u8]) -> Result<Option<&'a [u8]>, CommandError> {
    let Some(record) = ctx.keys.record(key) else { return Ok(None) };
    match record.text_value().ok_or(CommandError::WRONG_TYPE)? {
        Text::Int(_) => Err(NOT_VALID),
        Text::Bytes(bytes) => check(bytes).map(Some),
    }
}

/// Marks the cached count as not valid.
fn forget_count(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(HEADER - 1) {
        *byte |= 0x80;
    }
}

/// The cached count, if valid.
fn cached(bytes: &[u8]) -> Option<u64> {
    let count = u64::from_le_bytes(*bytes.get(8..HEADER)?.as_array::<8>()?);
    (count >> 63 == 0).then_some(count)
}

/// Puts a new form in the place of an old one. The old count stays to be seen, though it is not valid.
fn replace(text: &mut Vec<u8>, mut new: Vec<u8>) {
    let counts = |bytes: &[u8]| bytes.get(8..HEADER).map(<[u8]>::to_vec);
    if let (Some(old), Some(place)) = (counts(text), new.get_mut(8..HEADER)) {
        place.copy_from_slice(&old);
    }
    forget_count(&mut new);
    *text = new;
}

/// Adds elements to checked bytes; true if a register changed.
fn add(text: &mut Vec<u8>, elements: &[&[u8]], sparse_max: usize) -> Result<bool, CommandError> {
    let mut changed = false;
    // A change in place reads the whole sparse string, and adds at most three bytes.
    let longest = text.len() + 3 * elements.len();
    let edits_in_place =
        longest <= sparse_max && longest.saturating_mul(elements.len()) < REGISTERS / 2;
    // Otherwise the registers are decoded for the first change, and written back at the end.
    let mut registers: Option<Registers> = None;
    for element in elements {
        let (index, value) = place(element);
        if let Some(registers) = &mut registers {
            registers.raise(index, value);
        } else if text.get(4) == Some(&DENSE) {
            if dense_at(text, index) < value {
                set_dense(text, index, value);
                changed = true;
            }
        } else if sparse_at(text, index)? < value {
            changed = true;
            if edits_in_place && value <= SPARSE_VALUE_MAX {
                set_sparse(text, index, value)?;
                continue;
            }
            let mut all = Registers::new();
            all.merge(text)?;
            all.raise(index, value);
            registers = Some(all);
        }
    }
    if let Some(registers) = registers {
        replace(text, registers.encode(sparse_max));
    }
    if changed {
        forget_count(text);
    }
    Ok(changed)
}

fn pfadd(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let created = find(ctx, key)?.is_none();
    let sparse_max = ctx.settings.hll_sparse_max;
    let changed = ctx.keys.edit_string_with_impact(key, |text| {
        if created {
            *text = header(SPARSE);
            push_run(text, REGISTERS, 0);
        }
        let changed = add(text, args.from(2), sparse_max).map(|changed| changed || created);
        let impact = Impact::changed_if(changed == Ok(true));
        (changed, impact)
    })??;
    if changed {
        ctx.keys.signal(key, EventClass::String, "pfadd");
    }
    ctx.reply.integer(i64::from(changed));
    Ok(Outcome::Done)
}

fn pfcount(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    if args.len() > 2 {
        let mut registers = Registers::new();
        for key in args.from(1) {
            ctx.keys.read_kind(key);
            if let Some(bytes) = find(ctx, key)? {
                registers.merge(bytes)?;
            }
        }
        ctx.reply.integer(i64::try_from(registers.estimate()).unwrap_or(i64::MAX));
        return Ok(Outcome::Done);
    }
    ctx.keys.read_kind(key);
    let Some(bytes) = find(ctx, key)? else {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    };
    let count = match cached(bytes) {
        Some(count) => count,
        None => {
            let mut registers = Registers::new();
            registers.merge(bytes)?;
            let count = registers.estimate();
            ctx.keys.edit_string(key, |text| {
                if let Some(cache) = text.get_mut(8..HEADER) {
                    cache.copy_from_slice(&count.to_le_bytes());
                }
            })?;
            ctx.keys.tally.dirty += 1;
            count
        }
    };
    ctx.reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(Outcome::Done)
}

fn pfmerge(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let target = args.at(1);
    let mut registers = Registers::new();
    let mut dense = false;
    for key in args.from(1) {
        ctx.keys.read_kind(key);
        if let Some(bytes) = find(ctx, key)? {
            dense = dense || bytes.get(4) == Some(&DENSE);
            registers.merge(bytes)?;
        }
    }
    let sparse_max = ctx.settings.hll_sparse_max;
    let text = if dense { registers.dense() } else { registers.encode(sparse_max) };
    ctx.keys.edit_string(target, |old| replace(old, text))?;
    ctx.keys.signal(target, EventClass::String, "pfadd");
    ctx.reply.ok();
    Ok(Outcome::Done)
}

// ---- for regions, which merge registers ----

/// The value of each register of a string; `None` if it is no valid HyperLogLog.
pub fn registers_of(bytes: &[u8]) -> Option<Box<[u8]>> {
    let mut registers = Registers::new();
    registers.merge(check(bytes).ok()?).ok()?;
    Some(registers.0)
}

/// The string with these registers, given by index and value.
pub fn with_registers(raised: impl Iterator<Item = (u16, u8)>, sparse_max: usize) -> Vec<u8> {
    let mut registers = Registers::new();
    raised.for_each(|(index, value)| _ = registers.raise(index.into(), value));
    registers.encode(sparse_max)
}

// ---- for developers ----

/// Makes a key's HyperLogLog dense; true if it was not.
fn to_dense(ctx: &mut Context<'_>, key: &[u8]) -> Result<bool, CommandError> {
    let mut registers = Registers::new();
    let Some(bytes) = find(ctx, key)? else { return Ok(false) };
    if bytes.get(4) == Some(&DENSE) {
        return Ok(false);
    }
    registers.merge(bytes)?;
    ctx.keys.edit_string(key, |text| *text = registers.dense())?;
    ctx.keys.tally.dirty += 1;
    Ok(true)
}

fn pfdebug(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(2);
    let Some(bytes) = find(ctx, key)? else {
        return Err(CommandError::data("ERR The specified key does not exist"));
    };
    let sparse = bytes.get(4) == Some(&SPARSE);
    if args.is(1, "GETREG") {
        to_dense(ctx, key)?;
        let mut registers = Registers::new();
        if let Some(bytes) = find(ctx, key)? {
            registers.merge(bytes)?;
        }
        ctx.reply.array(REGISTERS);
        registers.0.iter().for_each(|register| ctx.reply.integer(i64::from(*register)));
    } else if args.is(1, "DECODE") {
        if !sparse {
            return Err(CommandError::data("ERR HLL encoding is not sparse"));
        }
        let mut text = String::new();
        visit(bytes, |_, run, value| {
            let word = match (value, run) {
                (0, 65..) => format!("Z:{run} "),
                (0, _) => format!("z:{run} "),
                _ => format!("v:{value},{run} "),
            };
            text.push_str(&word);
        })?;
        ctx.reply.bulk(text.trim_end().as_bytes());
    } else if args.is(1, "ENCODING") {
        ctx.reply.simple(if sparse { "sparse" } else { "dense" });
    } else if args.is(1, "TODENSE") {
        let changed = to_dense(ctx, key)?;
        ctx.reply.integer(i64::from(changed));
    } else {
        let name = String::from_utf8_lossy(args.at(1)).into_owned();
        return Err(CommandError::new(format!("ERR Unknown PFDEBUG subcommand '{name}'")));
    }
    Ok(Outcome::Done)
}

fn pfselftest(ctx: &mut Context<'_>, _: Args<'_>) -> Result<Outcome, CommandError> {
    const FAILED: CommandError =
        CommandError::text("TESTFAILED registers, encodings or estimates disagree");
    let mut registers = Registers::new();
    let mut text = header(SPARSE);
    push_run(&mut text, REGISTERS, 0);
    let mut added = 0u32;
    while added < 20_000 {
        let element = ctx.rng.next_u64().to_le_bytes();
        let (index, value) = place(&element);
        registers.raise(index, value);
        add(&mut text, &[&element], ctx.settings.hll_sparse_max)?;
        added += 1;
        if added.is_power_of_two() {
            let mut decoded = Registers::new();
            decoded.merge(&text)?;
            #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
            let estimate = registers.estimate() as f64;
            let error = (estimate - f64::from(added)).abs();
            // Seven times the standard error of 0.81 %, and some for small counts.
            if *decoded.0 != *registers.0 || error > 8.0 + 0.057 * f64::from(added) {
                return Err(FAILED);
            }
        }
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CommandHarness;

    #[test]
    fn the_histogram_counts_every_register_at_any_size() {
        let mut registers = Registers::new();
        for number in 1..=300_000u32 {
            let (index, value) = place(&number.to_le_bytes());
            registers.raise(index, if number == 64 { 63 } else { value });
            if number.is_power_of_two() {
                let mut expected = [0; 64];
                registers.0.iter().for_each(|value| expected[usize::from(*value)] += 1);
                assert_eq!(registers.histogram(), expected, "after {number} elements");
            }
        }
    }

    #[test]
    fn adding_counting_merging() {
        CommandHarness::new().script(&[
            ("PFADD a 1 2 3", ":1"),
            ("PFADD a 1 2 3", ":0"),
            ("PFCOUNT a", ":3"),
            ("PFADD b", ":1"),
            ("PFADD b", ":0"),
            ("PFCOUNT b none", ":0"),
            ("PFADD b 3 4", ":1"),
            ("PFCOUNT a b", ":4"),
            ("PFMERGE c a b", "+OK"),
            ("PFCOUNT c", ":4"),
            ("PFDEBUG ENCODING c", "+sparse"),
            ("PFDEBUG TODENSE c", ":1"),
            ("PFCOUNT c", ":4"),
            ("PFSELFTEST", "+OK"),
            ("SET s x", "+OK"),
            ("PFADD s 1", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
            ("PFCOUNT s", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
        ]);
    }

    #[test]
    fn dense_registers_round_trip() {
        let mut bytes = Registers::new().dense();
        assert_eq!(bytes.len(), DENSE_LEN);
        for index in 0..REGISTERS {
            set_dense(&mut bytes, index, u8::try_from(index % 52).unwrap());
        }
        for index in 0..REGISTERS {
            assert_eq!(usize::from(dense_at(&bytes, index)), index % 52);
        }
        let mut registers = Registers::new();
        registers.merge(&bytes).unwrap();
        assert!((0..REGISTERS).all(|index| usize::from(registers.0[index]) == index % 52));
        assert_eq!(registers.dense(), bytes);
    }

    #[test]
    fn a_change_in_place_gives_the_bytes_of_a_new_encoding() {
        let mut rng = larder_base::rng::Rng::new(5);
        let mut registers = Registers::new();
        let mut text = registers.sparse().unwrap();
        for _ in 0..600 {
            // Few registers at both ends and few values, so that runs meet.
            let index = (REGISTERS - 80 + rng.below_usize(160)) % REGISTERS;
            let value = [1, 1, 1, 2, 2, 32][rng.below_usize(6)];
            if registers.raise(index, value) {
                set_sparse(&mut text, index, value).unwrap();
                assert_eq!(Some(&text), registers.sparse().as_ref());
            }
        }
    }

    #[test]
    fn hostile_strings_are_refused() {
        let mut harness = CommandHarness::new();
        let mut rng = larder_base::rng::Rng::new(5);
        for _ in 0..2000 {
            let mut text = header(SPARSE);
            for _ in 0..rng.below_usize(40) {
                text.push(rng.next_u64().to_le_bytes()[0]);
            }
            harness.raw(&[b"SET", b"h", &text]);
            for command in ["PFCOUNT h", "PFCOUNT h h", "PFADD h x y z", "PFMERGE g h"] {
                harness.run(command);
            }
            for command in ["PFDEBUG DECODE h", "PFDEBUG GETREG h"] {
                harness.run(command);
            }
        }
        harness.raw(&[b"SET", b"h", &header(SPARSE)]);
        assert_eq!(harness.run("PFCOUNT h"), "-INVALIDOBJ Corrupted HLL object detected");
    }
}
