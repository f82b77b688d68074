//! One method with one dictionary, or with none.

use std::cell::RefCell;

use zstd::zstd_safe::{CCtx, CDict, DCtx, DDict};

use crate::Method;

/// Writes pay for the level, and with a dictionary higher ones gain little.
const ZSTD_LEVEL: i32 = 3;
/// LZ4 reads its whole dictionary for every value, so it gets only the end, where the trainer puts the most useful part.
const LZ4_DICTIONARY_MAX: usize = 4 << 10;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub enum Codec {
    Zstd(Option<(CDict<'static>, DDict<'static>)>),
    Lz4(Vec<u8>),
}

impl Codec {
    /// `None` if the library cannot use the dictionary.
    pub fn new(method: Method, dictionary: &[u8]) -> Option<Codec> {
        Some(match method {
            Method::Zstd => {
                let for_writing = CDict::try_create(dictionary, ZSTD_LEVEL)?;
                Codec::Zstd(Some((for_writing, DDict::try_create(dictionary)?)))
            }
            Method::Lz4 => Codec::Lz4(
                dictionary.get(dictionary.len().saturating_sub(LZ4_DICTIONARY_MAX)..)?.to_vec(),
            ),
        })
    }

    pub fn method(&self) -> Method {
        match self {
            Codec::Zstd(_) => Method::Zstd,
            Codec::Lz4(_) => Method::Lz4,
        }
    }

    /// Replaces the contents of `out` by the compressed value. False if the library fails.
    pub fn compress(&self, value: &[u8], out: &mut Vec<u8>) -> bool {
        out.clear();
        match self {
            Codec::Zstd(dictionary) => {
                out.reserve(zstd::zstd_safe::compress_bound(value.len()));
                let written = COMPRESSOR.with_borrow_mut(|context| match dictionary {
                    Some((dictionary, _)) => context.compress_using_cdict(out, value, dictionary),
                    None => context.compress(out, value, ZSTD_LEVEL),
                });
                written.is_ok()
            }
            Codec::Lz4(dictionary) => {
                out.resize(lz4_flex::block::get_maximum_output_size(value.len()), 0);
                let written = lz4_flex::block::compress_into_with_dict(value, out, dictionary);
                written.map(|len| out.truncate(len)).is_ok()
            }
        }
    }

    /// Whether that filled `out` exactly.
    pub fn decompress(&self, packed: &[u8], out: &mut [u8]) -> bool {
        let written = match self {
            Codec::Zstd(dictionary) => DECOMPRESSOR.with_borrow_mut(|context| match dictionary {
                Some((_, dictionary)) => {
                    context.decompress_using_ddict(out, packed, dictionary).ok()
                }
                None => context.decompress(out, packed).ok(),
            }),
            Codec::Lz4(dictionary) => {
                lz4_flex::block::decompress_into_with_dict(packed, out, dictionary).ok()
            }
        };
        written == Some(out.len())
    }
}
