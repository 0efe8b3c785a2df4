//! Tests a cluster that has grown from a single node by `join`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use everstep::config::Config;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse};
use testkit::free_address;

use super::process::Process;

const TIMEOUT: Duration = Duration::from_secs(40);

async fn status(peer: SocketAddr) -> Option<ClusterStatusResponse> {
    let mut client = AdminClient::connect(format!("http://{peer}")).await.ok()?;
    Some(client.cluster_status(ClusterStatusRequest::default()).await.ok()?.into_inner())
}

async fn until_three_nodes_vote(peer: SocketAddr, nodes: &[Process]) {
    let is_whole = |status: ClusterStatusResponse| {
        let works = status.shards.iter().filter(|shard| shard.leader != 0 && shard.settled && shard.voters.len() == 3);
        works.count() == 4 && status.shards.iter().all(|shard| shard.replicas.len() == 3)
    };
    let end = Instant::now() + TIMEOUT;
    while !status(peer).await.is_some_and(is_whole) {
        assert!(Instant::now() < end, "{}", nodes.iter().map(Process::log).collect::<String>());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// After SIGKILL, the joined nodes have the cluster's record only in their Raft logs, not in their state stores. They
/// must start nevertheless, because node 1 has no quorum without them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grown_by_joins_restarts_after_all_nodes_are_killed() {
    let directory = testkit::tempdir();
    let peers: Vec<SocketAddr> = std::iter::repeat_with(free_address).take(3).collect();
    let start = |(node_id, peer): (u64, &SocketAddr)| {
        let mut config = Config { node_id, data_dir: directory.path().join(node_id.to_string()), ..Config::default() };
        config.listen.peer = *peer;
        config.join.extend((node_id > 1).then(|| peers[0].to_string()));
        Process::with_peer_port(config, directory.path(), &[])
    };
    let mut nodes: Vec<Process> = (1..).zip(&peers).map(start).collect();
    until_three_nodes_vote(peers[0], &nodes).await;
    nodes.iter_mut().for_each(Process::kill);
    nodes.iter_mut().for_each(|node| node.restart(&[]));
    until_three_nodes_vote(peers[1], &nodes).await;
}
