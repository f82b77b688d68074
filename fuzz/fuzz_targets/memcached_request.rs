//! memcached requests from hostile bytes: no panic, progress with every request, and the same replies for any split.
#![no_main]

use larder_memcached::{Action, Decoder, KEY_BYTES_MAX, Limits, Operation, Outcome, Status};
use libfuzzer_sys::fuzz_target;

fn replies(input: &[u8], piece: usize, limits: &Limits) -> Vec<u8> {
    let (mut decoder, mut buffer, mut out) = (Decoder::default(), Vec::new(), Vec::new());
    for bytes in input.chunks(piece) {
        buffer.extend_from_slice(bytes);
        while let Some((request, used)) = decoder.next(&buffer, limits) {
            assert!(used > 0 && used <= buffer.len());
            match &request.action {
                Action::Item { operation, key, value } => {
                    assert!(limits.is_authenticated && key.len() <= KEY_BYTES_MAX);
                    let mut text = Vec::new();
                    operation.write(&mut text);
                    assert_eq!(Operation::parse(operation.verb, &text), Some(*operation));
                    let outcome = Outcome::parse(value)
                        .unwrap_or(Outcome { value, ..Outcome::of(Status::Done) });
                    request.form.write_outcome(operation, &outcome, &mut out);
                }
                Action::Close => return out,
                _ => request.form.write_done(&mut out),
            }
            buffer.drain(..used);
        }
    }
    out
}

fuzz_target!(|bytes: &[u8]| {
    let Some((first, input)) = bytes.split_first() else { return };
    // A longer line is refused only while it is incomplete.
    let input = &input[..input.len().min(2048)];
    let limits = Limits { item_bytes_max: 200, is_authenticated: first & 0x80 == 0 };
    assert_eq!(
        replies(input, usize::from(first & 0x7f) + 1, &limits),
        replies(input, usize::MAX, &limits)
    );
});
