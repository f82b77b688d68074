//! Tests of timing that run the production workers in a `World`, on one thread and a virtual clock.
//! `seeded` plays random clients and faults. Each test of the other modules sets up one moment.

mod blocking;
mod forwarded_pops;
mod hangups;
mod long_requests;
mod memory;
mod pipelines;
mod rates;
mod seeded;
mod silence;
mod world;
