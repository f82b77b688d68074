//! The page of the findings of `larder cluster status`, from their rows.

use larder_cluster::layout::{Kind, Verdict};

use super::{head, keep_current};

const INTRODUCTION: &str = "\
[`larder cluster status`](command-line.md#larder-cluster-status) prints a sentence for each finding, and the worst finding decides its
verdict. The names below appear as `kind` in `status --json`, and in the metric `redis_cluster_findings`.

The exit status is 0 for *healthy*, 1 for *at risk* and 2 for *down*. It is also 2 if the node that you name does not answer, and
3 if the login or an argument is wrong.
";

const VERDICTS: [(Verdict, &str, &str); 3] = [
    (Verdict::Down, "Down", "Some slots are not served."),
    (Verdict::AtRisk, "At risk", "All slots are served, but something needs your attention."),
    (Verdict::Healthy, "Notices", "These findings leave the verdict *healthy*."),
];

#[test]
fn the_page_of_findings_is_current() {
    let mut page = head("Findings", "crates/cluster/src/layout/findings", INTRODUCTION);
    let mut kinds: Vec<&Kind> = Kind::all().collect();
    kinds.sort_by_key(|kind| kind.name);
    for (verdict, title, about) in VERDICTS {
        page +=
            &format!("\n## {title}\n\n{about}\n\n| Finding | Meaning | Cure |\n|---|---|---|\n");
        for Kind { name, meaning, cure, .. } in kinds.iter().filter(|it| it.verdict == verdict) {
            page += &format!("| `{name}` | {meaning} | {cure} |\n");
        }
    }
    keep_current("findings.md", &page);
}
