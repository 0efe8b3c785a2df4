//! Tests that `everstep cluster scrub` can compare replicas while they are being written to, and finds damage on disk.

use everstep::config::Config;
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::in_process::{TIMEOUT, configs, starts};
use crate::process::Process;

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_compared_under_load() {
    let directory = testkit::tempdir();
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
        String::from_utf8_lossy(&refused.stderr).contains("data directory is empty, and it waits")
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

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_damaged_file_stops_and_stays_down() {
    let directory = testkit::tempdir();
    let mut node = Process::alone(directory.path(), &[]);
    crate::inspect::start_large_workflow(&node).await;
    let mut scrub = Command::new(env!("CARGO_BIN_EXE_everstep"));
    scrub.args(["cluster", "scrub", "--address", &node.peer.to_string()]);
    assert!(scrub.output().await.expect("it runs").status.success());

    let shards = fs_err::read_dir(node.data().join("state")).expect("it exists").flatten();
    let files = shards.flat_map(|shard| fs_err::read_dir(shard.path().join("gen-1"))).flatten().flatten();
    let blob = files.map(|file| file.path()).find(|path| path.extension().is_some_and(|kind| kind == "blob"));
    let blob = blob.expect("the input has a file");
    let mut bytes = fs_err::read(&blob).expect("it is read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs_err::write(&blob, bytes).expect("it is written");

    let done = scrub.output().await.expect("it runs");
    let text = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.code() == Some(2) && text.contains("its disk is damaged"), "{text}");
    assert_eq!(node.wait(TIMEOUT).await, Some(Some(70)));
    node.restart(&[]);
    assert_eq!(node.wait(TIMEOUT).await, Some(Some(1)));
    assert!(node.log().contains("this node has found damage"), "{}", node.log());
}
