//! What a node records about itself, and the lines of INFO that carry it to other nodes. The server writes these records, and
//! the status page reads them. The crate must never know sockets, files or the clock.

pub mod clients;
pub mod history;
pub mod lines;
pub mod masks;
pub mod timeline;

pub use larder_admin::observers;
