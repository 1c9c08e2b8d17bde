//! Settings of a run that have no field, because [`Knobs`] and `Scenario` are released and exhaustive.
//!
//! Each is kept in [`Knobs::work`] as its line of a scenario's head. No workload has a space in its name.

use std::collections::BTreeSet;

use lockstep_core::Mutant;

use super::Knobs;

impl Knobs {
    /// Makes the seed draw the faults of an episode, whose plot may be empty.
    pub(crate) fn set_episode(&mut self, plot: Option<&str>) {
        self.replace_setting("episode ", plot);
    }

    pub(crate) fn episode(&self) -> Option<&str> {
        self.setting("episode ")
    }

    /// Makes the seed add so many replicas as early as it can.
    pub(crate) fn set_replicas(&mut self, count: u64) {
        self.replace_setting("replicas ", (count > 0).then_some(&count.to_string()));
    }

    pub(crate) fn replicas(&self) -> u64 {
        self.setting("replicas ").and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    /// The lines of the settings, and the names of the workloads.
    pub(crate) fn settings_and_work(&self) -> (BTreeSet<String>, BTreeSet<String>) {
        self.work.iter().cloned().partition(|entry| entry.contains(' '))
    }

    pub(crate) fn mutant(&self) -> Option<Mutant> {
        self.setting("mutation ").and_then(Mutant::parse)
    }

    pub(crate) fn set_mutant(&mut self, mutant: Option<Mutant>) {
        self.replace_setting("mutation ", mutant.map(Mutant::name));
    }

    /// The clients that require a leader, and move their watches by themselves.
    pub(crate) fn go_clients(&self) -> Vec<u64> {
        self.setting("go-clients ").unwrap_or_default().split(',').flat_map(str::parse).collect()
    }

    pub(crate) fn set_go_clients(&mut self, clients: impl IntoIterator<Item = u64>) {
        let list = Vec::from_iter(clients.into_iter().map(|client| client.to_string())).join(",");
        self.replace_setting("go-clients ", (!list.is_empty()).then_some(&list));
    }

    /// `--auto-defrag`
    pub(crate) fn auto_defrag(&self) -> bool {
        self.setting("auto-defrag ").is_some()
    }

    pub(crate) fn set_auto_defrag(&mut self, is_on: bool) {
        self.replace_setting("auto-defrag ", is_on.then_some("on"));
    }

    fn setting(&self, prefix: &str) -> Option<&str> {
        self.work.iter().find_map(|line| line.strip_prefix(prefix))
    }

    fn replace_setting(&mut self, prefix: &str, value: Option<&str>) {
        self.work.retain(|line| !line.starts_with(prefix));
        self.work.extend(value.map(|value| format!("{prefix}{value}")));
    }
}
