//! The manual says what to do about each packaged alert, and names no other. It must never know a running server.

use std::collections::BTreeSet;

const RULES: &str = include_str!("../../../packaging/monitoring/alerts.yml");
const PAGE: &str = include_str!("../../../docs/operate/troubleshooting.md");

#[test]
fn every_alert_has_a_row_on_the_troubleshooting_page() {
    let alerts: BTreeSet<&str> =
        RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(!alerts.is_empty(), "no alert was found in alerts.yml");

    let section = PAGE.lines().skip_while(|line| *line != "## Alerts").skip(1);
    let rows: BTreeSet<&str> = section
        .take_while(|line| !line.starts_with("## "))
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect();

    let unmatched: Vec<_> = alerts.symmetric_difference(&rows).collect();
    assert!(unmatched.is_empty(), "only in alerts.yml or only on the page: {unmatched:?}");
}
