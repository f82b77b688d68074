//! The counters that `stats` reports about operations.

use crate::operation::{Operation, Verb};
use crate::outcome::Status;

macro_rules! counters {
    ($($name:ident: $doc:literal,)*) => {
        /// Counts of requests, named as `stats` names them.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $(#[doc = $doc] pub $name: u64,)*
        }

        impl Counters {
            /// Adds other counts.
            pub fn add(&mut self, other: &Counters) {
                $(self.$name += other.$name;)*
            }

            /// Each count with its name.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counters! {
    cmd_set: "Stores, whether their condition held or not.",
    cmd_flush: "Flushes.",
    get_hits: "Keys that a read found.",
    get_misses: "Keys that a read did not find.",
    delete_hits: "Deletions of an item.",
    delete_misses: "Deletions that found none.",
    incr_hits: "Increments of a counter.",
    incr_misses: "Increments that found none.",
    decr_hits: "Decrements of a counter.",
    decr_misses: "Decrements that found none.",
    cas_hits: "Stores whose CAS value matched.",
    cas_misses: "Stores with a CAS value that found no item.",
    cas_badval: "Stores whose CAS value did not match.",
    touch_hits: "Items that got a new expiration time.",
    touch_misses: "Touches that found no item.",
    store_too_large: "Values refused for their size.",
    store_no_memory: "Values refused because memory was full.",
    auth_cmds: "Logins, successful or not.",
    auth_errors: "Failed logins.",
    total_items: "Items stored.",
}

impl Counters {
    /// Counts an operation that ended with this status.
    #[inline]
    pub fn count(&mut self, operation: &Operation, status: Status) {
        let (hits, misses) = match operation.verb {
            Verb::Get | Verb::GetOrCreate => (&mut self.get_hits, &mut self.get_misses),
            Verb::GetAndTouch | Verb::Touch => (&mut self.touch_hits, &mut self.touch_misses),
            Verb::Delete => (&mut self.delete_hits, &mut self.delete_misses),
            Verb::Increment => (&mut self.incr_hits, &mut self.incr_misses),
            Verb::Decrement => (&mut self.decr_hits, &mut self.decr_misses),
            Verb::Set | Verb::Append => {
                self.cmd_set += 1;
                self.total_items += u64::from(status == Status::Done);
                if operation.compare.is_none() {
                    return;
                }
                self.cas_badval += u64::from(status == Status::Changed);
                (&mut self.cas_hits, &mut self.cas_misses)
            }
        };
        match status {
            Status::Done => *hits += 1,
            Status::Missing | Status::Created => *misses += 1,
            Status::NotStored | Status::Changed | Status::NotNumeric => {}
        }
        self.total_items += u64::from(status == Status::Created);
    }
}
