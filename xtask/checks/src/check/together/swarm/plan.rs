//! Draws the rounds so that pairs of rows which have not met come first, and counts the pairs that have met. A plan
//! depends only on the seed and the round's number, never on what happened in earlier rounds.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use larder_base::Rng;

use super::refusals::REFUSALS;
use crate::stage::clients::{CLIENTS, ClientRow};
use crate::stage::events::{EVENTS, Event};
use crate::stage::features::{FEATURES, Features, Row, TOPOLOGY};

const FEATURE_ROWS: Range<usize> = 0..FEATURES.len();
const CLIENT_ROWS: Range<usize> = FEATURE_ROWS.end..FEATURE_ROWS.end + CLIENTS.len();
const EVENT_ROWS: Range<usize> = CLIENT_ROWS.end..CLIENT_ROWS.end + EVENTS.len();
const ROWS: usize = EVENT_ROWS.end;
const _: () = assert!(ROWS <= Set::BITS as usize);

const CLIENTS_PER_ROUND: usize = 9;
const EVENTS_PER_ROUND: usize = 7;
/// So many rounds are drawn, and the one with the largest share of new pairs is played.
const CANDIDATES: usize = 30;
/// Random candidates rarely have the last pairs, so from this number on they are built around those.
const FEW_PAIRS: usize = 600;

/// A set of rows, with one bit for each.
type Set = u128;

/// What one round plays.
pub struct Plan {
    pub features: Features,
    pub clients: Vec<&'static ClientRow>,
    /// In the order in which they happen.
    pub events: Vec<&'static Event>,
    /// The seed of the choices within the round.
    pub seed: u64,
}

/// The source of plans.
pub struct Planner {
    rng: Rng,
    /// Each valid set of features, together with the clients and events that it allows.
    settings: Vec<Set>,
    /// For each row, the rows that it can meet.
    possible: Vec<Set>,
    /// The rows that every round has.
    wanted: Set,
    /// How often each pair has been planned.
    planned: Vec<[u32; ROWS]>,
}

/// The pairs that have met.
pub struct Coverage {
    /// For each row, the rows that it can meet.
    possible: Vec<Set>,
    met: Vec<Set>,
}

fn row(index: usize) -> Row {
    let rows = FEATURES.iter().map(|it| it.row).chain(CLIENTS.iter().map(|it| it.row));
    rows.chain(EVENTS.iter().map(|it| it.row)).collect::<Vec<_>>()[index]
}

fn set_of<'n>(names: impl IntoIterator<Item = &'n str>) -> Result<Set> {
    names.into_iter().try_fold(0, |set, name| {
        let index = (0..ROWS).find(|index| row(*index).name == name);
        Ok(set
            | 1 << index.with_context(|| format!("no feature, client or event is named {name}"))?)
    })
}

fn members(set: Set, among: Range<usize>) -> impl Iterator<Item = usize> {
    among.filter(move |index| set >> index & 1 == 1)
}

/// Every valid set of features, together with the clients and events that it allows.
fn settings() -> Result<Vec<Set>> {
    let mut choices: Vec<Set> = vec![0];
    for group in FEATURES.iter().map(|feature| feature.group).collect::<BTreeSet<_>>() {
        let options = FEATURE_ROWS.filter(|index| FEATURES[*index].group == group);
        let options: Vec<Set> =
            options.map(|index| 1 << index).chain((group != TOPOLOGY).then_some(0)).collect();
        choices = choices.iter().flat_map(|set| options.iter().map(move |it| set | it)).collect();
    }
    let mut rules = Vec::new();
    for Row { name, needs } in (0..ROWS).map(row) {
        let needs: Result<Vec<Set>> = needs.iter().map(|it| set_of(it.iter().copied())).collect();
        let refusing = REFUSALS.iter().filter(|it| it.rows.iter().any(|(row, _)| *row == name));
        rules.push((needs?, set_of(refusing.map(|refusal| refusal.feature))?));
    }
    let setting = |features: Set| {
        let is_allowed = |index: &usize| {
            let (needs, refusing) = &rules[*index];
            features & refusing == 0 && needs.iter().all(|need| features & need != 0)
        };
        let allowed = (FEATURE_ROWS.end..ROWS).filter(is_allowed);
        let is_valid = members(features, FEATURE_ROWS).all(|index| is_allowed(&index));
        is_valid.then(|| allowed.fold(features, |set, index| set | 1 << index))
    };
    Ok(choices.into_iter().filter_map(setting).collect())
}

fn possible_pairs(settings: &[Set]) -> Vec<Set> {
    let mut possible = vec![0; ROWS];
    for setting in settings {
        members(*setting, 0..ROWS).for_each(|index| possible[index] |= setting);
    }
    possible
}

impl Planner {
    /// Plans rounds that all have the rows named in `with`, and none of the features in `without`. If `with`
    /// names events, they are the only ones.
    pub fn new(seed: u64, with: &[String], without: &[String]) -> Result<Planner> {
        let wanted = set_of(with.iter().map(String::as_str))?;
        let mut settings = settings()?;
        let unwanted = set_of(without.iter().map(String::as_str))?;
        ensure!(unwanted >> FEATURE_ROWS.end == 0, "--without takes only features");
        settings.retain(|setting| setting & (wanted | unwanted) == wanted);
        ensure!(!settings.is_empty(), "no round can have all of {}", with.join(", "));
        let (possible, planned) = (possible_pairs(&settings), vec![[0; ROWS]; ROWS]);
        Ok(Planner { rng: Rng::new(seed), settings, possible, wanted, planned })
    }

    /// The next round.
    pub fn draw(&mut self) -> Plan {
        let open = self.open_pairs();
        let candidates: Vec<Set> = match open.len() {
            1..=FEW_PAIRS => (0..CANDIDATES).map(|_| self.candidate_with_some(&open)).collect(),
            _ => (0..CANDIDATES).map(|_| self.candidate()).collect(),
        };
        // The mean of its pairs, because a sum would leave out the rounds with few features.
        let worth = |set: &Set| {
            let rows = u64::from(set.count_ones());
            members(*set, 0..ROWS).map(|it| self.gain(it, *set)).sum::<u64>() / (rows * (rows - 1))
        };
        let set = candidates.into_iter().max_by_key(worth).unwrap_or_default();
        for one in members(set, 0..ROWS) {
            members(set, 0..ROWS).for_each(|other| self.planned[one][other] += 1);
        }
        let mut events: Vec<&Event> =
            members(set, EVENT_ROWS).map(|it| &EVENTS[it - EVENT_ROWS.start]).collect();
        events.sort_by_cached_key(|_| self.rng.next_u64());
        Plan {
            features: Features(members(set, FEATURE_ROWS).map(|it| &FEATURES[it]).collect()),
            clients: members(set, CLIENT_ROWS).map(|it| &CLIENTS[it - CLIENT_ROWS.start]).collect(),
            events,
            seed: self.rng.next_u64(),
        }
    }

    /// What it is worth that a row meets these others. Each earlier meeting divides a pair's worth by 16.
    fn gain(&self, index: usize, others: Set) -> u64 {
        let counts = members(others & !(1 << index), 0..ROWS).map(|it| self.planned[index][it]);
        counts.map(|count| (1 << 48) >> (4 * count).min(48)).sum()
    }

    fn candidate(&mut self) -> Set {
        let setting = self.settings[self.rng.below_usize(self.settings.len())];
        self.complete(setting, self.wanted)
    }

    /// The possible pairs that no round has had. Rounds with wanted rows do not aim at all pairs.
    fn open_pairs(&self) -> Vec<Set> {
        let with_others = |one: usize| {
            let others = members(self.possible[one], one + 1..ROWS);
            others.filter(move |it| self.planned[one][*it] == 0).map(move |it| 1 << one | 1 << it)
        };
        (0..ROWS).filter(|_| self.wanted == 0).flat_map(with_others).collect()
    }

    /// A candidate with as many of these pairs as fit, tried in a random order.
    fn candidate_with_some(&mut self, pairs: &[Set]) -> Set {
        let (mut pairs, mut settings, mut set) = (pairs.to_vec(), self.settings.clone(), 0);
        pairs.sort_by_cached_key(|_| self.rng.next_u64());
        for pair in pairs {
            let more = set | pair;
            if members(more, EVENT_ROWS).count() <= EVENTS_PER_ROUND
                && members(more, CLIENT_ROWS).count() <= CLIENTS_PER_ROUND
                && settings.iter().any(|it| it & more == more)
            {
                settings.retain(|it| it & more == more);
                set = more;
            }
        }
        let setting = settings[self.rng.below_usize(settings.len())];
        self.complete(setting, set)
    }

    /// Adds a setting's features to some of its rows, and then its best events and clients.
    fn complete(&mut self, setting: Set, rows: Set) -> Set {
        let mut set = members(setting, FEATURE_ROWS).fold(rows, |set, it| set | 1 << it);
        let has_events = members(self.wanted, EVENT_ROWS).next().is_some();
        let events = if has_events { 0 } else { EVENTS_PER_ROUND };
        for (rows, count) in [(EVENT_ROWS, events), (CLIENT_ROWS, CLIENTS_PER_ROUND)] {
            for drawn in members(set, rows.clone()).count()..count {
                let mut open: Vec<usize> = members(setting & !set, rows.clone()).collect();
                open.sort_by_cached_key(|_| self.rng.next_u64());
                // The first is random, or else two rows that lack only each other would never be chosen.
                let best =
                    open.into_iter().max_by_key(|it| self.gain(*it, set) * drawn.min(1) as u64);
                set |= best.map_or(0, |index| 1 << index);
            }
        }
        set
    }
}

impl Plan {
    /// The names of its features and clients, which are there from the start.
    pub fn cast(&self) -> Vec<&'static str> {
        let features = self.features.0.iter().map(|feature| feature.row.name);
        features.chain(self.clients.iter().map(|client| client.row.name)).collect()
    }
}

impl Coverage {
    /// No pair has met.
    pub fn new() -> Result<Coverage> {
        Ok(Coverage { possible: possible_pairs(&settings()?), met: vec![0; ROWS] })
    }

    /// Records that these rows were played in one round.
    pub fn record(&mut self, names: &[&str]) -> Result<()> {
        let set = set_of(names.iter().copied())?;
        members(set, 0..ROWS).for_each(|index| self.met[index] |= set);
        Ok(())
    }

    fn unmet(&self, index: usize) -> impl Iterator<Item = usize> {
        members(self.possible[index] & !self.met[index], index + 1..ROWS)
    }

    /// The number of possible pairs that have not met.
    pub fn missing(&self) -> usize {
        (0..ROWS).map(|index| self.unmet(index).count()).sum()
    }

    /// Prints the pairs that cannot meet, and those that have not met.
    pub fn print(&self) {
        println!("Pairs that cannot meet, besides the features of one group:");
        for refusal in REFUSALS {
            let rows: Vec<&str> = refusal.rows.iter().map(|(row, _)| *row).collect();
            println!("  {} refuses: {}", refusal.feature, rows.join(" "));
        }
        let rows: Vec<Row> = (0..ROWS).map(row).filter(|row| !row.needs.is_empty()).collect();
        for needs in rows.iter().map(|row| row.needs).collect::<BTreeSet<_>>() {
            let names = rows.iter().filter(|row| row.needs == needs).map(|row| row.name);
            let needs: Vec<String> = needs.iter().map(|any| any.join(" or ")).collect();
            println!(
                "  only with {}: {}",
                needs.join(", and "),
                names.collect::<Vec<_>>().join(" ")
            );
        }
        let all: usize = (0..ROWS).map(|it| members(self.possible[it], it + 1..ROWS).count()).sum();
        println!("{} of {all} pairs have met.", all - self.missing());
        for index in 0..ROWS {
            let names: Vec<&str> = self.unmet(index).map(|other| row(other).name).collect();
            if self.met[index] == 0 {
                println!("  {} was not played", row(index).name);
            } else if !names.is_empty() {
                println!("  {} has not met: {}", row(index).name, names.join(" "));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(plan: &Plan) -> Vec<&'static str> {
        plan.cast().into_iter().chain(plan.events.iter().map(|event| event.row.name)).collect()
    }

    #[test]
    fn rows_have_distinct_names_and_each_can_be_played() {
        assert_eq!((0..ROWS).map(|it| row(it).name).collect::<BTreeSet<_>>().len(), ROWS);
        assert!(Coverage::new().unwrap().possible.iter().all(|others| *others != 0));
        set_of(REFUSALS.iter().flat_map(|it| it.rows).map(|(row, _)| *row)).unwrap();
    }

    #[test]
    fn all_pairs_meet_within_the_rounds_of_a_long_run() {
        let (mut planner, mut coverage) =
            (Planner::new(2, &[], &[]).unwrap(), Coverage::new().unwrap());
        for _ in 0..75 {
            coverage.record(&names(&planner.draw())).unwrap();
        }
        assert_eq!(coverage.missing(), 0);
    }

    #[test]
    fn a_refused_pair_is_never_planned() {
        assert!(Planner::new(1, &["lone".to_owned(), "no-loss".to_owned()], &[]).is_err());
    }
}
