//! Checks the release of the node at the other end of a link, before the membership code gets any message from it. To that code,
//! a rejected node is silent, and one that is being asked is slow.
//!
//! | Sender | Sign in its first message |
//! |---|---|
//! | Redis or Valkey | No [`status::PRESENT`] |
//! | 0.7 or later | [`Header::release`] |
//! | 0.6 | [`Header::reads_short`] |
//! | 0.3 or earlier | Larder's extensions, without the state of its disk. It sends them only to nodes that it has heard. |
//! | 0.4 or 0.5 | None, so the runtime must ask it |

use larder_base::release::Release;

use super::reader::{Framing, framing};
use super::{
    Body, CONTROL_FRAME_BYTES_MAX, Decoded, Header, Message, SIGNATURE, SenderState,
    UNKNOWN_SENDER_BYTES_MAX, decode, status,
};

/// The newest release whose header has no sign.
const UNMARKED: Release = Release::new(0, 5);

/// The check of one link.
#[derive(Debug, Default)]
pub struct Screen {
    state: State,
    held: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Reading,
    Asking,
    Admitted,
    Rejected,
}

/// A sender that was not admitted, with the header of its first message.
#[derive(Debug, PartialEq, Eq)]
pub enum Suspect {
    /// It is outside the window, and the link is rejected.
    TooOld(Box<Header>),
    /// Its bytes are held until [`Screen::admit`] or [`Screen::reject`].
    Unclear(Box<Header>),
}

impl Screen {
    /// Takes bytes of the link, and returns those that may pass. A link yields at most one suspect.
    pub fn pass(&mut self, bytes: Vec<u8>) -> (Vec<u8>, Option<Suspect>) {
        match self.state {
            State::Admitted => (bytes, None),
            State::Rejected => (Vec::new(), None),
            State::Asking => {
                self.held.extend(bytes);
                let is_full = self.held.len() > CONTROL_FRAME_BYTES_MAX;
                (if is_full { self.admit() } else { Vec::new() }, None)
            }
            State::Reading => {
                self.held.extend(bytes);
                self.read()
            }
        }
    }

    fn read(&mut self) -> (Vec<u8>, Option<Suspect>) {
        let mut passed = 0;
        let suspect = loop {
            match first_frame(self.held.get(passed..).unwrap_or_default()) {
                First::Incomplete => break None,
                First::Introduction(len) => passed += len,
                First::Other(None) => return (self.admit(), None),
                First::Other(suspect) => break suspect,
            }
        };
        let bytes = self.held.drain(..passed).collect();
        match suspect {
            Some(Suspect::TooOld(_)) => self.reject(),
            Some(Suspect::Unclear(_)) => self.state = State::Asking,
            None => {}
        }
        (bytes, suspect)
    }

    /// Lets all further bytes pass, and returns those that were held.
    pub fn admit(&mut self) -> Vec<u8> {
        self.state = State::Admitted;
        std::mem::take(&mut self.held)
    }

    /// Drops the bytes that were held, and all further ones.
    pub fn reject(&mut self) {
        *self = Screen { state: State::Rejected, held: Vec::new() };
    }

    /// Whether no message has come yet.
    #[must_use]
    pub fn is_reading(&self) -> bool {
        self.state == State::Reading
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
    /// A message, or bytes that the link's reader is to deal with.
    Other(Option<Suspect>),
}

fn first_frame(bytes: &[u8]) -> First {
    let Some(start) = bytes.first_chunk() else {
        let may_be_frame = bytes.iter().zip(SIGNATURE).all(|(byte, expected)| byte == expected);
        return if may_be_frame { First::Incomplete } else { First::Other(None) };
    };
    let len = match framing(start, SenderState::Member) {
        Ok(Framing::Read(len)) if len <= UNKNOWN_SENDER_BYTES_MAX => len,
        Ok(_) | Err(_) => return First::Other(None),
    };
    match bytes.get(..len).map(decode) {
        None => First::Incomplete,
        Some(Ok(Decoded::Introduction(_))) => First::Introduction(len),
        Some(Ok(Decoded::Full(message))) => First::Other(suspect(message)),
        Some(Ok(Decoded::Light(_) | Decoded::OtherVersion) | Err(_)) => First::Other(None),
    }
}

fn suspect(Message { header, body }: Message) -> Option<Suspect> {
    if header.status & status::PRESENT == 0 {
        return None;
    }
    let omits_disk = matches!(&body, Body::Heartbeat { extensions, .. }
        if extensions.upkeep.is_some() && extensions.services.and_then(|it| it.disk_works).is_none());
    let newest_possible = match header.release {
        Some(release) => release,
        None if header.reads_short => Release::new(0, 6),
        None if omits_disk => Release::new(0, 3),
        None => UNMARKED,
    };
    if newest_possible.is_too_old() {
        return Some(Suspect::TooOld(Box::new(header)));
    }
    (newest_possible == UNMARKED).then(|| Suspect::Unclear(Box::new(header)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::bus::tests::header;
    use crate::bus::{
        ExtensionSet, Extensions, Introduction, Kind, ServiceNotice, UpkeepNotice, encode,
    };

    /// A PING as Larder 0.`minor` sends it to a member, or as Redis does for 0.
    fn ping(minor: u8) -> Vec<u8> {
        let header = Header {
            status: if minor == 0 { 0 } else { status::PRESENT },
            reads_short: minor >= 6,
            release: (minor >= 7).then_some(Release::new(0, minor)),
            ..header()
        };
        let disk_works = (minor >= 4).then_some(true);
        let extensions = Extensions {
            upkeep: (minor >= 1).then(UpkeepNotice::default),
            services: (minor >= 3).then(|| ServiceNotice { disk_works, ..Default::default() }),
            ..Extensions::default()
        };
        let body = Body::Heartbeat { kind: Kind::Ping, gossip: Vec::new(), extensions };
        encode(&Message { header, body }, ExtensionSet::Larder)
    }

    #[test]
    fn the_first_message_decides_by_the_release_of_its_sender() {
        let hello = Introduction::Hello.encode();
        for minor in 0..=9 {
            let mut screen = Screen::default();
            let all = [hello.clone(), ping(minor)].concat();
            let (passed, suspect) = screen.pass(all.clone());
            match minor {
                1..=3 => {
                    assert!(matches!(suspect, Some(Suspect::TooOld(_))) && screen.is_rejected());
                    assert_eq!(screen.pass(ping(minor)), (Vec::new(), None));
                }
                4 | 5 => {
                    assert!(matches!(suspect, Some(Suspect::Unclear(_))) && passed == hello);
                    assert_eq!(screen.pass(vec![7]), (Vec::new(), None));
                    assert_eq!(screen.admit(), [ping(minor), vec![7]].concat());
                }
                _ => assert_eq!((passed, suspect), (all, None)),
            }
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
                passed.extend(screen.admit());
                prop_assert_eq!(passed, bytes);
            }
        }
    }
}
