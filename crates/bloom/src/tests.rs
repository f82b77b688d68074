//! Both families against their definitions, and the decoders against damaged input.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

use proptest::prelude::*;

use crate::redis::{self, Header};
use crate::{Bitmap, Family, Filter, Refusal, Seed, valkey};

fn valkey_family(seed: Seed) -> Family {
    Family::Valkey { seed, is_seed_random: true, tightening: 0.5 }
}

fn filled(family: Family, capacity: u64, items: u32) -> Filter {
    let mut filter = Filter::new(family, capacity, 0.01, 2, true, |_| true).unwrap();
    for item in 0..items {
        filter.add(item.to_string().as_bytes(), &|_, _| true).unwrap();
    }
    filter
}

fn bytes_of(bitmap: &Bitmap) -> Vec<u8> {
    bitmap.pieces().collect::<Vec<_>>().concat()
}

fn load_argument(filter: &Filter, seed: &Seed) -> Vec<u8> {
    let rates = [filter.error(), 0.5].map(f64::to_le_bytes).concat();
    let mut out = [&[1][..], &filter.expansion().to_le_bytes(), &rates, &[1]].concat();
    out.extend((filter.layers().len() as u64).to_le_bytes());
    for layer in filter.layers() {
        let stored = [valkey::bitmap_header(&layer.shape, seed), bytes_of(&layer.bitmap)].concat();
        out.extend((stored.len() as u64).to_le_bytes());
        out.extend(stored);
        out.extend([layer.items, layer.shape.capacity].map(u64::to_le_bytes).concat());
    }
    out
}

#[test]
fn the_bits_are_those_that_redis_sets() {
    let mut filter = Filter::new(Family::Redis, 2, 0.01, 2, false, |_| true).unwrap();
    let added = ["a", "b", "a", "c"].map(|item| filter.add(item.as_bytes(), &|_, _| true));
    assert_eq!(added, [Ok(true), Ok(true), Ok(false), Err(Refusal::Full)]);
    let layer = &filter.layers()[0];
    assert_eq!(bytes_of(&layer.bitmap), b"\x00D \x8c\x10R\t ");
    assert_eq!(&layer.shape.bits_per_item.to_le_bytes(), b"\x88\x16\x8a\xc5\x8c+#@");
}

#[test]
fn a_filter_keeps_its_items_and_its_error_rate_while_it_grows() {
    let filter = filled(Family::Redis, 5000, 70_000);
    assert!(filter.pieces() > filter.layers().len());
    assert!((0..70_000).all(|item: u32| filter.contains(item.to_string().as_bytes())));
    let wrong = (0..20_000).filter(|item| filter.contains(format!("other {item}").as_bytes()));
    assert!(wrong.count() < 240);
}

#[test]
fn a_refused_layer_changes_nothing() {
    let huge = Filter::new(Family::Redis, u64::MAX, 0.01, 2, true, |_| true);
    assert!(matches!(huge, Err(Refusal::TooLarge(_))));
    let mut filter = filled(Family::Redis, 10, 10);
    assert_eq!(filter.add(b"more", &|_, _| false), Err(Refusal::TooLarge(32)));
    assert_eq!((filter.items(), filter.layers().len(), filter.contains(b"more")), (10, 1, false));
}

#[test]
fn the_largest_capacity_is_the_one_in_valkeys_manual() {
    assert_eq!(filled(valkey_family([0; 32]), 100, 0).capacity_max(128 << 20).0, 26_214_300);
}

#[test]
fn a_copy_shares_the_pieces_that_are_not_changed() {
    let mut filter = filled(Family::Redis, 1_000_000, 0);
    let copy = filter.clone();
    filter.add(b"item", &|_, _| true).unwrap();
    assert!(!copy.contains(b"item"));
    assert!(filter.layers()[0].bitmap.memory_owned(1) < filter.bytes() as usize / 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_bits_are_those_that_valkey_sets(
        seed: Seed,
        capacity in 50..3000_usize,
        error in 1e-9..0.9,
        items in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..50),
    ) {
        let mut theirs =
            bloomfilter::Bloom::<[u8]>::new_for_fp_rate_with_seed(capacity, error, &seed).unwrap();
        let mut ours =
            Filter::new(valkey_family(seed), capacity as u64, error, 2, true, |_| true).unwrap();
        for item in &items {
            prop_assert_eq!(ours.add(item, &|_, _| true), Ok(!theirs.check_and_set(item)));
        }
        let layer = &ours.layers()[0];
        let stored = [valkey::bitmap_header(&layer.shape, &seed), bytes_of(&layer.bitmap)].concat();
        prop_assert_eq!(stored, theirs.to_bytes());
    }

    #[test]
    fn ranges_of_a_bitmap_are_read_and_written_across_pieces(start in 0..100_000_usize, len in 0..70_000_usize) {
        let (mut bitmap, mut model) = (Bitmap::zeroed(100_000), vec![0; 100_000]);
        let end = (start + len).min(model.len());
        (start..end).for_each(|at| model[at] = at as u8 | 1);
        bitmap.write(start, &model[start..end]);
        prop_assert!(bitmap.read(start, len) == model[start..end] && bytes_of(&bitmap) == model);
    }

    #[test]
    fn chunks_copy_a_filter(capacity in 1..50_u64, items in 0..200_u32) {
        let filter = filled(Family::Redis, capacity, items);
        let mut copy = Header::decode(&Header::encode(&filter)).unwrap().into_filter().unwrap();
        let mut offset = 0;
        while let chunk = redis::read_chunk(&filter, offset) && !chunk.is_empty() {
            redis::write_chunk(&mut copy, offset, &chunk).unwrap();
            offset += chunk.len();
        }
        prop_assert_eq!(format!("{copy:?}"), format!("{filter:?}"));
    }

    #[test]
    fn damaged_input_is_refused_or_gives_a_working_filter(
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3),
        cut in 0..2_usize,
    ) {
        let damaged = |mut bytes: Vec<u8>| {
            damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            bytes.truncate(bytes.len() - cut);
            bytes
        };
        let header = Header::decode(&damaged(Header::encode(&filled(Family::Redis, 4, 9))));
        let argument = load_argument(&filled(valkey_family([7; 32]), 4, 9), &[7; 32]);
        for filter in [header.and_then(Header::into_filter), valkey::decode(&damaged(argument))] {
            prop_assert!(filter.is_ok() || cut > 0 || !damage.is_empty());
            let Ok(mut filter) = filter else { continue };
            for item in 0..20_u8 {
                let added = filter.add(&[item], &|_, more| more < 1 << 16);
                prop_assert_eq!(added.is_ok(), filter.contains(&[item]));
            }
        }
    }
}
