//! The binary form of states, used in the journal, on links and in the shadow database. It begins with a version.

use larder_base::time::Millis;

use super::{Cell, Cells, Head, Kind, Role, Share, State};
use crate::bytes::{Malformed, Reader, put_bytes, put_list, put_varint, put_word, require};
use crate::stamp::Stamp;

/// The upper four bits of a head's first byte.
const VERSION: u8 = 0x10;
/// The version of a head that ends with [`Head::carried`].
const VERSION_CARRYING: u8 = 0x20;
/// Beside either version: the head ends with [`Head::exposed`].
const HAS_EXPOSED: u8 = 0x80;
const HAS_DEADLINE: u8 = 0x08;
const KINDS: [Kind; 8] = [
    Kind::None,
    Kind::Invalidation,
    Kind::String,
    Kind::Hash,
    Kind::Set,
    Kind::SortedSet,
    Kind::HyperLogLog,
    Kind::Json,
];

// The flags in a cell's first byte.
const HAS_VALUE: u8 = 1;
const HAS_SHARES: u8 = 2;
/// The cell's stamp is the one that the reader is given, and is not written.
const HAS_USUAL_STAMP: u8 = 4;
/// Each share ends with its role. Otherwise all are totals.
const HAS_ROLES: u8 = 8;

/// The cells or the bytes of values after which a piece of a big key ends.
const PIECE_CELLS: usize = 1024;
const PIECE_BYTES: usize = 256 << 10;
/// Room for the deltas of most commands, so that their buffer need not grow.
const USUAL_BYTES: usize = 512;

impl State {
    /// Appends the binary form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.head.encode(out);
        for (name, cell) in &self.cells {
            put_bytes(out, name);
            cell.encode(out, self.head.top);
        }
    }

    /// Appends the binary form of the delta that replaces a key with a string, without building that delta.
    pub fn encode_string(out: &mut Vec<u8>, stamp: Stamp, deadline: Option<Millis>, value: &[u8]) {
        State::writing(stamp, Kind::String, []).replacing(deadline).head.encode(out);
        put_bytes(out, b"");
        out.push(HAS_VALUE | HAS_USUAL_STAMP);
        put_bytes(out, value);
    }

    /// Calls `each` with the binary forms of smaller states whose merge is this one.
    pub fn encode_pieces(&self, mut each: impl FnMut(&[u8])) {
        let mut cells = self.cells.iter().peekable();
        let mut out = Vec::with_capacity(USUAL_BYTES);
        while out.is_empty() || cells.peek().is_some() {
            out.clear();
            self.head.encode(&mut out);
            for (name, cell) in cells.by_ref().take(PIECE_CELLS) {
                put_bytes(&mut out, name);
                cell.encode(&mut out, self.head.top);
                if out.len() >= PIECE_BYTES {
                    break;
                }
            }
            each(&out);
        }
    }

    /// Whether [`State::encode_pieces`] could have ended a piece after these cells, so that more may follow.
    pub(super) fn may_be_a_piece(&self) -> bool {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        self.cells.len() >= PIECE_CELLS || bytes.len() >= PIECE_BYTES
    }

    /// Reads the binary form, and checks all that the merge relies on.
    pub fn decode(bytes: &[u8]) -> Result<State, Malformed> {
        let mut input = Reader(bytes);
        let (head, mut cells) = (Head::read(&mut input)?, Cells::new());
        while !input.0.is_empty() {
            let (name, cell) = (input.bytes()?, Cell::read(&mut input, head.top)?);
            require(head.kind.has_members() || name.is_empty())?;
            require(cell.fits(head.kind) && !cell.is_blank() && cell.stamp <= head.top)?;
            require(cell.shares.iter().all(|share| share.last <= head.top))?;
            require(cells.insert(name.to_vec(), cell).is_none())?;
        }
        Ok(State { head, cells })
    }
}

impl Head {
    /// Appends the binary form, which is also that of a state without cells.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_deadline = if self.deadline.is_some() { HAS_DEADLINE } else { 0 };
        let version = if self.carried.is_some() { VERSION_CARRYING } else { VERSION };
        let has_exposed = if self.exposed == Stamp::NONE { 0 } else { HAS_EXPOSED };
        out.push(version | has_exposed | has_deadline | self.kind as u8);
        put_word(out, self.made.0);
        for stamp in [self.floor, self.top, self.dated] {
            // Most stamps equal `made`, and the floor can exceed it by one.
            let distance = self.made.0.wrapping_add(2).wrapping_sub(stamp.0);
            put_varint(out, if stamp == Stamp::NONE { 0 } else { distance });
        }
        if let Some(deadline) = self.deadline {
            put_varint(out, deadline.0.cast_unsigned());
        }
        if let Some((stamp, deadline)) = self.carried {
            put_varint(out, self.top.0.wrapping_sub(stamp.0));
            put_varint(out, deadline.0.cast_unsigned());
        }
        if self.exposed != Stamp::NONE {
            put_word(out, self.exposed.0);
        }
    }

    /// Reads the head at the start of a state's binary form.
    pub fn decode(bytes: &[u8]) -> Result<Head, Malformed> {
        Head::read(&mut Reader(bytes))
    }

    fn read(input: &mut Reader<'_>) -> Result<Head, Malformed> {
        let (first, made) = (input.byte()?, Stamp(input.u64_le()?));
        require(matches!(first & 0x70, VERSION | VERSION_CARRYING))?;
        let kind = *KINDS.get(usize::from(first & 7)).ok_or(Malformed)?;
        let mut stamp = || match input.varint()? {
            0 => Ok(Stamp::NONE),
            distance => {
                let stamp = made.0.checked_add(2).and_then(|end| end.checked_sub(distance));
                stamp.map(Stamp).ok_or(Malformed)
            }
        };
        let (floor, top, dated) = (stamp()?, stamp()?, stamp()?);
        let deadline = (first & HAS_DEADLINE != 0).then(|| input.varint()).transpose()?;
        let deadline = deadline.map(|time| Millis(time.cast_signed()));
        require(top <= made && dated <= made && (kind == Kind::None) == (top == Stamp::NONE))?;
        require(deadline.is_none() || dated != Stamp::NONE)?;
        let mut carried = None;
        if first & 0x70 == VERSION_CARRYING {
            let stamp = Stamp(top.0.checked_sub(input.varint()?).ok_or(Malformed)?);
            carried = Some((stamp, Millis(input.varint()?.cast_signed())));
        }
        let exposed = if first & HAS_EXPOSED == 0 { Stamp::NONE } else { Stamp(input.u64_le()?) };
        Ok(Head { floor, top, kind, dated, deadline, carried, made, exposed })
    }
}

impl Role {
    pub(super) fn code(self) -> u64 {
        match self {
            Role::Total => 0,
            Role::Initial => 1,
            Role::AtLeast => 2,
            Role::AtMost => 3,
            Role::Part(run) => 4 + u64::from(run),
        }
    }

    fn of_code(code: u64) -> Result<Role, Malformed> {
        Ok(match code {
            0 => Role::Total,
            1 => Role::Initial,
            2 => Role::AtLeast,
            3 => Role::AtMost,
            _ => Role::Part(u32::try_from(code - 4).or(Err(Malformed))?),
        })
    }
}

impl Cell {
    /// Appends the binary form. The stamp takes no room if it is `usual`.
    pub fn encode(&self, out: &mut Vec<u8>, usual: Stamp) {
        let flag = |flag: u8, on: bool| if on { flag } else { 0 };
        let has_roles = self.shares.iter().any(|share| share.role != Role::Total);
        out.push(
            flag(HAS_VALUE, self.value.is_some())
                | flag(HAS_SHARES, !self.shares.is_empty())
                | flag(HAS_USUAL_STAMP, self.stamp == usual)
                | flag(HAS_ROLES, has_roles),
        );
        if self.stamp != usual {
            put_word(out, self.stamp.0);
        }
        if let Some(value) = &self.value {
            put_bytes(out, value);
        }
        if !self.shares.is_empty() {
            put_list(out, &self.shares, |out, share| {
                put_word(out, share.first.0);
                put_varint(out, share.last.0.wrapping_sub(share.first.0));
                put_bytes(out, &share.amount);
                if has_roles {
                    put_varint(out, share.role.code());
                }
            });
        }
    }

    /// Reads what [`Cell::encode`] wrote with the same `usual` stamp.
    pub fn decode(bytes: &[u8], usual: Stamp) -> Result<Cell, Malformed> {
        let mut input = Reader(bytes);
        let cell = Cell::read(&mut input, usual)?;
        input.finish(cell)
    }

    fn read(input: &mut Reader<'_>, usual: Stamp) -> Result<Cell, Malformed> {
        let flags = input.byte()?;
        let stamp = if flags & HAS_USUAL_STAMP != 0 { usual } else { Stamp(input.u64_le()?) };
        let value = (flags & HAS_VALUE != 0).then(|| input.bytes()).transpose()?;
        let share = |input: &mut Reader<'_>| {
            let first = input.u64_le()?;
            let last = first.checked_add(input.varint()?).ok_or(Malformed)?;
            let amount = input.bytes()?.to_vec();
            let role =
                if flags & HAS_ROLES != 0 { Role::of_code(input.varint()?)? } else { Role::Total };
            Ok(Share { first: Stamp(first), last: Stamp(last), amount, role })
        };
        let shares = if flags & HAS_SHARES != 0 { input.list(share)? } else { Vec::new() };
        require(flags < 16 && (value.is_none() || stamp != Stamp::NONE))?;
        require(shares.is_sorted_by(|a, b| a.identity() < b.identity()))?;
        Ok(Cell { stamp, value: value.map(<[u8]>::to_vec), shares })
    }
}
