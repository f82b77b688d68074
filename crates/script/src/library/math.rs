//! `math`, with the random generator of Redis, so that the same seed gives the same numbers.

use super::{Functions, natives};
use crate::host::Host;
use crate::lua::number;
use crate::lua::{Args, Raise, Returned, Value, Vm};

/// The functions of `math`.
pub const FUNCTIONS: &Functions = natives! {
    "abs" => abs,
    "acos" => acos,
    "asin" => asin,
    "atan" => atan,
    "atan2" => atan2,
    "ceil" => ceil,
    "cos" => cos,
    "cosh" => cosh,
    "deg" => deg,
    "exp" => exp,
    "floor" => floor,
    "fmod" => fmod,
    "frexp" => frexp,
    "ldexp" => ldexp,
    "log" => log,
    "log10" => log10,
    "max" => max,
    "min" => min,
    "mod" => fmod,
    "modf" => modf,
    "pow" => pow,
    "rad" => rad,
    "random" => random,
    "randomseed" => random_seed,
    "sin" => sin,
    "sinh" => sinh,
    "sqrt" => sqrt,
    "tan" => tan,
    "tanh" => tanh,
};

type Done = Result<Returned, Raise>;

/// Functions of one number.
macro_rules! of_one {
    ($($name:ident => $function:expr),* $(,)?) => {$(
        fn $name(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
            let function: fn(f64) -> f64 = $function;
            Ok(Returned::One(Value::Number(function(vm.number_arg(args, 0)?))))
        }
    )*};
}

of_one! {
    abs => f64::abs,
    acos => f64::acos,
    asin => f64::asin,
    atan => f64::atan,
    ceil => f64::ceil,
    cos => f64::cos,
    cosh => f64::cosh,
    deg => |x| x / (std::f64::consts::PI / 180.0),
    exp => f64::exp,
    floor => number::floor,
    log => f64::ln,
    log10 => f64::log10,
    rad => |x| x * (std::f64::consts::PI / 180.0),
    sin => f64::sin,
    sinh => f64::sinh,
    sqrt => f64::sqrt,
    tan => f64::tan,
    tanh => f64::tanh,
}

/// Functions of two numbers.
macro_rules! of_two {
    ($($name:ident => $function:expr),* $(,)?) => {$(
        fn $name(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
            let function: fn(f64, f64) -> f64 = $function;
            let (x, y) = (vm.number_arg(args, 0)?, vm.number_arg(args, 1)?);
            Ok(Returned::One(Value::Number(function(x, y))))
        }
    )*};
}

of_two! {
    atan2 => f64::atan2,
    fmod => |x, y| x % y,
    pow => f64::powf,
}

fn frexp(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let (mantissa, exponent) = split(vm.number_arg(args, 0)?);
    vm.out.extend([Value::Number(mantissa), Value::Number(f64::from(exponent))]);
    Ok(Returned::Out)
}

/// A mantissa from 0.5 to 1, and the power of two to go with it.
pub fn split(value: f64) -> (f64, i32) {
    if value == 0.0 || !value.is_finite() {
        return (value, 0);
    }
    let exponent_of =
        |value: f64| i32::try_from((value.to_bits() >> 52) & 0x7ff).unwrap_or_default();
    // What is too small for the normal form is made larger first.
    let (value, shift) =
        if exponent_of(value) == 0 { (value * 2f64.powi(64), 64) } else { (value, 0) };
    let exponent = exponent_of(value) - 1022;
    let mantissa = f64::from_bits((value.to_bits() & !(0x7ff << 52)) | (1022 << 52));
    (mantissa, exponent - shift)
}

fn ldexp(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let (mantissa, exponent) = (vm.number_arg(args, 0)?, number::to_i32(vm.number_arg(args, 1)?));
    // In three steps, so that no factor overflows before the result does.
    let exponent = exponent.clamp(-2200, 2200);
    let third = exponent / 3;
    let value = mantissa * 2f64.powi(third) * 2f64.powi(third) * 2f64.powi(exponent - 2 * third);
    Ok(Returned::One(Value::Number(value)))
}

fn modf(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let value = vm.number_arg(args, 0)?;
    let rest = if value.is_infinite() { 0f64.copysign(value) } else { value.fract() };
    vm.out.extend([Value::Number(value.trunc()), Value::Number(rest)]);
    Ok(Returned::Out)
}

fn extreme(vm: &mut Vm, args: Args, is_better: fn(f64, f64) -> bool) -> Done {
    let mut best = vm.number_arg(args, 0)?;
    for at in 1..args.count {
        let value = vm.number_arg(args, at)?;
        if is_better(value, best) {
            best = value;
        }
    }
    Ok(Returned::One(Value::Number(best)))
}

fn max(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    extreme(vm, args, |value, best| value > best)
}

fn min(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    extreme(vm, args, |value, best| value < best)
}

/// The generator of `drand48`, as Redis carries it along: a linear congruence of 48 bits.
#[derive(Clone, Copy, Debug)]
pub struct Random(u64);

impl Default for Random {
    fn default() -> Random {
        Random::seeded(0)
    }
}

impl Random {
    /// A generator in the state that `seed` says.
    pub fn new(seed: u64) -> Random {
        Random(seed & ((1 << 48) - 1))
    }

    /// As C's `srand48` begins.
    fn seeded(seed: u32) -> Random {
        Random(u64::from(seed) << 16 | 0x330e)
    }

    /// A number from 0 to below 2^31.
    fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
        u32::try_from(self.0 >> 17).unwrap_or_default()
    }
}

fn random(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    const RANGE: u32 = 0x7fff_ffff;
    let draw = f64::from(vm.session.random.next() % RANGE) / f64::from(RANGE);
    let (low, high) = match args.count {
        0 => return Ok(Returned::One(Value::Number(draw))),
        1 => (1, number::to_i32(vm.number_arg(args, 0)?)),
        2 => (number::to_i32(vm.number_arg(args, 0)?), number::to_i32(vm.number_arg(args, 1)?)),
        _ => return Err(vm.error("wrong number of arguments")),
    };
    if low > high {
        return Err(vm.argument_error(args, args.count - 1, "interval is empty"));
    }
    let (low, high) = (f64::from(low), f64::from(high));
    Ok(Returned::One(Value::Number((draw * (high - low + 1.0)).floor() + low)))
}

fn random_seed(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    vm.session.random = Random::seeded(number::to_u32(vm.number_arg(args, 0)?));
    Ok(Returned::Nothing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_numbers_as_c() {
        assert_eq!(split(8.0), (0.5, 4));
        assert_eq!(split(-0.75), (-0.75, 0));
        assert_eq!(split(0.0), (0.0, 0));
        assert_eq!(split(f64::from_bits(1)), (0.5, -1073));
    }
}
