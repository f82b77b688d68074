//! Compares Larder with Valkey over the rounds of one scene. tests/applications/README.md gives the reasons for the rules.

use std::collections::BTreeMap;

use super::scenes::CRASH;
use super::site::Route;
use super::tally::{COLUMNS, Count, Tallies, Tally};

/// What each site counted in one play of a scene.
pub type Round = BTreeMap<Route, Tallies>;

/// Faults of Larder that are reported without failing the check: scene, route, count and cause. A fix removes its line.
const KNOWN: &[(&str, Route, Count, &str)] = &[(
    "silent-replica",
    Route::Haproxy,
    Count::Errors,
    "HAProxy closes the connections to the frozen replica, which Valkey's clients do not use",
)];

/// A count in which Larder did worse than it may.
pub struct Excess {
    route: Route,
    count: Count,
    /// Whether chance is ruled out.
    pub is_proven: bool,
    pub text: String,
}

impl Excess {
    /// How many rounds may be added to tell it from chance. A lost job passes only if no second one follows in these.
    pub fn further_rounds(&self) -> usize {
        match self.count {
            _ if self.is_proven => 0,
            Count::LostJobs => 5,
            _ => 2,
        }
    }

    pub fn known_cause(&self, scene: &str) -> Option<&'static str> {
        KNOWN.iter().find(|it| (it.0, it.1, it.2) == (scene, self.route, self.count)).map(|it| it.3)
    }
}

/// Without Valkey, only the counts that must then be zero are compared.
pub fn excesses(scene: &str, rounds: &[Round]) -> Vec<Excess> {
    let mut found = Vec::new();
    let has_valkey = rounds[0].contains_key(&Route::Valkey);
    for (route, tallies) in rounds[0].iter().filter(|(route, _)| **route != Route::Valkey) {
        for (count, _) in COLUMNS {
            let of = |application| compare(scene, rounds, *route, count, application);
            match count {
                Count::Errors | Count::Misses | Count::ResentJobs | Count::StuckWorkers
                    if has_valkey =>
                {
                    found.extend(of(None))
                }
                Count::StaleValues | Count::LostSessions | Count::LostJobs | Count::DoubledJobs => {
                    found.extend(tallies.keys().filter_map(|name| of(Some(*name))));
                }
                _ => {}
            }
        }
    }
    found
}

/// Compares one application, or the sum of all.
fn compare(
    scene: &str,
    rounds: &[Round],
    route: Route,
    count: Count,
    application: Option<&str>,
) -> Option<Excess> {
    let number = |round: &Round, route| {
        let tallies = round.get(&route).into_iter().flatten();
        let chosen = tallies.filter(|(name, _)| application.is_none_or(|it| it == **name));
        avoidable(scene, &Tally::sum(chosen.map(|(_, tally)| tally)), count)
    };
    let [ours, theirs] = [route, Route::Valkey]
        .map(|route| rounds.iter().map(|round| number(round, route)).collect::<Vec<_>>());
    let is_proven = judge(count, &ours, &theirs)?;
    let who = application.unwrap_or("all applications");
    let text =
        format!("{}, {who}: {count:?} by round are {ours:?} against {theirs:?}", route.title());
    Some(Excess { route, count, is_proven, text })
}

/// A count of one round, without the one job that a worker may have in its hands when any server is killed.
fn avoidable(scene: &str, tally: &Tally, count: Count) -> usize {
    match (scene, count) {
        (CRASH, Count::LostJobs) => tally.get(count) - tally.get(Count::DroppedJobs).min(1),
        _ => tally.get(count),
    }
}

/// Returns `None` if the sums are within the bound, and otherwise whether chance is ruled out.
fn judge(count: Count, ours: &[usize], theirs: &[usize]) -> Option<bool> {
    let has_margin = matches!(count, Count::Errors | Count::Misses);
    let above = |ours: usize, theirs: usize| {
        ours.saturating_sub(theirs + if has_margin { theirs / 10 } else { 0 })
    };
    let excess = above(ours.iter().sum(), theirs.iter().sum());
    let worse_rounds =
        ours.iter().zip(theirs).filter(|(ours, theirs)| above(**ours, **theirs) > 0).count();
    (excess > 0).then_some(match count {
        Count::StaleValues | Count::LostSessions | Count::DoubledJobs => true,
        Count::LostJobs => excess > 1,
        _ => worse_rounds > 1 && 2 * worse_rounds > ours.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_excuses_one_job_and_only_if_the_worker_had_received_it() {
        let mut tally = Tally::default();
        tally.add(Count::LostJobs, 3);
        assert_eq!(avoidable(CRASH, &tally, Count::LostJobs), 3);
        tally.add(Count::DroppedJobs, 2);
        assert_eq!(avoidable(CRASH, &tally, Count::LostJobs), 2);
        assert_eq!(avoidable("hung-disk", &tally, Count::LostJobs), 3);
    }

    #[test]
    fn only_what_a_cut_connection_explains_may_be_chance() {
        assert_eq!(judge(Count::DoubledJobs, &[1], &[0]), Some(true));
        assert_eq!(judge(Count::StaleValues, &[11], &[10]), Some(true));
        assert_eq!(judge(Count::LostJobs, &[1, 0], &[0, 1]), None);
        assert_eq!(judge(Count::LostJobs, &[1, 0, 0], &[0; 3]), Some(false));
        assert_eq!(judge(Count::LostJobs, &[1, 0, 1], &[0; 3]), Some(true));
        assert_eq!(judge(Count::ResentJobs, &[2, 0, 0], &[0; 3]), Some(false));
        assert_eq!(judge(Count::ResentJobs, &[1, 1, 0], &[0; 3]), Some(true));
        assert_eq!(judge(Count::Errors, &[110; 2], &[100; 2]), None);
        assert_eq!(judge(Count::Errors, &[111; 2], &[100; 2]), Some(true));
    }
}
