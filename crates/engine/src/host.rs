//! What the engine asks of the program around it, so that it runs in a test without any.

use std::sync::Arc;

use larder_store::Record;

use crate::blocking::Waiter;
use crate::pubsub::Message;

/// Clients of one worker.
pub type Tokens<'t> = &'t mut dyn ExactSizeIterator<Item = u64>;

/// See the head of this file. It is called while slots are locked: it must neither wait nor come back to the engine.
pub trait Host: Send + Sync {
    /// Sends a message to clients of a worker. `first`: no message before it brought its content to the same worker. False if there was
    /// no room, or there is no such worker.
    fn tell(&self, worker: usize, tokens: Tokens<'_>, message: &Arc<Message>, first: bool) -> bool;

    /// Sends a client the reply that ends its wait.
    fn answer(&self, waiter: &Arc<Waiter>, reply: Vec<u8>);

    /// Frees big values where they hold nobody up.
    fn free(&self, values: Vec<Record>);

    /// A steady clock in nanoseconds, by which commands are timed.
    fn nanos(&self) -> u64;

    /// Tells the operator of something that should not be.
    fn warn(&self, text: &str);
}
