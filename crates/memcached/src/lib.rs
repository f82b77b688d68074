//! memcached's text, meta and binary protocols, without I/O.
