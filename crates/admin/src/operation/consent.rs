//! The protections that a plan ends only with the operator's consent. It must never do I/O.

use std::collections::BTreeSet;

use super::failure::Failure;

/// What a cluster is protected from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// Keys that must stay are evicted.
    Eviction,
    /// A restart or a failover loses acknowledged writes.
    Loss,
    /// Strangers get in, or users see more than their own.
    OpenAccess,
}

impl Harm {
    /// The flag that accepts it, and the field of a declaration that does.
    fn consent(self) -> (&'static str, &'static str) {
        match self {
            Harm::Eviction => ("--allow-eviction", "allowEviction"),
            Harm::Loss => ("--accept-loss", "acceptLoss"),
            Harm::OpenAccess => ("--allow-open-access", "allowOpenAccess"),
        }
    }
}

/// The protections that the operator agrees to end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consents {
    /// Keys that the policy or a key group protects may become evictable.
    pub eviction: bool,
    /// Writes may become less durable.
    pub loss: bool,
    /// A password, or an option that keeps strangers out, may go.
    pub open_access: bool,
}

impl Consents {
    /// For a command whose purpose is to bring back other settings.
    pub const ALL: Consents = Consents { eviction: true, loss: true, open_access: true };

    /// Returns the sentences as warnings, each of which describes a protection that ends.
    ///
    /// # Errors
    /// The operator has not agreed to one of them.
    pub(super) fn require(self, ended: BTreeSet<(Harm, String)>) -> Result<Vec<String>, Failure> {
        let is_given = |harm: Harm| match harm {
            Harm::Eviction => self.eviction,
            Harm::Loss => self.loss,
            Harm::OpenAccess => self.open_access,
        };
        let (given, lacking): (Vec<_>, Vec<_>) = ended.into_iter().partition(|it| is_given(it.0));
        if lacking.is_empty() {
            return Ok(given.into_iter().map(|(_, sentence)| sentence).collect());
        }
        let (harms, sentences): (BTreeSet<Harm>, Vec<String>) = lacking.into_iter().unzip();
        let (flags, fields): (Vec<_>, Vec<_>) = harms.into_iter().map(Harm::consent).unzip();
        Err(Failure::new(format!("This change ends a protection. {}", sentences.join(" "))).advise(
            format!(
                "To accept that, add {}. In a cluster file or the chart, set {}.",
                flags.join(" "),
                fields.join(" and ")
            ),
        ))
    }
}
