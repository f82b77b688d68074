//! A node that sends anything on a trunk: no panic, and the same streams and output for any split of its bytes.
#![no_main]

use larder_forward::trunk::served::Streams;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Some((step, bytes)) = bytes.split_first() else { return };
    let outcome = |step: usize| {
        let mut streams = Streams::default();
        let result = bytes.chunks(step).try_for_each(|piece| streams.receive(piece));
        let mut read = Vec::new();
        while let Some(id) = streams.accept() {
            let mut buffer = vec![0; bytes.len()];
            streams.watch(id, id);
            read.push((
                streams.read(id, &mut buffer),
                streams.write(id, &buffer),
                streams.poll(),
                buffer,
            ));
            streams.close(id);
        }
        (result, read, streams.unsent().to_vec())
    };
    assert_eq!(outcome(usize::from(*step) + 1), outcome(usize::MAX));
});
