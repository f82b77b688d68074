//! The options of the CACHE commands, and their tokens.

use larder_base::rng::Rng;
use larder_store::keyspace::tags::LAG_MAX_MS;
use larder_store::keyspace::tags::names::TAGS_MAX;

use crate::args::Args;
use crate::error::CommandError;

const LEASE_DEFAULT_MS: u64 = 10_000;
/// A token holds enough of the clock to time a load of this length.
const LEASE_MAX_MS: u64 = 3_600_000;
const WAIT_MAX_MS: u64 = 3_600_000;
/// A century, which the six bytes of an entry's end can hold.
const LIFETIME_MAX_MS: u64 = 100 * 365 * 86_400_000;

/// The options of CACHE.GET.
pub(super) struct GetOptions {
    /// With 0, the caller only reads.
    pub(super) lease_ms: u64,
    /// The moment at which the caller stops waiting.
    pub(super) wait_until: u64,
    /// The caller has waited before, and the server sends its request again.
    pub(super) is_repeated: bool,
    /// The age from which the caller wants a token for another caller's lease.
    pub(super) share_ms: Option<u64>,
    /// The caller wants the value together with its encoding and the time for which it stays fresh.
    pub(super) details: Option<Details>,
    /// The details end with the entry's tags, which a value that is built from it must inherit.
    pub(super) with_tags: bool,
    /// The caller is building another value from this one.
    pub(super) is_part: bool,
    /// The caller wants a lease even if the value is fresh, or another caller is loading it.
    pub(super) is_forced: bool,
    /// The request is a CACHE.MGET.
    pub(super) is_batch: bool,
}

/// The encodings that a caller can read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Details {
    Plain,
    /// Plain values, and LZ4 blocks as they are stored.
    Lz4,
}

impl Details {
    fn parse(args: Args<'_>, at: usize) -> Result<Details, CommandError> {
        let word = args.get(at).ok_or(CommandError::SYNTAX)?;
        [Details::Plain, Details::Lz4]
            .into_iter()
            .find(|details| word.eq_ignore_ascii_case(details.word()))
            .ok_or(CommandError::text("ERR DETAILS must be PLAIN or LZ4"))
    }

    fn word(self) -> &'static [u8] {
        match self {
            Details::Plain => b"PLAIN",
            Details::Lz4 => b"LZ4",
        }
    }
}

impl GetOptions {
    #[inline]
    pub(super) fn parse(args: Args<'_>, now: u64) -> Result<GetOptions, CommandError> {
        let mut options = GetOptions {
            lease_ms: LEASE_DEFAULT_MS,
            wait_until: 0,
            is_repeated: false,
            share_ms: None,
            details: None,
            with_tags: false,
            is_part: false,
            is_forced: false,
            is_batch: false,
        };
        let mut at = 2;
        while at < args.len() {
            if args.is(at, "WITHTAGS") {
                options.with_tags = true;
                at += 1;
                continue;
            }
            if args.is(at, "LEASE") {
                options.lease_ms = number(args, at, "LEASE", 0, LEASE_MAX_MS)?;
            } else if args.is(at, "WAIT") {
                options.wait_until = now + number(args, at, "WAIT", 0, WAIT_MAX_MS)?;
            } else if args.is(at, "WAITUNTIL") {
                let moment = number(args, at, "WAITUNTIL", 0, i64::MAX.cast_unsigned())?;
                (options.wait_until, options.is_repeated) = (moment.min(now + WAIT_MAX_MS), true);
            } else if args.is(at, "SHARE") {
                options.share_ms = Some(number(args, at, "SHARE", 0, LEASE_MAX_MS)?);
            } else if args.is(at, "DETAILS") {
                options.details = Some(Details::parse(args, at + 1)?);
            } else if args.is(at, "PART") {
                (options.is_part, options.with_tags) = (true, true);
                at += 1;
                continue;
            } else if args.is(at, "FORCE") {
                options.is_forced = true;
                at += 1;
                continue;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 2;
        }
        if options.with_tags {
            options.details.get_or_insert(Details::Plain);
        }
        if options.share_ms.is_some() && (options.wait_until != 0 || options.lease_ms == 0) {
            return Err(CommandError::text(
                "ERR SHARE cannot be combined with WAIT, WAITUNTIL or LEASE 0",
            ));
        }
        if options.is_forced
            && (options.share_ms.is_some() || options.wait_until != 0 || options.lease_ms == 0)
        {
            return Err(CommandError::text(
                "ERR FORCE cannot be combined with WAIT, WAITUNTIL, SHARE or LEASE 0",
            ));
        }
        Ok(options)
    }

    /// The options of CACHE.MGET begin at `first`. A batch neither waits nor forces.
    pub(super) fn parse_batch(args: Args<'_>, first: usize) -> Result<GetOptions, CommandError> {
        let is_refused = |at| ["WAIT", "WAITUNTIL", "FORCE"].iter().any(|it| args.is(at, it));
        if (first..args.len()).any(is_refused) {
            return Err(CommandError::SYNTAX);
        }
        // Two words precede the options of CACHE.GET.
        let options = GetOptions::parse(Args::new(args.from(first - 2)), 0)?;
        Ok(GetOptions { is_batch: true, ..options })
    }

    /// CACHE.PEEK takes only the options that choose the form of the reply.
    pub(super) fn parse_peek(args: Args<'_>) -> Result<GetOptions, CommandError> {
        let is_known =
            |at| ["DETAILS", "PLAIN", "LZ4", "WITHTAGS"].iter().any(|it| args.is(at, it));
        if !(2..args.len()).all(is_known) {
            return Err(CommandError::SYNTAX);
        }
        Ok(GetOptions { lease_ms: 0, ..GetOptions::parse(args, 0)? })
    }

    /// The request that continues this one's wait.
    pub(super) fn repeated(&self, args: Args<'_>) -> Vec<Vec<u8>> {
        let (lease, until) = (self.lease_ms.to_string(), self.wait_until.to_string());
        [args.at(0), args.at(1), b"LEASE", lease.as_bytes(), b"WAITUNTIL", until.as_bytes()]
            .into_iter()
            .chain(self.details.into_iter().flat_map(|it| [&b"DETAILS"[..], it.word()]))
            .chain(self.with_tags.then_some(&b"WITHTAGS"[..]))
            .chain(self.is_part.then_some(&b"PART"[..]))
            .map(<[u8]>::to_vec)
            .collect()
    }
}

/// The options of CACHE.SET.
#[derive(Default)]
pub(super) struct SetOptions<'b> {
    pub(super) ttl_ms: u64,
    pub(super) token: Option<Token>,
    /// The start of a load that has no lease, or a lease that the server has not given.
    pub(super) ticket: Option<Token>,
    /// The version that the database has given to the write. It comes only with a reservation.
    pub(super) version: Option<u64>,
    pub(super) stale_ms: u64,
    /// The data may be this much older than the lease.
    pub(super) age_ms: Option<u64>,
    /// For this long after an invalidation, the source may still have the old data.
    pub(super) holdoff_ms: Option<u64>,
    pub(super) jitter_percent: u64,
    pub(super) absent: bool,
    /// The source has not changed, so other regions keep their copies.
    pub(super) is_local: bool,
    pub(super) tags: &'b [&'b [u8]],
}

impl<'b> SetOptions<'b> {
    pub(super) fn parse(args: Args<'b>) -> Result<SetOptions<'b>, CommandError> {
        let options = SetOptions::parse_from(args, 3)?;
        if options.has_lag() && options.start().is_none() {
            return Err(CommandError::text("ERR AGE and HOLDOFF need a TOKEN or a TICKET"));
        }
        Ok(options)
    }

    /// What tells the start of the load, if the value comes from one.
    pub(super) fn start(&self) -> Option<Token> {
        self.ticket.or(self.token)
    }

    /// Parses `[TICKET ticket] [AGE milliseconds] [HOLDOFF milliseconds]` from a position on.
    pub(super) fn parse_lag(args: Args<'b>, first: usize) -> Result<Self, CommandError> {
        let mut options = SetOptions::default();
        for at in (first..args.len()).step_by(2) {
            options.parse_lag_option(args, at)?;
        }
        Ok(options)
    }

    fn parse_lag_option(&mut self, args: Args<'b>, at: usize) -> Result<(), CommandError> {
        if args.is(at, "AGE") {
            self.age_ms = Some(number(args, at, "AGE", 0, LAG_MAX_MS)?);
        } else if args.is(at, "HOLDOFF") {
            self.holdoff_ms = Some(number(args, at, "HOLDOFF", 0, LAG_MAX_MS)?);
        } else if args.is(at, "TICKET") {
            self.ticket = Some(Token::parse(args.get(at + 1).ok_or(CommandError::SYNTAX)?)?);
        } else {
            return Err(CommandError::SYNTAX);
        }
        Ok(())
    }

    /// Whether invalidations from before the lease count too.
    pub(super) fn has_lag(&self) -> bool {
        self.age_ms.is_some() || self.holdoff_ms.is_some()
    }

    /// Parses the options that begin at a position.
    pub(super) fn parse_from(args: Args<'b>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = SetOptions::default();
        while at < args.len() {
            if args.is(at, "ABSENT") || args.is(at, "LOCAL") {
                options.absent |= args.is(at, "ABSENT");
                options.is_local |= args.is(at, "LOCAL");
                at += 1;
                continue;
            }
            if args.is(at, "TTL") {
                options.ttl_ms = number(args, at, "TTL", 1, LIFETIME_MAX_MS)?;
            } else if args.is(at, "STALE") {
                options.stale_ms = number(args, at, "STALE", 0, LIFETIME_MAX_MS)?;
            } else if args.is(at, "JITTER") {
                options.jitter_percent = number(args, at, "JITTER", 0, 100)?;
            } else if args.is(at, "TAGS") && options.tags.is_empty() {
                let count = number(args, at, "the count of TAGS", 0, TAGS_MAX as u64)?;
                let tags = usize::try_from(count).ok().and_then(|it| args.from(at + 2).get(..it));
                options.tags =
                    tags.ok_or(CommandError::text("ERR TAGS has fewer tags than its count"))?;
                at += options.tags.len();
            } else if args.is(at, "VERSION") {
                options.version = Some(number(args, at, "VERSION", 1, i64::MAX.cast_unsigned())?);
            } else if args.is(at, "TOKEN") {
                options.token = Some(Token::parse(args.get(at + 1).ok_or(CommandError::SYNTAX)?)?);
            } else {
                options.parse_lag_option(args, at)?;
            }
            at += 2;
        }
        if options.ttl_ms == 0 {
            return Err(CommandError::text("ERR CACHE.SET needs the option TTL milliseconds"));
        }
        if options.version.is_some() && !options.token.is_some_and(Token::is_reservation) {
            return Err(CommandError::text("ERR VERSION needs the TOKEN of CACHE.RESERVE"));
        }
        Ok(options)
    }
}

/// The last argument of CACHE.EXTEND and CACHE.RESERVE.
pub(super) fn last_millis(args: Args<'_>) -> Result<u64, CommandError> {
    number(args, args.len() - 2, "milliseconds", 1, LEASE_MAX_MS)
}

/// The value of the option at a position.
#[inline]
fn number(args: Args<'_>, at: usize, name: &str, min: u64, max: u64) -> Result<u64, CommandError> {
    let text = args.get(at + 1).ok_or(CommandError::SYNTAX)?;
    let value = larder_base::number::parse_u64(text).filter(|value| (min..=max).contains(value));
    value.ok_or_else(|| {
        CommandError::new(format!("ERR {name} must be an integer from {min} to {max}"))
    })
}

/// The right to store a loaded value. Its ID is random but for its low bits, which hold the time at which the lease began: the
/// head of an entry has no other room for that, and early refresh needs to know how long a load takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Token {
    /// What the entry stores.
    pub(super) id: u64,
    /// With tags on, the position in this node's log of invalidations when the lease began. Only the client keeps it.
    pub(super) ticket: Option<u64>,
}

impl Token {
    const CLOCK_BITS: u64 = (1 << 22) - 1;

    /// Never 0, which means no lease, nor all ones, with which `larder-client` marks a failed load.
    pub(super) fn draw(rng: &mut Rng, now: u64, ticket: Option<u64>) -> Token {
        let random = rng.next_u64() >> 2 | 1 << 62;
        Token { id: random & !Token::CLOCK_BITS | now & Token::CLOCK_BITS, ticket }
    }

    /// The token of a write-through. No load may share its lease.
    pub(super) fn reserve(rng: &mut Rng, now: u64, ticket: u64) -> Token {
        let load = Token::draw(rng, now, Some(ticket));
        Token { id: load.id ^ (0b11 << 62), ..load }
    }

    /// Whether a store with this token follows a write to the database, and not a load.
    pub(super) fn is_reservation(self) -> bool {
        self.id >> 62 == 0b10
    }

    pub(super) fn age_ms(self, now: u64) -> u32 {
        u32::try_from(now.wrapping_sub(self.id) & Token::CLOCK_BITS).unwrap_or(u32::MAX)
    }

    /// The age of a lease that began at `earliest` or later. `None` if the ID is not that of a load, or
    /// holds no such time.
    pub(super) fn age_since(self, earliest: u64, now: u64) -> Option<u64> {
        let age = u64::from(self.age_ms(now));
        (self.id >> 62 == 1 && age <= now.saturating_sub(earliest).min(LEASE_MAX_MS)).then_some(age)
    }

    /// Tokens travel as text, since JavaScript's numbers have too few bits.
    pub(super) fn text(self) -> String {
        match self.ticket {
            Some(ticket) => format!("{:016x}{ticket:016x}", self.id),
            None => format!("{:016x}", self.id),
        }
    }

    pub(super) fn parse(text: &[u8]) -> Result<Token, CommandError> {
        const DIGITS: usize = 16;
        let hex = |text: &[u8]| u64::from_str_radix(str::from_utf8(text).ok()?, 16).ok();
        let token = match text.split_at_checked(DIGITS).filter(|(_, rest)| rest.len() == DIGITS) {
            Some((id, ticket)) => {
                hex(id).zip(hex(ticket)).map(|(id, it)| Token { id, ticket: Some(it) })
            }
            None => hex(text).map(|id| Token { id, ticket: None }),
        };
        token.ok_or(CommandError::text("ERR invalid token: pass the one that CACHE.GET returned"))
    }
}
