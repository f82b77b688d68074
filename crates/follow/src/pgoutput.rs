//! Decodes the messages of PostgreSQL's plugin `pgoutput`, in version 1 of its protocol and with values as text. It keeps no state.

use larder_base::bytes::{Malformed, Reader};

/// One message of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'m> {
    /// A committed transaction with this ID begins.
    Begin(u32),
    /// It ends at this position.
    Commit(u64),
    /// The columns of the following changes of a table.
    Relation(Relation),
    /// An insertion, an update or a deletion.
    Change(Change<'m>),
    /// These tables were emptied.
    Truncate(Vec<u32>),
    /// The prefix and the content of a transactional `pg_logical_emit_message`.
    Note(&'m [u8], &'m [u8]),
    /// Something that changes no row.
    Other,
}

/// A table as the stream describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// Its OID.
    pub id: u32,
    /// Each column's name, and whether the stream tells its old value.
    pub columns: Vec<(Vec<u8>, bool)>,
}

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<'m> {
    /// The table's OID.
    pub relation: u32,
    /// The row did not exist before.
    pub is_insertion: bool,
    /// The old values of the replica identity. An update leaves them out if they have not changed.
    pub old: Option<Vec<Field<'m>>>,
    /// The new row, unless it was deleted.
    pub new: Option<Vec<Field<'m>>>,
}

/// One value of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'m> {
    /// NULL, or a column outside the replica identity.
    Null,
    /// A large value that has not changed.
    Unchanged,
    /// The value as text.
    Text(&'m [u8]),
}

impl<'m> Message<'m> {
    /// Reads one message.
    ///
    /// # Errors
    /// It is damaged or of an unknown kind. Passing over it could lose a change.
    pub fn decode(bytes: &'m [u8]) -> Result<Message<'m>, Malformed> {
        let mut reader = Reader(bytes);
        let input = &mut reader;
        let message = match input.byte()? {
            b'B' => {
                let _final_position_and_time = input.take(16)?;
                Message::Begin(input.u32_be()?)
            }
            b'C' => {
                let _flags_and_start = input.take(9)?;
                let end = input.u64_be()?;
                let _time = input.take(8)?;
                Message::Commit(end)
            }
            b'R' => Message::Relation(relation(input)?),
            kind @ (b'I' | b'U' | b'D') => Message::Change(change(kind, input)?),
            b'T' => {
                let (count, _options) = (input.u32_be()?, input.byte()?);
                Message::Truncate((0..count).map(|_| input.u32_be()).collect::<Result<_, _>>()?)
            }
            b'M' => {
                let (is_transactional, _position) = (input.byte()? & 1 != 0, input.take(8)?);
                let (prefix, content) = (string(input)?, counted(input)?);
                if is_transactional { Message::Note(prefix, content) } else { Message::Other }
            }
            // The origin of a transaction, and the name of a type.
            b'O' | b'Y' => return Ok(Message::Other),
            _ => return Err(Malformed),
        };
        reader.finish(message)
    }
}

fn string<'m>(input: &mut Reader<'m>) -> Result<&'m [u8], Malformed> {
    let text = input.take(input.0.iter().position(|it| *it == 0).ok_or(Malformed)?)?;
    input.byte().map(|_| text)
}

fn counted<'m>(input: &mut Reader<'m>) -> Result<&'m [u8], Malformed> {
    let len = input.u32_be()?;
    input.take(len)
}

fn relation(input: &mut Reader<'_>) -> Result<Relation, Malformed> {
    let id = input.u32_be()?;
    let _schema = string(input)?;
    let _name = string(input)?;
    let _identity = input.byte()?;
    let columns = (0..input.u16_be()?).map(|_| {
        let flags = input.byte()?;
        let name = string(input)?;
        let _type_and_modifier = input.take(8)?;
        Ok((name.to_vec(), flags & 1 != 0))
    });
    Ok(Relation { id, columns: columns.collect::<Result<_, _>>()? })
}

fn change<'m>(kind: u8, input: &mut Reader<'m>) -> Result<Change<'m>, Malformed> {
    let relation = input.u32_be()?;
    let has_old = kind == b'D' || (kind == b'U' && !input.0.starts_with(b"N"));
    let old = has_old.then(|| row(input, b"KO")).transpose()?;
    let new = (kind != b'D').then(|| row(input, b"N")).transpose()?;
    Ok(Change { relation, is_insertion: kind == b'I', old, new })
}

fn row<'m>(input: &mut Reader<'m>, labels: &[u8]) -> Result<Vec<Field<'m>>, Malformed> {
    if !labels.contains(&input.byte()?) {
        return Err(Malformed);
    }
    let count = usize::from(input.u16_be()?);
    let mut fields = Vec::with_capacity(count.min(input.0.len()));
    for _ in 0..count {
        fields.push(match input.byte()? {
            b'n' => Field::Null,
            b'u' => Field::Unchanged,
            b't' => Field::Text(counted(input)?),
            _ => return Err(Malformed),
        });
    }
    Ok(fields)
}

#[cfg(test)]
pub(crate) mod tests;
