//! A set of tags with a limit on its size. Beyond the limit, the name of a column stands for all of its values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The tags of some commits.
#[derive(Default)]
pub(crate) struct TagSet {
    /// The values of each name, or `None` for the name as a whole.
    names: BTreeMap<Arc<str>, Option<BTreeSet<Box<str>>>>,
    values: usize,
}

impl TagSet {
    /// At least the number of tags.
    pub(crate) fn weight(&self) -> usize {
        self.names.len() + self.values
    }

    pub(crate) fn add_whole(&mut self, name: &Arc<str>) {
        match self.names.get_mut(name) {
            Some(values) => self.values -= values.take().map_or(0, |it| it.len()),
            None => drop(self.names.insert(Arc::clone(name), None)),
        }
    }

    /// `value` is not called if the set has the whole name, which spares a large commit most of its work.
    pub(crate) fn add_value(&mut self, name: &Arc<str>, value: impl FnOnce() -> Box<str>) {
        match self.names.get_mut(name) {
            Some(None) => {}
            Some(Some(values)) => self.values += usize::from(values.insert(value())),
            None => {
                self.names.insert(Arc::clone(name), Some([value()].into()));
                self.values += 1;
            }
        }
    }

    pub(crate) fn add_all(&mut self, other: &TagSet) {
        for (name, values) in &other.names {
            match values {
                Some(values) => values.iter().for_each(|it| self.add_value(name, || it.clone())),
                None => self.add_whole(name),
            }
        }
    }

    /// Replaces the values of the largest columns by their names, until at most `limit` values are left.
    pub(crate) fn coarsen(&mut self, limit: usize) {
        let size = |values: &&mut Option<BTreeSet<_>>| values.as_ref().map_or(0, BTreeSet::len);
        while self.values > limit
            && let Some(largest) = self.names.values_mut().max_by_key(size)
        {
            self.values -= largest.take().map_or(0, |it| it.len());
        }
    }

    /// The tags, coarsened to at most `limit`. `None` if there are too many names for that.
    pub(crate) fn into_tags(mut self, limit: usize) -> Option<Vec<String>> {
        self.coarsen(limit.checked_sub(self.names.len())?);
        let mut tags = Vec::new();
        for (name, values) in self.names {
            match values {
                Some(values) => tags.extend(values.iter().map(|it| format!("{name}={it}"))),
                None => tags.push(name.to_string()),
            }
        }
        Some(tags)
    }
}
