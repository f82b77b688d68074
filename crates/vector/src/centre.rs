//! The point that codes are measured from.
//!
//! The rounding error of a code grows with its length. Vectors that lie close together but far from the origin, such as raw
//! measurements, would all get nearly the same code, and a query would have to check every original. An index therefore takes
//! the median of its first vectors as the centre. It holds no other originals, so the centre stays until the index is empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codes::OwnedCode;
use crate::kernels::{exact_dot, exact_l2};
use crate::space::{Metric, Vector};

/// The vectors from which the centre is chosen.
const SAMPLE: usize = 16;
/// A centre is used if it makes the squared lengths this many times smaller. A small gain may be an accident of the sample.
const GAIN_MIN: f64 = 4.0;
/// The differences from a centre with a larger squared length might not fit single precision.
const SQUARES_MAX: f64 = 1e60;
/// Covers the rounding in an exact distance, relative to the size of its terms.
const SLACK: f64 = 1e-11;

/// The state of the choice.
pub(crate) enum Centre {
    /// The index has so few vectors that it keeps them all, by id.
    Undecided(BTreeMap<u32, Vector>),
    Origin,
    At(Arc<[f64]>),
}

/// A query's vector in the form that is compared with codes.
pub(crate) struct Probe {
    pub code: OwnedCode,
    /// What must be added to each bound.
    pub shift: f64,
    centre: Option<Arc<[f64]>>,
}

impl Centre {
    pub fn new() -> Centre {
        Centre::Undecided(BTreeMap::new())
    }

    fn point(&self) -> Option<&Arc<[f64]>> {
        match self {
            Centre::At(point) => Some(point),
            Centre::Undecided(_) | Centre::Origin => None,
        }
    }

    pub fn memory(&self) -> usize {
        match self {
            Centre::Undecided(sample) => sample.values().map(|it| size_of_val(it.numbers())).sum(),
            Centre::Origin => 0,
            Centre::At(point) => size_of_val(&**point),
        }
    }

    /// Notes a new vector. If that moves the centre, it returns all vectors, which need new codes.
    pub fn learn(&mut self, id: u32, vector: &Vector) -> Option<BTreeMap<u32, Vector>> {
        let Centre::Undecided(sample) = self else { return None };
        sample.insert(id, vector.clone());
        if sample.len() < SAMPLE {
            return None;
        }
        let sample = std::mem::take(sample);
        let points: Vec<Vec<f64>> = sample.values().map(position).collect();
        let centre: Arc<[f64]> = (0..vector.space().dimensions())
            .map(|at| median(points.iter().filter_map(|point| point.get(at).copied())))
            .collect();
        let spread = median(points.iter().map(|point| exact_l2(point, &centre)));
        // Equal vectors, such as placeholders, say nothing about those that follow.
        let pays =
            spread > 0.0 && (GAIN_MIN * spread..SQUARES_MAX).contains(&exact_dot(&centre, &centre));
        *self = if pays { Centre::At(centre) } else { Centre::Origin };
        pays.then_some(sample)
    }

    pub fn forget(&mut self, id: u32) {
        if let Centre::Undecided(sample) = self {
            sample.remove(&id);
        }
    }

    /// The code that the index stores.
    pub fn code(&self, vector: &Vector) -> OwnedCode {
        let Some(centre) = self.point() else { return OwnedCode::new(vector) };
        let mut rest = position(vector);
        rest.iter_mut().zip(&**centre).for_each(|(number, centre)| *number -= centre);
        OwnedCode::of_numbers(vector.space(), &rest)
    }

    pub fn probe(&self, query: &Vector) -> Probe {
        let (code, shift) = match (self.point(), query.space().metric()) {
            (None, _) | (_, Metric::L2) => (self.code(query), 0.0),
            (Some(_), Metric::Cosine) => (self.code(query), -SLACK),
            // A dot product changes if both sides move. The centre's share of it is the same for all vectors.
            (Some(centre), Metric::InnerProduct) => {
                let size = query.length().unwrap_or(0.0) * exact_dot(centre, centre).sqrt();
                (OwnedCode::new(query), -exact_dot(query.numbers(), centre) - SLACK * size)
            }
        };
        Probe { code, shift, centre: self.point().cloned() }
    }

    /// Whether the probe was made for the present centre.
    pub fn fits(&self, probe: &Probe) -> bool {
        self.point().map(Arc::as_ptr) == probe.centre.as_ref().map(Arc::as_ptr)
    }
}

/// The point that a code stands for.
fn position(vector: &Vector) -> Vec<f64> {
    let factor = match vector.space().metric() {
        Metric::Cosine => vector.length().map_or(0.0, f64::recip),
        Metric::L2 | Metric::InnerProduct => 1.0,
    };
    vector.numbers().iter().map(|number| number * factor).collect()
}

fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    *numbers.collect::<Vec<_>>().select_nth_unstable_by(SAMPLE / 2, f64::total_cmp).1
}
