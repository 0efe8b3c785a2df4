//! Tests node and cluster identity: two clusters with the same name, a copied data directory, a node that changes its
//! address, and recovery from a single surviving node.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use everstep::cluster::lifecycle::Neighbours;
use everstep::cluster::{Recovery, Target};
use everstep::config::Config;
use everstep::node::Node;
use everstep::tls::Connector;
use futures::future::{join_all, try_join_all};
use statemachine::tables;
use testkit::free_address;

use super::in_process::{configs, soon, start};
use super::members::{joining, until, until_all_know_each_other};

const KEPT: &str = "kept";

async fn write(node: &Node) {
    let namespace = node.namespaces().by_name("default").await.expect("it was bootstrapped");
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: KEPT };
    node.router().propose(target, start(&namespace, KEPT), soon()).await.expect("it is committed");
}

async fn has_kept(node: &Node) -> bool {
    let namespace = node.namespaces().by_name("default").await.expect("it was bootstrapped");
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: KEPT };
    let rows = node.router().read(target, soon()).await.expect("a barrier passes");
    tables::current(&rows, &namespace.id, KEPT).expect("readable").is_some()
}

/// Returns a node's configuration without its peers, so that it forms a single-node cluster.
fn alone(config: &Config) -> Config {
    Config { peers: Vec::new(), ..config.clone() }
}

/// Founds the cluster with another data directory of node 1, and returns the nodes 2 and 3.
async fn others_of_another_first(configs: &[Config]) -> Vec<Node> {
    let mut configs = configs.to_vec();
    configs[0].data_dir.set_extension("other");
    let mut nodes = try_join_all(configs.into_iter().map(Node::start)).await.expect("three nodes start");
    nodes.remove(0).shutdown().await;
    nodes
}

async fn refusal(config: Config) -> String {
    Node::start(config).await.map(|_| ()).expect_err("it is refused").to_string()
}

/// A node that has run as a single-node cluster gets the same `peers` as two new nodes, and starts after they have
/// formed their own cluster.
#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_with_the_same_name_do_not_mix() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let first = Node::start(alone(&configs[0])).await.expect("it starts");
    write(&first).await;
    first.shutdown().await;

    let others = others_of_another_first(&configs).await;
    let why = refusal(configs[0].clone()).await;
    assert!(why.contains("another cluster than that of the nodes 2, 3"), "{why}");
    let first = Node::start(alone(&configs[0])).await.expect("it starts");
    assert!(has_kept(&first).await);
    assert!(!has_kept(&others[0]).await);
    join_all(others.into_iter().chain([first]).map(Node::shutdown)).await;
}

/// Copies a stopped node's data directory, and returns a configuration that runs the copy at a new peer address.
fn elsewhere(config: &Config, data_dir: &Path) -> Config {
    assert!(Command::new("cp").arg("-r").args([&config.data_dir, data_dir]).status().expect("cp runs").success());
    let mut config = Config { data_dir: data_dir.to_owned(), ..config.clone() };
    config.listen.peer = free_address();
    config.advertise = Some(config.listen.peer.to_string());
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_running_node_is_refused_but_a_node_may_change_its_address() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let mut nodes = try_join_all(configs.clone().into_iter().map(Node::start)).await.expect("three nodes start");
    nodes.pop().expect("there are three").shutdown().await;
    let copy = elsewhere(&configs[2], &directory.path().join("copy"));
    let third = Node::start(configs[2].clone()).await.expect("it takes part");
    let why = refusal(copy).await;
    assert!(why.contains("node 3 runs already"), "{why}");
    third.shutdown().await;

    let third = elsewhere(&configs[2], &directory.path().join("moved"));
    let address = third.listen.peer.to_string();
    nodes.push(Node::start(third).await.expect("it takes part"));
    for node in &nodes {
        until(node, "node 3 is found", |now| now.nodes.iter().any(|node| node.peer_address == address && node.up))
            .await;
    }
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_recovered_from_a_single_surviving_node() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let mut nodes = try_join_all(configs.clone().into_iter().map(Node::start)).await.expect("three nodes start");
    write(&nodes[0]).await;
    assert!(has_kept(&nodes[1]).await);
    nodes.remove(1).shutdown().await;

    let left = alone(&configs[1]);
    let recovery = Recovery::open(&left.data_dir, 2, &left.cluster_id).expect("it does not run");
    let plan = recovery.plan(Vec::new()).expect("it has all shards");
    assert_eq!((plan.lost.as_slice(), plan.kept.len()), ([1, 3].as_slice(), 4));
    let neighbours = Neighbours::new(&left, Connector::new(None));
    recovery.require_lost(&plan, &neighbours).await.expect_err("the others still run");
    let mut of_an_older_time = recovery.plan(Vec::new()).expect("it has all shards");
    of_an_older_time.lost.clear();
    let named = recovery.require_lost(&of_an_older_time, &Neighbours::new(&configs[1], Connector::new(None))).await;
    assert!(named.is_err_and(|why| why.to_string().contains("which `peers` or `join` names")));
    join_all(nodes.into_iter().map(Node::shutdown)).await;
    assert_eq!(recovery.require_lost(&plan, &neighbours).await.expect("they are off"), [0; 0]);
    recovery.run(plan).expect("it is written");
    let why = refusal(configs[1].clone()).await;
    assert!(why.contains("remove the nodes 1, 3 from its `peers`"), "{why}");
    let through = left.listen.peer;
    let left = Node::start(left).await.expect("it leads");
    assert!(has_kept(&left).await);
    let fourth = Node::start(joining(4, directory.path(), through)).await.expect("it joins");
    until(&left, "node 4 votes", |now| now.shards.iter().all(|shard| shard.settled && shard.voters == [2, 4])).await;
    assert!(has_kept(&fourth).await);

    // The nodes that were thought lost come back. They are a majority of the old cluster, and must not serve beside the
    // recovered one.
    for why in join_all([&configs[0], &configs[2]].map(|config| refusal(config.clone()))).await {
        assert!(why.contains("node 2 goes on as a recovered cluster"), "{why}");
    }
    until(&left, "the new cluster leads itself", |now| now.shards.iter().all(|shard| [2, 4].contains(&shard.leader)))
        .await;
    join_all([left, fourth].map(Node::shutdown)).await;
    let why = refusal(configs[0].clone()).await;
    assert!(why.contains("was recovered without this node"), "{why}");
}

/// Nodes 1 and 3 have a write that node 2 lacks. Node 3 then loses its data directory and restarts before node 1. If
/// its vote made node 2 the leader, the write would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_data_directory_does_not_elect_a_stale_leader() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let mut nodes = try_join_all(configs.clone().into_iter().map(Node::start)).await.expect("three nodes start");
    until_all_know_each_other(&nodes).await;
    nodes.remove(1).shutdown().await;
    write(&nodes[0]).await;
    join_all(nodes.into_iter().map(Node::shutdown)).await;

    let empty = tokio::spawn(refusal(Config { data_dir: directory.path().join("empty"), ..configs[2].clone() }));
    tokio::time::sleep(Duration::from_millis(700)).await;
    let behind = tokio::spawn(Node::start(configs[1].clone()));
    let why = tokio::time::timeout_at(soon(), empty).await.expect("it ends").expect("no panic");
    assert!(why.contains("node 3 is a member with another data directory"), "{why}");
    let first = Node::start(configs[0].clone()).await.expect("it starts");
    let behind = behind.await.expect("no panic").expect("it starts");
    assert!(has_kept(&behind).await);
    join_all([first, behind].map(Node::shutdown)).await;
}

/// A node that has run as a single-node cluster gets the same `peers` as two nodes of another cluster, and starts while
/// they are down.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_stops_when_most_of_its_peers_turn_out_to_be_another_cluster() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let start_others = || try_join_all(configs[1..].iter().cloned().map(Node::start));
    Node::start(alone(&configs[0])).await.expect("it starts").shutdown().await;
    join_all(others_of_another_first(&configs).await.into_iter().map(Node::shutdown)).await;

    let first = Node::start(configs[0].clone()).await.expect("nobody contradicts it");
    let others = start_others().await.expect("they are the majority");
    let why = tokio::time::timeout_at(soon(), first.failed()).await.expect("it stops").to_string();
    assert!(why.contains("another cluster than that of the nodes 2, 3"), "{why}");
    write(&others[0]).await;
    join_all(others.into_iter().chain([first]).map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declined_recovery_after_a_crash_leaves_the_node_as_it_was() {
    let directory = testkit::tempdir();
    let config = alone(&configs(directory.path())[0]);
    let node = Node::start(config.clone()).await.expect("it starts");
    write(&node).await;
    // The rows of a node that has just started are only in its log.
    let crashed = elsewhere(&config, &directory.path().join("crashed"));
    node.shutdown().await;
    drop(Recovery::open(&crashed.data_dir, 1, &crashed.cluster_id).expect("its log has the cluster"));
    let node = Node::start(crashed).await.expect("it starts");
    assert!(has_kept(&node).await);
    node.shutdown().await;
}

/// Makes a shard's log look as if it had lost its end.
fn raise_watermark(config: &Config, shard: u32) {
    let path = config.data_dir.join(format!("state/{shard}/LOGGED"));
    fs_err::write(path, format!("{0:020} {0:020}\n", 1_000_000)).expect("written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_could_not_start_takes_part_in_no_recovery() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let open = |config: &Config| Recovery::open(&config.data_dir, config.node_id, &config.cluster_id);
    let refusal_of = |config: &Config| open(config).map(drop).expect_err("it is refused").to_string();
    let run_all = async || {
        let nodes = try_join_all(configs.clone().into_iter().map(Node::start)).await.expect("three nodes start");
        for node in &nodes {
            write(node).await;
        }
        join_all(nodes.into_iter().map(Node::shutdown)).await;
    };
    run_all().await;
    let earlier = elsewhere(&configs[2], &directory.path().join("earlier"));
    run_all().await;

    if cfg!(target_os = "linux") {
        let log = configs[2].data_dir.join("log");
        fs_err::remove_dir_all(&log).and_then(|()| fs_err::rename(earlier.data_dir.join("log"), &log)).expect("moved");
        assert!(refusal_of(&configs[2]).contains("it ends before this node's last sync"));
    }
    let other = elsewhere(&configs[1], &directory.path().join("other"));
    raise_watermark(&other, 1);
    assert!(refusal_of(&other).contains("had reached entry 1000000"));
}
