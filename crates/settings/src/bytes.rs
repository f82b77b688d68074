//! The fields of files and messages. Numbers are big-endian, and a string follows its length.

pub use larder_base::bytes::Reader;

pub fn read_string<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    reader.u64_be().and_then(|len| reader.take(len)).ok()
}

pub fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend((string.len() as u64).to_be_bytes());
    out.extend(string);
}
