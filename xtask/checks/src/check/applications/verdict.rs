//! Compares Larder with Valkey over the rounds of one scene. tests/applications/README.md gives the reasons for the rules.

use std::collections::BTreeMap;

use super::site::Route;
use super::tally::{COLUMNS, Count, Tallies};

/// What each site counted in one play of a scene.
pub type Round = BTreeMap<Route, Tallies>;

/// A count in which Larder did worse than it may.
pub struct Excess {
    pub count: Count,
    pub text: String,
}

/// Without Valkey, only the counts that must then be zero are compared.
pub fn excesses(rounds: &[Round], is_planned: bool) -> Vec<Excess> {
    let mut found = Vec::new();
    let has_valkey = rounds[0].contains_key(&Route::Valkey);
    for (route, tallies) in rounds[0].iter().filter(|(route, _)| **route < Route::Valkey) {
        for (count, _) in COLUMNS {
            let of = |application| compare(rounds, *route, count, application, is_planned);
            match count {
                Count::Errors | Count::Misses if has_valkey => found.extend(of(None)),
                Count::Requests | Count::Errors | Count::Misses => {}
                Count::ResentJobs | Count::StuckWorkers => found.extend(of(None)),
                Count::StaleValues | Count::LostSessions | Count::LostJobs | Count::DoubledJobs => {
                    found.extend(tallies.keys().filter_map(|name| of(Some(*name))));
                }
            }
        }
    }
    found
}

/// The site of Valkey that applications reach in the same way, or else the one with Sentinels.
fn peer(route: Route, round: &Round) -> Route {
    if route <= Route::Haproxy && round.contains_key(&Route::ValkeyHaproxy) {
        Route::ValkeyHaproxy
    } else {
        Route::Valkey
    }
}

/// Compares one application, or the sum of all.
fn compare(
    rounds: &[Round],
    route: Route,
    count: Count,
    application: Option<&str>,
    is_planned: bool,
) -> Option<Excess> {
    let number = |round: &Round, route| {
        let tallies = round.get(&route).into_iter().flatten();
        let chosen = tallies.filter(|(name, _)| application.is_none_or(|it| it == **name));
        chosen.map(|(_, tally)| tally.get(count)).sum::<usize>()
    };
    let [ours, theirs] = [route, peer(route, &rounds[0])]
        .map(|route| rounds.iter().map(|round| number(round, route)).collect::<Vec<_>>());
    let of_valkey: usize = theirs.iter().sum();
    let allowed = match count {
        Count::Errors | Count::Misses => of_valkey + of_valkey / 10,
        _ if is_planned => 0,
        _ => of_valkey,
    };
    let who = application.unwrap_or("all applications");
    let text =
        format!("{}, {who}: {count:?} by round are {ours:?} against {theirs:?}", route.title());
    (ours.iter().sum::<usize>() > allowed).then_some(Excess { count, text })
}

#[cfg(test)]
mod tests {
    use super::super::tally::Tally;
    use super::*;

    /// Each round has the counts of Larder behind HAProxy and of Valkey with Sentinels, and may go on with the other sites.
    fn fails<const SITES: usize>(
        count: Count,
        rounds: &[[usize; SITES]],
        is_planned: bool,
    ) -> bool {
        let tallies = |number| {
            let mut tally = Tally::default();
            tally.add(count, number);
            Tallies::from([("queue", tally)])
        };
        let routes = [Route::Haproxy, Route::Valkey, Route::SentinelPort, Route::ValkeyHaproxy];
        let round = |it: &[usize; SITES]| routes.into_iter().zip(it.map(tallies)).collect();
        !excesses(&rounds.iter().map(round).collect::<Vec<_>>(), is_planned).is_empty()
    }

    #[test]
    fn one_job_fails_a_planned_scene_and_one_more_than_on_valkey_fails_any_other() {
        for count in [Count::LostJobs, Count::DoubledJobs, Count::ResentJobs, Count::StuckWorkers] {
            assert!(fails(count, &[[1, 9]], true));
            assert!(fails(count, &[[1, 0], [0, 0], [0, 0]], false));
            assert!(!fails(count, &[[1, 0], [0, 1]], false));
        }
    }

    #[test]
    fn each_route_is_compared_with_the_same_route_to_valkey() {
        assert!(!fails(Count::LostJobs, &[[1, 0, 0, 1]], false));
        assert!(fails(Count::LostJobs, &[[1, 9, 0, 0]], false));
        assert!(fails(Count::LostJobs, &[[0, 0, 1, 9]], false));
    }

    #[test]
    fn errors_have_a_margin_of_a_tenth() {
        assert!(!fails(Count::Errors, &[[110, 100]], true));
        assert!(fails(Count::Errors, &[[111, 100]], false));
    }
}
