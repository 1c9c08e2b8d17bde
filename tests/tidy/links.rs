//! Checks the references in pages and comments.

use std::collections::BTreeSet;

use super::tree::Tree;

/// Checks that links with their anchors, paths in backticks and make targets refer to something that exists.
pub fn names_exist(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let targets: BTreeSet<&str> = tree
        .files
        .iter()
        .filter(|f| f.path == "Makefile")
        .flat_map(|f| f.text.lines().filter_map(|l| l.split_once(':')).map(|(target, _)| target))
        .collect();
    for file in &tree.files {
        let is_page = file.path.ends_with(".md");
        let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        for (line, text) in (1..).zip(file.text.lines()) {
            let mut named = Vec::new();
            if is_page {
                let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
                let pictures = text.split("<img src=\"").skip(1).filter_map(|rest| rest.split('"').next());
                for link in links.chain(pictures).filter(|link| !link.contains("://")) {
                    let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
                    let target = if target.is_empty() { file.path.clone() } else { join(folder, target) };
                    if !anchor.is_empty() && !anchors(tree.text(&target)).contains(anchor) {
                        found.push(format!("{}:{line} links to #{anchor}, which {target} lacks", file.path));
                    }
                    named.push(target);
                }
            }
            if is_page || text.trim_start().starts_with("//") {
                for word in text.split('`').skip(1).step_by(2) {
                    let is_ours = ["src/", "sim/", "tests/", "docs/", "proto/", "fuzz/", ".ci/"]
                        .iter()
                        .any(|f| word.starts_with(f));
                    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
                    if is_ours && word.chars().all(plain) {
                        named.push(word.trim_end_matches('/').to_owned());
                    }
                }
            }
            for name in named.iter().filter(|name| !tree.has(name)) {
                found.push(format!("{}:{line} names {name}, which does not exist", file.path));
            }
            let command = text.trim_start_matches('`').strip_prefix("make ").filter(|_| file.path == "README.md");
            let target = command.and_then(|rest| rest.split([' ', '`']).next());
            if let Some(target) = target.filter(|t| !t.is_empty() && !t.starts_with('#') && !targets.contains(t)) {
                found.push(format!("{}:{line} names make {target}, which the Makefile lacks", file.path));
            }
        }
    }
    found
}

/// Resolves a relative link in a file of `folder` to a path from the repository's root.
fn join(folder: &str, link: &str) -> String {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// The anchors of a page's headings, by GitHub's rules: lower case, without punctuation, with hyphens for spaces. A
/// repeated heading gets a number.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut is_code = false;
    for line in page.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let heading = line.strip_prefix('#').and_then(|rest| rest.trim_start_matches('#').strip_prefix(' '));
        let Some(heading) = heading.filter(|_| !is_code) else { continue };
        let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        let plain = kept.collect::<String>().to_lowercase().replace(' ', "-");
        let numbered = (1..).map(|number| format!("{plain}-{number}"));
        let free = [plain.clone()].into_iter().chain(numbered).find(|anchor| !anchors.contains(anchor));
        anchors.extend(free);
    }
    anchors
}
