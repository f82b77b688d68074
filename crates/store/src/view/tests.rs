//! Tests of the view itself.

use larder_base::hash::KeyHasher;

use super::*;
use crate::value::Set;

/// Beyond 64 locked slots, an exclusive view lets some go: not while it lends many records.
#[test]
fn many_records_are_lent_at_once() {
    let keyspace = Keyspace::new(KeyHasher::new(1, 2), 16);
    let settings = Settings::default();
    let names: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    let keys: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1000));
    for key in keys.iter().skip(1) {
        view.write_or_create::<Set>(key).unwrap().insert(key, &settings.thresholds);
    }
    view.set_deadline(b"key:5", Some(Millis(2000)));
    drop(view);
    // What is due is hidden where it must not go, as on a replica.
    for (expiry_mode, expired) in [(ExpiryMode::Hide, 0), (ExpiryMode::Delete, 1)] {
        let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(3000));
        view.set_expiry_mode(expiry_mode);
        let records = view.read_all(&keys).unwrap();
        for (at, (key, record)) in keys.iter().zip(records).enumerate() {
            assert_eq!(record.is_some(), at != 0 && at != 5, "{at}");
            assert!(record.is_none_or(|value| Set::of(value).unwrap().contains(key)));
        }
        assert_eq!((view.tally.hits, view.tally.misses, view.tally.expired), (298, 2, expired));
    }
}
