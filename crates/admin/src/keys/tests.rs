//! Patterns, the tree and its errors, without a server.

use larder_base::Rng;
use proptest::prelude::*;

use super::pattern::segments;
use super::tree::NODES_MAX;
use super::*;

fn key(bytes: u64) -> Measured {
    Measured { bytes, has_ttl: false, idle_seconds: None }
}

fn word(rng: &mut Rng) -> String {
    (0..7).map(|_| char::from(b'g' + u8::try_from(rng.below(20)).unwrap())).collect()
}

fn outline(tree: Tree) -> Vec<String> {
    let rows = tree.breakdown(DEPTH_MAX).prefixes;
    rows.iter().map(|row| format!("{}{} {}", " ".repeat(row.depth), row.prefix, row.keys)).collect()
}

#[test]
fn ids_become_wildcards() {
    for (name, expected) in [
        ("user:42:profile", "user: *: profile"),
        ("session:0b6f3c1e-beef-4ace-face-1c2d3e4f5a6b", "session: *"),
        ("celery-task-meta-0b6f3c1e-beef-4ace-face-1c2d3e4f5a6b", "celery- task- meta- *"),
        ("blob/9f86d081884c7d659a2feaa0/thumb.png", "blob/ */ thumb.png"),
        ("login:jo.doe+x@example.com:tries", "login: *: tries"),
        ("{tenant17}:cart", "{tenant*}: cart"),
        ("rate_limit:10.0.0.1:2031-05-17", "rate_limit: *: *"),
        ("token:sess_Zk3xQ9pLm2-a_bT7", "token: sess_*"),
        ("token:ZkxQpLmaBTrwXyPq", "token: *"),
        ("api:v2:i18n:userProfileSettings", "api: v2: i18n: userProfileSettings"),
        ("a:b:c:d:e:f:g:h:i:j", "a: b: c: d: e: f: g: *"),
        ("größe:*", "größe: \\*"),
        ("", ""),
    ] {
        assert_eq!(segments(name.as_bytes()).join(" "), expected, "{name}");
    }
    assert_eq!(segments(format!("long:{}", "x".repeat(500)).as_bytes()), ["long:", "*"]);
}

#[test]
fn names_show_every_byte() {
    let name = ["größe:\"<b>\"\n\u{202e}\\".as_bytes(), b"\xff"].concat();
    assert_eq!(printable(&name), r#"größe:"<b>"\n\u{202e}\\\xff"#);
    for text in ["नमस्ते:दुनिया", "สวัสดี", "❤️", "👩‍💻", "cafe\u{301}"]
    {
        assert_eq!(printable(text.as_bytes()), text);
    }
    assert_eq!(printable("a\u{200d}b\u{fe0f}ü\u{202e}".as_bytes()), r"a\u{200d}b\u{fe0f}ü\u{202e}");
}

#[test]
fn each_row_selects_exactly_the_keys_that_it_has_counted() {
    let (mut tree, mut rng, mut names) = (Tree::default(), Rng::new(1), Vec::new());
    for number in 0..300 {
        names.extend([format!("user:{number}"), format!("user:{number}:feed"), word(&mut rng)]);
        names.extend([format!("{}:cart", word(&mut rng)), format!("job_{number}")]);
    }
    names.iter().for_each(|name| tree.add_key(0, name.as_bytes(), key(10), 1.0));
    tree.add_key(0, b"leaderboard", key(8000), 1.0);
    names.push("leaderboard".to_owned());
    for Row { prefix, beside, keys, .. } in tree.breakdown(DEPTH_MAX).prefixes {
        let selected = names.iter().filter(|name| belongs_to(name.as_bytes(), &prefix, &beside));
        assert_eq!(selected.count() as u64, keys, "{prefix}");
    }
}

#[test]
fn names_that_do_not_look_like_ids_are_folded_by_their_number() {
    let (mut tree, mut rng) = (Tree::default(), Rng::new(1));
    for _ in 0..500 {
        let name = word(&mut rng);
        tree.add_key(0, format!("user:{name}:cart").as_bytes(), key(30), 1.0);
        tree.add_key(0, format!("user:{name}:mail").as_bytes(), key(20), 1.0);
        tree.add_key(0, format!("{{{name}}}:feed").as_bytes(), key(10), 1.0);
        tree.add_key(0, format!("page_{name}").as_bytes(), key(5), 1.0);
    }
    tree.add_key(0, b"leaderboard", key(8000), 1.0);
    let expected = [
        "user:*: 1000",
        " user:*:cart 500",
        " user:*:mail 500",
        "leaderboard 1",
        "*:feed 500",
        "page_* 500",
    ];
    assert_eq!(outline(tree), expected);
}

#[test]
fn the_tree_stays_bounded_and_keeps_its_sums() {
    let (mut tree, mut rng) = (Tree::default(), Rng::new(2));
    for number in 0..40_000 {
        let name = match number % 4 {
            0 => format!("steady:{}", word(&mut rng)),
            1 if number > 36_000 => format!("late:{number}"),
            _ => format!("{}:{}:{}", word(&mut rng), word(&mut rng), word(&mut rng)),
        };
        tree.add_key(0, name.as_bytes(), key(1), 1.0);
        assert!(number % 2000 != 0 || tree.size() <= NODES_MAX);
    }
    let rows = tree.breakdown(1).prefixes;
    let rows: Vec<_> = rows.iter().map(|it| (&*it.prefix, it.keys, it.lower_bound)).collect();
    assert_eq!(
        rows,
        [("*:*:*", 29_000, false), ("steady:*", 10_000, false), ("late:*", 1000, true)]
    );
}

#[test]
fn ttls_idle_times_and_events_are_kept_by_prefix_and_database() {
    let mut tree = Tree::default();
    for number in 0..10 {
        let idle_seconds = Some(if number < 6 { 30 } else { 30 * 86_400 });
        let measured = Measured { bytes: 100, has_ttl: number < 3, idle_seconds };
        tree.add_key(2, format!("a:{number}").as_bytes(), measured, 1.0);
    }
    tree.add_event(0, b"a:1", Event::Miss, 2.5);
    let Breakdown { total, prefixes } = tree.breakdown(1);
    let [stored, missed] = &prefixes[..] else { panic!("{prefixes:?}") };
    let idle = stored.idle.as_ref().unwrap();
    assert_eq!((stored.db, stored.bytes, stored.no_ttl_share), (Some(2), 1000, Some(0.7)));
    assert_eq!((idle.p50_below_seconds, idle.p90_below_seconds), (Some(60), None));
    assert_eq!((missed.db, missed.per_second.as_ref().unwrap().misses), (Some(0), 2.5));
    assert_eq!((total.keys, stored.byte_share_error), (10, 0.0));
}

#[test]
fn the_stated_error_covers_the_truth_in_about_95_of_100_samples() {
    let mut rng = Rng::new(3);
    let mut covers = || {
        let mut tree = Tree::default();
        for number in (0..10_000).filter(|_| rng.below(20) == 0) {
            let (name, bytes) = if number % 10 == 0 { ("big", 900) } else { ("small", 100) };
            tree.add_key(0, name.as_bytes(), key(bytes), 20.0);
        }
        let row = tree.breakdown(1).prefixes.remove(0);
        (row.byte_share - 0.5).abs() <= row.byte_share_error
    };
    let covered = (0..200).filter(|_| covers()).count();
    assert!((180..=198).contains(&covered), "{covered}");
}

proptest! {
    #[test]
    fn any_names_give_printable_rows_that_add_up(
        names in prop::collection::vec(
            prop::collection::vec(prop_oneof![any::<u8>(), prop::sample::select(&b":/_*\\a1"[..])], 0..160),
            0..40,
        )
    ) {
        let mut tree = Tree::default();
        names.iter().for_each(|name| tree.add_key(0, name, key(1), 1.0));
        let rows = tree.breakdown(DEPTH_MAX).prefixes;
        prop_assert!(rows.iter().all(|row| !row.prefix.contains(char::is_control)));
        let top: u64 = rows.iter().filter(|row| row.depth == 0).map(|row| row.keys).sum();
        prop_assert_eq!(top, names.len() as u64);
    }
}
