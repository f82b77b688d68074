//! The figures of the cases, their bars, and the summary.

use std::collections::BTreeMap;
use std::time::Duration;

/// The CPU ratio that nearly all cases should keep, and the one that none should exceed.
pub const RATIO_BAR: f64 = 1.1;
const RATIO_MAX: f64 = 1.5;
/// The number of cases in a list of the worst.
const WORST: usize = 25;

/// The least figures of all rounds of one case.
#[derive(Default)]
pub struct Figures {
    pub name: String,
    /// CPU time per request of Larder, Valkey and Redis.
    pub cpu: [Option<Duration>; 3],
    /// The neighbour's longest wait on Larder and Valkey.
    pub wait: [Option<Duration>; 2],
}

impl Figures {
    /// Larder's CPU time divided by that of the cheaper peer.
    pub fn ratio(&self) -> Option<f64> {
        Some(self.cpu[0]?.div_duration_f64(*self.cpu[1..].iter().flatten().min()?))
    }

    pub fn stalls(&self) -> bool {
        self.wait[0] > Some(Duration::from_millis(3).max(self.wait[1].unwrap_or_default() / 20))
    }

    pub fn print(&self) {
        let cpu = self.cpu.map(|time| cell(time, 1e6)).concat();
        let wait = self.wait.map(|time| cell(time, 1e3)).concat();
        let ratio = self.ratio().map_or("-".to_owned(), |ratio| format!("{ratio:.2}"));
        let dear = if self.ratio() > Some(RATIO_BAR) { " CPU" } else { "" };
        let stalls = if self.stalls() { " WAIT" } else { "" };
        println!("{:<38}{cpu}{ratio:>8}{wait}{dear}{stalls}", self.name);
    }
}

pub fn keep_least(least: &mut Option<Duration>, time: Duration) {
    *least = Some(least.map_or(time, |least| least.min(time)));
}

pub fn cell(time: Option<Duration>, per_second: f64) -> String {
    let text = time.map(|time| format!("{:.2}", time.as_secs_f64() * per_second));
    format!("{:>11}", text.as_deref().unwrap_or("-"))
}

pub fn print_heading() {
    println!("{:38}{:>33}{:>30}", "", "CPU per request, µs", "longest wait, ms");
    println!("{:38}     Larder     Valkey      Redis   ratio     Larder     Valkey", "");
}

#[derive(Default)]
pub struct Report {
    pub cases: Vec<Figures>,
    /// For each reason, what it kept from being run or compared.
    omitted: BTreeMap<String, Vec<String>>,
}

impl Report {
    pub fn omit(&mut self, name: &str, reason: String) {
        let names = self.omitted.entry(reason).or_default();
        if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }

    pub fn print(&self) {
        println!();
        for (reason, names) in &self.omitted {
            println!("{reason}: {}", names.join(", "));
        }
        let mut compared: Vec<_> =
            self.cases.iter().filter_map(|case| Some((case.ratio()?, case))).collect();
        compared.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        if let Some((median, _)) = compared.get(compared.len() / 2) {
            let over = |bar| compared.partition_point(|(ratio, _)| *ratio > bar);
            let (all, within) = (compared.len(), compared.len() - over(RATIO_BAR));
            println!(
                "\nCPU: {within} of {all} cases ({:.1} %) take at most {RATIO_BAR} of the cheaper peer's, and {} over {RATIO_MAX}. \
                 The median is {median:.2}.",
                100.0 * within as f64 / all as f64,
                over(RATIO_MAX),
            );
            compared.iter().take(WORST.min(all - within)).for_each(|(_, case)| case.print());
        }
        let waited = self.cases.iter().filter(|case| case.wait[0].is_some()).count();
        if waited > 0 {
            let mut stalling: Vec<_> = self.cases.iter().filter(|case| case.stalls()).collect();
            stalling.sort_by_key(|case| std::cmp::Reverse(case.wait[0]));
            println!(
                "\nWaits: {} of {waited} cases exceed both 3 ms and a twentieth of Valkey's.",
                stalling.len()
            );
            stalling.iter().take(WORST).for_each(|case| case.print());
        }
    }
}
