//! Commands as bytes ready to send, with what the driver must know of them: key, access, dangers.

use std::time::Duration;

use bytes::Bytes;
use larder_base::{Slot, number};

use crate::bounds::{FOREVER, bounded};
use crate::config::ReadFrom;
use crate::routing::{self, Join, Manners, Route};

/// Begins any command: `cmd("SET").arg("key").arg("value")`.
///
/// The driver knows where the keys of Redis's own commands stand. For a module's command name its key with
/// [`Command::key`].
#[must_use]
pub fn cmd(name: &str) -> Command {
    let mut command = Command::sized(name, 64);
    command.route = None;
    command
}

/// A command with its arguments.
#[derive(Clone, Debug)]
pub struct Command {
    /// The arguments as bulk strings, the name first, without the head that counts them.
    body: Vec<u8>,
    count: u64,
    slot: Option<Slot>,
    /// What is known of the command; looked up by its name at the first use where nothing is.
    route: Option<Route>,
    read_from: Option<ReadFrom>,
    repeatable: bool,
    timeout: Option<Duration>,
}

impl Command {
    /// A command that reads the value of one key.
    pub(crate) fn read(name: &str, key: impl ToArg) -> Self {
        Self::known(name, key, Route::READ)
    }

    /// A command that changes one key.
    pub(crate) fn write(name: &str, key: impl ToArg) -> Self {
        Self::known(name, key, Route::WRITE)
    }

    fn known(name: &str, key: impl ToArg, route: Route) -> Self {
        let mut command = Self::sized(name, 64);
        command.route = Some(route);
        command.key(key)
    }

    fn sized(name: &str, bytes: usize) -> Self {
        let mut command = Self {
            body: Vec::with_capacity(bytes),
            count: 0,
            slot: None,
            route: None,
            read_from: None,
            repeatable: false,
            timeout: None,
        };
        command.push(name.as_bytes());
        command
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl ToArg) -> Self {
        arg.write(&mut self);
        self
    }

    /// Adds several arguments.
    #[must_use]
    pub fn args<A: ToArg>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        for arg in args {
            arg.write(&mut self);
        }
        self
    }

    /// Adds an argument that is a key: the first one decides which node gets the command.
    #[must_use]
    pub fn key(mut self, key: impl ToArg) -> Self {
        let from = self.body.len();
        key.write(&mut self);
        if self.slot.is_none() {
            let written = self.body.get(from..).unwrap_or_default();
            self.slot = first_text(written).map(|(key, _)| Slot::of_key(key));
        }
        self
    }

    pub(crate) fn add_key(&mut self, key: &[u8]) {
        self.push(key);
        self.slot.get_or_insert_with(|| Slot::of_key(key));
    }

    /// Where this command may read, instead of what the configuration says.
    #[must_use]
    pub fn read_from(mut self, from: ReadFrom) -> Self {
        self.read_from = Some(from);
        self
    }

    /// Permits the driver to send this write again after a connection broke with its fate unknown. Reads
    /// are always repeated.
    #[must_use]
    pub fn repeatable(mut self) -> Self {
        self.repeatable = true;
        self
    }

    /// How long this call may take, instead of what the configuration says.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(bounded(timeout));
        self
    }

    /// A command over keys that the driver splits by slot.
    pub(crate) fn split(name: &str, join: Join) -> Self {
        let mut command = Self::sized(name, 256);
        let read_only = matches!(name, "MGET" | "EXISTS");
        command.route = Some(Route { read_only, manners: Manners::Splits(join) });
        command
    }

    /// Stands for a transaction that begins with `first`: goes to its node, and is never repeated blindly.
    pub(crate) fn transaction_with(first: &Self) -> Self {
        let mut head = Self::sized("MULTI", 16);
        (head.slot, head.route) = (first.slot(), Some(Route::WRITE));
        head
    }

    /// A part of this command, with its permissions.
    pub(crate) fn part(&self) -> Self {
        let mut part = Self::sized(self.name(), 64);
        part.route = Some(Route { read_only: self.route().read_only, manners: Manners::Shared });
        part.read_from.clone_from(&self.read_from);
        part.repeatable = self.repeatable;
        part
    }

    /// Looks up once what the name says, for a command that was not made by a typed method.
    pub(crate) fn resolved(mut self) -> Self {
        (self.slot, self.route) = (self.slot(), Some(self.route()));
        self
    }

    pub(crate) fn limit(&self, default: Duration) -> Duration {
        self.timeout.unwrap_or(default)
    }

    /// How long a blocking command may wait by its own arguments; nothing stands for ever.
    pub(crate) fn blocks_for(&self) -> Option<Duration> {
        let (at, unit) = self.timeout_argument()?;
        let time: f64 = std::str::from_utf8(self.arguments().nth(at)?).ok()?.parse().ok()?;
        if time == 0.0 {
            return None;
        }
        // What cannot be a time is refused by the server at once.
        let seconds = (time * unit.as_secs_f64()).clamp(0.0, FOREVER.as_secs_f64());
        Some(Duration::try_from_secs_f64(seconds).unwrap_or_default())
    }

    /// The same blocking command with another time to wait, of at least a millisecond.
    pub(crate) fn blocking_for(&self, time: Duration) -> Self {
        let Some((at, unit)) = self.timeout_argument() else { return self.clone() };
        let millis = time.as_millis().max(1);
        let text = match unit.as_secs() {
            0 => millis.to_string(),
            _ => format!("{}.{:03}", millis / 1000, millis % 1000),
        };
        let mut command = Self { body: Vec::new(), count: 0, ..self.clone() };
        for (place, argument) in self.arguments().enumerate() {
            command.push(if place == at { text.as_bytes() } else { argument });
        }
        command
    }

    /// The position of a blocking command's timeout among the arguments, and its unit.
    fn timeout_argument(&self) -> Option<(usize, Duration)> {
        let (second, millisecond) = (Duration::from_secs(1), Duration::from_millis(1));
        let last = usize::try_from(self.count).ok()?.checked_sub(1)?;
        Some(match self.name().to_ascii_uppercase().as_str() {
            "BLMPOP" | "BZMPOP" => (1, second),
            "WAIT" | "WAITAOF" => (last, millisecond),
            "XREAD" | "XREADGROUP" => {
                let at = self.arguments().position(|arg| arg.eq_ignore_ascii_case(b"BLOCK"))?;
                (at + 1, millisecond)
            }
            _ => (last, second),
        })
    }

    pub(crate) fn push(&mut self, arg: &[u8]) {
        self.body.reserve(arg.len() + 16);
        head(&mut self.body, b'$', u64::try_from(arg.len()).unwrap_or(u64::MAX));
        self.body.extend_from_slice(arg);
        self.body.extend_from_slice(b"\r\n");
        self.count += 1;
    }

    /// Appends the whole command as the server reads it.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.body.len() + 16);
        head(out, b'*', self.count);
        out.extend_from_slice(&self.body);
    }

    pub(crate) fn len(&self) -> usize {
        self.body.len() + 16
    }

    pub(crate) fn route(&self) -> Route {
        self.route.unwrap_or_else(|| routing::route(self))
    }

    /// The slot of the first key; nothing where the command has none.
    pub(crate) fn slot(&self) -> Option<Slot> {
        if self.slot.is_some() || self.route.is_some() {
            return self.slot;
        }
        routing::first_key(self).map(Slot::of_key)
    }

    pub(crate) fn reads_from(&self) -> Option<&ReadFrom> {
        self.read_from.as_ref()
    }

    pub(crate) fn may_repeat(&self) -> bool {
        self.repeatable || self.route().read_only
    }

    /// The command's name as it was given.
    pub(crate) fn name(&self) -> &str {
        self.arguments().next().and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// All arguments, the name first.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.body.as_slice();
        std::iter::from_fn(move || {
            let (text, behind) = first_text(rest)?;
            rest = behind;
            Some(text)
        })
    }
}

/// The first bulk string of `encoded`, and what follows it.
fn first_text(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memchr(b'\r', encoded)?;
    let len = usize::try_from(number::parse_i64(encoded.get(1..end)?)?).ok()?;
    let from = end + 2;
    Some((encoded.get(from..from + len)?, encoded.get(from + len + 2..)?))
}

fn head(out: &mut Vec<u8>, kind: u8, n: u64) {
    match u8::try_from(n) {
        Ok(digit @ ..10) => out.extend_from_slice(&[kind, b'0' + digit, b'\r', b'\n']),
        _ => {
            out.push(kind);
            out.extend_from_slice(itoa::Buffer::new().format(n).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// What can be an argument: texts, bytes and numbers.
pub trait ToArg {
    /// Adds itself to a command.
    fn write(&self, command: &mut Command);
}

impl<T: ToArg + ?Sized> ToArg for &T {
    fn write(&self, command: &mut Command) {
        (**self).write(command);
    }
}

macro_rules! texts {
    ($($kind:ty)*) => {$(
        impl ToArg for $kind {
            fn write(&self, command: &mut Command) {
                command.push(self.as_ref());
            }
        }
    )*};
}
texts!(str String [u8] Vec<u8> Bytes);

impl<const N: usize> ToArg for [u8; N] {
    fn write(&self, command: &mut Command) {
        command.push(self);
    }
}

macro_rules! integers {
    ($($kind:ty)*) => {$(
        impl ToArg for $kind {
            fn write(&self, command: &mut Command) {
                command.push(itoa::Buffer::new().format(*self).as_bytes());
            }
        }
    )*};
}
integers!(i64 u64 i32 u32 u16 usize);

impl ToArg for f64 {
    fn write(&self, command: &mut Command) {
        command.push(self.to_string().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_encoded() {
        let mut out = vec![];
        cmd("SET").arg("a").arg(12_u64).arg([0_u8, 255]).encode(&mut out);
        assert_eq!(out, b"*4\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n12\r\n$2\r\n\x00\xff\r\n");
        let long = "x".repeat(1000);
        let command = cmd("ECHO").arg(&long);
        assert_eq!(command.arguments().collect::<Vec<_>>(), [b"ECHO", long.as_bytes()]);
        assert_eq!(command.name(), "ECHO");
    }

    #[test]
    fn the_time_to_block_is_read_and_replaced() {
        let left = Duration::from_millis(1250);
        for (words, seconds) in [
            ("BLPOP a b 5", Some(5)),
            ("BLMPOP 5 1 a LEFT", Some(5)),
            ("XREAD BLOCK 5000 STREAMS a 0", Some(5)),
            ("WAIT 1 0", None),
            ("BLPOP a 1e300", Some(FOREVER.as_secs())),
        ] {
            let (name, arguments) = words.split_once(' ').unwrap();
            let command = cmd(name).args(arguments.split(' '));
            assert_eq!(command.blocks_for(), seconds.map(Duration::from_secs), "{words}");
            assert_eq!(command.blocking_for(left).blocks_for(), Some(left), "{words}");
            assert_eq!(command.blocking_for(left).count, command.count);
        }
    }
}
