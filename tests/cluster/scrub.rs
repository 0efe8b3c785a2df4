//! Tests that `everstep cluster scrub` can compare replicas while they are being written to.

use everstep::config::Config;
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::in_process::{configs, starts};
use crate::process::Process;

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_compared_under_load() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let configs = configs(directory.path());
    let address = configs[1].listen.peer.to_string();
    let nodes = try_join_all(configs.into_iter().map(Node::start)).await.expect("three nodes start");
    let namespace = nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");
    let stop = CancellationToken::new();
    let load = tokio::spawn(starts(nodes[0].router().clone(), namespace, "load".into(), stop.clone()));

    // This node finds nobody to join, so it knows no shard.
    let join = vec![testkit::free_address().to_string()];
    let mut config = Config { node_id: 4, data_dir: directory.path().join("lost"), join, ..Config::default() };
    config.listen.peer = testkit::free_address();
    let lost = Process::with_peer_port(config, directory.path(), &[]);
    let scrub = async |addresses: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
        command.args(["cluster", "scrub", "--address", &addresses]).output().await.expect("it runs")
    };
    crate::restarts::until("the starting node answers", async || {
        let refused = scrub(lost.peer.to_string()).await;
        assert!(!refused.status.success(), "nothing was compared");
        String::from_utf8_lossy(&refused.stderr).contains("still starting")
    })
    .await;

    let done = scrub(format!("{},{address}", lost.peer)).await;
    let text = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{text}{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(text.matches("equal on the nodes 1, 2, 3").count(), 4, "{text}");

    stop.cancel();
    load.await.expect("no start fails");
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}
