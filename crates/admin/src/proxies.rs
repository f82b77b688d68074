//! The proxies that are connected to a cluster.

use std::collections::BTreeMap;

use crate::definitions::ask;
use crate::info::Info;
use crate::pool::Pool;
use crate::survey::Survey;

impl Pool {
    /// Adds the proxies to a survey. Only the nodes that have some are asked.
    pub fn list_proxies(&mut self, survey: &mut Survey) {
        let mut nodes = survey.answering();
        nodes
            .retain(|node| survey.info(node.id).and_then(|it| it.number("proxy_trunks")) > Some(0));
        let answers = ask(self, &nodes, |connection| connection.text(&["INFO", "proxies"]));
        for (id, text) in answers.into_iter().flatten() {
            let info = Info::parse(&text);
            let proxies = info
                .figures("proxy_", "clients")
                .map(|(name, count)| (name.replace("%3A", ":"), count));
            survey.states.entry(id).or_default().proxies = proxies.collect();
        }
    }
}

impl Survey {
    /// Each proxy as `name@address`, with the number of its clients on all nodes.
    #[must_use]
    pub fn proxies(&self) -> BTreeMap<&str, u64> {
        let mut sums = BTreeMap::new();
        for (name, count) in self.states.values().flat_map(|state| &state.proxies) {
            *sums.entry(name.as_str()).or_default() += count;
        }
        sums
    }

    /// The share of the requests that a node has forwarded, from 0 to 1, since the nodes' starts. Those of cluster clients do not count.
    #[must_use]
    pub fn second_hop_share(&self) -> Option<f64> {
        let infos = self.states.values().filter_map(|state| state.info.as_ref());
        let counts = infos.filter_map(|info| {
            info.number("forwarded_requests").zip(info.number("unforwarded_requests"))
        });
        let (forwarded, local) = counts.fold((0.0, 0.0), |sum, (forwarded, local)| {
            (sum.0 + forwarded as f64, sum.1 + local as f64)
        });
        (forwarded + local > 0.0).then(|| forwarded / (forwarded + local))
    }
}
