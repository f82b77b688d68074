//! FT.SEARCH and FT.AGGREGATE with their options, parsed against a schema.

use std::sync::Arc;

use crate::aggregate::Pipeline;
use crate::error::{Error, shown};
use crate::limits::{FIELDS_MAX, QUERY_NODES_MAX, STEPS_MAX};
use crate::options::{limit, named_fields, too_many_fields};
use crate::query::{self, Context, Node, Query};
use crate::schema::{FieldKind, KeyType, Schema, check_language};
use crate::scoring::Scorer;
use crate::words::{self, Words};

/// Which command a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// FT.SEARCH
    Search,
    /// FT.AGGREGATE
    Aggregate,
}

/// A query with its options.
pub struct Request {
    /// The option TIMEOUT. Zero means none.
    pub timeout_ms: Option<u64>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// From dialect 3 on, a JSON path gives all its matches as an array.
    pub(crate) loads_arrays: bool,
    /// INKEYS, sorted.
    pub(crate) only_keys: Option<Vec<Vec<u8>>>,
    /// The fields that rows get from their documents.
    pub(crate) loads: Vec<Load>,
    /// Rows get all fields of their documents.
    pub(crate) loads_all: bool,
    pub(crate) output: Output,
}

#[derive(Debug)]
pub(crate) enum Output {
    Page(Page),
    Pipeline(Pipeline),
}

/// What FT.SEARCH shows.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub offset: usize,
    pub count: usize,
    pub sort: Option<Sort>,
    pub has_content: bool,
    pub has_scores: bool,
    pub has_sort_keys: bool,
}

#[derive(Debug)]
pub(crate) struct Sort {
    pub by: SortBy,
    pub descends: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SortBy {
    Field(usize),
    /// A position in [`Query::targets`].
    Distance(usize),
}

/// One field of each row.
#[derive(Debug)]
pub(crate) struct Load {
    pub name: Vec<u8>,
    pub source: Source,
}

#[derive(Debug)]
pub(crate) enum Source {
    /// A field of the hash or a JSON path. A pipeline computes with a NUMERIC field's value.
    Document {
        identifier: Vec<u8>,
        is_number: bool,
    },
    /// A position in [`Query::targets`].
    Distance(usize),
    Key,
    Score,
}

/// The options of either command, as they were sent.
#[derive(Default)]
struct Options<'a> {
    params: &'a [&'a [u8]],
    dialect: Option<usize>,
    timeout_ms: Option<u64>,
    scorer: Option<Scorer>,
    is_verbatim: bool,
    keeps_stop_words: bool,
    only_fields: Option<Words<'a>>,
    only_keys: Option<Words<'a>>,
    filters: Vec<Node>,
    returns: Option<Words<'a>>,
    sort: Option<(&'a [u8], bool)>,
    page: Page,
}

impl Request {
    /// Parses the arguments that follow the name of the index.
    ///
    /// # Errors
    /// They are malformed, beyond a limit, or not supported.
    pub fn parse(kind: Kind, schema: &Arc<Schema>, args: &[&[u8]]) -> Result<Request, Error> {
        let mut words = Words(args);
        let text = words.value("the query")?;
        let page = Page { count: 10, has_content: true, ..Page::default() };
        let mut options = Options { page, ..Options::default() };
        let mut pipeline = Pipeline::default();
        while let Some((option, sent)) = words.keyword() {
            let is_known = options.read_common(&option, &mut words)?
                || match kind {
                    Kind::Search => options.read_of_search(&option, &mut words, schema)?,
                    Kind::Aggregate => pipeline.read(&option, &mut words)?,
                };
            if !is_known {
                return Err(words::unknown(sent));
            }
        }
        let mut request = Request {
            timeout_ms: options.timeout_ms,
            schema: Arc::clone(schema),
            query: options.query(text, schema)?,
            scorer: options.scorer.unwrap_or(Scorer::Bm25),
            loads_arrays: options.dialect >= Some(3) && schema.key_type == KeyType::Json,
            only_keys: options.only_keys.map(Words::to_vec),
            loads: Vec::new(),
            loads_all: false,
            output: Output::Page(Page::default()),
        };
        request.only_keys.iter_mut().for_each(|keys| keys.sort());
        request.output = match kind {
            Kind::Search => Output::Page(request.plan_page(options)?),
            Kind::Aggregate => Output::Pipeline(request.plan_pipeline(pipeline)?),
        };
        // A pipeline adds its own loads to the user's, and a query its distances.
        if request.loads.len() > 2 * FIELDS_MAX {
            return Err(too_many_fields());
        }
        Ok(request)
    }

    fn plan_page(&mut self, options: Options<'_>) -> Result<Page, Error> {
        let mut page = options.page;
        let returns = options.returns.map(named_fields).transpose()?;
        page.has_content &= returns.as_ref().is_none_or(|fields| !fields.is_empty());
        if let Some((name, descends)) = options.sort {
            let name = name.strip_prefix(b"@").unwrap_or(name);
            let by = self.distance(name).map(SortBy::Distance);
            let by = by.or_else(|| self.schema.field(name).map(|(at, _)| SortBy::Field(at)));
            let unknown =
                || Error::new(format!("Property `{}` not loaded nor in schema", shown(name)));
            page.sort = Some(Sort { by: by.ok_or_else(unknown)?, descends });
        }
        match returns {
            _ if !page.has_content => {}
            Some(mut fields) => {
                fields.sort_by_key(|(source, _)| self.distance(source).is_none());
                fields.iter().for_each(|(source, name)| self.load(source, name, false));
            }
            None => {
                self.loads_all = true;
                self.load_distances();
                if let Some((name, _)) = options.sort {
                    let name = name.strip_prefix(b"@").unwrap_or(name);
                    self.load(name, name, false);
                }
            }
        }
        Ok(page)
    }

    fn plan_pipeline(&mut self, pipeline: Pipeline) -> Result<Pipeline, Error> {
        self.loads_all = pipeline.loads_all;
        self.load_distances();
        if pipeline.adds_scores {
            self.loads.push(Load { name: b"__score".to_vec(), source: Source::Score });
        }
        pipeline.loads.iter().for_each(|(source, name)| self.load(source, name, true));
        for name in pipeline.inputs()? {
            if self.schema.field(&name).is_some() || name == b"__key" {
                self.load(&name, &name, true);
            } else if !self.loads_all && !self.loads.iter().any(|load| load.name == name) {
                return Err(crate::aggregate::unknown_property(&name));
            }
        }
        Ok(pipeline)
    }

    fn distance(&self, name: &[u8]) -> Option<usize> {
        self.query.targets().position(|target| target.distance_name.as_deref() == Some(name))
    }

    fn load_distances(&mut self) {
        let names: Vec<_> =
            self.query.targets().filter_map(|it| it.distance_name.clone()).collect();
        names.iter().for_each(|name| self.load(name, name, false));
    }

    /// Gives each row the field `name`, unless it has one.
    fn load(&mut self, source: &[u8], name: &[u8], computes: bool) {
        let field = self.schema.field(source).map(|(_, field)| field);
        let source = match self.distance(source) {
            _ if self.loads.iter().any(|load| load.name == name) => return,
            Some(target) => Source::Distance(target),
            None if source == b"__key" => Source::Key,
            None => Source::Document {
                identifier: field.map_or(source, |field| &field.identifier).to_vec(),
                is_number: computes && field.is_some_and(|field| field.kind == FieldKind::Numeric),
            },
        };
        self.loads.push(Load { name: name.to_vec(), source });
    }
}

impl<'a> Options<'a> {
    fn read_common(&mut self, option: &str, words: &mut Words<'a>) -> Result<bool, Error> {
        match option {
            "PARAMS" => {
                self.params = words.list(option)?.0;
                if self.params.len() % 2 == 1 {
                    return Err(Error::new("Parameters must be specified in PARAM VALUE pairs"));
                }
                if self.params.len() > QUERY_NODES_MAX / 4 {
                    return Err(words::bad(option, "There are too many"));
                }
            }
            "DIALECT" => match words.count(option) {
                Ok(dialect @ 1..=4) => self.dialect = Some(dialect),
                _ => {
                    return Err(Error::new("DIALECT requires a non negative integer >=1 and <= 4"));
                }
            },
            "TIMEOUT" => self.timeout_ms = Some(words.count(option)? as u64),
            "SCORER" => self.scorer = Some(Scorer::parse(words.value(option)?)?),
            "LANGUAGE" => check_language(words.value(option)?)?,
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            // Totals are always counted, and always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "HIGHLIGHT" | "SUMMARIZE" | "GEOFILTER" | "SLOP" | "INORDER" | "EXPANDER"
            | "PAYLOAD" | "WITHPAYLOADS" | "EXPLAINSCORE" | "WITHCURSOR" | "WITHSCHEMA"
            | "FORMAT" => {
                return Err(Error::unsupported(&format!("the option {option}")));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read_of_search(
        &mut self,
        option: &str,
        words: &mut Words<'a>,
        schema: &Schema,
    ) -> Result<bool, Error> {
        match option {
            "NOCONTENT" => self.page.has_content = false,
            "WITHSCORES" => self.page.has_scores = true,
            "WITHSORTKEYS" => self.page.has_sort_keys = true,
            "LIMIT" => (self.page.offset, self.page.count) = limit(words)?,
            "RETURN" => self.returns = Some(words.list(option)?),
            "INFIELDS" => {
                self.only_fields = Some(words.list(option)?).filter(|it| !it.0.is_empty())
            }
            "INKEYS" => self.only_keys = Some(words.list(option)?),
            "SORTBY" => {
                let name = words.value(option)?;
                self.sort = Some((name, !words.eat("ASC") && words.eat("DESC")));
            }
            "FILTER" if self.filters.len() == STEPS_MAX => {
                return Err(words::bad(option, "There are too many"));
            }
            "FILTER" => {
                let name = words.value(option)?;
                let range =
                    (query::bound(words.value(option)?)?, query::bound(words.value(option)?)?);
                let field = schema
                    .field(name)
                    .filter(|(_, it)| it.kind == FieldKind::Numeric && it.is_indexed);
                let (field, _) =
                    field.ok_or_else(|| words::bad(option, "Expected a NUMERIC field"))?;
                self.filters.push(Node::Between { field, range });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn query(&mut self, text: &[u8], schema: &Schema) -> Result<Query, Error> {
        let searched = schema.fields.iter().enumerate().filter(|(_, field)| {
            matches!(field.kind, FieldKind::Text { .. })
                && field.is_indexed
                && self.only_fields.is_none_or(|only| only.0.contains(&&*field.name))
        });
        let context = Context {
            schema,
            params: self.params,
            dialect: self.dialect.unwrap_or(1),
            stems: !self.is_verbatim,
            drops_stop_words: !self.keeps_stop_words,
            text_fields: searched.map(|(at, _)| at).collect(),
        };
        let mut query = query::parse(text, &context)?;
        if !self.filters.is_empty() {
            self.filters.push(query.filter);
            query.filter = Node::And(std::mem::take(&mut self.filters));
        }
        Ok(query)
    }
}
