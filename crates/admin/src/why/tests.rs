//! How the reports of several nodes become one explanation.

use larder_remote::Cause;

use super::*;

fn removal(reason: &str, time_ms: i64) -> Removal {
    Removal { time_ms, reason: reason.to_owned(), ..Removal::default() }
}

/// A node that has recorded the key's slot since `since_ms`.
fn node(role: Role, since_ms: i64, removal: Option<Removal>) -> Report {
    let is_last = removal.as_ref().is_some_and(|it| it.time_ms >= since_ms);
    let (now_ms, reach_ms) = (600_000, since_ms);
    Report {
        role,
        now_ms,
        since_ms,
        reach_ms,
        is_recording: true,
        removal,
        is_last,
        ..Report::default()
    }
}

fn text(found: &Explanation) -> String {
    found.sentences.join(" ")
}

#[test]
fn the_primary_is_believed_before_a_replaced_one() {
    let by = Removal {
        command: Some("DEL".into()),
        user: Some("shop".into()),
        client: Some("10.0.0.7:40112".into()),
        client_name: Some("checkout".into()),
        ..removal("deleted", 300_000)
    };
    let replaced = node(Role::Owner, 0, Some(removal("expired", 400_000)));
    let found = join(&[replaced, node(Role::Owner, 200_000, Some(by))], &[]);
    assert!(found.is_last_removal);
    assert_eq!(
        text(&found),
        "The key does not exist. It was deleted at 1970-01-01 00:05:00 UTC (5 minutes ago), by DEL from user 'shop' at 10.0.0.7:40112 (checkout)."
    );
}

#[test]
fn a_removal_on_a_former_primary_is_not_called_the_last() {
    let former = node(Role::Other, 0, Some(removal("evicted", 100_000)));
    let found = join(&[former, node(Role::Owner, 200_000, None)], &[]);
    assert_eq!(found.removal.as_ref().map(|it| it.time_ms), Some(100_000));
    assert!(!found.is_last_removal && text(&found).contains("Later removals up to"));
}

#[test]
fn a_flush_is_only_a_possible_cause_and_only_after_the_known_removal() {
    let mut former = node(Role::Other, 0, None);
    former.mass_removals = vec![removal("flushed", 100_000)];
    let found = join(&[former.clone(), node(Role::Owner, 200_000, None)], &[]);
    assert!(found.removal.is_none() && text(&found).contains("A possible cause is the flush"));
    let owner = node(Role::Owner, 200_000, Some(removal("expired", 300_000)));
    assert!(join(&[former, owner], &[]).is_last_removal);
}

#[test]
fn without_the_primary_or_during_a_move_the_state_is_unknown() {
    let former = node(Role::Other, 0, Some(removal("deleted", 100_000)));
    let cause = Cause::Reply("ERR unknown command 'KEYHISTORY'".into());
    let found = join(&[former], &[Error { address: Address::new("old", 1), cause }]);
    assert_eq!((found.state, found.is_last_removal), (State::Unknown, false));
    assert!(text(&found).contains("old:1 records no removals"), "{}", text(&found));

    let source = node(Role::Moving, 0, Some(removal("deleted", 100_000)));
    let mut target = node(Role::Moving, 0, None);
    let found = join(&[source.clone(), target.clone()], &[]);
    assert_eq!((found.state, found.is_last_removal), (State::Unknown, false));
    target.stored = Some(replies::Stored::default());
    assert_eq!(join(&[source, target], &[]).state, State::Present);
}
