//! The banner's line about memory. It goes by the nodes' reports, because the cluster's settings may override their options.

use larder_server::config::machine;

use super::process::Process;

/// How much memory the nodes may use for data, after an empty line.
pub fn describe<'p>(nodes: impl Iterator<Item = &'p Process>) -> String {
    let limits: Vec<u64> = nodes.filter_map(|node| node.maxmemory).collect();
    format!("\n{}", sentence(&limits, machine::memory()))
}

fn sentence(limits: &[u64], machine: Option<u64>) -> String {
    if limits.contains(&0) {
        return "The nodes have no memory limit. Set one with --maxmemory and --maxmemory-policy."
            .to_owned();
    }
    let all = limits.iter().fold(0_u64, |sum, limit| sum.saturating_add(*limit));
    let share = match machine.map(|bytes| (100.0 * all as f64 / bytes as f64).round()) {
        Some(25.0) => ", a quarter of this machine's memory".to_owned(),
        Some(percent) => format!(", {percent} % of this machine's memory"),
        None => String::new(),
    };
    format!(
        "The nodes together may use {} MiB{share}. --maxmemory sets the limit of each.",
        all.div_ceil(1 << 20)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_is_that_of_all_nodes() {
        let machine = Some(1200 << 20);
        assert!(sentence(&[100 << 20; 3], machine).contains("300 MiB, a quarter of"));
        assert!(sentence(&[200 << 20; 3], machine).contains("600 MiB, 50 % of"));
        assert!(sentence(&[100 << 20, 0], machine).contains("no memory limit"));
    }
}
