//! The messages in which two nodes prove the cluster's secret to each other and then exchange their maps.
//!
//! | Sender | Step | Content |
//! |---|---|---|
//! | Caller | `Hello` | The caller's nonce, which every message repeats; one more byte asks for a public exchange |
//! | Responder | `Challenge` | The responder's nonce |
//! | Caller | `Proof` | Sealed: the digest of the caller's map |
//! | Responder | `Welcome` or `Refused` | Sealed: the responder's map, or nothing if the digests are equal |
//! | Caller | `Offer` | Sealed: the caller's map. For a change, or for a primary that has lost it. |
//! | Responder | `Stored` | Sealed: nothing |
//!
//! On the client port, requests without a login are small. There the caller sends the beginning of a long `Offer` as `Piece`s, each
//! of which the responder answers with an empty `Piece`. A replica whose map has diverged from its primary's offers nothing.
//!
//! Sealed content is encrypted with AES-256-CBC and then signed with HMAC-SHA-256. Both keys derive from the secret, the step, both
//! nonces and the responder's name, so a recorded message is useless and a host that relays the exchange reads nothing. The
//! caller proves first, so a stranger who connects gets nothing to test guesses against. A public exchange takes the same steps
//! with a secret that everybody knows.

use std::fmt;

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::map::NodeName;

const BLOCK_BYTES: usize = 16;

/// The most content in a message to a client port.
pub const PIECE_BYTES: usize = 8192;

/// A number that is used in one exchange only.
pub type Nonce = [u8; 32];

/// The secret that the nodes share. `Debug` does not show it.
#[derive(Clone, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Returns `None` for an empty string.
    #[must_use]
    pub fn new(bytes: &[u8]) -> Option<Secret> {
        (!bytes.is_empty()).then(|| Secret(bytes.to_vec()))
    }

    /// What stands in for the secret in a public exchange.
    pub(crate) fn public() -> Secret {
        Secret(b"public".to_vec())
    }

    /// A message from which only a node with this password gets the secret, and which only such a node can have made.
    #[must_use]
    pub fn seal_with(&self, password: &[u8], nonce: Nonce) -> Vec<u8> {
        Session::of_password(password, nonce).seal(Step::Return, &self.0)
    }

    /// The secret in such a message.
    #[must_use]
    pub fn open_with(password: &[u8], message: &Message<'_>) -> Option<Secret> {
        Secret::new(&Session::of_password(password, message.call).open(message)?)
    }

    /// The secret itself.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for Secret {
    /// Compares hashes, so that the time it takes does not reveal a common prefix.
    fn eq(&self, other: &Secret) -> bool {
        Sha256::digest(&self.0) == Sha256::digest(&other.0)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("****")
    }
}

/// The steps of an exchange, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The caller asks for a challenge.
    Hello = 1,
    /// The responder sends its nonce.
    Challenge = 2,
    /// The caller proves the secret.
    Proof = 3,
    /// The responder proves the secret.
    Welcome = 4,
    /// The caller asks the responder to merge and store a map.
    Offer = 5,
    /// The responder has stored it.
    Stored = 6,
    /// The responder has another secret, or none.
    Refused = 7,
    /// A part of the sealed content of an offer, or its receipt.
    Piece = 8,
    /// Outside any exchange: a replica returns the secret to its primary. See [`Secret::seal_with`].
    Return = 9,
}

/// One message: the step's number, the caller's nonce, and the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'m> {
    /// Its place in the exchange.
    pub step: Step,
    /// The caller's nonce, which identifies the exchange.
    pub call: Nonce,
    /// The content, which is sealed in most steps.
    pub content: &'m [u8],
}

impl<'m> Message<'m> {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [&[self.step as u8][..], &self.call, self.content].concat()
    }

    /// Reads a message.
    #[must_use]
    pub fn decode(bytes: &'m [u8]) -> Option<Message<'m>> {
        use Step::{Challenge, Hello, Offer, Piece, Proof, Refused, Return, Stored, Welcome};
        let (number, rest) = bytes.split_first()?;
        let steps = [Hello, Challenge, Proof, Welcome, Offer, Stored, Refused, Piece, Return];
        let step = steps.into_iter().find(|step| *step as u8 == *number)?;
        let (call, content) = rest.split_first_chunk()?;
        Some(Message { step, call: *call, content })
    }
}

/// The keys of one exchange.
#[derive(Clone)]
pub struct Session {
    call: Nonce,
    key: [u8; 32],
}

impl Session {
    /// Both sides derive the same keys if they have the same secret and mean the same responder.
    #[must_use]
    pub fn new(secret: &Secret, call: Nonce, challenge: &Nonce, responder: &NodeName) -> Session {
        let key = derive(&secret.0, &[b"larder settings", &call, challenge, responder]);
        Session { call, key }
    }

    /// The password is not the HMAC's key, because a long key is replaced by its SHA-256, which ACL LIST shows.
    fn of_password(password: &[u8], call: Nonce) -> Session {
        Session { call, key: derive(&call, &[b"larder returned secret", password]) }
    }

    /// The encoded message of a step with sealed content. Each step may be sealed only once, since the IV is constant.
    #[must_use]
    pub fn seal(&self, step: Step, plain: &[u8]) -> Vec<u8> {
        let mut sealed = plain.to_vec();
        sealed.resize((plain.len() + 1).next_multiple_of(BLOCK_BYTES), 0);
        let key = self.key_for(step, b"cipher");
        let cipher = cbc::Encryptor::<aes::Aes256>::new(&key.into(), &[0; BLOCK_BYTES].into());
        let is_padded = cipher.encrypt_padded::<Pkcs7>(&mut sealed, plain.len()).is_ok();
        assert!(is_padded, "the buffer has room for the padding");
        sealed.extend(derive(&self.key_for(step, b"tag"), &[&sealed]));
        Message { step, call: self.call, content: &sealed }.encode()
    }

    /// The plain content of a message, if the other side of this exchange has sealed it.
    #[must_use]
    pub fn open(&self, message: &Message<'_>) -> Option<Vec<u8>> {
        let (sealed, tag) = message.content.split_last_chunk::<32>()?;
        mac(&self.key_for(message.step, b"tag"), &[sealed]).verify_slice(tag).ok()?;
        let key = self.key_for(message.step, b"cipher");
        let cipher = cbc::Decryptor::<aes::Aes256>::new(&key.into(), &[0; BLOCK_BYTES].into());
        Some(cipher.decrypt_padded::<Pkcs7>(&mut sealed.to_vec()).ok()?.to_vec())
    }

    fn key_for(&self, step: Step, purpose: &[u8]) -> [u8; 32] {
        derive(&self.key, &[&[step as u8], purpose])
    }
}

/// The HMAC-SHA-256 of some strings.
pub(crate) fn derive(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    mac(key, parts).finalize().into_bytes().into()
}

fn mac(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let Ok(mac) = Hmac::<Sha256>::new_from_slice(key) else {
        unreachable!("HMAC accepts keys of any length")
    };
    parts.iter().fold(mac, Mac::chain_update)
}
