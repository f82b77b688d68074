//! Compares Larder with Valkey over the rounds of one scene. tests/applications/README.md gives the reasons for the rules.

use std::collections::BTreeMap;

use super::site::Route;
use super::tally::{COLUMNS, Count, Tallies};

/// What each site counted in one play of a scene.
pub type Round = BTreeMap<Route, Tallies>;

/// A count in which Larder did worse than it may.
pub struct Excess {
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
}

/// Without Valkey, only the counts that must then be zero are compared.
pub fn excesses(rounds: &[Round]) -> Vec<Excess> {
    let mut found = Vec::new();
    let has_valkey = rounds[0].contains_key(&Route::Valkey);
    for (route, tallies) in rounds[0].iter().filter(|(route, _)| **route != Route::Valkey) {
        for (count, _) in COLUMNS {
            let of = |application| compare(rounds, *route, count, application);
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
    rounds: &[Round],
    route: Route,
    count: Count,
    application: Option<&str>,
) -> Option<Excess> {
    let number = |round: &Round, route| {
        let tallies = round.get(&route).into_iter().flatten();
        let chosen = tallies.filter(|(name, _)| application.is_none_or(|it| it == **name));
        chosen.map(|(_, tally)| tally.get(count)).sum::<usize>()
    };
    let [ours, theirs] = [route, Route::Valkey]
        .map(|route| rounds.iter().map(|round| number(round, route)).collect::<Vec<_>>());
    let is_proven = judge(count, &ours, &theirs)?;
    let who = application.unwrap_or("all applications");
    let text =
        format!("{}, {who}: {count:?} by round are {ours:?} against {theirs:?}", route.title());
    Some(Excess { count, is_proven, text })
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
