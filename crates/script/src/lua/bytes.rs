//! The bytes of a string. Most strings of scripts are short keys, names and numbers, which need no allocation of their own.

/// The longest string that is stored inline.
const INLINE_MAX: usize = 30;

/// The contents of one string in the heap.
#[derive(Debug)]
pub enum Bytes {
    Inline(Inline),
    Boxed(Box<[u8]>),
}

/// A short string. The bytes after its end are zero, so two are compared as a whole.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inline {
    len: u8,
    bytes: [u8; INLINE_MAX],
}

impl Default for Bytes {
    fn default() -> Bytes {
        Bytes::Inline(Inline::default())
    }
}

impl Bytes {
    /// Gives an empty string its contents.
    #[inline]
    pub fn fill(&mut self, text: &[u8]) {
        if let Bytes::Inline(Inline { len: len @ 0, bytes }) = self
            && let (Some(room), Ok(count)) = (bytes.get_mut(..text.len()), u8::try_from(text.len()))
        {
            room.copy_from_slice(text);
            *len = count;
        } else {
            *self = Bytes::Boxed(text.into());
        }
    }
}

impl From<&[u8]> for Bytes {
    #[inline]
    fn from(text: &[u8]) -> Bytes {
        let mut bytes = Bytes::default();
        bytes.fill(text);
        bytes
    }
}

impl From<Vec<u8>> for Bytes {
    #[inline]
    fn from(text: Vec<u8>) -> Bytes {
        if text.len() <= INLINE_MAX { text.as_slice().into() } else { Bytes::Boxed(text.into()) }
    }
}

impl std::ops::Deref for Bytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Bytes::Inline(Inline { len, bytes }) => bytes.split_at(usize::from(*len)).0,
            Bytes::Boxed(bytes) => bytes,
        }
    }
}
