//! Values come back, through the life of several dictionaries.

use larder_base::Rng;

use crate::{Code, Method, Samples, compress, decompress, figures, release, retire_unused};

fn record(kind: u64, rng: &mut Rng) -> Vec<u8> {
    let mut names = Rng::new(kind);
    let field = |_| format!("\"{:016x}\": {},", names.next_u64(), rng.below(1000));
    (0..20).map(field).collect::<String>().into_bytes()
}

fn train(method: Method, kind: u64, rng: &mut Rng) -> bool {
    let mut samples = Samples::default();
    (0..600).for_each(|_| samples.add(&record(kind, rng)));
    samples.train(method)
}

fn pack(method: Method, value: &[u8]) -> Option<(Code, Vec<u8>)> {
    compress(method, value, |code, packed| (code, packed.to_vec()))
}

#[test]
fn a_dictionary_stays_for_as_long_as_a_value_needs_it() {
    let mut rng = Rng::new(1);
    for (method, others) in [(Method::Zstd, 0), (Method::Lz4, 1)] {
        let noise: Vec<u8> = (0..500).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
        assert_eq!(pack(method, &noise), None);

        assert!(train(method, 1, &mut rng));
        assert!(!train(method, 1, &mut rng), "the same kind of values needs no other dictionary");
        let value = record(1, &mut rng);
        let (code, packed) = pack(method, &value).unwrap();
        assert!(packed.len() < value.len() / 2, "{method:?}: {} of {}", packed.len(), value.len());

        assert!(train(method, 2, &mut rng));
        assert_ne!(method.code_for(value.len()), code);
        retire_unused();
        let mut out = vec![0; value.len()];
        assert!(decompress(code, &packed, &mut out) && out == value);
        assert!(!decompress(code, &packed, &mut out[1..]));
        assert_eq!((figures().values, figures().dictionaries), (1, others + 2));

        release(code, value.len(), packed.len());
        retire_unused();
        assert_eq!((figures().original_bytes, figures().dictionaries), (0, others + 1));
    }
}
