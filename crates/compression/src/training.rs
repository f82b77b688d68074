//! Training dictionaries from samples of the values.

use crate::codec::Codec;
use crate::{CLASSES, Method, class_of, codebook};

const DICTIONARY_BYTES: usize = 32 << 10;
/// Bytes of samples for one class. More improve the dictionary little, and training takes longer.
const SAMPLE_BYTES_MAX: usize = 32 * DICTIONARY_BYTES;
/// With less data than this, a dictionary would take more memory than it saves.
const SAMPLE_BYTES_MIN: usize = 8 * DICTIONARY_BYTES;
/// One sample in so many is kept out of the training, to judge its result.
const HELD_OUT: usize = 8;

/// Values from which to train.
#[derive(Default)]
pub struct Samples {
    classes: [Class; CLASSES],
}

#[derive(Default)]
struct Class {
    values: Vec<Vec<u8>>,
    bytes: usize,
}

impl Samples {
    /// Whether there is room for a value of this length.
    pub fn wants(&self, len: usize) -> bool {
        self.classes.get(class_of(len)).is_some_and(|class| class.bytes < SAMPLE_BYTES_MAX)
    }

    /// Adds a value.
    pub fn add(&mut self, value: &[u8]) {
        if let Some(class) = self.classes.get_mut(class_of(value.len())) {
            class.bytes += value.len();
            class.values.push(value.to_vec());
        }
    }

    /// Trains a dictionary for each class with enough samples, and puts it into use if it makes values a tenth smaller than
    /// they are now. Takes up to some tenths of a second. Returns whether there is a new one.
    pub fn train(&self, method: Method) -> bool {
        let improve = |(number, class): (usize, &Class)| {
            class.better_codec(method, number).is_some_and(|codec| codebook::install(number, codec))
        };
        self.classes.iter().enumerate().map(improve).filter(|is_new| *is_new).count() > 0
    }
}

impl Class {
    fn better_codec(&self, method: Method, number: usize) -> Option<Codec> {
        if self.bytes < SAMPLE_BYTES_MIN {
            return None;
        }
        let learned = self.values.iter().enumerate().filter(|(at, _)| at % HELD_OUT != 0);
        let learned: Vec<&Vec<u8>> = learned.map(|(_, value)| value).collect();
        let codec =
            Codec::new(method, &zstd::dict::from_samples(&learned, DICTIONARY_BYTES).ok()?)?;
        let before =
            codebook::with_current(method, number, |current| self.held_out_bytes(current))?;
        (self.held_out_bytes(&codec) < before / 10 * 9).then_some(codec)
    }

    fn held_out_bytes(&self, codec: &Codec) -> usize {
        let mut packed = Vec::new();
        let size = |value: &Vec<u8>| match codec.compress(value, &mut packed) {
            true => packed.len().min(value.len()),
            false => value.len(),
        };
        self.values.iter().step_by(HELD_OUT).map(size).sum()
    }
}
