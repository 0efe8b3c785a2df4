//! What an operator asks the nodes and tells them, through their ports.

use std::future::Future;
use std::time::Duration;

use everstep_base::transport::{self, Settings};
use everstep_cluster::lifecycle::is_successor;
use everstep_cluster::{problems, removed_with_writes};
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse, DisarmRequest, ReplaceNodeRequest};
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::site::{API_PORT, PEER_PORT, Site, address};
use crate::world::{self, pick};

const SETTINGS: Settings = Settings { connect_timeout: Duration::from_secs(3), keepalive: Duration::from_secs(15) };

pub async fn seconds(count: u64) {
    sleep(Duration::from_secs(count)).await;
}

pub fn channel(node: u64, port: u16) -> Channel {
    transport::channel(&address(node, port), SETTINGS, transport::tcp()).expect("a valid address")
}

pub fn admin(node: u64) -> AdminClient<Channel> {
    AdminClient::new(channel(node, PEER_PORT))
}

pub async fn within<T>(seconds: u64, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = timeout(Duration::from_secs(seconds), call).await;
    answer.map_err(|_| Status::deadline_exceeded("no answer"))?.map(Response::into_inner)
}

/// Repeats an attempt until it succeeds. If it has not after so many seconds, the run ends with a violation.
pub async fn eventually<T>(limit: u64, invariant: &'static str, attempt: impl AsyncFn() -> Result<T, String>) -> T {
    let end = world::now() + Duration::from_secs(limit);
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(why) => world::require(world::now() < end, invariant, || format!("after {limit} s: {why}")),
        }
        seconds(1).await;
    }
}

pub async fn status(node: u64) -> Result<ClusterStatusResponse, String> {
    let answer = within(3, admin(node).cluster_status(ClusterStatusRequest {})).await;
    answer.map_err(|error| format!("n{node} has no status: {}", error.message()))
}

/// Returns the nodes that say SERVING.
pub async fn serving(nodes: &[u64]) -> Vec<u64> {
    let asked = nodes.iter().map(|&node| async move {
        let answer = within(2, HealthClient::new(channel(node, API_PORT)).check(HealthCheckRequest::default())).await;
        answer.is_ok_and(|answer| answer.status() == ServingStatus::Serving).then_some(node)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Starts the nodes that are down, and waits until all serve and the status has no problem. The operator knows that no
/// disk was set back.
pub async fn bring_up(site: &Site) {
    eventually(90, "progress", async || {
        site.start_all().await;
        crate::checks::no_node_has_exited(site);
        let status = status(pick(&site.nodes)).await?;
        for node in status.nodes.iter().filter(|node| node.entries_in_doubt > 0) {
            world::count("disarmed alarms");
            let request = DisarmRequest { entries: node.entries_in_doubt, ..Default::default() };
            within(5, admin(node.node_id).disarm(request)).await.ok();
        }
        let replaced = |node: &u64| status.nodes.iter().any(|it| it.node_id > *node && is_successor(it.node_id, *node));
        let removed_with_writes = Vec::from_iter(removed_with_writes(&status).into_iter().filter(replaced));
        if !removed_with_writes.is_empty() && !site.has_pods() {
            let request = DisarmRequest { removed_with_writes, ..Default::default() };
            join_all(site.nodes.iter().map(async |node| within(5, admin(*node).disarm(request.clone())).await)).await;
        }
        let (problems, serving) = (problems(&status), serving(&site.nodes).await);
        let is_healthy = problems.is_empty() && serving == site.nodes;
        is_healthy.then_some(()).ok_or_else(|| format!("without faults, {serving:?} serve, with {problems:?}"))
    })
    .await;
}

/// Starts a new node, and has it take the place of `old`, whose data the operator gives up.
pub async fn replace(site: &mut Site, old: u64) {
    let new = site.nodes.iter().max().expect("there are nodes") + 1;
    world::note(format!("n{new} replaces n{old}"));
    world::count("replacements");
    site.nodes.retain(|node| *node != old);
    site.nodes.push(new);
    site.start_all().await;
    eventually(120, "progress", async || {
        let request = ReplaceNodeRequest { node_id: old, replaced_by: new, force: true };
        within(20, admin(pick(&site.nodes)).replace_node(request)).await.map_err(|error| error.message().to_owned())
    })
    .await;
}
