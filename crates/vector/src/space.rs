//! Original vectors: their element types, their validation and the exact distances between them.

use crate::{DIMENSIONS_MAX, Error, kernels};

/// A vector whose squared length is below this has no direction. The product of two larger ones
/// cannot underflow.
const SQUARES_MIN: f64 = 1e-150;

/// The type of a vector's numbers. Binary vectors are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    /// IEEE 754 single precision.
    Float32,
    /// IEEE 754 double precision, within the range of single precision.
    Float64,
    /// IEEE 754 half precision.
    Float16,
    /// The upper half of a single-precision number.
    BFloat16,
    /// A signed byte.
    Int8,
    /// An unsigned byte.
    Uint8,
}

impl Element {
    /// Every element type.
    pub const ALL: [Element; 6] =
        [Self::Float32, Self::Float64, Self::Float16, Self::BFloat16, Self::Int8, Self::Uint8];

    /// Looks a type up by its name, in any case.
    pub fn from_name(name: &[u8]) -> Option<Element> {
        Self::ALL.into_iter().find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// The name in FT.CREATE.
    pub fn name(self) -> &'static str {
        match self {
            Self::Float32 => "FLOAT32",
            Self::Float64 => "FLOAT64",
            Self::Float16 => "FLOAT16",
            Self::BFloat16 => "BFLOAT16",
            Self::Int8 => "INT8",
            Self::Uint8 => "UINT8",
        }
    }

    /// The bytes of one element.
    pub fn size(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    fn decode(self, bytes: &[u8]) -> Vec<f64> {
        fn each<const N: usize>(bytes: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            bytes.as_chunks().0.iter().map(|it| read(*it)).collect()
        }
        match self {
            Self::Float32 => each(bytes, |it| f32::from_le_bytes(it).into()),
            Self::Float64 => each(bytes, f64::from_le_bytes),
            Self::Float16 => each(bytes, |it| half_precision(u16::from_le_bytes(it))),
            Self::BFloat16 => {
                each(bytes, |[low, high]| f32::from_le_bytes([0, 0, low, high]).into())
            }
            Self::Int8 => each(bytes, |it| i8::from_le_bytes(it).into()),
            Self::Uint8 => each(bytes, |[it]| it.into()),
        }
    }

    /// The nearest number of this type, or `None` if `number` is out of its range.
    #[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
    fn round(self, number: f64) -> Option<f64> {
        let (rounded, range) = match self {
            Self::Float64 => (number, f64::MIN..=f64::MAX),
            Self::Float32 => (f64::from(number as f32), f64::MIN..=f64::MAX),
            Self::Float16 => (round_to_precision(number, 10, -14), -65504.0..=65504.0),
            Self::BFloat16 => (round_to_precision(number, 7, -126), f64::MIN..=f64::MAX),
            Self::Int8 => (number.round_ties_even(), -128.0..=127.0),
            Self::Uint8 => (number.round_ties_even(), 0.0..=255.0),
        };
        range.contains(&rounded).then_some(rounded)
    }
}

/// A distance between vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    /// One minus the cosine of the angle. A zero vector is at distance 1 from every vector.
    Cosine,
}

impl Metric {
    /// Every metric.
    pub const ALL: [Metric; 3] = [Self::L2, Self::InnerProduct, Self::Cosine];

    /// Looks a metric up by its name, in any case.
    pub fn from_name(name: &[u8]) -> Option<Metric> {
        Self::ALL.into_iter().find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// The name in FT.CREATE.
    pub fn name(self) -> &'static str {
        match self {
            Self::L2 => "L2",
            Self::InnerProduct => "IP",
            Self::Cosine => "COSINE",
        }
    }
}

/// What all vectors of one field have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    element: Element,
    dimensions: usize,
    metric: Metric,
}

impl Space {
    /// Checks the number of dimensions.
    pub fn new(element: Element, dimensions: usize, metric: Metric) -> Result<Space, Error> {
        if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
            return Err(Error::Dimensions);
        }
        Ok(Space { element, dimensions, metric })
    }

    /// The type of the numbers.
    pub fn element(self) -> Element {
        self.element
    }

    /// The numbers in each vector.
    pub fn dimensions(self) -> usize {
        self.dimensions
    }

    /// The distance between vectors.
    pub fn metric(self) -> Metric {
        self.metric
    }

    /// The size of a binary vector.
    pub fn bytes(self) -> usize {
        self.dimensions * self.element.size()
    }
}

/// A valid vector at its full precision.
#[derive(Clone, Debug, PartialEq)]
pub struct Vector {
    space: Space,
    numbers: Vec<f64>,
    /// The squared length.
    squares: f64,
}

impl Vector {
    /// Reads the binary form that hashes and query parameters use.
    pub fn from_bytes(space: Space, bytes: &[u8]) -> Result<Vector, Error> {
        if bytes.len() != space.bytes() {
            return Err(Error::Size { expected: space.bytes(), found: bytes.len() });
        }
        Vector::checked(space, space.element.decode(bytes))
    }

    /// Reads the numbers of a JSON array. They are rounded to the element type, so the vector
    /// equals the binary form that a client makes of the same numbers.
    pub fn from_numbers(
        space: Space,
        numbers: impl IntoIterator<Item = f64>,
    ) -> Result<Vector, Error> {
        let mut numbers = numbers.into_iter();
        let first: Vec<f64> = numbers.by_ref().take(space.dimensions).collect();
        let found = first.len() + numbers.count();
        if found != space.dimensions {
            return Err(Error::Length { expected: space.dimensions, found });
        }
        let rounded: Option<_> = first.into_iter().map(|it| space.element.round(it)).collect();
        Vector::checked(space, rounded.ok_or(Error::Number)?)
    }

    fn checked(space: Space, numbers: Vec<f64>) -> Result<Vector, Error> {
        let limit = f64::from(f32::MAX);
        let squares = kernels::exact_dot(&numbers, &numbers);
        // A small sum proves that all numbers are in range. NaN fails both comparisons.
        if squares <= limit || numbers.iter().all(|it| it.abs() <= limit) {
            Ok(Vector { space, numbers, squares })
        } else {
            Err(Error::Number)
        }
    }

    /// The exact distance to a vector of the same space.
    pub fn distance(&self, other: &Vector) -> f64 {
        assert_eq!(self.space, other.space, "vectors of different fields were compared");
        let (a, b) = (&self.numbers, &other.numbers);
        match self.space.metric {
            Metric::L2 => kernels::exact_l2(a, b),
            Metric::InnerProduct => 1.0 - kernels::exact_dot(a, b),
            Metric::Cosine if self.length().is_none() || other.length().is_none() => 1.0,
            Metric::Cosine => {
                let cosine = kernels::exact_dot(a, b) / (self.squares * other.squares).sqrt();
                (1.0 - cosine).clamp(0.0, 2.0)
            }
        }
    }

    /// The space that the vector was validated for.
    pub fn space(&self) -> Space {
        self.space
    }

    pub(crate) fn numbers(&self) -> &[f64] {
        &self.numbers
    }

    /// The Euclidean length, unless the vector is too short to have a direction.
    pub(crate) fn length(&self) -> Option<f64> {
        (self.squares >= SQUARES_MIN).then(|| self.squares.sqrt())
    }
}

/// The value of an IEEE 754 half-precision number. Infinities become NaN.
fn half_precision(bits: u16) -> f64 {
    if bits & 0x7c00 == 0x7c00 {
        return f64::NAN;
    }
    // In single precision the same bits differ only by the exponent's bias, which is 112 larger.
    let bits = u32::from(bits);
    f64::from(f32::from_bits((bits & 0x8000) << 16 | (bits & 0x7fff) << 13)) * 2f64.powi(112)
}

/// Rounds to a binary format with these fraction bits and this smallest normal exponent.
fn round_to_precision(number: f64, fraction_bits: i32, exponent_min: i32) -> f64 {
    let exponent = (number.to_bits() >> 52 & 0x7ff) as i32 - 1023;
    let unit = 2f64.powi(exponent.max(exponent_min) - fraction_bits);
    (number / unit).round_ties_even() * unit
}
