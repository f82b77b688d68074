//! Warns of a change of options after which primaries have too few replicas to accept writes.

use larder_cluster::layout::Health;

use crate::definitions::main_name;
use crate::operation::failure::Failure;
use crate::operation::session::Session;

const COUNT: &str = "min-replicas-to-write";
/// The value 0 switches the requirement off.
const MAX_LAG: &str = "min-replicas-max-lag";

/// A warning that names the primaries which would reply NOREPLICAS under these options.
pub(super) fn warning(
    session: &mut Session,
    options: &[(String, String)],
) -> Result<Option<String>, Failure> {
    let planned = |name: &str| options.iter().rfind(|(option, _)| main_name(option) == name);
    if planned(COUNT).is_none() && planned(MAX_LAG).is_none() {
        return Ok(None);
    }
    let (layout, mut refusing) = (session.layout().clone(), Vec::new());
    for primary in layout.owners().filter(|node| node.health == Health::Up) {
        let mut number = |name: &str| -> Result<Option<usize>, Failure> {
            let value = match planned(name) {
                Some((_, value)) => Some(value.clone()),
                None => session.option(primary.id, name)?,
            };
            Ok(value.and_then(|value| value.parse().ok()))
        };
        let replicas = layout.replicas_of(primary.id).filter(|it| it.health == Health::Up).count();
        if number(COUNT)? > Some(replicas) && number(MAX_LAG)? != Some(0) {
            refusing.push(primary.id);
        }
    }
    Ok((!refusing.is_empty()).then(|| {
        format!(
            "These primaries have fewer working replicas than {COUNT} requires, and will refuse all writes (NOREPLICAS): {}. \
             Add replicas first, or choose a lower value.",
            layout.names(&refusing)
        )
    }))
}
