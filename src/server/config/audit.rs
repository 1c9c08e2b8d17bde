//! The `--audit-log…` flags.

use super::flags::FlagSet;
use super::rotation;
use crate::telemetry::audit::Setup;

const ROTATION: &str = "audit-log-rotation-config-json";
const FLAGS: [&str; 4] = ["audit-log-prefixes", "audit-log-exclude-prefixes", "audit-log-on-failure", ROTATION];

/// `None` without `--audit-log`.
pub(super) fn setup(flags: &FlagSet) -> Result<Option<Setup>, String> {
    let path = flags.text("audit-log").to_owned();
    if path.is_empty() {
        return match FLAGS.iter().find(|name| flags.is_set(name)) {
            Some(name) => Err(format!("--{name} needs --audit-log, the file to write")),
            None => Ok(None),
        };
    }
    if flags.list("log-outputs").contains(&path) {
        return Err(format!("--audit-log {path} is also in --log-outputs; give it a file of its own"));
    }
    let refuses = match flags.text("audit-log-on-failure") {
        "count" => false,
        "refuse" => true,
        other => return Err(format!("--audit-log-on-failure must be count or refuse (set to {other:?})")),
    };
    // An empty prefix, from a comma too many, would exclude everything.
    let prefixes = |name| {
        flags.list(name).iter().map(|prefix| prefix.trim().to_owned()).filter(|prefix| !prefix.is_empty()).collect()
    };
    let rotation = rotation::parse(flags.text(ROTATION), &[]).map_err(|why| format!("--{ROTATION}: {why}"))?;
    Ok(Some(Setup { path, rotation, included: prefixes(FLAGS[0]), excluded: prefixes(FLAGS[1]), refuses }))
}
