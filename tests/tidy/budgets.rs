//! Limits the words in each part of the manual, counted as by `wc -w`. Generated pages do not count.

use super::tree::{File, Tree};

/// The name of each part, its budget, and the paths of its pages without `docs/` and `.md`.
#[rustfmt::skip]
const PARTS: &[(&str, usize, &[&str])] = &[
    ("start", 8_200, &[
        "README", "operating/install", "operating/clusters", "operating/members", "operating/containers",
        "operating/helm", "operating/migrate-from-etcd", "operating/managers", "operating/two-sites",
    ]),
    ("operate", 5_500, &[
        "operating/tls", "operating/users", "operating/tenants", "operating/monitoring", "operating/maintenance",
        "operating/proxies", "operating/v2-api",
    ]),
    ("recover", 5_200, &[
        "operating/recovery", "operating/backup-restore", "operating/buckets", "operating/repair",
        "operating/troubleshooting",
    ]),
    ("research", 5_200, &["laboratory", "internals/simulator", "measurements"]),
    ("contribute", 12_500, &[
        "CONTRIBUTING", "internals/testing", "internals/building", "internals/architecture", "internals/request-paths",
        "internals/decisions", "internals/fault-model", "internals/promises", "internals/consensus",
        "internals/failover", "internals/repair", "internals/storage", "internals/archive",
    ]),
    ("look up", 16_500, &[
        "reference/configuration", "reference/limits", "reference/compatibility", "reference/client-differences",
        "reference/v2-commands", "reference/telemetry", "operating/alerts", "internals/simulator-reference", "SECURITY",
    ]),
    ("known problems", 1_200, &["reference/known-problems"]),
    ("changelog", 5_000, &["CHANGELOG"]),
];

/// Reports the parts that exceed their budgets, and the written pages in `docs/` that belong to no part.
pub fn within_budgets(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let mut counts = [0; PARTS.len()];
    for file in tree.files.iter().filter(|file| !is_generated(file)) {
        let Some(name) = file.path.trim_start_matches("docs/").strip_suffix(".md") else { continue };
        if let Some(part) = PARTS.iter().position(|(_, _, pages)| pages.contains(&name)) {
            counts[part] += file.text.split_whitespace().count();
        } else if file.path.starts_with("docs/") {
            found.push(format!("{} belongs to no part: list it in tests/tidy/budgets.rs", file.path));
        }
    }
    for ((part, budget, _), words) in PARTS.iter().zip(counts) {
        if words > *budget {
            found.push(format!("{part:?} has {words} words of {budget}: move details to --help, errors or rustdoc"));
        }
    }
    found
}

fn is_generated(file: &File) -> bool {
    file.path.starts_with("docs/gallery/") || file.text.lines().take(3).any(|line| line.starts_with("<!-- Generated"))
}
