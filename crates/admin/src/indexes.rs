//! Reads the search indexes of a server, and creates them on another. In a cluster any primary stands for all nodes. It must never
//! delete a key.

use larder_base::sort::CompactSort;
use larder_protocol::response::Value;
use larder_remote::{Connection, Error};
pub use larder_search::Definition;
use larder_search::{Change, Verb};

use crate::replies::{field, items, lossy, text};

type Words = Vec<Vec<u8>>;

/// The indexes of a server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Indexes {
    /// Those that Larder can have.
    pub definitions: Vec<Definition>,
    /// A sentence for each of the others.
    pub left_out: Vec<String>,
    /// They come from FT.INFO, which shows neither aliases nor every option.
    pub are_foreign: bool,
}

impl Indexes {
    /// Asks a server; `None` if it has no search.
    ///
    /// # Errors
    /// The connection fails, or the user may not list the indexes.
    pub fn read(connection: &mut Connection) -> Result<Option<Indexes>, Error> {
        let mut indexes = Indexes::default();
        if let Some(reply) = if_known(connection.call(&["FT._DEFINITIONS"]))? {
            match Definition::decode_all(reply.as_bytes().unwrap_or_default()) {
                Ok(definitions) => indexes.definitions = definitions,
                Err(error) => indexes.left_out.push(format!(
                    "The search indexes are left out, because this program cannot read them: {}.",
                    reason(&error)
                )),
            }
            return Ok(Some(indexes));
        }
        let Some(names) = if_known(connection.call(&["FT._LIST"]))? else { return Ok(None) };
        indexes.are_foreign = true;
        for name in items(&names).iter().filter_map(Value::as_bytes) {
            // The index may have been dropped since it was listed.
            let Some(info) = if_exists(connection.call(&[b"FT.INFO", name]))? else { continue };
            match from_info(name, &info) {
                Ok(definition) => indexes.definitions.push(definition),
                Err(reason) => indexes.left_out.push(format!(
                    "The search index {} is left out: {reason}.",
                    name.escape_ascii()
                )),
            }
        }
        indexes.definitions.compact_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Some(indexes))
    }

    /// The index of this name.
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<&Definition> {
        self.definitions.iter().find(|definition| definition.name == name)
    }

    /// One of these indexes that has the name of a wanted one, but another schema.
    #[must_use]
    pub fn conflict<'w>(&self, wanted: &'w [Definition]) -> Option<&'w Definition> {
        wanted.iter().find(|new| self.find(&new.name).is_some_and(|old| !self.is_like(old, new)))
    }

    /// A foreign server's account of an index is too incomplete to tell a difference.
    fn is_like(&self, held: &Definition, wanted: &Definition) -> bool {
        self.are_foreign || held.schema.means_the_same(&wanted.schema)
    }

    /// The commands that give a server with these indexes the wanted ones. Other indexes are dropped if `is_unwanted` says so.
    #[must_use]
    pub fn changes(
        &self,
        wanted: &[Definition],
        is_unwanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Words> {
        let words = |all: &[&[u8]]| all.iter().map(|word| word.to_vec()).collect::<Words>();
        let stays = |held: &Definition| match wanted.iter().find(|new| new.name == held.name) {
            Some(new) => self.is_like(held, new),
            None => !is_unwanted(&held.name),
        };
        let dropped = self.definitions.iter().filter(|held| !stays(held));
        let mut changes: Vec<Words> =
            dropped.map(|held| words(&[b"FT.DROPINDEX", &held.name])).collect();
        for new in wanted {
            let kept = self.find(&new.name).filter(|held| stays(held));
            changes.extend(new.commands().into_iter().next().filter(|_| kept.is_none()));
            let lacks = |alias: &&Vec<u8>| kept.is_none_or(|held| !held.aliases.contains(alias));
            let aliases = new.aliases.iter().filter(lacks);
            changes.extend(aliases.map(|alias| words(&[b"FT.ALIASUPDATE", alias, &new.name])));
        }
        changes
    }
}

/// The names of indexes, for a plan.
#[must_use]
pub fn names(definitions: &[Definition]) -> Vec<String> {
    definitions.iter().map(|definition| definition.name.escape_ascii().to_string()).collect()
}

/// Removes the indexes that a cluster of Larder refuses, and returns a sentence for each.
pub fn leave_out_temporary(definitions: &mut Vec<Definition>) -> Vec<String> {
    let temporary: Vec<_> =
        definitions.extract_if(.., |it| it.schema.temporary.is_some()).collect();
    let explain =
        |name| format!("The search index {name} is left out: a cluster has no TEMPORARY indexes.");
    names(&temporary).into_iter().map(explain).collect()
}

/// `None` if the server does not know the command.
fn if_known(reply: Result<Value, Error>) -> Result<Option<Value>, Error> {
    match reply {
        Err(error) if error.has_code("ERR") => Ok(None),
        reply => reply.map(Some),
    }
}

/// `None` if the index is missing. Servers word that differently, and some give it no code.
fn if_exists(reply: Result<Value, Error>) -> Result<Option<Value>, Error> {
    let codes = ["Unknown", "Index", "SEARCH_INDEX_NOT_FOUND"];
    match reply {
        Err(error) if codes.iter().any(|code| error.has_code(code)) => Ok(None),
        reply => reply.map(Some),
    }
}

fn reason(error: &larder_search::Error) -> String {
    let text = String::from_utf8_lossy(error.as_bytes());
    text.trim_start_matches("ERR ").trim_end_matches('.').replace(char::is_control, " ")
}

/// Turns a reply of FT.INFO back into the arguments of FT.CREATE, and reads those.
fn from_info(name: &[u8], info: &Value) -> Result<Definition, String> {
    let list = |map, name| field(map, name).map(items).unwrap_or_default();
    let about = field(info, "index_definition").ok_or("FT.INFO shows no definition")?;
    let mut words = vec![name.to_vec()];
    for (name, option) in [
        ("key_type", "ON"),
        ("filter", "FILTER"),
        ("default_language", "LANGUAGE"),
        ("language_field", "LANGUAGE_FIELD"),
        ("default_score", "SCORE"),
        ("score_field", "SCORE_FIELD"),
        ("payload_field", "PAYLOAD_FIELD"),
    ] {
        // Some versions show a name that begins with two underscores for a field that was never given.
        let value =
            field(about, name).map(word).filter(|it| !it.is_empty() && !it.starts_with(b"__"));
        words.extend(value.into_iter().flat_map(|value| [option.into(), value]));
    }
    let prefixes = list(about, "prefixes");
    if prefixes.iter().any(|prefix| !word(prefix).is_empty()) {
        words.extend(counted("PREFIX", prefixes.iter().map(word).collect()));
    }
    words.extend(list(info, "index_options").iter().map(word));
    if let Some(stop_words) = field(info, "stopwords_list") {
        words.extend(counted("STOPWORDS", items(stop_words).iter().map(word).collect()));
    }
    words.push(b"SCHEMA".to_vec());
    for attribute in list(info, "attributes") {
        words.extend(field_words(attribute).ok_or("FT.INFO shows a field in an unknown form")?);
    }
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match Change::parse(Verb::Create, &words).map_err(|error| reason(&error))? {
        Change::Create(definition) => Ok(definition),
        _ => unreachable!("FT.CREATE creates"),
    }
}

fn field_words(attribute: &Value) -> Option<Words> {
    let [_, path, _, name, _, kind, rest @ ..] = items(attribute) else { return None };
    let mut words = vec![word(path)];
    if word(name) != word(path) {
        words.extend([b"AS".to_vec(), word(name)]);
    }
    words.push(word(kind));
    if text(kind) == "VECTOR" {
        words.extend(vector_words(attribute)?);
        return Some(words);
    }
    let mut rest = rest.iter();
    while let Some(option) = rest.next() {
        let name = lossy(option).to_ascii_uppercase();
        match name.as_str() {
            // The tags of a JSON index have no separator by default.
            "WEIGHT" | "SEPARATOR" | "PHONETIC" => {
                let value = Some(word(rest.next()?)).filter(|value| !value.is_empty());
                words.extend(value.into_iter().flat_map(|value| [name.clone().into(), value]));
            }
            // Valkey gives flags a value, and adds a figure.
            "SIZE" => drop(rest.next()),
            _ => match rest.as_slice().first().map(word).as_deref() {
                Some(b"0") => drop(rest.next()),
                Some(b"1") => words.extend(rest.next().map(|_| name.into_bytes())),
                // It is shown for every sortable number, where it means nothing.
                _ if name == "UNF" && text(kind) == "NUMERIC" => {}
                _ => words.push(name.into_bytes()),
            },
        }
    }
    Some(words)
}

/// Redis lists the parameters of a vector field in the attribute. Valkey nests them under `index`, and again under `algorithm`.
fn vector_words(attribute: &Value) -> Option<Words> {
    let index = field(attribute, "index").unwrap_or(attribute);
    let algorithm = field(index, "algorithm")?;
    let mut parameters = Vec::new();
    for (option, names) in [
        ("TYPE", &["data_type"][..]),
        ("DIM", &["dim", "dimensions"]),
        ("DISTANCE_METRIC", &["distance_metric"]),
        ("M", &["M", "m"]),
        ("EF_CONSTRUCTION", &["ef_construction"]),
        ("EF_RUNTIME", &["ef_runtime"]),
    ] {
        let value = names.iter().find_map(|name| field(index, name).or(field(algorithm, name)));
        parameters.extend(value.into_iter().flat_map(|value| [option.into(), word(value)]));
    }
    Some(counted(&lossy(field(algorithm, "name").unwrap_or(algorithm)), parameters))
}

fn counted(option: &str, values: Words) -> Words {
    [vec![option.into(), values.len().to_string().into_bytes()], values].concat()
}

/// A string or an integer as an argument.
fn word(value: &Value) -> Vec<u8> {
    match value {
        Value::Integer(number) => number.to_string().into_bytes(),
        value => value.as_bytes().unwrap_or_default().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads words, in which brackets stand for arrays and `_` for an empty string.
    fn reply(words: &mut dyn Iterator<Item = &str>) -> Value {
        let mut values = Vec::new();
        while let Some(word) = words.next() {
            values.push(match word {
                "[" => reply(words),
                "]" => break,
                "_" => Value::Bulk(Vec::new()),
                word => word.parse().map_or_else(|_| Value::Bulk(word.into()), Value::Integer),
            });
        }
        Value::Array(values)
    }

    fn read(info: &str) -> Result<Definition, String> {
        from_info(b"i", &reply(&mut info.split_whitespace()))
    }

    fn created(line: &str) -> Definition {
        let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        let Ok(Change::Create(definition)) = Change::parse(Verb::Create, &words) else {
            panic!("{line}")
        };
        definition
    }

    #[test]
    fn a_definition_is_read_from_the_info_of_redis() {
        let info = "index_options [ ] index_definition [ key_type HASH prefixes [ a: b: ] default_score 1 ] attributes [
            [ identifier t attribute tt type TEXT WEIGHT 2 SORTABLE UNF NOSTEM ]
            [ identifier g attribute g type TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY ]
            [ identifier n attribute n type NUMERIC SORTABLE UNF ]
            [ identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim 4 distance_metric L2 M 8
              ef_construction 100 ] ] stopwords_list [ x y ]";
        let line = "i ON HASH SCORE 1 PREFIX 2 a: b: STOPWORDS 2 x y SCHEMA t AS tt TEXT WEIGHT 2 SORTABLE UNF NOSTEM
            g TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY n NUMERIC SORTABLE
            v VECTOR HNSW 10 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 100";
        assert_eq!(read(info), Ok(created(line)));
        let geo = "index_definition [ key_type HASH prefixes [ _ ] ] attributes [ [ identifier p attribute p type GEOSHAPE ] ]";
        assert!(read(geo).unwrap_err().contains("GEOSHAPE"));
    }

    #[test]
    fn a_definition_is_read_from_the_info_of_valkey() {
        let info = "index_definition [ key_type HASH prefixes [ a: ] default_score 1 ] attributes [
            [ identifier g attribute g type TAG SEPARATOR ; CASESENSITIVE 0 size 7 ]
            [ identifier v attribute v type VECTOR index [ capacity 10240 dimensions 4 distance_metric COSINE size 7
              data_type FLOAT32 algorithm [ name HNSW m 16 ef_construction 200 ef_runtime 10 ] ] ] ]";
        let line = "i ON HASH SCORE 1 PREFIX 1 a: SCHEMA g TAG SEPARATOR ;
            v VECTOR HNSW 12 TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 16 EF_CONSTRUCTION 200 EF_RUNTIME 10";
        assert_eq!(read(info), Ok(created(line)));
    }

    #[test]
    fn only_indexes_that_differ_are_changed() {
        let definitions =
            ["same", "other", "old", "own"].map(|it| created(&format!("{it} SCHEMA a TAG")));
        let held = Indexes { definitions: definitions.to_vec(), ..Indexes::default() };
        let mut wanted = [created("same SCHEMA a TAG"), created("other SCHEMA b TAG")];
        wanted[0].aliases.push(b"alias".to_vec());
        let changes = held.changes(&wanted, |name| name == b"old");
        let heads: Vec<_> =
            changes.iter().map(|it| String::from_utf8(it[..2].join(&b' ')).unwrap()).collect();
        let expected =
            ["FT.DROPINDEX other", "FT.DROPINDEX old", "FT.ALIASUPDATE alias", "FT.CREATE other"];
        assert_eq!(heads, expected);
        assert_eq!(held.conflict(&wanted), Some(&wanted[1]));
    }
}
