//! The vectors of one field: their codes, and for HNSW their graph.

use crate::centre::Centre;
use crate::codes::{Codes, OwnedCode};
use crate::graph::{Graph, Hnsw, Plan};
use crate::space::{Space, Vector};

/// How an index finds the nearest vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// It scans all vectors, and its answers are exact.
    Flat,
    /// It walks a graph, and may miss a few of the nearest vectors.
    Hnsw(Hnsw),
}

/// Vectors by id. Ids should be small numbers that are reused, since a table is indexed by them.
pub struct Index {
    space: Space,
    pub(crate) centre: Centre,
    pub(crate) codes: Codes,
    pub(crate) graph: Option<Graph>,
}

/// The neighbours that [`Index::plan_link`] found for one vector.
pub struct Link {
    id: u32,
    code: OwnedCode,
    plan: Plan,
}

impl Index {
    /// An empty index.
    pub fn new(space: Space, algorithm: Algorithm) -> Index {
        let graph = match algorithm {
            Algorithm::Flat => None,
            Algorithm::Hnsw(options) => Some(Graph::new(options)),
        };
        Index { space, centre: Centre::new(), codes: Codes::new(space), graph }
    }

    /// The space of the vectors.
    pub fn space(&self) -> Space {
        self.space
    }

    /// The number of vectors.
    pub fn len(&self) -> usize {
        self.codes.len() as usize
    }

    /// Whether the index has no vector.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `id` has a vector.
    pub fn contains(&self, id: u32) -> bool {
        self.codes.place(id).is_some()
    }

    /// The bytes allocated for codes, links and ids.
    pub fn memory(&self) -> usize {
        self.centre.memory() + self.codes.memory() + self.graph.as_ref().map_or(0, Graph::memory)
    }

    /// The number of vectors that wait for links. Every query scans them.
    pub fn unlinked(&self) -> usize {
        self.graph.as_ref().map_or(0, |graph| graph.unlinked_len() as usize)
    }

    /// Adds or replaces the vector of `id`, which searches see at once. An unchanged vector keeps
    /// its links.
    pub fn insert(&mut self, id: u32, vector: &Vector) {
        assert_eq!(self.space, vector.space(), "the vector belongs to another field");
        match self.centre.learn(id, vector) {
            Some(all) => all.iter().for_each(|(id, vector)| self.store(*id, vector)),
            None => self.store(id, vector),
        }
    }

    fn store(&mut self, id: u32, vector: &Vector) {
        let code = self.centre.code(vector);
        match (self.codes.place(id), &mut self.graph) {
            (Some(place), _) if self.codes.code(place) == code.code() => return,
            (Some(place), Some(graph)) => {
                graph.detach(&self.codes, place);
                graph.enlist(place);
            }
            (None, Some(graph)) => graph.push(),
            (_, None) => {}
        }
        self.codes.set(id, &code);
    }

    /// Removes the vector of `id`, and repairs the graph. Returns whether there was one.
    pub fn remove(&mut self, id: u32) -> bool {
        let Some(place) = self.codes.place(id) else { return false };
        if let Some(graph) = &mut self.graph {
            graph.detach(&self.codes, place);
            graph.swap_remove(place);
        }
        self.codes.swap_remove(place);
        self.centre.forget(id);
        if self.is_empty() {
            self.centre = Centre::new();
        }
        true
    }

    /// Searches the neighbours of one unlinked vector, if there is one. This is the costly part of
    /// linking, and it can run beside queries.
    pub fn plan_link(&self) -> Option<Link> {
        let graph = self.graph.as_ref()?;
        let place = graph.unlinked_at(graph.unlinked_len().checked_sub(1)?);
        let plan = graph.plan(&self.codes, place);
        Some(Link { id: self.codes.id(place), code: self.codes.to_owned(place), plan })
    }

    /// Links a vector as planned, unless it has been removed, replaced or linked since.
    pub fn link(&mut self, link: Link) {
        if let (Some(graph), Some(place)) = (&mut self.graph, self.codes.place(link.id))
            && graph.is_unlinked(place)
            && self.codes.code(place) == link.code.code()
        {
            graph.apply(&self.codes, place, &link.plan);
        }
    }

    /// Plans and links one vector. Returns whether one was waiting.
    pub fn link_next(&mut self) -> bool {
        self.plan_link().map(|link| self.link(link)).is_some()
    }
}
