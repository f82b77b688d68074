//! Talks to running nodes: discovery, plans, backup and restore.
