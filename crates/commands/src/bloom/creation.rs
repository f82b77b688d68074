//! How a filter comes to be: the options of BF.RESERVE and BF.INSERT, the limits on its size, and the command that creates the
//! same filter on a replica. It changes no key.

use larder_base::number::{parse_f64, parse_i64};
use larder_bloom::{Family, Filter, Refusal, Seed, is_rate};
use larder_store::value::module::bloom::Options;

use crate::args::Args;
use crate::context::Context;
use crate::error::CommandError;

/// What Redis records as the expansion of a filter that does not scale, unless the client names one.
const UNUSED_EXPANSION: u32 = 2;
/// Valkey's default.
const TIGHTENING: f64 = 0.5;
const BAD_ARGUMENT: CommandError = CommandError::text("Bad argument received");

/// The bounds on the size of a filter.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    options: Options,
    evicts: bool,
}

impl Limits {
    #[inline]
    pub(super) fn of(ctx: &Context<'_>) -> Limits {
        let options = match ctx.keys.repeats() {
            true => Options { bytes_max: u64::MAX, memory_max: 0, ..ctx.settings.bloom },
            false => ctx.settings.bloom,
        };
        Limits { options, evicts: ctx.settings.eviction.is_some() }
    }

    /// Whether a filter that has `held` bytes may get `more`.
    pub(super) fn admit(&self, held: u64, more: u64) -> bool {
        held.saturating_add(more) <= self.options.bytes_max
            && self.options.has_memory_for(held, more, self.evicts)
    }

    /// The reply for a filter that has `held` bytes.
    pub(super) fn error(&self, held: u64, refusal: Refusal) -> CommandError {
        let (limit, more) = match refusal {
            Refusal::Full => return CommandError::data("ERR non scaling filter is full"),
            Refusal::RateExhausted => {
                return CommandError::data("ERR problem inserting into filter");
            }
            Refusal::TooLarge(more) => (self.options.bytes_max, more),
        };
        CommandError::new(if held.saturating_add(more) > limit {
            format!(
                "ERR operation exceeds bloom object memory limit of {limit} bytes. Raise 'bf.bloom-memory-usage-limit', or \
                 use several filters"
            )
        } else if self.options.has_memory_for(held, more, self.evicts) {
            "ERR a layer of a Bloom filter cannot exceed 2 GB. Use several filters".to_owned()
        } else {
            format!(
                "OOM the Bloom filter needs {more} more bytes, for which 'maxmemory' has no room"
            )
        })
    }
}

/// All parameters of a new filter.
pub(super) struct Recipe {
    family: Family,
    capacity: u64,
    error: f64,
    expansion: u32,
    scales: bool,
    /// The capacity that it must be able to grow to (VALIDATESCALETO).
    scale_to: Option<u64>,
}

impl Recipe {
    /// The filter that the server's options describe.
    pub(super) fn of_options(ctx: &Context<'_>) -> Recipe {
        let Options { error, capacity, expansion, .. } = ctx.settings.bloom;
        let (family, scales) = (Family::Redis, expansion > 0);
        let expansion = if scales { expansion } else { UNUSED_EXPANSION };
        Recipe { family, capacity, error, expansion, scales, scale_to: None }
    }

    /// Reads the arguments of BF.RESERVE.
    pub(super) fn of_reserve(ctx: &Context<'_>, args: Args<'_>) -> Result<Recipe, CommandError> {
        let text = CommandError::text;
        if args.len() > 7 {
            return Err(CommandError::arity("bf.reserve"));
        }
        let error = parse_f64(args.at(2)).ok_or(text("ERR bad error rate"))?;
        if !is_rate(error) {
            return Err(text("ERR (0 < error rate range < 1) "));
        }
        let capacity = positive(parse_i64(args.at(3)).ok_or(text("ERR bad capacity"))?)
            .ok_or(text("ERR (capacity should be larger than 0)"))?;
        let mut recipe = Recipe { capacity, error, ..Recipe::of_options(ctx) };
        let (mut at, mut is_fixed, mut expansion) = (4, false, None);
        while at < args.len() {
            if args.is(at, "NONSCALING") {
                is_fixed = true;
            } else if args.is(at, "EXPANSION") {
                at += 1;
                expansion = Some(args.get(at).ok_or(text("ERR no expansion"))?);
            } else if !ctx.keys.repeats() {
                // Redis ignores unknown words, so its stream may hold some.
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        match (is_fixed, expansion) {
            (false, None) => {}
            (true, None) => (recipe.scales, recipe.expansion) = (false, UNUSED_EXPANSION),
            (true, Some(_)) if !ctx.keys.repeats() => {
                return Err(text("Nonscaling filters cannot expand"));
            }
            (_, Some(word)) => {
                let factor = parse_i64(word).ok_or(text("ERR bad expansion"))?;
                recipe.expand_by(ctx, factor).ok_or(match factor > 0 {
                    true => text("ERR bad expansion"),
                    false => text("ERR expansion should be greater or equal to 1"),
                })?;
            }
        }
        recipe.scales &= !is_fixed;
        Ok(recipe)
    }

    /// Takes the argument of EXPANSION. Redis 8 accepts 0 for a filter that does not scale, so its stream may hold that.
    fn expand_by(&mut self, ctx: &Context<'_>, factor: i64) -> Option<()> {
        let factor = u32::try_from(factor).ok().filter(|it| *it > 0 || ctx.keys.repeats())?;
        self.scales = factor > 0;
        self.expansion = if self.scales { factor } else { UNUSED_EXPANSION };
        Some(())
    }

    /// The empty filter.
    pub(super) fn create(&self, limits: Limits) -> Result<Filter, CommandError> {
        let Recipe { family, capacity, error, expansion, scales, scale_to } = *self;
        let admits = |bytes| limits.admit(0, bytes);
        let filter = Filter::new(family, capacity, error, expansion, scales, admits)
            .map_err(|refusal| limits.error(0, refusal))?;
        match scale_to.map(|wanted| (wanted, filter.capacity_max(limits.options.bytes_max))) {
            Some((wanted, (most, Refusal::RateExhausted))) if most < wanted => {
                Err(CommandError::text(
                    "ERR provided VALIDATESCALETO causes false positive to degrade to 0",
                ))
            }
            Some((wanted, (most, _))) if most < wanted => Err(CommandError::text(
                "ERR provided VALIDATESCALETO causes bloom object to exceed memory limit",
            )),
            _ => Ok(filter),
        }
    }

    /// Propagates the creation of the filter with these items, in words that the server of its family knows.
    pub(super) fn propagate(&self, ctx: &mut Context<'_>, key: &[u8], items: &[&[u8]]) {
        if !ctx.effects.are_wanted() {
            return;
        }
        let (capacity, expansion) = (self.capacity.to_string(), self.expansion.to_string());
        let error = format!("{:?}", self.error);
        let ratio;
        let is_reserve = items.is_empty() && self.family == Family::Redis;
        let (capacity, error) = (capacity.as_bytes(), error.as_bytes());
        let mut words: Vec<&[u8]> = match is_reserve {
            true => vec![b"BF.RESERVE", key, error, capacity],
            false => vec![b"BF.INSERT", key, b"CAPACITY", capacity, b"ERROR", error],
        };
        if let Family::Valkey { seed, tightening, .. } = &self.family {
            ratio = format!("{tightening:?}");
            words.extend([&b"TIGHTENING"[..], ratio.as_bytes(), b"SEED", seed]);
        }
        // Redis records the expansion that BF.INSERT names for a filter that does not scale.
        if self.scales || !is_reserve && self.family == Family::Redis {
            words.extend([&b"EXPANSION"[..], expansion.as_bytes()]);
        }
        if !self.scales {
            words.push(b"NONSCALING");
        }
        if !items.is_empty() {
            words.push(b"ITEMS");
            words.extend(items);
        }
        ctx.effects.replicate_as(&words);
    }
}

/// Items to add, and how to create their filter if it is missing.
pub(super) struct Insertion<'a> {
    /// `None` with NOCREATE.
    pub recipe: Option<Recipe>,
    pub items: &'a [&'a [u8]],
}

impl<'a> Insertion<'a> {
    /// Reads the arguments of BF.INSERT.
    pub(super) fn parse(
        ctx: &mut Context<'_>,
        args: Args<'a>,
    ) -> Result<Insertion<'a>, CommandError> {
        let (text, arity) = (CommandError::text, || CommandError::arity("bf.insert"));
        let mut recipe = Recipe::of_options(ctx);
        let (mut creates, mut is_fixed, mut seed, mut tightening) = (true, false, None, None);
        // Redis checks the ranges last, so another error comes first.
        let (mut capacity, mut expansion) = (None, None);
        let mut words = args.from(2).iter();
        while let Some(word) = words.next().filter(|word| !word.eq_ignore_ascii_case(b"ITEMS")) {
            let mut value = || words.next().copied().ok_or_else(arity);
            match word.to_ascii_uppercase().as_slice() {
                b"NOCREATE" => creates = false,
                b"NONSCALING" => is_fixed = true,
                b"CAPACITY" => capacity = Some(parse_i64(value()?).ok_or(text("Bad capacity"))?),
                b"ERROR" => recipe.error = parse_f64(value()?).ok_or(text("Bad error rate"))?,
                b"EXPANSION" => expansion = Some(parse_i64(value()?).ok_or(text("Bad expansion"))?),
                b"SEED" => {
                    let wrong = text("ERR invalid seed: it must have 32 bytes");
                    seed = Some(Seed::try_from(value()?).map_err(|_| wrong)?);
                }
                b"TIGHTENING" => {
                    let ratio = parse_f64(value()?).ok_or(text("ERR bad tightening ratio"))?;
                    let wrong = text("ERR (0 < tightening ratio range < 1)");
                    tightening = Some(Some(ratio).filter(|it| is_rate(*it)).ok_or(wrong)?);
                }
                b"VALIDATESCALETO" => {
                    let capacity = parse_i64(value()?).ok_or(text("ERR bad capacity"))?;
                    let wrong = text("ERR (capacity should be larger than 0)");
                    recipe.scale_to = Some(positive(capacity).ok_or(wrong)?);
                }
                _ => return Err(text("Unknown argument received")),
            }
        }
        // Only Valkey knows a BF.INSERT without items.
        let (items, is_of_valkey) = (words.as_slice(), seed.is_some() || tightening.is_some());
        if items.is_empty() && !is_of_valkey && recipe.scale_to.is_none() {
            return Err(arity());
        }
        recipe.capacity = capacity.map_or(Some(recipe.capacity), positive).ok_or(BAD_ARGUMENT)?;
        expansion.map_or(Some(()), |factor| recipe.expand_by(ctx, factor)).ok_or(BAD_ARGUMENT)?;
        if !is_rate(recipe.error) {
            return Err(BAD_ARGUMENT);
        }
        recipe.scales &= !is_fixed;
        if recipe.scale_to.is_some() && !recipe.scales {
            return Err(text("ERR cannot use NONSCALING and VALIDATESCALETO options together"));
        }
        if is_of_valkey {
            let seed = seed.unwrap_or_else(|| {
                std::array::from_fn(|_| {
                    let [byte, ..] = ctx.rng.next_u64().to_le_bytes();
                    byte
                })
            });
            let tightening = tightening.unwrap_or(TIGHTENING);
            recipe.family = Family::Valkey { seed, is_seed_random: true, tightening };
        }
        Ok(Insertion { recipe: creates.then_some(recipe), items })
    }
}

fn positive(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}
