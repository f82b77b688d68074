//! Any bytes from another region are refused or read as they would be written, and states merge in either order.

#![no_main]

use larder_regions::link::{Frames, Message};
use larder_regions::{MarksUpdate, Settings, State};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut frames = Frames::default();
    frames.push(data);
    while let Ok(Some(frame)) = frames.take() {
        read_messages(&frame);
    }
    read_messages(data);
    if let Ok(update) = MarksUpdate::decode(data) {
        assert_eq!(MarksUpdate::decode(&update.encode()), Ok(update));
    }
    if let Ok(settings) = String::from_utf8_lossy(data).parse::<Settings>() {
        assert_eq!(settings.to_string().parse(), Ok(settings));
    }
});

fn read_messages(mut bytes: &[u8]) {
    let mut known = State::default();
    while let Ok(message) = Message::decode(&mut bytes) {
        let mut written = Vec::new();
        message.encode(&mut written);
        assert_eq!(Message::decode(&mut &written[..]).as_ref(), Ok(&message));
        if let Message::Change(_, state) | Message::Repair(_, state) = message
            && let Ok(mut state) = State::decode(state)
        {
            let before = known.clone();
            known.merge(state.clone());
            state.merge(before);
            assert_eq!(known, state);
            known.cells.values().for_each(|cell| drop(cell.visible(known.head.kind)));
        }
    }
}
