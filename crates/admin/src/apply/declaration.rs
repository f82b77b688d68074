//! What `apply` is to reach, and its file. The file is JSON, because no beginning of a JSON object is valid by itself: a
//! half-written file cannot pass for a smaller cluster. It must never do I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use larder_base::DatabaseSet;
use larder_cluster::layout::Address;
use larder_cluster::roster::KEEPERS_MIN;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::definitions::{is_secret_option, main_name};
use crate::operation::{Consents, Failure, Harm, MEMORY_ONLY, Named};
use crate::plan::Shape;

/// Stands for a node's number in a numbered name.
const NUMBER: &str = "{n}";
const NODES_MAX: usize = 16_384;

/// The wanted state of a cluster. It has no `Debug`, so that a password cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Declaration {
    /// All nodes that are to be members.
    pub nodes: Vec<Address>,
    /// Those of them that hold no data.
    pub(super) witnesses: Vec<Address>,
    /// The numbers of shards and replicas.
    pub shape: Shape,
    /// Accepts a shape that would not survive the loss of a zone.
    pub allows_risk: bool,
    /// The harms that flags accept beside the file.
    pub consents: Consents,
    /// The consents of the file, if there is one.
    pub(super) named_consents: Option<Named>,
    /// The last change of machines in the profile that the file belongs to.
    pub profile_revision: Option<String>,
    pub(super) removed_groups: Vec<String>,
    /// Replaces the outdated pods of the StatefulSet.
    pub restarts_pods: bool,
    pub(super) no_loss: Option<bool>,
    pub(super) unsharded: Option<DatabaseSet>,
    pub(super) options: Option<BTreeMap<String, String>>,
    /// The rules of each user, with its passwords.
    pub(super) users: Option<BTreeMap<String, Vec<String>>>,
    pub(super) restore_from: Option<PathBuf>,
    /// The StatefulSet to scale, and the numbered name of its pods. It grows before the checks, and shrinks after the nodes have left.
    pub(super) stateful_set: Option<(String, String)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", expecting = "an object")]
struct File {
    nodes: Nodes,
    #[serde(default)]
    witnesses: Vec<String>,
    shards: u16,
    replicas: u16,
    no_loss: Option<bool>,
    unsharded_databases: Option<Vec<u8>>,
    #[serde(default)]
    allow_risk: bool,
    accept_loss: Option<Consent>,
    allow_eviction: Option<Consent>,
    allow_open_access: Option<Consent>,
    allow_crossslot: Option<Consent>,
    allow_small_replica: Option<Consent>,
    close_holders: Option<Consent>,
    #[serde(default)]
    remove_key_groups: Vec<String>,
    /// The chart of 0.7 writes this field, and may run a later image.
    #[serde(default, rename = "keepOptions")]
    _keep_options: IgnoredAny,
    options: Option<BTreeMap<String, Value>>,
    users: Option<BTreeMap<String, User>>,
    restore_from: Option<PathBuf>,
    stateful_set: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a consent must be a list of what it covers")]
enum Consent {
    Named(BTreeSet<String>),
    /// The form of 0.8, which names nothing.
    Switch(bool),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "nodes must be a list of addresses, or one numbered address")]
enum Nodes {
    List(Vec<String>),
    Numbered(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", expecting = "an object")]
struct User {
    rules: String,
    password_file: Option<PathBuf>,
    previous_password_file: Option<PathBuf>,
}

/// Returns the password in a file, or `None` if the file is missing or empty.
type ReadPassword<'a> = &'a dyn Fn(&Path) -> Result<Option<String>, String>;

impl Declaration {
    /// Declares only a shape.
    ///
    /// # Errors
    /// The nodes do not fit it.
    pub fn new(nodes: Vec<Address>, shape: Shape) -> Result<Declaration, Failure> {
        shape.require_nodes(nodes.len())?;
        Ok(Declaration {
            nodes,
            witnesses: Vec::new(),
            shape,
            allows_risk: false,
            consents: Consents::default(),
            named_consents: None,
            profile_revision: None,
            removed_groups: Vec::new(),
            restarts_pods: false,
            no_loss: None,
            unsharded: None,
            options: None,
            users: None,
            restore_from: None,
            stateful_set: None,
        })
    }

    /// Adds members that only vote.
    ///
    /// # Errors
    /// One is declared already, or there are too few nodes for a vote.
    pub fn with_witnesses(mut self, witnesses: Vec<Address>) -> Result<Declaration, Failure> {
        for witness in witnesses {
            if self.nodes.contains(&witness) {
                return Err(Failure::new(format!("The witness {witness} is declared twice."))
                    .advise("Name it only as a witness, and not among the nodes."));
            }
            self.nodes.push(witness.clone());
            self.witnesses.push(witness);
        }
        if !self.witnesses.is_empty() && self.nodes.len() < KEEPERS_MIN {
            return Err(Failure::new(format!(
                "A witness is of use only among at least {KEEPERS_MIN} nodes."
            ))
            .advise("Declare a replica too."));
        }
        Ok(self)
    }

    /// Reads the text of a file. `password` returns the password in another file, or `None` if that is missing or empty.
    ///
    /// # Errors
    /// The text is incomplete or wrong, or a password is missing.
    pub fn parse(text: &[u8], password: ReadPassword<'_>) -> Result<Declaration, Failure> {
        let wrong = |reason: String| {
            Failure::new(format!("The file is wrong: {reason}.")).advise("Correct the file.")
        };
        let file: File = serde_json::from_slice(text).map_err(|error| match error.is_eof() {
            true => Failure::new("The file is empty or incomplete.")
                .advise("Write a whole JSON object with at least nodes, shards and replicas."),
            false => wrong(without_text(&error.to_string()))
                .advise("Correct the file, which must be JSON."),
        })?;
        let shape = Shape { shards: file.shards.into(), replicas: file.replicas.into() };
        let nodes = match &file.nodes {
            Nodes::List(list) => list.iter().map(|it| address(it)).collect(),
            Nodes::Numbered(pattern) => numbered(pattern, 0..shape.nodes()),
        };
        let witnesses: Result<_, _> = file.witnesses.iter().map(|it| address(it)).collect();
        let base = Declaration::new(nodes.map_err(wrong)?, shape)?;
        file.complete(base.with_witnesses(witnesses.map_err(wrong)?)?, password).map_err(wrong)
    }

    /// The checks that `apply` shares with other commands advise flags that it lacks, or `config set`, which it would undo.
    pub(super) fn amend_advice(&self, failure: Failure) -> Failure {
        if failure.advice().contains("--replace") {
            return failure.advise("Remove restoreFrom to keep the data, or send FLUSHALL to each primary for the backup to replace it.");
        }
        if self.options.is_none() || !failure.advice().contains("larder cluster config set") {
            return failure;
        }
        let advice = format!(
            "{} Put the new value into the declared options, or `apply` undoes it.",
            failure.advice()
        );
        failure.advise(advice)
    }
}

impl File {
    fn complete(
        self,
        base: Declaration,
        password: ReadPassword<'_>,
    ) -> Result<Declaration, String> {
        if self.no_loss == Some(true) && base.nodes.len() < KEEPERS_MIN {
            return Err(format!("noLoss needs at least {KEEPERS_MIN} nodes"));
        }
        if self.restore_from.is_some() && self.users.as_ref().is_none_or(BTreeMap::is_empty) {
            return Err(
                "restoreFrom needs users, because storing them marks the restore as complete"
                    .to_owned(),
            );
        }
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        };
        let stateful_set = match (self.stateful_set, self.nodes) {
            (None, _) => None,
            _ if !base.witnesses.is_empty() => {
                return Err("a statefulSet cannot have witnesses".to_owned());
            }
            (Some(name), Nodes::Numbered(pattern)) if is_name(&name) => Some((name, pattern)),
            _ => {
                return Err(format!(
                    "statefulSet must be a name, and needs nodes as one address with {NUMBER}"
                ));
            }
        };
        let rules = |(name, user): (String, User)| user.all_rules(password).map(|it| (name, it));
        let consents = [
            (Harm::Loss, self.accept_loss),
            (Harm::Eviction, self.allow_eviction),
            (Harm::OpenAccess, self.allow_open_access),
            (Harm::CrossSlot, self.allow_crossslot),
            (Harm::SmallReplica, self.allow_small_replica),
            (Harm::CutOff, self.close_holders),
        ];
        let subjects = |(harm, consent): (Harm, Option<Consent>)| match consent? {
            Consent::Named(subjects) => Some((harm, subjects)),
            Consent::Switch(true) if harm == Harm::Loss => {
                Some((harm, [MEMORY_ONLY.to_owned()].into()))
            }
            Consent::Switch(_) => None,
        };
        Ok(Declaration {
            allows_risk: self.allow_risk,
            named_consents: Some(consents.into_iter().filter_map(subjects).collect()),
            removed_groups: self.remove_key_groups,
            no_loss: self.no_loss,
            unsharded: self.unsharded_databases.map(DatabaseSet::from_iter),
            options: self.options.map(|all| all.into_iter().map(option).collect()).transpose()?,
            users: self.users.map(|all| all.into_iter().map(rules).collect()).transpose()?,
            restore_from: self.restore_from,
            stateful_set,
            ..base
        })
    }
}

impl User {
    fn all_rules(&self, password: ReadPassword<'_>) -> Result<Vec<String>, String> {
        let mut rules: Vec<String> = self.rules.split_whitespace().map(str::to_owned).collect();
        if let Some(path) = &self.password_file {
            let missing = || format!("the password file {} is missing or empty", path.display());
            rules.push(format!(">{}", password(path)?.ok_or_else(missing)?));
        }
        if let Some(path) = &self.previous_password_file {
            rules.extend(password(path)?.map(|it| format!(">{it}")));
        }
        Ok(rules)
    }
}

fn option((name, value): (String, Value)) -> Result<(String, String), String> {
    if larder_config::options::find(&name).is_none() {
        let meant = larder_config::meant::option(&name).map(|it| format!(", but there is {it}"));
        return Err(format!("there is no option {name}{}", meant.unwrap_or_default()));
    }
    if is_secret_option(&name) {
        return Err(format!("the option {name} is a secret, and belongs in the nodes' own files"));
    }
    let text = match value {
        Value::String(text) => text,
        Value::Number(number) => number.to_string(),
        Value::Bool(is_on) => if is_on { "yes" } else { "no" }.to_owned(),
        _ => return Err(format!("the option {name} needs a text, a number, true or false")),
    };
    Ok((main_name(&name), text))
}

/// The parser quotes a text that stands in the wrong place, and a user's rules may hold a password.
fn without_text(message: &str) -> String {
    match message.split_once("string \"").zip(message.rsplit_once('"')) {
        Some(((before, _), (_, after))) => format!("{before}a text{after}"),
        None => message.to_owned(),
    }
}

fn address(text: &str) -> Result<Address, String> {
    text.parse::<Address>().map_err(|error| error.to_string())
}

/// The addresses that a numbered name stands for.
pub(super) fn numbered(pattern: &str, numbers: Range<usize>) -> Result<Vec<Address>, String> {
    if !pattern.contains(NUMBER) {
        return Err(format!(
            "nodes must be a list, or contain {NUMBER} for the number of each node"
        ));
    }
    if numbers.end > NODES_MAX {
        return Err(format!("a cluster has at most {NODES_MAX} nodes"));
    }
    numbers.map(|number| address(&pattern.replace(NUMBER, &number.to_string()))).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WHOLE: &str = r#"{"nodes": "cache-{n}:7000", "shards": 2, "replicas": 1, "noLoss": true, "statefulSet": "cache",
        "options": {"timeout": 5, "appendonly": true}, "restoreFrom": "backups",
        "users": {"app": {"rules": "on +get", "passwordFile": "present", "previousPasswordFile": "absent"}}}"#;

    fn parse(text: &[u8]) -> Result<Declaration, Failure> {
        Declaration::parse(text, &|path| Ok(path.ends_with("present").then(|| "a b".to_owned())))
    }

    #[test]
    fn only_the_whole_file_is_accepted() {
        let whole = parse(WHOLE.as_bytes()).unwrap();
        assert_eq!(whole.nodes.last(), Some(&Address::new("cache-3", 7000)));
        assert_eq!(whole.options.unwrap().into_values().collect::<Vec<_>>(), ["yes", "5"]);
        assert_eq!(whole.users.unwrap()["app"], ["on", "+get", ">a b"]);
        let of_chart = WHOLE.replacen('{', r#"{"keepOptions": {"timeout": 1},"#, 1);
        assert!(parse(of_chart.as_bytes()).is_ok());
        assert!((0..WHOLE.len()).all(|end| parse(&WHOLE.as_bytes()[..end]).is_err()));
    }

    #[test]
    fn a_mistake_is_named() {
        for (right, wrong, phrase) in [
            ("noLoss", "noloss", "unknown field `noloss`"),
            (r#""replicas": 1,"#, "", "missing field `replicas`"),
            (": 2", ": 0", "1 to 16384 shards"),
            (": 2", ": 1", "noLoss needs at least 3"),
            (": 2", ": 60000", "at most 16384 nodes"),
            ("-{n}", "", "contain {n}"),
            (":7000", "", "is not an address"),
            (r#""cache-{n}:7000""#, r#"["a:1"]"#, "needs 4 nodes, not 1"),
            (r#""cache","#, r#""a/b","#, "must be a name"),
            (r#""noLoss""#, r#""witnesses": ["w:1"], "noLoss""#, "cannot have witnesses"),
            (r#""noLoss""#, r#""witnesses": ["cache-0:7000"], "noLoss""#, "declared twice"),
            ("timeout", "timeuot", "no option timeuot"),
            ("timeout", "masterauth", "is a secret"),
            (": 5", ": null", "needs a text"),
            (r#""app": "#, r#""a": "on >secret", "app": "#, "type: a text, expected"),
            ("present", "gone", "missing or empty"),
        ] {
            let problem = parse(WHOLE.replace(right, wrong).as_bytes()).err().unwrap().problem;
            assert!(problem.contains(phrase), "{problem}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_file_has_a_node_for_each_place(at in 0..WHOLE.len(), byte in 32..127_u8) {
            let mut text = WHOLE.as_bytes().to_vec();
            text[at] = byte;
            if let Ok(declaration) = parse(&text) {
                prop_assert_eq!(declaration.nodes.len(), declaration.shape.nodes());
            }
        }
    }
}
