//! Asks the nodes about each name and database that a question may mean, and chooses what to report.

use larder_remote::Error;
use serde::Serialize;

use super::replies::{self, Report};
use super::{Explanation, State, join};
use crate::keys::{printable, readable};
use crate::{Address, Pool};

/// What somebody wants to know.
pub struct Question<'q> {
    /// The names that may be meant, the likeliest first.
    pub names: &'q [Vec<u8>],
    /// The databases to look into, the likeliest first. Those that are missing or closed to the user are skipped.
    pub databases: &'q [u8],
}

/// The answer to a [`Question`].
#[derive(Serialize)]
pub struct Finding {
    /// The likeliest key of which the nodes know something, or else the likeliest of all.
    #[serde(flatten)]
    pub first: Explanation,
    /// The other databases that know that name.
    pub others: Vec<Explanation>,
    /// The databases that were asked.
    pub databases: Vec<u8>,
    /// All of that for people.
    pub lines: Vec<String>,
}

/// The nodes of one inquiry. A node that has not answered is not waited for again.
struct Inquiry<'p> {
    pool: &'p mut Pool,
    nodes: Vec<Address>,
    silent: Vec<Error>,
}

/// Asks these nodes.
///
/// # Errors
/// The nodes have refused the question in every database, as for a lack of rights.
pub fn ask(pool: &mut Pool, nodes: &[Address], question: &Question<'_>) -> Result<Finding, Error> {
    let mut inquiry = Inquiry { pool, nodes: nodes.to_vec(), silent: Vec::new() };
    let mut results = Vec::new();
    for name in question.names {
        let result = inquiry.about_name(name, question.databases);
        let is_known = result.as_ref().is_ok_and(|all| best(all) == Evidence::Key);
        results.push(result);
        if is_known {
            break;
        }
    }
    // Among equals, the last maximum is the likeliest name.
    let chosen = results.into_iter().rev().max_by_key(|it| it.as_deref().ok().map(best));
    let mut all = chosen.unwrap_or_else(|| Ok(Vec::new()))?;
    let (databases, level) = (all.iter().map(|it| it.db).collect(), best(&all));
    all.retain(|it| evidence(it) == level);
    all.truncate(if level == Evidence::Nothing { 1 } else { usize::MAX });
    let mut all = all.into_iter();
    let first = all.next().unwrap_or_else(|| join(&[], &inquiry.silent));
    let mut finding = Finding { first, others: all.collect(), databases, lines: Vec::new() };
    finding.lines = lines(&finding, question);
    Ok(finding)
}

/// How much the nodes know about one name in one database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    Nothing,
    PossibleCause,
    /// The key exists, or has existed.
    Key,
}

fn evidence(found: &Explanation) -> Evidence {
    if found.state == State::Present || found.removal.is_some() {
        Evidence::Key
    } else if found.possible_causes.is_empty() {
        Evidence::Nothing
    } else {
        Evidence::PossibleCause
    }
}

fn best(all: &[Explanation]) -> Evidence {
    all.iter().map(evidence).max().unwrap_or(Evidence::Nothing)
}

impl Inquiry<'_> {
    /// One explanation for each database that the user may ask about.
    fn about_name(&mut self, name: &[u8], databases: &[u8]) -> Result<Vec<Explanation>, Error> {
        let (mut all, mut refusal) = (Vec::new(), None);
        let mut open: Option<Vec<u8>> = None;
        for &db in databases {
            if open.as_ref().is_some_and(|open| !open.contains(&db)) {
                continue;
            }
            match self.reports(db, name) {
                Ok(reports) => {
                    open = open.or_else(|| reports.iter().find_map(|it| it.databases.clone()));
                    all.push(Explanation {
                        key: printable(name),
                        db,
                        ..join(&reports, &self.silent)
                    });
                    if self.nodes.is_empty() {
                        break;
                    }
                }
                Err(error) => {
                    // Only the right to a key differs between databases.
                    let goes_on = error.reply().is_some_and(|it| it.ends_with("access a key"));
                    refusal.get_or_insert(error);
                    if !goes_on {
                        break;
                    }
                }
            }
        }
        refusal.filter(|_| all.is_empty()).map_or(Ok(all), Err)
    }

    /// The error is a refusal of the question itself, if no node has answered it.
    fn reports(&mut self, db: u8, key: &[u8]) -> Result<Vec<Report>, Error> {
        let (number, nodes) = (db.to_string(), &self.nodes);
        let answers = self.pool.each_numbered(nodes, |at, connection| {
            let reply = connection.call(&[b"KEYHISTORY", number.as_bytes(), key])?;
            let node = nodes.get(at).unwrap_or(connection.address()).to_string();
            Report::read(&reply, node).ok_or_else(|| replies::unexpected(connection))
        });
        let (mut reports, mut failures, mut answering) = (Vec::new(), Vec::new(), Vec::new());
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(report) => {
                    reports.push(report);
                    answering.push(node.clone());
                }
                Err(error) => failures.push(error),
            }
        }
        if let Some(at) = failures.iter().position(is_refusal).filter(|_| reports.is_empty()) {
            return Err(failures.swap_remove(at));
        }
        self.nodes = answering;
        self.silent.extend(failures);
        Ok(reports)
    }
}

fn is_refusal(error: &Error) -> bool {
    let is_wrong = error.has_code("ERR") && !replies::lacks_command(error);
    is_wrong || error.has_code("NOPERM") || error.is_login()
}

fn lines(finding: &Finding, question: &Question<'_>) -> Vec<String> {
    let Finding { first, others, databases, .. } = finding;
    let mut lines = Vec::new();
    if question.names.first().is_some_and(|name| printable(name) != first.key) {
        lines.push(format!("The name was read as \"{}\".", readable(&first.key)));
    }
    let is_as_asked = others.is_empty() && question.databases.first() == Some(&first.db);
    for found in std::iter::once(first).chain(others) {
        lines.extend((!is_as_asked).then(|| format!("In database {}:", found.db)));
        lines.extend(found.sentences.iter().cloned());
    }
    if is_as_asked && first.state != State::Present {
        lines.push(match databases.len() {
            0 | 1 => format!("Only database {} was asked.", first.db),
            count => format!(
                "That is the answer for database {}. None of the {} others that you may ask about knows the key.",
                first.db,
                count - 1
            ),
        });
    }
    lines
}
