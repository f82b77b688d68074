//! The arguments of CACHE.MARK, for the follower that writes them and the server that reads them.

use std::sync::Arc;

use larder_base::number::parse_u64;

use crate::{Advance, Known, tags};

/// The most tags of one request.
pub const TAGS_MAX: usize = 16_384;
/// The most names of one source.
pub const NAMES_MAX: usize = 65_536;
/// The longest source.
pub const SOURCE_BYTES_MAX: usize = 128;
const WORD_BYTES_MAX: usize = 255;

const SYNTAX: &str = "ERR CACHE.MARK takes a source and then REPORT, FORGET, or HISTORY id OLDEST position FROM position TO position AT time <KNOWN count name@version... | SAME digest> TAGS count tag...";

/// The words after the command's name.
pub struct Request<'w> {
    /// The source, such as `pg/shop`.
    pub source: &'w [u8],
    /// What is asked.
    pub task: Task<'w>,
}

/// What a request asks for.
pub enum Task<'w> {
    /// The state of the marks, and the counts of deleted entries.
    Report,
    /// To drop the marks.
    Forget,
    /// To invalidate tags and move the marks.
    Advance(Move<'w>),
}

/// The arguments that move the marks.
pub struct Move<'w> {
    numbers: Advance,
    /// Still as words, because a long request is read again at each of its turns.
    names: Option<&'w [&'w [u8]]>,
    /// The tags of the commits.
    pub tags: &'w [&'w [u8]],
}

impl Move<'_> {
    /// What the follower says. No mark gets a time after `now`.
    pub fn advance(&self, now: u64) -> Advance {
        let pair = |word: &&[u8]| split(word).map(|(name, it)| (name.to_vec(), it.to_vec()));
        let known = self.names.map(|names| Arc::new(Known::new(names.iter().filter_map(pair))));
        let digest = known.as_ref().map_or(self.numbers.digest, |it| it.digest());
        Advance { time: self.numbers.time.min(now), digest, known, ..self.numbers }
    }
}

fn split(word: &[u8]) -> Option<(&[u8], &[u8])> {
    let (name, version) = word.split_at_checked(word.iter().position(|it| *it == b'@')?)?;
    Some((name, version.get(1..)?))
}

/// The words that have not been read yet.
struct Words<'w>(&'w [&'w [u8]]);

impl<'w> Words<'w> {
    fn number(&mut self, option: &str) -> Option<u64> {
        let ([name, value], rest) = self.0.split_first_chunk()?;
        let number = parse_u64(value).filter(|_| name.eq_ignore_ascii_case(option.as_bytes()))?;
        self.0 = rest;
        Some(number)
    }

    fn list(&mut self, option: &str) -> Option<&'w [&'w [u8]]> {
        let count = usize::try_from(self.number(option)?).ok()?;
        let (list, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(list)
    }

    fn into_move(mut self) -> Option<Move<'w>> {
        let [history, oldest, from, to, time] =
            ["HISTORY", "OLDEST", "FROM", "TO", "AT"].map(|it| self.number(it));
        let (digest, names) = match self.number("SAME") {
            Some(digest) => (digest, None),
            None => (0, Some(self.list("KNOWN")?)),
        };
        let history = history?;
        let oldest = oldest?;
        let from = from?;
        let to = to?;
        let time = time?;
        let numbers = Advance { history, oldest, from, to, time, digest, known: None };
        let tags = self.list("TAGS")?;
        self.0.is_empty().then_some(Move { numbers, names, tags })
    }
}

impl<'w> Request<'w> {
    /// Reads the words after the command's name.
    ///
    /// # Errors
    /// The client's reply.
    pub fn parse(words: &'w [&'w [u8]]) -> Result<Request<'w>, &'static str> {
        let (&source, rest) = words.split_first().ok_or(SYNTAX)?;
        let is_plain =
            |byte: &u8| !byte.is_ascii() || byte.is_ascii_alphanumeric() || b"_-%".contains(byte);
        let name = source.strip_prefix(tags::PREFIX.as_bytes()).unwrap_or_default();
        if name.is_empty() || source.len() > SOURCE_BYTES_MAX || !name.iter().all(is_plain) {
            return Err(
                "ERR the source must be pg/ and a name of letters, digits, _, - and %, in at most 128 bytes",
            );
        }
        let task = match rest {
            [word] if word.eq_ignore_ascii_case(b"REPORT") => Task::Report,
            [word] if word.eq_ignore_ascii_case(b"FORGET") => Task::Forget,
            _ => Task::Advance(check(source, Words(rest).into_move().ok_or(SYNTAX)?)?),
        };
        Ok(Request { source, task })
    }
}

fn check<'w>(source: &[u8], request: Move<'w>) -> Result<Move<'w>, &'static str> {
    let (Advance { oldest, from, to, .. }, names) =
        (&request.numbers, request.names.unwrap_or_default());
    let is_own = |word: &&[u8]| {
        word.len() <= WORD_BYTES_MAX
            && word.strip_prefix(source).is_some_and(|it| it.starts_with(b"/"))
    };
    if !(oldest <= from && from <= to && i64::try_from(*to).is_ok()) {
        Err("ERR OLDEST, FROM and TO must ascend, and be less than 2^63")
    } else if request.tags.len() > TAGS_MAX || names.len() > NAMES_MAX {
        Err("ERR CACHE.MARK takes at most 16384 tags and 65536 names")
    } else if !request.tags.iter().chain(names).all(is_own) {
        Err(
            "ERR each tag and name must begin with the source and a slash, and have at most 255 bytes",
        )
    } else if names.iter().any(|word| split(word).is_none()) {
        Err("ERR each word of KNOWN must be name@version")
    } else {
        Ok(request)
    }
}

/// The words after the command's name that move the marks.
pub fn words<'t>(
    source: &str,
    advance: &Advance,
    tags: impl ExactSizeIterator<Item = &'t str>,
) -> Vec<Vec<u8>> {
    let option = |name: &str, number: u64| [name.into(), number.to_string().into_bytes()];
    let &Advance { history, oldest, from, to, time, digest, .. } = advance;
    let numbers =
        [("HISTORY", history), ("OLDEST", oldest), ("FROM", from), ("TO", to), ("AT", time)];
    let mut words = vec![source.into()];
    words.extend(numbers.into_iter().flat_map(|(name, number)| option(name, number)));
    match &advance.known {
        Some(known) => {
            words.extend(option("KNOWN", known.pairs().len() as u64));
            words.extend(known.pairs().map(|(name, version)| [name, version].join(&b'@')));
        }
        None => words.extend(option("SAME", digest)),
    }
    words.extend(option("TAGS", tags.len() as u64));
    words.extend(tags.map(Vec::from));
    words
}
