//! Checks the licences and the sources of all dependencies against `deny.toml`. `make audit` also checks for known
//! vulnerabilities, which needs a network.

use std::process::Command;

use serde_json::Value;
use spdx::{Expression, ParseMode};
use toml::Table;

use crate::util::skip::skip;

fn policy() -> Table {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/deny.toml")).expect("deny.toml exists");
    text.parse().expect("deny.toml is TOML")
}

fn list(policy: &Table, section: &str, key: &str) -> Vec<String> {
    let entries = policy[section][key].as_array().expect("an array");
    entries.iter().map(|entry| entry.as_str().expect("a string").to_owned()).collect()
}

/// Returns all packages that are compiled for this machine's platform. Nothing is built or downloaded.
fn packages() -> Option<Vec<Value>> {
    let version = Command::new(env!("CARGO")).arg("-vV").output().expect("cargo runs");
    let version = String::from_utf8_lossy(&version.stdout);
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).expect("cargo names its host");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--locked", "--offline", "--format-version", "1", "--filter-platform", host]);
    let output = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    let error = String::from_utf8_lossy(&output.stderr);
    // A build downloads only the packages that it needs.
    if error.contains("failed to download") {
        skip("some packages are not downloaded (run cargo fetch)");
        return None;
    }
    assert!(output.status.success(), "cargo metadata: {error}");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    Some(metadata["packages"].as_array().expect("packages").clone())
}

/// Whether a licence expression can be satisfied by allowed licences alone.
fn is_allowed(expression: &str, allowed: &[String]) -> bool {
    Expression::parse_mode(expression, ParseMode::LAX).is_ok_and(|expression| {
        expression.evaluate(|licence| {
            let id = licence.license.id().map(|id| id.name);
            licence.addition.is_none() && id.is_some_and(|id| allowed.iter().any(|allowed| allowed == id))
        })
    })
}

#[test]
fn every_dependency_has_an_allowed_licence() {
    let allowed = list(&policy(), "licenses", "allow");
    let Some(packages) = packages() else { return };
    assert!(packages.len() > 100, "cargo metadata lists only {} packages", packages.len());
    let named_by_file = |package: &Value| (package["license_file"] == "LICENSE-MIT").then_some("MIT");
    let refused = packages.iter().filter(|package| {
        !is_allowed(package["license"].as_str().or(named_by_file(package)).unwrap_or_default(), &allowed)
    });
    let refused: Vec<String> = refused.map(|package| format!("{} ({})", package["name"], package["license"])).collect();
    assert!(refused.is_empty(), "not allowed by deny.toml: {refused:#?}");
}

#[test]
fn licences_are_judged_by_their_expression() {
    let allowed = ["MIT".to_owned(), "Unicode-3.0".to_owned()];
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0 AND MIT", false),
        ("(GPL-3.0 OR MIT) AND Unicode-3.0", true),
        ("Apache-2.0/MIT", true),
        ("", false),
        ("a licence of our own", false),
    ] {
        assert_eq!(is_allowed(expression, &allowed), expected, "{expression:?}");
    }
}

#[test]
fn every_dependency_comes_from_an_allowed_registry() {
    let allowed = list(&policy(), "sources", "allow-registry");
    let lock = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.lock")).expect("Cargo.lock exists");
    let lock: Table = lock.parse().expect("Cargo.lock is TOML");
    let packages = lock["package"].as_array().expect("packages");
    // The crates of this workspace have no `source` in Cargo.lock.
    let sources = packages.iter().filter_map(|package| Some((&package["name"], package.get("source")?.as_str()?)));
    let is_allowed =
        |source: &str| source.strip_prefix("registry+").is_some_and(|url| allowed.iter().any(|allowed| allowed == url));
    let refused: Vec<_> = sources.filter(|(_, source)| !is_allowed(source)).collect();
    assert!(refused.is_empty(), "not allowed by deny.toml: {refused:#?}");
}

#[test]
fn every_ignored_advisory_is_explained() {
    let page = include_str!("../../../SECURITY.md");
    for ignored in policy()["advisories"]["ignore"].as_array().expect("an array") {
        let id = ignored["id"].as_str().expect("an ID");
        assert!(page.contains(&format!("| {id}")), "SECURITY.md has no row for {id}");
    }
}

/// `make run` builds with the features that any crate of the workspace asks for.
#[test]
fn no_crate_switches_the_deliberate_bugs_on() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--workspace", "--invert=lockstep-core", "--depth=0", "--format={f}"]);
    let output = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    let features = String::from_utf8_lossy(&output.stdout);
    assert!(features.contains("grpc") && !features.contains("simulation"), "{output:?}");
}
