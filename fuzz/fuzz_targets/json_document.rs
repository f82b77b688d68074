//! A path, a line feed and a document, as text or CBOR: no panic, canonical text stays as it is, and an edit of all matches
//! gives the same valid document in one piece and in several.
#![no_main]

use larder_store::json::{self, Budget, Change, Edits, Node, Path, Tree};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let (path, input) = bytes.split_at(memchr::memchr(b'\n', bytes).map_or(0, |at| at + 1));
    let path = Path::parse(path.trim_ascii_end());
    let text =
        json::parse(input).map(|it| it.text.into_owned()).or_else(|_| json::from_cbor(input));
    let Ok(text) = text else { return };
    let parsed = json::parse_saved(&text).expect("canonical text is valid");
    assert_eq!(parsed.text, text);
    let (root, mut edits) = (Node::of(&text), Edits::new(1 << 20));
    let mut budget = Budget::of(root);
    let Ok(matches) = path.and_then(|path| path.find(root, &mut budget)) else { return };
    let collected = match input.len() % 2 {
        0 => edits.merge(matches, &parsed, &mut budget),
        _ => {
            // The root cannot be removed. JSON.DEL deletes the key instead.
            let mut removable = matches.iter().filter(|it| !it.location.is_empty());
            removable.try_for_each(|it| edits.push(&it.location, Change::Remove, 0))
        }
    };
    if collected.is_ok() {
        let (mut tree, edited) = (Tree::split(&text), edits.clone().applied_to(&text));
        tree.apply(edits);
        assert_eq!(tree.root().text(), edited);
        assert_eq!(json::parse_saved(&edited).expect("an edit leaves valid text").text, edited);
    }
});
