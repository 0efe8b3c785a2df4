//! Tests node replacement with real processes, while clients start and signal workflows. A new node and a leader are
//! killed in the middle of the join. The new node then finishes joining and replaces a dead node.

use std::sync::Arc;
use std::time::Duration;

use everstep::chaos::{Journal, Load, Worker, verify};

use super::LANES;
use super::dev::{self, Cluster};
use super::process::{Process, everstep};

const NEW: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

async fn until_admitted(cluster: &Cluster) {
    let is_admitted =
        async || cluster.status().await.is_some_and(|now| now.nodes.iter().any(|node| node.node_id == NEW));
    testkit::until("the new node is admitted", TIMEOUT, is_admitted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_under_load() {
    let mut cluster = Cluster::start().await;
    let (site, journal) = (cluster.site(), Arc::new(Journal::default()));
    let worker = Worker::start(&site, &journal).expect("an address");
    let load = Load::start(&site, LANES, &journal).expect("an address");

    let mut new = Process::join(&cluster, NEW);
    until_admitted(&cluster).await;
    new.kill();
    cluster.kill_busiest().await;
    new.restart(&[]);
    everstep(&["join", "4", "--timeout", "60"], &cluster);

    cluster.kill_for_ever(3);
    let text = everstep(&["replace", "3", "4", "--timeout", "60"], &cluster);
    assert!(text.contains("node 3 is removed"), "{text}");

    tokio::time::sleep(Duration::from_secs(3)).await;
    let records = load.stop().await;
    let mut nodes = cluster.nodes();
    nodes.remove(&3);
    nodes.insert(NEW, new.api.to_string());
    let faults = verify(&records, &site, &nodes).await.expect("histories can be read");
    worker.stop();
    assert!(records.len() > 5, "too little happened to show anything");
    assert!(faults.is_empty(), "{} faults:\n{}\n{}", faults.len(), dev::lines(&faults), cluster.last_log_lines());
}
