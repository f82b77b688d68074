//! FT.SEARCH, FT.AGGREGATE and FT.TAGVALS with their options, parsed against a schema.

mod loads;

use std::sync::Arc;

use larder_base::modules::Dialect;

use crate::aggregate::Pipeline;
use crate::document::{Form, Matches};
use crate::error::Error;
use crate::geo::Circle;
use crate::limits::{FIELDS_MAX, QUERY_NODES_MAX, RESULT_BYTES_MAX, STEPS_MAX};
use crate::options::{limit, too_many_fields};
use crate::query::{self, Context, Node, Query, Test};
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
    /// FT.TAGVALS
    TagValues,
}

/// A query with its options.
pub struct Request {
    /// The option TIMEOUT. Zero means none.
    pub timeout_ms: Option<u64>,
    /// The bytes by which a pipeline may enlarge the merged rows. A server with little memory lowers it.
    pub growth_bytes_max: usize,
    /// Whose reply it gets.
    pub reply_dialect: Dialect,
    /// The dialect in which its query was read.
    pub query_dialect: usize,
    pub(crate) schema: Arc<Schema>,
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// From dialect 3 on, a JSON path gives all its matches as an array.
    pub(crate) matches: Matches,
    /// INKEYS, sorted.
    pub(crate) only_keys: Option<Arc<[Vec<u8>]>>,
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
    /// The tags of this field.
    Tags(usize),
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

#[derive(Clone, Copy, Debug)]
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
    pub name: Arc<[u8]>,
    pub source: Source,
}

#[derive(Debug)]
pub(crate) enum Source {
    /// A field of the hash or a JSON path.
    Document {
        identifier: Vec<u8>,
        form: Form,
    },
    /// The value that the index holds to sort by this field.
    Index(usize),
    /// A position in [`Query::targets`].
    Distance(usize),
    Key,
    Score,
}

/// The options of either command, as they were sent.
#[derive(Default)]
struct Options<'a> {
    params: &'a [&'a [u8]],
    dialect: usize,
    names_dialect: bool,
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
    /// Parses the arguments that follow the name of the index. `dialect` holds unless they name one.
    ///
    /// Programs for Valkey name none, because it has only dialect 2. So that one reads a query with PARAMS, such as a vector
    /// query, if the default 1 refuses it.
    ///
    /// # Errors
    /// They are malformed, beyond a limit, or not supported.
    pub fn parse(
        kind: Kind,
        schema: &Arc<Schema>,
        args: &[&[u8]],
        dialect: usize,
    ) -> Result<Request, Error> {
        let mut words = Words(args);
        let text = words.value("the query")?;
        let page = Page { count: 10, has_content: true, ..Page::default() };
        let mut options = Options { page, dialect, ..Options::default() };
        let mut pipeline = Pipeline::default();
        while let Some((option, sent)) = words.keyword() {
            let is_known = options.read_common(&option, &mut words)?
                || match kind {
                    Kind::Search => options.read_of_search(&option, &mut words, schema)?,
                    Kind::Aggregate => pipeline.read(&option, &mut words)?,
                    Kind::TagValues => false,
                };
            if !is_known {
                return Err(words::unknown(sent));
            }
        }
        let mut only_keys = options.only_keys.map(Words::to_vec);
        only_keys.iter_mut().for_each(|keys| keys.sort());
        let has_arrays = options.dialect >= 3 && schema.key_type == KeyType::Json;
        let query = options.query(if kind == Kind::TagValues { b"*" } else { text }, schema)?;
        let mut request = Request {
            timeout_ms: options.timeout_ms,
            growth_bytes_max: RESULT_BYTES_MAX,
            schema: Arc::clone(schema),
            reply_dialect: Dialect::Redis,
            query_dialect: options.dialect,
            query,
            scorer: options.scorer.unwrap_or(Scorer::Bm25),
            matches: if has_arrays { Matches::All } else { Matches::First },
            only_keys: only_keys.map(Arc::from),
            loads: Vec::new(),
            loads_all: false,
            output: Output::Page(Page::default()),
        };

        request.output = match kind {
            Kind::Search => Output::Page(request.plan_page(options)?),
            Kind::Aggregate => Output::Pipeline(request.plan_pipeline(pipeline)?),
            Kind::TagValues => match schema.field(text) {
                Some((at, field)) if matches!(field.kind, FieldKind::Tag { .. }) => {
                    Output::Tags(at)
                }
                Some(_) => return Err(Error::new("Not a tag field")),
                None => return Err(Error::new("No such field")),
            },
        };
        if !request.needs_scores() {
            request.scorer = Scorer::DocScore;
        }
        // A pipeline adds its own loads to the user's, and a query its distances.
        if request.loads.len() > 2 * FIELDS_MAX {
            return Err(too_many_fields());
        }
        Ok(request)
    }

    fn needs_scores(&self) -> bool {
        match &self.output {
            Output::Page(page) => {
                page.count > 0
                    && (page.has_scores || page.sort.is_none() && self.query.knn.is_none())
            }
            Output::Pipeline(pipeline) => pipeline.adds_scores,
            Output::Tags(_) => false,
        }
    }

    /// Whether its rows are read through a [`Cursor`](crate::Cursor).
    pub fn has_cursor(&self) -> bool {
        matches!(&self.output, Output::Pipeline(pipeline) if pipeline.paging.is_some())
    }

    /// How many of the schema's fields, counted from the first, must be indexed before it can run.
    pub fn fields_needed(&self) -> usize {
        let mut used: Vec<usize> = self.query.targets().map(|target| target.field).collect();
        self.query.filter.for_each_leaf(&mut |leaf| used.extend(&leaf.fields));
        used.extend(self.loads.iter().filter_map(Load::indexed_field));
        used.extend(self.sort_field());
        if let Output::Tags(field) = self.output {
            used.push(field);
        }
        // Every query needs the list of documents, which comes with the first field.
        used.into_iter().max().unwrap_or(0) + 1
    }

    fn sort_field(&self) -> Option<usize> {
        match self.output {
            Output::Page(Page { sort: Some(Sort { by: SortBy::Field(at), .. }), .. }) => Some(at),
            _ => None,
        }
    }
}

impl Load {
    fn indexed_field(&self) -> Option<usize> {
        if let Source::Index(at) = self.source { Some(at) } else { None }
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
                Ok(dialect @ 1..=4) => (self.dialect, self.names_dialect) = (dialect, true),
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
            // A result never lacks a shard, and all shards use the same version of the index.
            "ALLSHARDS" | "CONSISTENT" => {}
            "SOMESHARDS" | "INCONSISTENT" | "HIGHLIGHT" | "SUMMARIZE" | "SLOP" | "INORDER"
            | "EXPANDER" | "PAYLOAD" | "WITHPAYLOADS" | "EXPLAINSCORE" | "WITHSCHEMA"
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
            "FILTER" | "GEOFILTER" if self.filters.len() == STEPS_MAX => {
                return Err(words::bad(option, "There are too many"));
            }
            "FILTER" | "GEOFILTER" => {
                let name = words.value(option)?;
                let (kind, test) = if option == "FILTER" {
                    (
                        FieldKind::Numeric,
                        Test::between(
                            query::bound(words.value(option)?)?,
                            query::bound(words.value(option)?)?,
                        ),
                    )
                } else {
                    let centre = (words.number(option)?, words.number(option)?);
                    (
                        FieldKind::Geo,
                        Test::Near(Circle::new(
                            centre,
                            words.number(option)?,
                            words.value(option)?,
                        )?),
                    )
                };
                let field = schema.field(name).filter(|(_, it)| it.kind == kind && it.is_indexed);
                let (field, _) = field.ok_or_else(|| {
                    words::bad(option, &format!("Expected a {} field", kind.name()))
                })?;
                self.filters.push(Node::leaf(&[field], test));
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
        let mut context = Context {
            schema,
            params: self.params,
            dialect: self.dialect,
            stems: !self.is_verbatim,
            drops_stop_words: !self.keeps_stop_words,
            text_fields: searched.map(|(at, _)| at).collect(),
        };
        let mut query = match query::parse(text, &context) {
            Err(first) if self.dialect == 1 && !self.names_dialect && !self.params.is_empty() => {
                (self.dialect, context.dialect) = (2, 2);
                // An error with a code names a limit, which says more than a syntax error.
                let has_code = first.as_bytes().starts_with(b"ERR ");
                query::parse(text, &context)
                    .map_err(|second| if has_code { first } else { second })?
            }
            parsed => parsed?,
        };
        if !self.filters.is_empty() {
            self.filters.push(query.filter);
            query.filter = Node::And(std::mem::take(&mut self.filters).into());
        }
        Ok(query)
    }
}
