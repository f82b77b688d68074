//! Which fields the rows of a request get, and where each comes from.

use super::{Load, Options, Page, Request, Sort, SortBy, Source};
use crate::aggregate::Pipeline;
use crate::document::{Form, Matches};
use crate::error::{Error, shown};
use crate::options::named_fields;
use crate::schema::{Field, KeyType};

/// Why a row gets a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// FT.SEARCH shows it.
    Shown,
    /// LOAD names it.
    Loaded,
    /// A step uses it without LOAD, so a SORTABLE field gives the value that it is sorted by.
    Implied,
}

impl Request {
    pub(super) fn plan_page(&mut self, options: Options<'_>) -> Result<Page, Error> {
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
                fields.iter().for_each(|(source, name)| self.load(source, name, Purpose::Shown));
            }
            None => {
                self.loads_all = true;
                self.load_distances();
                if let Some((name, _)) = options.sort {
                    let name = name.strip_prefix(b"@").unwrap_or(name);
                    self.load(name, name, Purpose::Shown);
                }
            }
        }
        Ok(page)
    }

    pub(super) fn plan_pipeline(&mut self, pipeline: Pipeline) -> Result<Pipeline, Error> {
        self.loads_all = pipeline.loads_all;
        self.load_distances();
        if pipeline.adds_scores {
            self.loads.push(Load { name: (*b"__score").into(), source: Source::Score });
        }
        pipeline.loads.iter().for_each(|(source, name)| self.load(source, name, Purpose::Loaded));
        for name in pipeline.inputs()? {
            if self.schema.field(&name).is_some() || name == b"__key" || pipeline.loads_late(&name)
            {
                self.load(
                    &name,
                    &name,
                    if self.loads_all && self.schema.key_type == KeyType::Hash {
                        Purpose::Loaded
                    } else {
                        Purpose::Implied
                    },
                );
            } else if !self.loads_all && !self.loads.iter().any(|load| *load.name == *name) {
                return Err(crate::aggregate::unknown_property(&name));
            }
        }
        Ok(pipeline)
    }

    /// How many rows a pipeline keeps at its beginning and in which order, if the index alone can choose them.
    pub(crate) fn ranking(&self, pipeline: &Pipeline) -> Option<(usize, Option<Sort>)> {
        let first = pipeline.first_arrangement().filter(|_| self.query.ranges.is_empty())?;
        let sort = match first.keys.as_slice() {
            [] => None,
            [(name, descends)] => {
                let field = self.loads.iter().find(|load| *load.name == **name)?.indexed_field()?;
                Some(Sort { by: SortBy::Field(field), descends: *descends })
            }
            _ => return None,
        };
        Some((first.end(), sort))
    }

    fn distance(&self, name: &[u8]) -> Option<usize> {
        self.query.targets().position(|target| target.distance_name.as_deref() == Some(name))
    }

    fn load_distances(&mut self) {
        let names: Vec<_> =
            self.query.targets().filter_map(|it| it.distance_name.clone()).collect();
        names.iter().for_each(|name| self.load(name, name, Purpose::Shown));
    }

    /// Gives each row the field `name`, unless it has one.
    fn load(&mut self, source: &[u8], name: &[u8], purpose: Purpose) {
        let source = match (self.distance(source), self.schema.field(source)) {
            _ if self.loads.iter().any(|load| *load.name == *name) => return,
            (Some(target), _) => Source::Distance(target),
            _ if source == b"__key" => Source::Key,
            (_, Some((at, field))) if self.is_read_from_index(field, purpose) => Source::Index(at),
            (_, field) => {
                let field = field.map(|(_, field)| field);
                let matches = match self.matches {
                    Matches::All if field.is_some_and(|it| it.is_sortable) => {
                        Matches::AllUnlessPlain
                    }
                    other => other,
                };
                let has_numbers =
                    purpose != Purpose::Shown && self.schema.key_type == KeyType::Json;
                Source::Document {
                    identifier: field.map_or(source, |field| &field.identifier).to_vec(),
                    form: Form { has_numbers, matches },
                }
            }
        };
        self.loads.push(Load { name: name.into(), source });
    }

    /// The index has only the first value of a JSON field, and does not tell null from absent.
    fn is_read_from_index(&self, field: &Field, purpose: Purpose) -> bool {
        field.has_sort_value()
            && match (purpose, self.schema.key_type) {
                (Purpose::Shown, _) | (Purpose::Loaded, KeyType::Json) => false,
                (Purpose::Loaded, KeyType::Hash) => field.sorts_verbatim(),
                (Purpose::Implied, KeyType::Hash) => true,
                (Purpose::Implied, KeyType::Json) => {
                    field.is_sortable && self.matches == Matches::First
                }
            }
    }
}
