//! The mark by which nodes say that a restore or an import has begun on them and has not ended. Every node stores it, so it outlasts
//! restarts and failovers. Redis, Valkey and releases before 0.9 have none.

use larder_cluster::layout::Address;

use crate::operation::{Failure, Session};
use crate::survey::Survey;

/// The field of INFO with the reason, or with `none`.
const FIELD: &str = "data_incomplete";
const COMMAND: &str = "DATA.INCOMPLETE";
/// Less than a node accepts.
const REASON_BYTES_MAX: usize = 200;

/// The mark of one command.
#[derive(Clone)]
pub struct Mark {
    reason: String,
    /// The command replaces all data, so it also completes what another one has begun.
    replaces_all: bool,
}

/// Why the data of a cluster or server is incomplete, if any node says so.
#[must_use]
pub fn reason(survey: &Survey) -> Option<String> {
    marks(survey).into_iter().find_map(|(_, reason)| reason)
}

/// The nodes that can have a mark, each with its reason.
fn marks(survey: &Survey) -> Vec<(Address, Option<String>)> {
    let of_node = |node: &larder_cluster::layout::Node| {
        let text = Some(survey.info(node.id)?.text(FIELD)).filter(|text| !text.is_empty())?;
        Some((node.address.clone(), (text != "none").then(|| text.to_owned())))
    };
    survey.layout.nodes.iter().filter_map(of_node).collect()
}

impl Mark {
    /// `reason` names the command, as in "a restore".
    #[must_use]
    pub fn new(reason: &str, replaces_all: bool) -> Mark {
        let plain = reason.chars().map(|it| if it.is_ascii_graphic() { it } else { ' ' });
        Mark {
            reason: plain.take(REASON_BYTES_MAX).collect::<String>().trim().to_owned(),
            replaces_all,
        }
    }

    /// Marks all nodes. The mark of another command stays, because this one may not complete its work.
    ///
    /// # Errors
    /// A node does not answer, or cannot store the mark.
    pub fn set(&self, session: &mut Session) -> Result<(), Failure> {
        let earlier = reason(session.survey()).filter(|_| !self.replaces_all);
        let nodes = marks(session.survey()).into_iter().map(|(address, _)| address);
        send(
            session,
            &nodes.collect::<Vec<_>>(),
            &["SET", earlier.as_ref().unwrap_or(&self.reason)],
        )
    }

    /// Takes the mark away again.
    ///
    /// # Errors
    /// A node does not answer, or cannot delete it.
    pub fn clear(&self, session: &mut Session) -> Result<(), Failure> {
        session.refresh()?;
        let is_ours = |reason: &String| self.replaces_all || *reason == self.reason;
        let marked =
            marks(session.survey()).into_iter().filter(|it| it.1.as_ref().is_some_and(is_ours));
        send(session, &marked.map(|(address, _)| address).collect::<Vec<_>>(), &["CLEAR"])
    }
}

fn send(session: &mut Session, nodes: &[Address], words: &[&str]) -> Result<(), Failure> {
    let words = [&[COMMAND], words].concat();
    for reply in session.pool.each(nodes, |node| node.call(&words)) {
        match reply {
            // A user who may write all keys must still be able to do so.
            Err(error)
                if error.has_code("NOPERM")
                    || error.reply().is_some_and(|it| it.contains("unknown command")) =>
            {
                session.operator.note(&format!(
                    "Warning: this user may not run {COMMAND}, so `status` cannot tell whether the data is complete."
                ));
                return Ok(());
            }
            reply => drop(reply?),
        }
    }
    Ok(())
}
