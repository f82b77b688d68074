//! The small form of a hash, in one of three layouts. The short one has each value behind its field. The shared one is the
//! same without the names, which are in a list that many hashes have in common (`names`). In the third, for
//! hashes with long values or with deadlines, values stand at the end, in reverse order, so that a search passes through
//! names alone, which lie close together:
//!
//! ```text
//! short:            field value, field value, ...
//! shared:           list, value, value, ...
//! long:             field size, field size, ...  ... value, value
//! with deadlines:   earliest, field size deadline, field size deadline, ...  ... value, value
//! ```
//!
//! A size is that of the stored value. A deadline is an integer, or the empty text where there is none; the earliest of
//! all stands in front, because every command on the hash asks for it. The long layout also remembers whether Redis
//! would have made a table of the hash by now, for OBJECT ENCODING.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::names::Names;
use crate::value::packed::{Encoded, Gathered, PackedView, Plain};
use crate::value::{PACKED_BYTES_MAX, Text, Thresholds};

/// The form of the short layout.
const SHORT: u32 = 0;
/// Redis would hold the hash as a table: it has, or had, too many fields or too long ones.
const AS_TABLE: u32 = 1;
/// There are deadlines, or have been.
const DATED: u32 = 2;
/// The form of the shared layout.
const SHARED: u32 = 4;

/// A field with its value and deadline.
type Entry<'a> = (Text<'a>, Text<'a>, Option<Millis>);

/// A field in the long layout.
#[derive(Clone, Copy)]
struct Spot {
    /// Where its name is.
    field: usize,
    /// Where the size of its value is.
    size_at: usize,
    size: usize,
    value: usize,
    /// Where its deadline is, if there are any.
    deadline_at: usize,
    deadline: Option<Millis>,
}

impl Spot {
    fn is_live(&self, now: Millis) -> bool {
        self.deadline.is_none_or(|when| when > now)
    }
}

/// A deadline as it is stored.
fn encoded(deadline: Option<Millis>) -> Encoded<'static> {
    deadline.map_or(Encoded::text(b""), |when| Encoded::integer(when.0))
}

/// The size of a value as it is stored.
pub(super) fn size_of(value: &Encoded<'_>) -> Encoded<'static> {
    Encoded::integer(i64::try_from(value.size()).unwrap_or(i64::MAX))
}

fn deadline_of(text: Text<'_>) -> Option<Millis> {
    match text {
        Text::Int(when) => Some(Millis(when)),
        Text::Bytes(_) => None,
    }
}

/// The small form, to read.
#[derive(Clone, Copy)]
pub(super) struct Small<'a> {
    view: PackedView<'a, false>,
    form: u32,
}

impl<'a> Small<'a> {
    #[inline]
    pub fn of(packed: &'a Plain) -> Small<'a> {
        Small { view: packed.as_view(), form: packed.form() }
    }

    #[inline]
    fn is_dated(self) -> bool {
        self.form & DATED != 0
    }

    /// Number of fields, expired ones included.
    #[inline]
    pub fn len(self) -> usize {
        match self.form {
            SHORT => self.view.count() / 2,
            SHARED => self.view.count() - 1,
            form if form & DATED == 0 => self.view.count() / 3,
            _ => self.view.count() / 4,
        }
    }

    /// In the shared layout: its names, and the position of its first value.
    #[inline]
    fn shared(self) -> Option<(&'static Names, usize)> {
        let (number, first) = (self.form == SHARED).then(|| self.view.size(0))?;
        let Some(names) = Names::numbered(number) else {
            unreachable!("lists of names stay for ever")
        };
        Some((names, first))
    }

    // ---- the long layout ----

    /// What stands behind the name of a field, where the values of those before it begin at `end`; and the position of
    /// the next name.
    #[inline]
    fn spot(self, field: usize, size_at: usize, end: usize) -> (Spot, usize) {
        let (size, deadline_at) = self.view.size(size_at);
        let (deadline, next) = match self.view.next(deadline_at).filter(|_| self.is_dated()) {
            Some((text, next)) => (deadline_of(text), next),
            None => (None, deadline_at),
        };
        let value = end.saturating_sub(size);
        (Spot { field, size_at, size, value, deadline_at, deadline }, next)
    }

    /// All fields in their order.
    fn spots(self) -> impl Iterator<Item = Spot> {
        let mut at = if self.is_dated() { self.view.skip(0, 1) } else { 0 };
        let mut end = self.view.end();
        (0..self.len()).map(move |_| {
            let (spot, next) = self.spot(at, self.view.skip(at, 1), end);
            (at, end) = (next, spot.value);
            spot
        })
    }

    /// A field; else where the names end, and the next one would begin.
    fn find(self, field: &Encoded<'_>) -> Result<Spot, usize> {
        let mut at = if self.is_dated() { self.view.skip(0, 1) } else { 0 };
        let mut end = self.view.end();
        for _ in 0..self.len() {
            let Some((is_it, size_at)) = self.view.compare(at, field) else { break };
            if is_it {
                return Ok(self.spot(at, size_at, end).0);
            }
            let (size, next) = self.view.size(size_at);
            end = end.saturating_sub(size);
            at = if self.is_dated() { self.view.skip(next, 1) } else { next };
        }
        Err(at)
    }

    // ---- all layouts ----

    /// The value of a live field.
    #[inline]
    pub fn get(self, field: &[u8], now: Millis) -> Option<Text<'a>> {
        let field = Encoded::text(field);
        if self.form == SHORT {
            let at = self.view.find(&field, 0, 2)?;
            return self.view.get(self.view.skip(at, 1));
        }
        if let Some((names, first)) = self.shared() {
            return self.view.get(self.view.skip(first, names.position(&field)?));
        }
        let spot = self.find(&field).ok().filter(|spot| spot.is_live(now))?;
        self.view.get(spot.value)
    }

    /// The deadline of a live field: outer `None` = no such field, inner `None` = it has none.
    pub fn deadline(self, field: &[u8], now: Millis) -> Option<Option<Millis>> {
        if !self.is_dated() {
            return self.get(field, now).map(|_| None);
        }
        let spot = self.find(&Encoded::text(field)).ok().filter(|spot| spot.is_live(now))?;
        Some(spot.deadline)
    }

    /// All fields, expired or not.
    pub fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let (mut names, first) =
            self.shared().map_or((None, 0), |(names, first)| (Some(names.view().iter()), first));
        let (mut elements, mut spots) = (self.view.from(first), self.spots());
        std::iter::from_fn(move || {
            if self.form == SHORT {
                return Some((elements.next()?, elements.next()?, None));
            }
            if let Some(names) = &mut names {
                return Some((names.next()?, elements.next()?, None));
            }
            let spot = spots.next()?;
            Some((self.view.get(spot.field)?, self.view.get(spot.value)?, spot.deadline))
        })
    }

    /// The earliest deadline of any field.
    #[inline]
    pub fn earliest_expiry(self) -> Option<Millis> {
        if self.is_dated() { self.view.get(0).and_then(deadline_of) } else { None }
    }

    /// Whether no field is due.
    #[inline]
    fn is_all_live(self, now: Millis) -> bool {
        self.earliest_expiry().is_none_or(|when| when > now)
    }

    /// Number of live fields.
    pub fn live_len(self, now: Millis) -> usize {
        if self.is_all_live(now) {
            return self.len();
        }
        self.spots().filter(|spot| spot.is_live(now)).count()
    }

    /// Number of fields with a deadline.
    pub fn volatile_len(self) -> usize {
        if self.earliest_expiry().is_none() {
            return 0;
        }
        self.spots().filter(|spot| spot.deadline.is_some()).count()
    }

    /// A random live field with its value.
    pub fn random(self, rng: &mut Rng, now: Millis) -> Option<(Text<'a>, Text<'a>)> {
        let index = rng.below_usize(self.live_len(now));
        if self.form == SHORT {
            let (field, next) = self.view.next(self.view.skip(0, 2 * index))?;
            return Some((field, self.view.get(next)?));
        }
        if let Some((names, first)) = self.shared() {
            let name = names.view().get(names.view().skip(0, index))?;
            return Some((name, self.view.get(self.view.skip(first, index))?));
        }
        let spot = self.spots().filter(|spot| spot.is_live(now)).nth(index)?;
        Some((self.view.get(spot.field)?, self.view.get(spot.value)?))
    }

    /// How OBJECT ENCODING calls it.
    pub fn encoding_name(self) -> &'static str {
        match self.form {
            SHORT | SHARED => "listpack",
            form if form & AS_TABLE != 0 => "hashtable",
            _ => "listpackex",
        }
    }
}

/// Sets a field. Returns whether it was created (an expired one counts as absent); `None`, changing no field, if the
/// hash would be too large for this form.
#[inline]
pub(super) fn set(
    packed: &mut Plain,
    field: &[u8],
    value: &[u8],
    keeps_deadline: bool,
    now: Millis,
    limits: &Thresholds,
) -> Option<bool> {
    let (name, text) = (Encoded::text(field), Encoded::text(value));
    let is_long = field.len().max(value.len()) > limits.hash_value;
    if packed.form() == SHARED || packed.count() == 0 {
        let created = (!is_long).then(|| set_shared(packed, [&name, &text], limits)).flatten();
        if created.is_some() {
            return created;
        }
        unshare(packed);
    }
    if packed.form() == SHORT && !is_long {
        let view = packed.as_view();
        let found = view.find(&name, 0, 2);
        let len = packed.count() / 2 + usize::from(found.is_none());
        if len <= limits.hash_entries {
            if packed.end() + name.size() + text.size() > PACKED_BYTES_MAX {
                return None;
            }
            match found {
                Some(at) => packed.replace(view.skip(at, 1), 1, &[text]),
                None => packed.push(&[name, text]),
            }
            return Some(found.is_none());
        }
    }
    if packed.end() > 2 * limits.hash_packed_bytes {
        return None;
    }
    if packed.form() == SHORT {
        *packed = laid_out(Small::of(packed).entries().collect(), AS_TABLE);
    }
    set_long(packed, [name, text], is_long, keeps_deadline, now, limits)
}

/// The same in the shared layout, or for an empty hash. `None`, changing nothing, if the hash cannot have that layout afterwards.
#[inline]
fn set_shared(
    packed: &mut Plain,
    [name, text]: [&Encoded<'_>; 2],
    limits: &Thresholds,
) -> Option<bool> {
    let small = Small::of(packed);
    let (shared, len) = (small.shared(), small.len());
    if len > limits.hash_entries || packed.end() + text.size() > PACKED_BYTES_MAX / 2 {
        return None;
    }
    let usual = shared.and_then(|(names, _)| names.followed_by(name));
    if let Some((names, first)) = shared.filter(|_| usual.is_none())
        && let Some(index) = names.position(name)
    {
        packed.replace(small.view.skip(first, index), 1, &[*text]);
        return Some(false);
    }
    let longer = (len < limits.hash_entries)
        .then(|| usual.or_else(|| Names::extended(shared.map(|it| it.0), name)))??;
    let number = Encoded::integer(longer.number.into());
    if shared.is_some() {
        packed.replace(0, 1, &[number]);
        packed.push(&[*text]);
    } else {
        packed.push(&[number, *text]);
        packed.set_form(SHARED);
    }
    Some(true)
}

/// Gives a hash in the shared layout names of its own.
#[inline]
fn unshare(packed: &mut Plain) {
    if packed.form() == SHARED {
        let mut own = Plain::new();
        for (name, value, _) in Small::of(packed).entries() {
            own.push(&[Encoded::of(name), Encoded::of(value)]);
        }
        *packed = own;
    }
}

/// Distinct fields from a file, in the short layout, as a hash that shares their names. `values` is room to work in.
pub(super) fn as_shared(view: PackedView<'_, false>, values: &mut Gathered) -> Option<Plain> {
    let mut names = None::<&'static Names>;
    for name in view.iter().step_by(2).map(Encoded::of) {
        let usual = names.and_then(|it| it.followed_by(&name));
        names = Some(usual.or_else(|| Names::extended(names, &name))?);
    }
    values.clear();
    values.push_text(Text::Int(names?.number.into()));
    view.iter().skip(1).step_by(2).for_each(|value| values.push_text(value));
    let mut packed = values.pack();
    packed.set_form(SHARED);
    Some(packed)
}

/// The same as [`set`] in the long layout. An empty hash is in both.
fn set_long(
    packed: &mut Plain,
    [name, text]: [Encoded<'_>; 2],
    is_long: bool,
    keeps_deadline: bool,
    now: Millis,
    limits: &Thresholds,
) -> Option<bool> {
    let small = Small::of(packed);
    let found = small.find(&name);
    let len = small.len() + usize::from(found.is_err());
    let (form, replaced) = (small.form, found.as_ref().map_or(0, |spot| spot.size));
    if packed.end() + name.size() + text.size() - replaced > limits.hash_packed_bytes {
        return None;
    }
    let created = match found {
        Err(end) if form & DATED != 0 => {
            packed.insert_few(end, &[name, size_of(&text), encoded(None), text]);
            true
        }
        Err(end) => {
            packed.insert_few(end, &[name, size_of(&text), text]);
            true
        }
        Ok(spot) => {
            // From the last place to the first, so that none moves before its turn.
            packed.replace(spot.value, 1, &[text]);
            let loses = spot.deadline.filter(|_| !keeps_deadline || !spot.is_live(now));
            if loses.is_some() {
                packed.replace(spot.deadline_at, 1, &[encoded(None)]);
            }
            if spot.size != text.size() {
                packed.replace(spot.size_at, 1, &[size_of(&text)]);
            }
            refresh_earliest(packed, loses);
            !spot.is_live(now)
        }
    };
    if is_long || len > limits.hash_entries {
        packed.set_form(form | AS_TABLE);
    }
    Some(created)
}

/// Takes a field out. Returns whether a live one was there.
pub(super) fn remove(packed: &mut Plain, field: &[u8], now: Millis) -> bool {
    if packed.form() == SHARED && Small::of(packed).get(field, now).is_none() {
        return false;
    }
    unshare(packed);
    let (small, name) = (Small::of(packed), Encoded::text(field));
    if small.form == SHORT {
        let found = small.view.find(&name, 0, 2);
        if let Some(at) = found {
            packed.remove(at, 2);
        }
        return found.is_some();
    }
    let Ok(spot) = small.find(&name) else { return false };
    let width = if small.is_dated() { 3 } else { 2 };
    packed.remove(spot.value, 1);
    packed.remove(spot.field, width);
    refresh_earliest(packed, spot.deadline);
    spot.is_live(now)
}

/// Takes a field out if it is due. Returns whether it was.
pub(super) fn remove_if_due(packed: &mut Plain, field: &[u8], now: Millis) -> bool {
    let small = Small::of(packed);
    if small.is_all_live(now) {
        return false;
    }
    let is_due = small.find(&Encoded::text(field)).is_ok_and(|spot| !spot.is_live(now));
    is_due && !remove(packed, field, now)
}

/// Gives a field another deadline, or none. False, changing no field, if the hash would be too large for this form:
/// whatever expires moves all that stays.
pub(super) fn set_deadline(
    packed: &mut Plain,
    field: &[u8],
    deadline: Option<Millis>,
    limits: &Thresholds,
) -> bool {
    /// Of a size and a deadline.
    const BYTES: usize = 9;
    unshare(packed);
    let small = Small::of(packed);
    let fresh = if small.is_dated() { 1 } else { small.len() + 1 };
    if packed.end() + fresh * BYTES > limits.hash_packed_bytes {
        return false;
    }
    if !small.is_dated() {
        *packed = laid_out(small.entries().collect(), small.form | DATED);
    }
    let Ok(spot) = Small::of(packed).find(&Encoded::text(field)) else { return true };
    packed.replace(spot.deadline_at, 1, &[encoded(deadline)]);
    let earliest = Small::of(packed).earliest_expiry();
    if deadline.is_some_and(|when| earliest.is_none_or(|earliest| when < earliest)) {
        packed.replace(0, 1, &[encoded(deadline)]);
    } else {
        refresh_earliest(packed, spot.deadline);
    }
    true
}

/// Removes at most `budget` expired fields, telling each one's name. Returns how many.
pub(super) fn remove_expired(
    packed: &mut Plain,
    now: Millis,
    budget: usize,
    mut removed: impl FnMut(&[u8]),
) -> usize {
    let small = Small::of(packed);
    if small.is_all_live(now) || budget == 0 {
        return 0;
    }
    let mut entries: Vec<Entry<'_>> = small.entries().collect();
    let before = entries.len();
    let mut left = budget;
    entries.retain(|(field, _, when)| {
        let goes = left > 0 && when.is_some_and(|when| when <= now);
        if goes {
            field.with_bytes(&mut removed);
            left -= 1;
        }
        !goes
    });
    let count = before - entries.len();
    *packed = laid_out(entries, small.form);
    count
}

/// Fields from a file, in the short layout, as Redis would hold them in a table.
pub(super) fn as_table(view: PackedView<'_, false>) -> Plain {
    laid_out(Small { view, form: SHORT }.entries().collect(), AS_TABLE)
}

/// These fields in the long layout.
fn laid_out(entries: Vec<Entry<'_>>, form: u32) -> Plain {
    let mut all: Gathered = Gathered::default();
    let is_dated = form & DATED != 0;
    if is_dated {
        all.push(&encoded(entries.iter().filter_map(|(_, _, when)| *when).min()));
    }
    for (field, value, when) in &entries {
        all.push_text(*field);
        all.push(&size_of(&Encoded::of(*value)));
        if is_dated {
            all.push(&encoded(*when));
        }
    }
    for (_, value, _) in entries.iter().rev() {
        all.push_text(*value);
    }
    let mut packed = all.pack();
    packed.set_form(form);
    packed
}

/// A field lost this deadline: it may have been the earliest.
#[inline]
fn refresh_earliest(packed: &mut Plain, lost: Option<Millis>) {
    let small = Small::of(packed);
    if lost.is_some() && lost == small.earliest_expiry() {
        let earliest = small.spots().filter_map(|spot| spot.deadline).min();
        packed.replace(0, 1, &[encoded(earliest)]);
    }
}
