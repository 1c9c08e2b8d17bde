//! Runs `tests/clients/clientv3/load`, which sends requests through etcd's Go client.

use super::Shapes;
use super::api_server::Resource;
use crate::servers::Cluster;
use serde_json::json;
use std::cell::RefCell;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/clientv3");

pub struct GoClient(RefCell<Child>);

/// Builds the program. Go's cache makes that quick after the first time.
pub fn build(program: &Path) -> Result<(), String> {
    let program = std::path::absolute(program).map_err(|why| format!("{}: {why}", program.display()))?;
    let mut go = Command::new("go");
    match go.args(["build", "-mod=readonly", "-o"]).arg(program).arg("./load").current_dir(MODULE).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("go build in {MODULE}: {status}")),
        Err(why) => Err(format!("go: {why}; install Go, or name scenarios with --only that do not need its client")),
    }
}

impl GoClient {
    /// The step `get` sends `reads` requests, and the step `trickle` takes `time`.
    pub fn start(
        program: &Path,
        cluster: &Cluster,
        resource: &Resource,
        reads: usize,
        time: Duration,
    ) -> Result<GoClient, String> {
        let child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let client = GoClient(RefCell::new(child.map_err(|why| format!("start {}: {why}", program.display()))?));
        let objects = &resource.objects;
        let plan = json!({
            "Endpoints": cluster.endpoints(), "Prefix": objects.prefix, "Keys": resource.len(),
            "Templates": objects.templates(), "Encrypted": objects.are_encrypted,
            "Before138": resource.shapes == Shapes::Before138, "Reads": reads, "Seconds": time.as_secs(),
        });
        client.send(&plan.to_string())?;
        Ok(client)
    }

    /// Runs the steps one after the other. This blocks the thread.
    pub fn run(&self, steps: &[&str]) -> Result<(), String> {
        for step in steps {
            self.send(step)?;
            let mut child = self.0.borrow_mut();
            if BufReader::new(child.stdout.as_mut().expect("stdout is a pipe")).lines().next().is_none() {
                return Err(format!("the Go client has failed in its step {step}"));
            }
        }
        Ok(())
    }

    fn send(&self, line: &str) -> Result<(), String> {
        let mut child = self.0.borrow_mut();
        writeln!(child.stdin.as_mut().expect("stdin is a pipe"), "{line}")
            .map_err(|why| format!("the Go client has ended: {why}"))
    }
}

impl Drop for GoClient {
    fn drop(&mut self) {
        let _ = self.0.get_mut().kill();
        let _ = self.0.get_mut().wait();
    }
}
