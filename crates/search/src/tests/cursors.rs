//! The bounds of cursors.

use super::{NOW, Store};
use crate::limits::{CURSOR_AGE_MS_MAX, CURSOR_IDLE_MS_MAX, CURSORS_MAX};
use crate::{Cursor, Cursors, Kind};

fn cursor(index: &str, options: &str) -> Cursor<&'static str> {
    let mut store = Store::new("SCHEMA n NUMERIC");
    (0..20).for_each(|n| store.set(&n.to_string(), &[("n", "1")]));
    let request =
        store.parse(Kind::Aggregate, "*", &format!("LOAD 1 n WITHCURSOR {options}"), &[]).unwrap();
    Cursor::new(&request, vec![store.run(&request)], index.as_bytes(), "owner", NOW).unwrap()
}

#[test]
fn cursors_are_bounded_in_number_and_memory() {
    let (mut cursors, mut ids) = (Cursors::default(), 0..);
    let mut refusal = |cursors: &mut Cursors<_>, cursor, bytes_max| {
        cursors
            .open(cursor, bytes_max, || ids.next().unwrap() / 2)
            .err()
            .map(|error| error.to_string())
    };
    for _ in 0..CURSORS_MAX {
        assert_eq!(refusal(&mut cursors, cursor("a", "COUNT 1"), usize::MAX), None);
    }
    let held = cursors.bytes();
    assert!(
        refusal(&mut cursors, cursor("a", "COUNT 1"), usize::MAX)
            .unwrap()
            .contains("Too many cursors")
    );
    assert!(
        refusal(&mut cursors, cursor("b", "COUNT 1"), held).unwrap().contains("would take more")
    );
    assert_eq!(
        refusal(&mut cursors, cursor("a", "COUNT 20"), held),
        None,
        "one reply needs no cursor"
    );
    assert!(cursors.read(1, &"other", None, NOW).is_none());
    assert!(cursors.read(1, &"owner", Some(19), NOW).is_some());
    assert_eq!(refusal(&mut cursors, cursor("a", "COUNT 1"), held), None);
}

#[test]
fn cursors_end_when_they_are_idle_or_old() {
    let mut cursors = Cursors::default();
    cursors.open(cursor("a", "COUNT 1 MAXIDLE 10"), usize::MAX, || 1).unwrap();
    cursors.open(cursor("a", "COUNT 1"), usize::MAX, || 2).unwrap();
    let mut reads = |id, ms| cursors.read(id, &"owner", None, NOW.saturating_add(ms)).is_some();
    assert!(reads(1, 10) && reads(1, 20) && !reads(1, 31));
    let last = (1..).map(|turn| turn * CURSOR_IDLE_MS_MAX).take_while(|ms| reads(2, *ms)).last();
    assert_eq!(last, Some(CURSOR_AGE_MS_MAX));
}
