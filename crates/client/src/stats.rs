//! What the driver counts. Counters are plain atomics, read all at once.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

type OnCount = dyn Fn(&'static str, u64) + Send + Sync;

/// An application's function that receives the name of a counter and its increment.
#[derive(Clone)]
pub(crate) struct Hook(pub(crate) Arc<OnCount>);

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hook")
    }
}

/// A number that only grows.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64, Option<Box<(&'static str, Hook)>>);

impl Count {
    pub(crate) fn with_hook(name: &'static str, hook: &Hook) -> Self {
        Self(AtomicU64::new(0), Some(Box::new((name, hook.clone()))))
    }

    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
        if let Some((name, Hook(hook))) = self.1.as_deref() {
            hook(name, n);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Declares counters, the snapshot that shows them, and their Prometheus text, from one table.
macro_rules! counters {
    ($counters:ident, $stats:ident, $prefix:literal, $about:literal; $($(#[doc = $doc:literal])+ $name:ident)+) => {
        #[doc = $about]
        #[derive(Debug, Default)]
        pub(crate) struct $counters {
            $(pub(crate) $name: $crate::stats::Count,)+
        }

        impl From<$crate::stats::Hook> for $counters {
            fn from(hook: $crate::stats::Hook) -> Self {
                Self { $($name: $crate::stats::Count::with_hook(stringify!($name), &hook),)+ }
            }
        }

        impl $counters {
            pub(crate) fn snapshot(&self) -> $stats {
                $stats { $($name: self.$name.get(),)+ }
            }
        }

        #[doc = $about]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $stats {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl $stats {
            /// The counters in Prometheus's text format. `labels` are put on each: `r#"cache="user""#`.
            #[must_use]
            pub fn prometheus(&self, labels: &str) -> String {
                let mut text = String::new();
                $(
                    let name = concat!($prefix, stringify!($name), "_total");
                    let help = concat!($($doc),+).trim();
                    text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} counter\n"));
                    text.push_str(&format!("{name}{{{labels}}} {}\n", self.$name));
                )+
                text
            }
        }
    };
}
pub(crate) use counters;

counters! { Counters, Stats, "larder_client_", "What a client has done since it was made.";
    /// Commands that callers asked for.
    commands
    /// Commands that ended with an error.
    errors
    /// Attempts after a failure.
    retries
    /// Retries not made because the budget was spent.
    retries_denied
    /// Redirects by MOVED.
    moved
    /// Redirects by ASK.
    asked
    /// Reads answered by replicas.
    replica_reads
    /// Connections tried.
    connects
    /// Connections that could not be made.
    connect_failures
    /// Times the servers were asked who is who.
    refreshes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_text_has_every_counter() {
        let counters = Counters::default();
        counters.commands.add(3);
        let text = counters.snapshot().prometheus("app=\"shop\"");
        assert!(text.contains("larder_client_commands_total{app=\"shop\"} 3\n"), "{text}");
        assert_eq!(text.matches("# HELP").count(), 10);
    }
}
