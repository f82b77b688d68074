//! The bounds on definitions, queries and results.

use larder_base::limits::{KIB, MIB};

/// Indexes of one server.
pub const INDEXES_MAX: usize = 1000;
/// Aliases of one index.
pub const ALIASES_MAX: usize = 100;
/// Fields of one index, and fields that one query returns or loads.
pub const FIELDS_MAX: usize = 1024;
/// Bytes of the arguments that define one index.
pub const DEFINITION_BYTES_MAX: usize = 64 * KIB;
/// Bytes of the name of an index or an alias.
pub const NAME_BYTES_MAX: usize = KIB;
/// Bytes of a query string, of an expression, and of the parameters that a query expands to.
pub const QUERY_BYTES_MAX: usize = MIB;
/// Terms, tags and operators of one query or expression.
pub const QUERY_NODES_MAX: usize = 16_384;
/// Levels of nesting in a query or an expression.
pub const DEPTH_MAX: usize = 64;
/// VECTOR_RANGE clauses of one query.
pub const RANGES_MAX: usize = 16;
/// Steps of one FT.AGGREGATE, and reducers of one step.
pub const STEPS_MAX: usize = 64;
/// The offset plus the count of LIMIT.
pub const RESULTS_MAX: usize = 1_000_000;
/// K of a KNN query, and EF_RUNTIME.
pub const NEIGHBOURS_MAX: usize = 10_000;
/// Bytes of the rows and groups that one query holds.
pub const RESULT_BYTES_MAX: usize = 256 * MIB;
/// Bytes of a fuzzy word.
pub const FUZZY_BYTES_MAX: usize = 128;
/// Bytes of a wildcard from its first `*` on. Matching may compare them at each position of a word, and cannot pause.
pub const WILDCARD_BYTES_MAX: usize = KIB;
/// Open cursors of one index on one node.
pub const CURSORS_MAX: usize = 128;
/// The longest time between two reads of a cursor.
pub const CURSOR_IDLE_MS_MAX: i64 = 5 * 60 * 1000;
/// The longest life of a cursor, however often it is read.
pub const CURSOR_AGE_MS_MAX: i64 = 60 * 60 * 1000;
/// The work of one step of a query, in looks at one document or term. Writers wait for a step. The steps of unit tests are
/// short, so that small indexes reach every point at which a query pauses.
pub(crate) const STEP_WORK: usize = if cfg!(test) { 24 } else { 4096 };
