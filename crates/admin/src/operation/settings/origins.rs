//! Finds the options that an operator has chosen for a running cluster, unlike those of its nodes' files. It must never change a node.

use std::collections::BTreeMap;

use super::held::Held;
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::replies;

/// How the warning of SETTINGS CHECK begins. No release reports its command line in another way.
const OVERRIDDEN: &str = "The command line sets ";

/// Where an option was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// In the cluster's settings.
    Stored,
    /// On the command line of a node.
    CommandLine,
}

/// All stored options, and those of the `proposed` ones that a node's command line sets to another value.
pub(crate) fn chosen_options(
    session: &mut Session,
    proposed: &[(&str, &str)],
) -> Result<BTreeMap<String, Origin>, Failure> {
    let stored = Held::read(session)?.options.into_keys();
    let mut chosen: BTreeMap<_, _> = stored.map(|name| (name, Origin::Stored)).collect();
    let survey = session.survey();
    let nodes = survey.answering().into_iter().filter(|it| survey.settings_state(it.id).is_some());
    let addresses: Vec<_> = nodes.map(|node| node.address.clone()).collect();
    let checks: Vec<_> = proposed
        .iter()
        .map(|(name, value)| vec!["SETTINGS", "CHECK", "OPTION", name, value])
        .collect();
    for answers in session.pool.each(&addresses, |node| node.pipeline(&checks)) {
        // A refusal has no warnings. The plan of the change reports it.
        for (reply, (name, _)) in answers?.iter().zip(proposed) {
            if replies::items(reply).iter().any(|it| replies::text(it).starts_with(OVERRIDDEN)) {
                chosen.insert((*name).to_owned(), Origin::CommandLine);
            }
        }
    }
    Ok(chosen)
}
