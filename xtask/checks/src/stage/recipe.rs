//! What a stage starts. The default is the cluster that the manual deploys, and every other shape has a name.

use std::path::PathBuf;
use std::time::Duration;

use larder_testing::PATIENCE;

use super::features::{Features, INIT_FILES, THREE_SHARDS};
use crate::foreign;

/// What stands between the applications and the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// `larder proxy`.
    Proxy,
    /// HAProxy with the recommended configuration, before the forwarding ports.
    Haproxy,
    /// Nothing: clients use the nodes' own ports, the Sentinel port among them.
    Direct,
}

pub struct Recipe {
    /// The program.
    pub subject: String,
    /// The folder for all files and logs.
    pub folder: PathBuf,
    pub features: Features,
    /// The number of shards and of replicas in each, if they differ from those of the feature. Outside a cluster only the replicas count.
    pub shape: Option<(usize, usize)>,
    pub route: Route,
    /// Lines for the configuration file of every node. Those of the features override them.
    pub options: String,
    /// The programs that take turns as nodes, such as the subject and Valkey. The tools are always the subject's.
    pub servers: Vec<String>,
    /// The nodes are put into so many zones in turn; 0 for none.
    pub zones: usize,
    /// How often a tool may run before its failure is a finding.
    pub tool_attempts: usize,
    /// Each tool that changes something is killed once, and run again.
    pub kills_tools: bool,
    /// The path of libfaketime, if an event steps a clock.
    pub faketime: Option<PathBuf>,
    /// The path of the library that lets disks fail, if an event does so.
    pub shim: Option<PathBuf>,
    /// The deadline for anything that must happen.
    pub patience: Duration,
    /// About so many vectors are in the index of the client `searches`; 0 for the fewest.
    pub vectors: usize,
    /// The seed of the random choices.
    pub seed: u64,
}

impl Recipe {
    /// Three shards in three zones, on the files of `larder init`, behind the proxy. `name` begins the name of its folder in `target/stage`.
    pub fn deployed(subject: &str, name: &str) -> Recipe {
        Recipe {
            subject: subject.to_owned(),
            folder: foreign::built(&format!("stage/{name}-{}", std::process::id())).into(),
            features: Features::named(&[THREE_SHARDS, INIT_FILES]),
            shape: None,
            route: Route::Proxy,
            options: String::new(),
            servers: vec![subject.to_owned()],
            zones: 3,
            tool_attempts: 1,
            kills_tools: false,
            faketime: None,
            shim: None,
            patience: PATIENCE,
            vectors: 0,
            seed: 1,
        }
    }
}
