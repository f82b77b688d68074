//! INCREX: an increment within bounds, together with a change of the TTL. Replicas and the AOF get SET or DEL.

use larder_base::number::{self, LongDouble};
use larder_protocol::reply::Reply;
use larder_store::{Deadline, EventClass, Text};

use super::{number_text, stored, stored_float, stored_integer};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::deadline::Clock;
use crate::effects::deletion;
use crate::error::CommandError;

/// What becomes of the TTL.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Expiry {
    #[default]
    Keep,
    Persist,
    /// The unit, and the position of the argument.
    Set(Clock, usize),
}

#[derive(Clone, Copy)]
enum Step {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    step: Option<Step>,
    saturates: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    expiry: Expiry,
    /// ENX: a TTL that the key has stays.
    only_first_ttl: bool,
    /// NX or XX: whether the key must exist.
    must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let (mut options, mut at) = (Options::default(), 2);
        while at < args.len() {
            let (value, has_expiry) = (args.get(at + 1), options.expiry != Expiry::Keep);
            let mut words = 2;
            match (value, Clock::option(args, at)) {
                (Some(text), _) if args.is(at, "BYINT") && options.step.is_none() => {
                    options.step = Some(Step::Integer(i64::argument(text, "Increment")?));
                }
                (Some(text), _) if args.is(at, "BYFLOAT") && options.step.is_none() => {
                    let step = LongDouble::argument(text, "Increment")?;
                    if step.is_infinite() {
                        return Err(CommandError::text("ERR BYFLOAT increment cannot be Infinity"));
                    }
                    options.step = Some(Step::Float(step));
                }
                (Some(_), _) if args.is(at, "LBOUND") && options.lower.is_none() => {
                    options.lower = value;
                }
                (Some(_), _) if args.is(at, "UBOUND") && options.upper.is_none() => {
                    options.upper = value;
                }
                (Some(_), Some(clock)) if !has_expiry => {
                    options.expiry = Expiry::Set(clock, at + 1)
                }
                _ if args.is(at, "SATURATE") && !options.saturates => {
                    (options.saturates, words) = (true, 1);
                }
                _ if (args.is(at, "NX") || args.is(at, "XX")) && options.must_exist.is_none() => {
                    (options.must_exist, words) = (Some(args.is(at, "XX")), 1);
                }
                _ if args.is(at, "PERSIST") && !has_expiry && !options.only_first_ttl => {
                    (options.expiry, words) = (Expiry::Persist, 1);
                }
                _ if args.is(at, "ENX")
                    && !options.only_first_ttl
                    && options.expiry != Expiry::Persist =>
                {
                    (options.only_first_ttl, words) = (true, 1);
                }
                _ => return Err(CommandError::SYNTAX),
            }
            at += words;
        }
        Ok(options)
    }

    fn deadline(&self, ctx: &Context<'_>, args: Args<'_>) -> Result<Deadline, CommandError> {
        match self.expiry {
            Expiry::Set(clock, at) => {
                clock.positive(args, at, ctx.keys.now(), "increx").map(Deadline::At)
            }
            _ if self.only_first_ttl => {
                Err(CommandError::text("ERR ENX flag requires an expiration"))
            }
            Expiry::Persist => Ok(Deadline::None),
            Expiry::Keep => Ok(Deadline::Keep),
        }
    }
}

/// The two kinds of number that can be incremented.
trait Number: Copy {
    const ZERO: Self;
    const EVENT: &'static str;
    /// The bounds if the request names none.
    fn widest() -> (Self, Self);
    fn argument(text: &[u8], name: &str) -> Result<Self, CommandError>;
    fn stored(text: Option<Text<'_>>) -> Result<Self, CommandError>;
    /// `None` if the sum is beyond the widest bounds.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Result<Self, CommandError>;
    fn is_below(self, other: Self) -> bool;
    fn text(self) -> Vec<u8>;
    fn answer(self, reply: &mut Reply<'_>);
}

impl Number for i64 {
    const ZERO: i64 = 0;
    const EVENT: &'static str = "incrby";
    fn widest() -> (i64, i64) {
        (i64::MIN, i64::MAX)
    }
    fn argument(text: &[u8], name: &str) -> Result<i64, CommandError> {
        let wrong = || CommandError::new(format!("ERR {name} is not an integer or out of range"));
        number::parse_i64(text).ok_or_else(wrong)
    }
    fn stored(text: Option<Text<'_>>) -> Result<i64, CommandError> {
        stored_integer(text)
    }
    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }
    fn minus(self, other: i64) -> Result<i64, CommandError> {
        self.checked_sub(other).ok_or(CommandError::data("ERR applied increment would overflow"))
    }
    fn is_below(self, other: i64) -> bool {
        self < other
    }
    fn text(self) -> Vec<u8> {
        number_text(self)
    }
    fn answer(self, reply: &mut Reply<'_>) {
        reply.integer(self);
    }
}

impl Number for LongDouble {
    const ZERO: LongDouble = LongDouble::ZERO;
    const EVENT: &'static str = "incrbyfloat";
    fn widest() -> (LongDouble, LongDouble) {
        (LongDouble::MAX.negated(), LongDouble::MAX)
    }
    fn argument(text: &[u8], name: &str) -> Result<LongDouble, CommandError> {
        let wrong = || CommandError::new(format!("ERR {name} is not a valid float"));
        LongDouble::parse(text).ok_or_else(wrong)
    }
    fn stored(text: Option<Text<'_>>) -> Result<LongDouble, CommandError> {
        let value = Some(stored_float(text)?).filter(|value| !value.is_infinite());
        value.ok_or(CommandError::data("ERR value cannot be Infinity"))
    }
    fn plus(self, other: LongDouble) -> Option<LongDouble> {
        Some(self.add(other)).filter(|sum| !sum.is_infinite())
    }
    fn minus(self, other: LongDouble) -> Result<LongDouble, CommandError> {
        self.plus(other.negated())
            .ok_or(CommandError::data("ERR applied increment would be Infinity"))
    }
    fn is_below(self, other: LongDouble) -> bool {
        LongDouble::is_below(self, other)
    }
    fn text(self) -> Vec<u8> {
        self.to_text()
    }
    fn answer(self, reply: &mut Reply<'_>) {
        reply.double_text(&self.to_text());
    }
}

pub(super) fn increx(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let options = Options::parse(args)?;
    match options.step.unwrap_or(Step::Integer(1)) {
        Step::Integer(step) => increment(ctx, args, &options, step),
        Step::Float(step) => increment(ctx, args, &options, step),
    }
}

fn increment<N: Number>(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    options: &Options<'_>,
    step: N,
) -> Result<Outcome, CommandError> {
    let (key, (least, greatest)) = (args.at(1), N::widest());
    let lower = options.lower.map_or(Ok(least), |text| N::argument(text, "LBOUND"))?;
    let upper = options.upper.map_or(Ok(greatest), |text| N::argument(text, "UBOUND"))?;
    if upper.is_below(lower) {
        return Err(CommandError::text("ERR LBOUND can't be greater than UBOUND"));
    }
    let mut deadline = options.deadline(ctx, args)?;
    let text = stored(ctx, key)?;
    let is_skipped = options.must_exist.is_some_and(|wanted| wanted != text.is_some());
    let old = N::stored(text)?;
    let (new, is_beyond) = match old.plus(step) {
        Some(sum) if sum.is_below(lower) => (lower, true),
        Some(sum) if upper.is_below(sum) => (upper, true),
        Some(sum) => (sum, false),
        None => (if step.is_below(N::ZERO) { lower } else { upper }, true),
    };
    let is_refused = is_skipped || is_beyond && !options.saturates;
    let new = if is_refused { old } else { new };
    let applied = new.minus(old)?;
    ctx.reply.array(2);
    new.answer(&mut ctx.reply);
    applied.answer(&mut ctx.reply);
    if !is_refused {
        if options.only_first_ttl && matches!(ctx.keys.deadline(key), Some(Some(_))) {
            deadline = Deadline::Keep;
        }
        write(ctx, key, new, deadline);
    }
    Ok(Outcome::Done)
}

fn write<N: Number>(ctx: &mut Context<'_>, key: &[u8], value: N, deadline: Deadline) {
    if matches!(deadline, Deadline::At(when) if when <= ctx.keys.gone_by()) {
        if ctx.keys.delete(key) {
            ctx.effects.replicate_as(&[deletion(ctx.settings.lazily.expired), key]);
        }
        return;
    }
    let (text, had_ttl) = (value.text(), matches!(ctx.keys.deadline(key), Some(Some(_))));
    ctx.keys.set_string(key, &text, deadline);
    ctx.keys.signal(key, EventClass::String, N::EVENT);
    match deadline {
        Deadline::Keep => ctx.effects.replicate_as(&[b"SET", key, &text, b"KEEPTTL"]),
        Deadline::None => {
            if had_ttl {
                ctx.keys.notify(key, EventClass::Generic, "persist");
            }
            ctx.effects.replicate_as(&[b"SET", key, &text]);
        }
        Deadline::At(when) => {
            ctx.keys.notify(key, EventClass::Generic, "expire");
            ctx.effects.replicate_as(&[b"SET", key, &text, b"PXAT", &number_text(when.get())]);
        }
    }
}
