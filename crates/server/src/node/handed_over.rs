//! Client connections that a thread of its own serves: links from other regions, and slot imports. They are listed here so that
//! CLIENT LIST, CLIENT KILL and changes of users reach them. Replicas have a list of their own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use larder_net::Stream;
use parking_lot::Mutex;

use crate::client::connection::Client;

/// A connection that has left its worker.
pub struct HandedOver {
    /// The client, as it was when it left.
    pub client: Client,
    /// The first words of the request that it left with. Its user must keep the right to send them.
    pub request: &'static [&'static [u8]],
    is_closed: AtomicBool,
}

/// The bytes that a connection had buffered when it left its worker.
pub struct Buffered {
    /// Input that was read and not consumed.
    pub input: Vec<u8>,
    /// Replies that were not sent.
    pub output: Vec<u8>,
}

impl HandedOver {
    /// The socket.
    pub fn stream(&self) -> &Stream {
        &self.client.connection.stream
    }

    /// Ends the connection.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.stream().shutdown();
    }

    /// Whether it was ended. Its thread must then drop the input that has already arrived.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

/// All such connections. Each is listed until its thread drops it. The lock is a leaf.
#[derive(Default)]
pub struct HandedOverList(Mutex<Vec<Weak<HandedOver>>>);

impl HandedOverList {
    /// Lists a connection. The worker that it leaves calls this under its state, so no exclusive section can miss it.
    pub fn add(
        &self,
        mut client: Client,
        request: &'static [&'static [u8]],
    ) -> (Arc<HandedOver>, Buffered) {
        let input = std::mem::take(&mut client.connection.input).into_bytes();
        let output = client.take_output();
        let entry = Arc::new(HandedOver { client, request, is_closed: AtomicBool::new(false) });
        let mut list = self.0.lock();
        list.retain(|other| other.strong_count() > 0);
        list.push(Arc::downgrade(&entry));
        (entry, Buffered { input, output })
    }

    /// The connections that are open.
    pub fn all(&self) -> Vec<Arc<HandedOver>> {
        self.0.lock().iter().filter_map(Weak::upgrade).filter(|it| !it.is_closed()).collect()
    }
}
