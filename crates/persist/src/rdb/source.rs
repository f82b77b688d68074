//! The bytes of a file, which Valkey 9.2 may have compressed as a whole. Such a file is an envelope of seven bytes, and then one
//! standard frame of LZ4 or zstd that holds an RDB file without a checksum.

use std::io::{self, BufRead, BufReader, Chain, Cursor, ErrorKind, Read};

use lz4_flex::frame::FrameDecoder;

use super::Reason;

/// The envelope, and the frame up to its flags.
pub(super) const HEAD_BYTES: usize = 12;
pub(super) const MAGIC: &[u8] = b"VCS";
/// Both formats have this flag in the byte behind their magic number.
const HAS_CHECKSUM: u8 = 1 << 2;
const BUFFER_BYTES: usize = 64 << 10;

pub(super) enum Source<R: BufRead> {
    Plain(R),
    Compressed(Box<BufReader<Frame<R>>>),
}

/// Decompresses one frame, and takes no byte behind it.
pub(super) struct Frame<R: BufRead> {
    decoder: Decoder<R>,
    has_checksum: bool,
    has_ended: bool,
    /// A decoder that has failed would go on at a wrong place, so the error is repeated.
    failure: Option<(ErrorKind, String)>,
}

enum Decoder<R: BufRead> {
    Lz4(FrameDecoder<Counted<R>>),
    Zstd(zstd::stream::read::Decoder<'static, Counted<R>>),
}

/// The compressed bytes. Their end is an error, because a decoder may take it for the end of its frame.
struct Counted<R> {
    bytes: Chain<Cursor<[u8; 5]>, R>,
    offset: u64,
}

impl<R: BufRead> Source<R> {
    /// For a file that begins with [`MAGIC`]. `rest` is what follows its head.
    pub fn compressed(head: [u8; HEAD_BYTES], rest: R) -> Result<Source<R>, Reason> {
        // The envelope has its version, the codec, a reserved byte, and the kind of its contents.
        let [_, _, _, 1, codec @ (1 | 2), 0, 1, start @ ..] = head else {
            return Err(Reason::Unsupported("this kind of Valkey's compressed files"));
        };
        let [.., flags] = start;
        let offset = (HEAD_BYTES - start.len()) as u64;
        let counted = Counted { bytes: Cursor::new(start).chain(rest), offset };
        let decoder = match codec {
            1 => Decoder::Lz4(FrameDecoder::new(counted)),
            _ => Decoder::Zstd(zstd::stream::read::Decoder::with_buffer(counted)?.single_frame()),
        };
        let has_checksum = flags & HAS_CHECKSUM != 0;
        let frame = Frame { decoder, has_checksum, has_ended: false, failure: None };
        Ok(Source::Compressed(Box::new(BufReader::with_capacity(BUFFER_BYTES, frame))))
    }

    /// How many bytes of a compressed file have been read.
    pub fn compressed_offset(&self) -> Option<u64> {
        let Source::Compressed(frame) = self else { return None };
        Some(match &frame.get_ref().decoder {
            Decoder::Lz4(decoder) => decoder.get_ref().offset,
            Decoder::Zstd(decoder) => decoder.get_ref().offset,
        })
    }

    /// Reads the end of a frame whose contents have been consumed. Returns whether a checksum has confirmed them.
    pub fn finish(&mut self) -> Result<bool, Reason> {
        let Source::Compressed(frame) = self else { return Ok(false) };
        match frame.fill_buf()? {
            [] => Ok(frame.get_ref().has_checksum),
            _ => Err(Reason::Invalid("compressed bytes behind the end")),
        }
    }

    pub fn into_inner(self) -> R {
        let counted = match self {
            Source::Plain(source) => return source,
            Source::Compressed(frame) => match frame.into_inner().decoder {
                Decoder::Lz4(decoder) => decoder.into_inner(),
                Decoder::Zstd(decoder) => decoder.finish(),
            },
        };
        counted.bytes.into_inner().1
    }
}

impl<R: BufRead> BufRead for Source<R> {
    #[inline]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        match self {
            Source::Plain(source) => source.fill_buf(),
            Source::Compressed(frame) => frame.fill_buf(),
        }
    }

    #[inline]
    fn consume(&mut self, count: usize) {
        match self {
            Source::Plain(source) => source.consume(count),
            Source::Compressed(frame) => frame.consume(count),
        }
    }
}

impl<R: BufRead> Read for Source<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self {
            Source::Plain(source) => source.read(out),
            Source::Compressed(frame) => frame.read(out),
        }
    }
}

impl<R: BufRead> Read for Frame<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Some((kind, text)) = &self.failure {
            return Err(io::Error::new(*kind, text.clone()));
        }
        let read = match &mut self.decoder {
            _ if self.has_ended => Ok(0),
            Decoder::Lz4(decoder) => decoder.read(out),
            Decoder::Zstd(decoder) => decoder.read(out),
        };
        self.has_ended = matches!(read, Ok(0));
        read.map_err(|error| {
            let text = format!("cannot decompress the file: {error}");
            self.failure = Some((error.kind(), text.clone()));
            io::Error::new(error.kind(), text)
        })
    }
}

impl<R: BufRead> BufRead for Counted<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        loop {
            match self.bytes.fill_buf() {
                Ok([]) => return Err(io::Error::new(ErrorKind::InvalidData, "unexpected end")),
                Ok(_) => return self.bytes.fill_buf(),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn consume(&mut self, count: usize) {
        self.bytes.consume(count);
        self.offset += count as u64;
    }
}

impl<R: BufRead> Read for Counted<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}
