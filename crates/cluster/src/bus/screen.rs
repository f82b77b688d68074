//! Checks the release of the node at the other end of a link, before the membership code gets any message from it. To that code,
//! a rejected node is silent.
//!
//! Redis and Valkey send no [`status::PRESENT`], and always pass. A Larder node that names no [`Header::release`] is too old.

use larder_base::release::Release;

use super::reader::{Framing, framing};
use super::{Decoded, Header, SIGNATURE, SenderState, UNKNOWN_SENDER_BYTES_MAX, decode, status};

/// The check of one link.
#[derive(Debug, Default)]
pub struct Screen {
    state: State,
    /// The beginning of the first message.
    held: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Reading,
    Admitted,
    Rejected,
}

impl Screen {
    /// Takes bytes of the link, and returns those that may pass. The call that rejects the link also returns its first header.
    pub fn pass(&mut self, bytes: Vec<u8>) -> (Vec<u8>, Option<Box<Header>>) {
        match self.state {
            State::Admitted => (bytes, None),
            State::Rejected => (Vec::new(), None),
            State::Reading => {
                self.held.extend(bytes);
                self.read()
            }
        }
    }

    fn read(&mut self) -> (Vec<u8>, Option<Box<Header>>) {
        let mut passed = 0;
        loop {
            match first_frame(self.held.get(passed..).unwrap_or_default()) {
                First::Incomplete => return (self.held.drain(..passed).collect(), None),
                First::Introduction(len) => passed += len,
                First::Other => {
                    self.state = State::Admitted;
                    return (std::mem::take(&mut self.held), None);
                }
                First::TooOld(header) => {
                    self.state = State::Rejected;
                    self.held.truncate(passed);
                    return (std::mem::take(&mut self.held), Some(header));
                }
            }
        }
    }

    /// The bytes that wait for the rest of the first message.
    #[must_use]
    pub fn held(&self) -> &[u8] {
        &self.held
    }

    /// Whether nothing is to be sent on the link either.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        self.state == State::Rejected
    }
}

enum First {
    Incomplete,
    /// A step of the handshake with a seed, which says nothing about the release.
    Introduction(usize),
    /// A message of a node that is outside the window.
    TooOld(Box<Header>),
    /// Any other message, or bytes that the link's reader is to deal with.
    Other,
}

fn first_frame(bytes: &[u8]) -> First {
    let Some(start) = bytes.first_chunk() else {
        let may_be_frame = bytes.iter().zip(SIGNATURE).all(|(byte, expected)| byte == expected);
        return if may_be_frame { First::Incomplete } else { First::Other };
    };
    let len = match framing(start, SenderState::Member) {
        Ok(Framing::Read(len)) if len <= UNKNOWN_SENDER_BYTES_MAX => len,
        Ok(_) | Err(_) => return First::Other,
    };
    match bytes.get(..len).map(decode) {
        None => First::Incomplete,
        Some(Ok(Decoded::Introduction(_))) => First::Introduction(len),
        Some(Ok(Decoded::Full(it))) if is_too_old(&it.header) => First::TooOld(Box::new(it.header)),
        Some(Ok(Decoded::Full(_) | Decoded::Light(_) | Decoded::OtherVersion) | Err(_)) => {
            First::Other
        }
    }
}

fn is_too_old(header: &Header) -> bool {
    header.status & status::PRESENT != 0 && header.release.is_none_or(Release::is_too_old)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::bus::tests::header;
    use crate::bus::{Body, ExtensionSet, Extensions, Introduction, Kind, Message, encode};

    /// A PING as Larder 0.`minor` sends it to a member, or as Redis does for 0.
    fn ping(minor: u8) -> Vec<u8> {
        let header = Header {
            status: if minor == 0 { 0 } else { status::PRESENT },
            release: (minor >= 7).then_some(Release::new(0, minor)),
            ..header()
        };
        let extensions = Extensions::default();
        let body = Body::Heartbeat { kind: Kind::Ping, gossip: Vec::new(), extensions };
        encode(&Message { header, body }, ExtensionSet::Larder)
    }

    #[test]
    fn the_first_message_decides_by_the_release_of_its_sender() {
        let hello = Introduction::Hello.encode();
        for minor in 0..=9 {
            let mut screen = Screen::default();
            let all = [hello.clone(), ping(minor)].concat();
            let (passed, rejected) = screen.pass(all.clone());
            let is_too_old = minor > 0 && Release::new(0, minor).is_too_old();
            assert_eq!((rejected.is_some(), screen.is_rejected()), (is_too_old, is_too_old));
            assert_eq!(&passed, if is_too_old { &hello } else { &all });
            assert_eq!(screen.pass(ping(minor)).0.is_empty(), is_too_old);
        }
    }

    proptest! {
        #[test]
        fn a_link_that_is_not_rejected_loses_no_byte(
            minor in 0..9u8,
            changes in prop::collection::vec((0..4600usize, any::<u8>()), 0..6),
            size in 1..3000usize,
        ) {
            let mut bytes = [Introduction::Hello.encode(), ping(minor), ping(minor)].concat();
            for (at, byte) in changes {
                bytes[at] = byte;
            }
            let mut screen = Screen::default();
            let mut passed: Vec<u8> =
                bytes.chunks(size).flat_map(|piece| screen.pass(piece.to_vec()).0).collect();
            if !screen.is_rejected() {
                passed.extend(screen.held());
                prop_assert_eq!(passed, bytes);
            }
        }
    }
}
