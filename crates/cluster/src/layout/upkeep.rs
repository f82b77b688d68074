//! Findings about the nodes' programs and certificates, which an operator has to renew. It must never know where they are shown.

use super::{Finding, Layout};
use crate::NodeId;

/// A certificate with fewer days left is a risk.
const CERTIFICATE_DAYS_MIN: u64 = 30;

impl Layout {
    /// Nodes are upgraded and renewed together, so they share their findings.
    pub(super) fn upkeep(&self) -> impl Iterator<Item = Finding> {
        let old: Vec<NodeId> =
            self.nodes.iter().filter(|node| node.has_old_program).map(|node| node.id).collect();
        let days = self.nodes.iter().filter_map(|node| Some((node.id, node.certificate_days?)));
        let (ending, days): (Vec<NodeId>, Vec<u64>) =
            days.filter(|(_, days)| *days < CERTIFICATE_DAYS_MIN).unzip();
        let certificates =
            days.into_iter().min().map(|it| Finding::CertificateExpiring(ending, it));
        certificates.into_iter().chain((!old.is_empty()).then_some(Finding::OldProgram(old)))
    }
}

pub(super) fn old_program(nodes: &str) -> String {
    format!(
        "An older program runs on {nodes}. Once the new one is installed there, `larder cluster restart` starts it."
    )
}

pub(super) fn certificate_expiring(nodes: &str, days: u64) -> String {
    let when = match days {
        0 => "within a day, or has expired".to_owned(),
        1 => "in 1 day".to_owned(),
        days => format!("in {days} days"),
    };
    format!(
        "Certificates of {nodes} must be renewed: the first expires {when}. `INFO tls` shows which. With a profile, run \
         `larder init PROFILE --renew`, and copy the folders."
    )
}
