//! Compares the parser and the edits with `serde_json`'s tree, and the two forms of a document with each other.

use std::borrow::Cow;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::*;

fn values() -> impl Strategy<Value = Value> {
    let scalars = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        (-40..40).prop_map(|it: i32| Value::from(f64::from(it) / 8.0)),
        "[a\"\\\\,:\\]{\u{1}\né😀]{0,30}".prop_map(Value::from),
    ];
    scalars.prop_recursive(4, 60, 8, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..9).prop_map(Value::from),
            prop::collection::vec(("[ab\"]{1,2}", inner), 0..6).prop_map(Value::from_iter),
        ]
    })
}

fn canonical(value: &Value) -> Vec<u8> {
    parse(serde_json::to_string_pretty(value).unwrap().as_bytes()).unwrap().text.into_owned()
}

fn value_of(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap()
}

fn find<'a>(path: &str, root: Node<'a>) -> Result<Vec<Match<'a>>, Error> {
    Path::parse(path.as_bytes())?.find(root, &mut Budget::of(root))
}

/// Edits the model as [`Edits`] promises: within a value first. `changes` are in the order of `$..*` below the root.
fn edit_model(value: &mut Value, at: &mut Location, changes: &[(Location, Change<'_>)]) -> bool {
    let mut position = 0;
    let mut visit = |child: &mut Value| {
        at.push(position);
        let stays = edit_model(child, at, changes);
        at.pop();
        position += 1;
        stays
    };
    match value {
        Value::Array(array) => array.retain_mut(visit),
        Value::Object(object) => object.retain(|_, child| visit(child)),
        _ => {}
    }
    match (changes.iter().find(|(location, _)| location == at).map(|it| &it.1), value) {
        (Some(Change::Remove), _) => return false,
        (Some(Change::Replace(text)), value) => *value = value_of(text),
        (Some(Change::Splice(range, text)), Value::Array(array)) => {
            let range = range.start.min(array.len())..range.end.min(array.len());
            array.splice(range, (!text.is_empty()).then(|| value_of(text)));
        }
        (Some(Change::Keep(range)), Value::Array(array)) => {
            *array = array.drain(..).take(range.end).skip(range.start).collect();
        }
        _ => {}
    }
    true
}

/// RFC 7396.
fn merge_model(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else { return *target = patch.clone() };
    if !target.is_object() {
        *target = json!({});
    }
    let members = target.as_object_mut().unwrap();
    for (name, value) in patch {
        match value {
            Value::Null => drop(members.remove(name)),
            _ => merge_model(members.entry(name).or_insert(Value::Null), value),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn damaged_text_gets_the_verdict_of_serde_json(
        value in values(),
        at: prop::sample::Index,
        noise in "[\\[\\]{},:\"\\\\ue0-9.+ \n-]{0,2}",
        is_cut: bool,
    ) {
        let mut text = value.to_string().into_bytes();
        let at = at.index(text.len() + 1);
        text.splice(at..if is_cut { text.len() } else { at }, noise.bytes());
        match (parse(&text), serde_json::from_slice::<Value>(&text)) {
            (Ok(ours), Ok(_)) => prop_assert_eq!(&parse(&ours.text).unwrap(), &ours),
            (Err(Error::Encoding), Err(_)) => {}
            (Err(ours), Err(theirs)) => {
                let reason = |text: String| text.split(" at line").next().map(str::to_owned);
                prop_assert_eq!(reason(ours.to_string()), reason(theirs.to_string()));
            }
            other => prop_assert!(false, "{other:?}"),
        }
    }

    #[test]
    fn a_number_has_one_spelling(text in "-?(0|[1-9][0-9]{0,17})\\.0{0,7}[0-9]{1,9}") {
        let mut wanted = Vec::new();
        Number::Float(text.parse().unwrap()).write(&mut wanted);
        prop_assert_eq!(parse(text.as_bytes()).unwrap().text, wanted);
    }

    #[test]
    fn a_lone_edit_of_a_match_equals_that_of_its_location(model in values(), new in values()) {
        let (text, new) = (canonical(&model), canonical(&new));
        for found in find("$..*", Node::of(&text)).unwrap() {
            let mut changes = vec![Change::Remove, Change::Replace(Cow::Borrowed(&new))];
            if found.value.kind() == Type::Array {
                changes.extend([Change::append(Cow::Borrowed(&new)), Change::Keep(1..2)]);
            }
            for change in changes {
                let (mut quick, mut usual) = (Edits::new(usize::MAX), Edits::new(usize::MAX));
                quick.push_at(&found, change.clone(), 0).unwrap();
                usual.push(&found.location, change, 0).unwrap();
                prop_assert_eq!(quick.applied_to(&text), usual.applied_to(&text));
            }
        }
    }

    #[test]
    fn both_forms_are_edited_like_a_tree(
        mut model in values(),
        new in values(),
        rounds in prop::collection::vec(prop::collection::vec((0..14_u8, 0..9_usize, 0..4_usize), 1..30), 1..5),
    ) {
        let (mut text, new) = (canonical(&model), canonical(&new));
        let mut tree = Tree::split(&text);
        for dice in rounds {
            let (copy, old) = (tree.clone(), text.clone());
            let mut matches = find("$", tree.root()).unwrap();
            matches.extend(find("$..*", tree.root()).unwrap());
            let changes = matches.into_iter().zip(dice).filter_map(|(it, (kind, at, len))| {
                let change = match (kind, it.value.kind() == Type::Array) {
                    (0, _) if !it.location.is_empty() => Change::Remove,
                    (1, _) => Change::Replace(Cow::Borrowed(&new)),
                    (2..5, true) => Change::Splice(at..at + len, Cow::Borrowed(&new)),
                    (5..7, true) => Change::Splice(at..at + len, Cow::Borrowed(b"")),
                    (7..9, true) => Change::append(Cow::Borrowed(&new)),
                    (9, true) => Change::Keep(len..len + at),
                    _ => return None,
                };
                Some((it.location, change))
            });
            let (changes, mut edits): (Vec<_>, _) = (changes.collect(), Edits::new(usize::MAX));
            changes.iter().for_each(|(at, change)| edits.push(at, change.clone(), 0).unwrap());
            edit_model(&mut model, &mut Location::new(), &changes);
            text = edits.clone().applied_to(&text);
            tree.apply(edits);
            tree.relocate(0..100);
            prop_assert_eq!(&text, &canonical(&model));
            prop_assert_eq!((&*tree.root().text(), tree.root().size()), (&*text, text.len()));
            prop_assert_eq!(tree.root().len(), Node::of(&text).len());
            prop_assert_eq!(copy.root().text(), old);
        }
        while tree.free_some(2) > 0 {}
        prop_assert!(tree.memory_owned(usize::MAX) > 0);
    }

    #[test]
    fn any_path_finds_the_same_in_both_forms(
        value in values(),
        path in r#"\$(\.a|\.b|\.\*|\.\.[a*]|\[-?[0-3]\]|\[-?[0-3]:(-1|5)?\]|\['a"','b'\]|\[\?@\.?a?(>0|==\$\.b|=~'a')?\]){0,3}[\[\]()'?@.]?"#,
    ) {
        let text = canonical(&value);
        let found = |root| {
            let matches = find(&path, root)?.into_iter();
            Ok::<Vec<_>, Error>(matches.map(|it| (it.location, it.value.text())).collect())
        };
        let tree = Tree::split(&text);
        prop_assert_eq!(found(tree.root()), found(Node::of(&text)));
    }

    #[test]
    fn a_merge_follows_its_rfc(mut model in values(), patch in values()) {
        let (mut tree, text) = (Tree::split(&canonical(&model)), canonical(&patch));
        let (mut edits, budget) = (Edits::new(usize::MAX), &mut Budget::of(tree.root()));
        edits.merge(find("$", tree.root()).unwrap(), &parse(&text).unwrap(), budget).unwrap();
        tree.apply(edits);
        merge_model(&mut model, &patch);
        prop_assert!(tree.root().equals(Node::of(&canonical(&model))));
    }

    #[test]
    fn any_bytes_are_refused_or_become_canonical(bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0x80..0x84_u8, 0..3_u8], 0..6)) {
        if let Ok(text) = from_cbor(&bytes) {
            prop_assert_eq!(&*parse(&text).unwrap().text, &*text);
        }
    }
}

#[test]
fn cbor_has_typed_arrays_and_narrow_floats() {
    let cases: [(&[u8], &str); 8] = [
        (b"\xa2\x61a\x83\x01\x38\x63\xf6\x61\"\xf5", r#"{"a":[1,-100,null],"\"":true}"#),
        (
            b"\x9f\xf9\xbe\x00\xf9\x00\x01\xfa\x47\xc3\x50\x00\xff",
            "[-1.5,5.960464477539063e-8,100000.0]",
        ),
        (b"\x7f\x61a\x62bc\xff", "\"abc\""),
        (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
        (b"\xd8\x4d\x44\xfe\xff\x00\x01", "[-2,256]"),
        (b"\xd8\x45\x42\xfe\xff", "[65534]"),
        (b"\xd8\x55\x44\x00\x00\x20\x40", "[2.5]"),
        (b"\xda\x00\x01\x00\x00\x42\x20\x40", "[2.5]"),
    ];
    for (bytes, text) in cases {
        assert_eq!(from_cbor(bytes).unwrap(), text.as_bytes());
        assert!((0..bytes.len()).all(|len| from_cbor(&bytes[..len]).is_err()), "{text}");
    }
    let deep = [0x81; 100_000];
    for bytes in [&b"\xa1\x01\x01"[..], b"\xf9\x7c\x00", b"\x61\xff", b"\x01\x01", &deep] {
        assert!(from_cbor(bytes).is_err());
    }
}

#[test]
fn a_repeated_name_keeps_its_first_place_and_last_value() {
    let parsed = parse(br#" [ {"a":1, "b":{"x":1,"x":2}, "\u0061":3}, "\/" ] "#).unwrap();
    assert_eq!((&*parsed.text, parsed.depth), (&br#"[{"a":3,"b":{"x":2}},"/"]"#[..], 3));
    let many: String = (0..99).map(|number| format!("\"{}\":{number},", number % 50)).collect();
    assert_eq!(parse(format!("{{{many}\"\":0}}").as_bytes()).unwrap().node().len(), 51);
}

#[test]
fn work_is_bounded() {
    let nested = |depth| ["[".repeat(depth), "]".repeat(depth)].concat().into_bytes();
    assert!(parse(&nested(DEPTH_MAX + 1)).is_err() && parse_saved(&nested(DEPTH_MAX + 1)).is_ok());
    let text = nested(DEPTH_MAX);
    let root = Node::of(&text);
    let small = |path: String| Path::parse(path.as_bytes())?.find(root, &mut Budget::of(root));
    assert_eq!(small(format!("${}", "..*".repeat(9))).unwrap_err(), Error::TooMuchWork);
    assert_eq!(small(format!("${}", "[0,0]".repeat(40))).unwrap_err(), Error::TooMuchWork);
    let deepest = ["[".repeat(126), r#"{"x":1}"#.to_owned(), "]".repeat(126)].concat();
    let descents = format!("$..x{}{}", "[?$..x".repeat(15), "]".repeat(15));
    assert_eq!(find(&descents, Node::of(deepest.as_bytes())).unwrap_err(), Error::TooMuchWork);
    let letters = format!("[\"{}\"]", "a".repeat(100_000));
    let slow = find("$[?@=~'(a{30}){30}b']", Node::of(letters.as_bytes()));
    assert_eq!(slow.unwrap_err(), Error::TooMuchWork);
    assert!(matches!(small(format!("$[?{}", "(".repeat(99_999))), Err(Error::Path(_))));
    assert!(matches!(small(format!("${}", ".a".repeat(9_999))), Err(Error::Path(_))));
}
