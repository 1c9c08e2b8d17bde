//! Starts `tests/conformance/clients/clientv3/load`, which sends an API server's requests through etcd's Go client.

use super::api_server::Resource;
use super::{Plan, Shapes};
use crate::go::GoClient;
use crate::servers::Cluster;
use serde_json::json;

/// The step `get` sends `reads` requests.
pub fn start(plan: &Plan, cluster: &Cluster, resource: &Resource, reads: usize) -> Result<GoClient, String> {
    let mut load = resource.objects.for_go(resource.len(), resource.shapes == Shapes::Before138);
    load["Endpoints"] = json!(cluster.endpoints());
    load["Reads"] = json!(reads);
    GoClient::start(&plan.go_program(), &load)
}
