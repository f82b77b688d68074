//! What an index covers and how: the arguments of FT.CREATE after the name, parsed.

mod field;

pub use self::field::{Field, FieldKind, VectorOptions};
use crate::error::{Error, shown};
use crate::limits::{DEFINITION_BYTES_MAX, FIELDS_MAX};
use crate::text::{STEMMED_BYTES, STOP_WORDS, to_lower};
use crate::words::{self, Words, upper};

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Hashes, whose fields are named.
    Hash,
    /// JSON documents, whose fields are paths.
    Json,
}

/// The options and fields of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    /// The type of its keys.
    pub key_type: KeyType,
    /// Its keys begin with one of these.
    pub prefixes: Vec<Vec<u8>>,
    /// The factor of every document's score.
    pub score: f64,
    /// The index is dropped after so many seconds without use.
    pub temporary: Option<u64>,
    /// Its own stop words, sorted.
    pub stop_words: Option<Vec<Vec<u8>>>,
    /// The fields, in the order of their definition.
    pub fields: Vec<Field>,
    /// The arguments that it was parsed from, which are also its stored form.
    words: Vec<Vec<u8>>,
}

impl Schema {
    /// Parses the arguments of FT.CREATE that follow the name.
    ///
    /// # Errors
    /// They are malformed, too many, or ask for something that is not supported.
    pub fn parse(args: &[&[u8]]) -> Result<Schema, Error> {
        if args.iter().map(|word| word.len() + 1).sum::<usize>() > DEFINITION_BYTES_MAX {
            return Err(Error::new(format!(
                "ERR The definition of an index is limited to {DEFINITION_BYTES_MAX} bytes"
            )));
        }
        let mut words = Words(args);
        let mut schema = Schema {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            score: 1.0,
            temporary: None,
            stop_words: None,
            fields: Vec::new(),
            words: words.to_vec(),
        };
        while !words.eat("SCHEMA") {
            schema.read_option(&mut words)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        while let Some(identifier) = words.next() {
            let field = Field::parse(identifier, &mut words, schema.key_type)?;
            if schema.field(&field.name).is_some() {
                let name = shown(&field.name);
                return Err(Error::new(format!("Duplicate field in schema - {name}")));
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(Error::new(format!("Schema is limited to {FIELDS_MAX} fields")));
            }
            schema.fields.push(field);
        }
        if schema.fields.is_empty() {
            return Err(Error::new("Fields arguments are missing"));
        }
        Ok(schema)
    }

    fn read_option(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        let (option, sent) = words.keyword().ok_or_else(|| Error::new("No schema found"))?;
        match option.as_str() {
            "ON" => {
                self.key_type = match upper(words.value("ON")?).as_str() {
                    "HASH" => KeyType::Hash,
                    "JSON" => KeyType::Json,
                    _ => return Err(Error::new("Invalid rule type")),
                }
            }
            "PREFIX" => self.prefixes = words.list("PREFIX")?.to_vec(),
            "SCORE" => {
                self.score = words.number("SCORE")?;
                if !(0.0..=1.0).contains(&self.score) {
                    return Err(Error::new("Invalid score"));
                }
            }
            "TEMPORARY" => self.temporary = Some(words.count("TEMPORARY")? as u64),
            "STOPWORDS" => {
                let list = words.list("STOPWORDS")?.0;
                let mut list: Vec<Vec<u8>> = list.iter().map(|word| to_lower(word)).collect();
                list.sort();
                list.dedup();
                self.stop_words = Some(list);
            }
            "NOSTOPWORDS" => self.stop_words = Some(Vec::new()),
            "MINSTEMSIZE" => {
                let least = *STEMMED_BYTES.start();
                if words.count("MINSTEMSIZE")? != least {
                    return Err(Error::unsupported(&format!("a MINSTEMSIZE other than {least}")));
                }
            }
            // Every index can match phrases.
            "WITHOFFSETS" => {}
            "LANGUAGE" => check_language(words.value("LANGUAGE")?)?,
            // Every index can have as many TEXT fields as it has fields, and none stores what highlighting needs.
            "MAXTEXTFIELDS" | "NOHL" => {}
            "FILTER" | "LANGUAGE_FIELD" | "SCORE_FIELD" | "PAYLOAD_FIELD" | "NOOFFSETS"
            | "NOFIELDS" | "NOFREQS" | "SKIPINITIALSCAN" | "INDEXALL" | "ASYNC" | "PUNCTUATION" => {
                return Err(Error::unsupported(&format!("the option {option} of FT.CREATE")));
            }
            _ => return Err(words::unknown(sent)),
        }
        Ok(())
    }

    /// The arguments that [`Schema::parse`] takes.
    pub fn words(&self) -> &[Vec<u8>] {
        &self.words
    }

    /// The schema with further fields, as FT.ALTER names them.
    pub(crate) fn with_fields(&self, fields: &[Vec<u8>]) -> Result<Schema, Error> {
        let altered = Schema::parse(&[words::slices(&self.words), words::slices(fields)].concat())?;
        // A new field that is named like an option would be read as one of the last field.
        match altered.fields.starts_with(&self.fields) {
            true => Ok(altered),
            false => Err(Error::new("ERR The first new field must not be named like an option")),
        }
    }

    /// Whether another schema differs at most in its wording, such as the order of options.
    pub fn means_the_same(&self, other: &Schema) -> bool {
        *self == Schema { words: self.words.clone(), ..other.clone() }
    }

    /// Whether it is an earlier schema with further fields, as FT.ALTER makes it.
    pub fn extends(&self, earlier: &Schema) -> bool {
        self.words.starts_with(&earlier.words) && self.fields.starts_with(&earlier.fields)
    }

    /// The field that queries call by this name, and its position.
    pub fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    /// Whether a key has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(own) => own.binary_search_by(|it| it.as_slice().cmp(word)).is_ok(),
            None => STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
        }
    }
}

pub(crate) fn check_language(language: &[u8]) -> Result<(), Error> {
    match language.eq_ignore_ascii_case(b"english") {
        true => Ok(()),
        false => Err(Error::unsupported("a LANGUAGE other than english")),
    }
}
