//! The lines of `larder top` that divide the cache's misses by cause. It asks nobody.

use larder_admin::misses::{Misses, Shares};

use super::fleet::{Fleet, Node};
use super::table::{Line, Style};

/// No lines while the nodes have recorded no miss.
pub fn lines(fleet: &Fleet) -> Vec<Line> {
    let infos = fleet.nodes.values().filter_map(Node::last).map(|sample| &sample.info);
    let Some(Misses { shares, silent_nodes, .. }) = Misses::of(infos) else { return Vec::new() };
    let Shares { expired, evicted, deleted, not_seen, unknown } = shares;
    let causes = [
        (expired, "expired"),
        (evicted, "evicted"),
        (deleted, "deleted"),
        (not_seen, "not seen"),
        (unknown, "unknown"),
    ];
    let shown = causes.into_iter().filter(|(share, _)| *share >= 0.005);
    let mut parts: Vec<String> =
        shown.map(|(share, cause)| format!("{:.0}% {cause}", share * 100.0)).collect();
    parts.extend((silent_nodes > 0).then(|| format!("(without {silent_nodes} not recording)")));
    let title = (Style::Bold, "MISSES (5 min)".to_owned());
    vec![Line::new(), vec![title, (Style::Plain, format!("  {}", parts.join("  ")))]]
}
