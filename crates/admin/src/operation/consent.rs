//! The one decision on whether a plan may lose data or end a protection. It must never do I/O.
//!
//! A flag holds for one command, whose plan the operator sees. A file stays, and is applied again after later edits. So a consent
//! in a file names its subject, and covers nothing else.

use std::collections::{BTreeMap, BTreeSet};

use super::failure::Failure;

/// What a cluster is protected from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// Keys that must stay are evicted.
    Eviction,
    /// Imported keys could be evicted later. `larder import` has another use for `--allow-eviction`.
    Evictable,
    /// Data is given up, or a restart or a failover loses acknowledged writes.
    Loss,
    /// Strangers get in, or users see more than their own.
    OpenAccess,
    /// Requests that work now get CROSSSLOT.
    CrossSlot,
    /// A replica runs out of memory.
    SmallReplica,
    /// Clients hold a password that is retired.
    CutOff,
}

impl Harm {
    /// The flag that accepts it, and the field of a cluster file that does.
    fn consent(self) -> (&'static str, &'static str) {
        match self {
            Harm::Eviction => ("--allow-eviction", "allowEviction"),
            Harm::Evictable => ("--allow-evictable", "allowEviction"),
            Harm::Loss => ("--accept-loss", "acceptLoss"),
            Harm::OpenAccess => ("--allow-open-access", "allowOpenAccess"),
            Harm::CrossSlot => ("--allow-crossslot", "allowCrossslot"),
            Harm::SmallReplica => ("--allow-small-replica", "allowSmallReplica"),
            Harm::CutOff => ("--close-holders", "closeHolders"),
        }
    }
}

/// Something that a plan does only with consent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Risk {
    harm: Harm,
    /// What a file must name, such as `appendonly=no`.
    subjects: Vec<String>,
    problem: String,
    cure: String,
}

impl Risk {
    /// `problem` says in whole sentences what would happen.
    pub fn new(harm: Harm, subject: impl Into<String>, problem: impl Into<String>) -> Risk {
        Risk::of_all(harm, vec![subject.into()], problem)
    }

    /// The same for several subjects, all of which a file must name.
    pub fn of_all(harm: Harm, subjects: Vec<String>, problem: impl Into<String>) -> Risk {
        Risk { harm, subjects, problem: problem.into(), cure: String::new() }
    }

    /// Adds what the operator can do instead of consenting.
    #[must_use]
    pub fn unless(self, cure: impl Into<String>) -> Risk {
        Risk { cure: cure.into(), ..self }
    }
}

/// The subjects that a cluster file names for each harm.
pub type Named = BTreeMap<Harm, BTreeSet<String>>;

/// The harms that the flags of a command accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consents(u8);

impl Consents {
    /// These consents, and that to `harm` if it `is_given`.
    #[must_use]
    pub fn with(self, harm: Harm, is_given: bool) -> Consents {
        Consents(self.0 | u8::from(is_given) << harm as u8)
    }

    /// These consents and the `others`.
    #[must_use]
    pub fn and(self, others: Consents) -> Consents {
        Consents(self.0 | others.0)
    }

    /// Whether a flag accepts this harm.
    #[must_use]
    pub fn has(self, harm: Harm) -> bool {
        self.0 & 1 << harm as u8 != 0
    }

    /// Returns the problems of the risks as warnings. `named` are the consents of the cluster file, if the command has one.
    ///
    /// # Errors
    /// The operator has not agreed to one of them.
    pub fn require(
        self,
        named: Option<&Named>,
        risks: impl IntoIterator<Item = Risk>,
    ) -> Result<Vec<String>, Failure> {
        let is_named = |harm, it: &String| {
            named.and_then(|all| all.get(&harm)).is_some_and(|all| all.contains(it))
        };
        let is_given = |risk: &Risk| {
            self.has(risk.harm)
                || (!risk.subjects.is_empty()
                    && risk.subjects.iter().all(|it| is_named(risk.harm, it)))
        };
        let risks: BTreeSet<Risk> = risks.into_iter().collect();
        let (given, lacking): (Vec<_>, Vec<_>) = risks.into_iter().partition(is_given);
        if lacking.is_empty() {
            return Ok(given.into_iter().map(|risk| risk.problem).collect());
        }
        let mut wanted = Named::new();
        for risk in given.iter().filter(|it| !self.has(it.harm)).chain(&lacking) {
            wanted.entry(risk.harm).or_default().extend(risk.subjects.iter().cloned());
        }
        wanted.retain(|harm, _| lacking.iter().any(|risk| risk.harm == *harm));
        let flags: Vec<_> = wanted.keys().map(|harm| harm.consent().0).collect();
        let mut advice: Vec<String> = lacking.iter().map(|risk| risk.cure.clone()).collect();
        advice.dedup();
        advice.push(format!("To accept that, add {}.", flags.join(" ")));
        advice.extend(named.map(|_| {
            let field = |(harm, subjects): (&Harm, &BTreeSet<String>)| {
                format!("{} to {}", harm.consent().1, serde_json::json!(subjects))
            };
            let fields: Vec<String> = wanted.iter().map(field).collect();
            format!("In a cluster file or the chart, set {}.", fields.join(" and "))
        }));
        let problems: Vec<&str> = lacking.iter().map(|risk| risk.problem.as_str()).collect();
        Err(Failure::new(problems.join(" ")).advise(advice.join(" ").trim_start()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_covers_only_what_it_names_and_a_flag_covers_its_harm() {
        let named = Named::from([(Harm::Loss, ["appendonly=no".to_owned()].into())]);
        let ask = |flags: Consents, harm, subject| {
            flags.require(Some(&named), [Risk::new(harm, subject, "Bad.")])
        };
        let none = Consents::default();
        assert_eq!(ask(none, Harm::Loss, "appendonly=no").unwrap(), ["Bad."]);
        assert!(ask(none, Harm::Eviction, "appendonly=no").is_err());
        let refusal = ask(none, Harm::Loss, "noLoss=false").unwrap_err();
        assert!(refusal.advice().ends_with(r#"set acceptLoss to ["noLoss=false"]."#));
        assert!(ask(none.with(Harm::Loss, true), Harm::Loss, "noLoss=false").is_ok());
        assert!(ask(none.with(Harm::Loss, true), Harm::OpenAccess, "user=a").is_err());
    }
}
