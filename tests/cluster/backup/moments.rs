//! Tests point-in-time recovery: a cluster is backed up under load, and restored to the moment before a mistake as a
//! new cluster with other addresses.

use std::sync::Arc;
use std::time::Duration;

use everstep::backup::{Copies, RestoreOptions, Source, Storage, prune, rehearse, restore, select, verify};
use everstep::cluster::Target;
use everstep::node::Node;
use everstep::tls::Connector;
use futures::future::{join_all, try_join_all};
use statemachine::op::op::Kind;
use statemachine::op::{Deliver, Op, Tick};
use statemachine::time::MILLISECOND;
use tokio_util::sync::CancellationToken;

use super::{Site, exists};
use crate::in_process::{configs, soon, start, starts};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_to_the_moment_before_a_mistake() {
    let directory = testkit::tempdir();
    let original = configs(&directory.path().join("original"));
    let source =
        Source::new(Connector::default(), original.iter().map(|config| config.listen.peer.to_string()).collect());
    let nodes = try_join_all(original.into_iter().map(Node::start)).await.expect("three nodes start");
    let namespace = nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");

    let location = directory.path().join("backup");
    let storage = Arc::new(Storage::open(&location.to_string_lossy()).expect("a new folder"));
    let stop = CancellationToken::new();
    let load = nodes.iter().enumerate().map(|(number, node)| {
        tokio::spawn(starts(node.router().clone(), namespace.clone(), format!("load-{number}"), stop.clone()))
    });
    let load: Vec<_> = load.collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let copies = Copies::open(&storage, &source, u64::MAX).await.expect("the cluster answers");
    let during = copies.create().await.expect("copied under load");
    stop.cancel();
    let counts: Vec<u32> = join_all(load).await.into_iter().map(|counted| counted.expect("no start fails").0).collect();
    let before = copies.create().await.expect("copied again");
    assert!(during < before);

    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: "mistake" };
    nodes[0].router().propose(target, start(&namespace, "mistake"), soon()).await.expect("it is committed");
    // Open the backup storage afresh, as another process would. It must continue the existing backup.
    let after =
        Copies::open(&storage, &source, u64::MAX).await.expect("the cluster answers").create().await.expect("copied");
    join_all(nodes.into_iter().map(Node::shutdown)).await;

    let stored = select(&storage, None).await.expect("one cluster");
    assert!(verify(&storage, stored.clone(), directory.path()).await.expect("readable").is_intact());
    let rehearsed = rehearse(&storage, &stored, directory.path()).await.expect("both snapshots give the same rows");
    assert!(rehearsed[1..].iter().all(|shard| shard.is_compared), "{rehearsed:?}");
    let ranges = prune(&storage, stored, Duration::from_secs(3600), false, directory.path())
        .await
        .expect("nothing is that old")
        .left;
    assert!(ranges.len() == 1 && ranges[0].from <= during && ranges[0].until >= after, "{ranges:?}");

    let mut restored = configs(&directory.path().join("restored"));
    restored.iter_mut().for_each(|config| config.cluster_id = "restored".into());
    let options = RestoreOptions { moment: Some(before), ..RestoreOptions::default() };
    restore(&storage, options, &restored[0]).await.expect("restored");
    assert!(restore(&storage, options, &restored[0]).await.is_err(), "never over existing data");
    let first = Node::start(restored.remove(0)).await.expect("it starts alone");
    let refused = first.router().propose(target, start(&namespace, "mistake"), soon()).await;
    assert!(
        refused.is_err_and(|error| error.to_string().contains("until a majority")),
        "another node may be restored too"
    );
    let mut nodes = try_join_all(restored.into_iter().map(Node::start)).await.expect("the others get their data");
    nodes.push(first);
    for node in &nodes {
        tokio::time::timeout_at(soon(), node.router().directory.until_running())
            .await
            .expect("every shard gets a second voter");
    }

    for node in &nodes {
        for (number, count) in counts.iter().enumerate() {
            for workflow_id in (0..*count).map(|at| format!("load-{number}-{at}")) {
                assert!(
                    exists(node, &namespace.id, &workflow_id).await,
                    "{workflow_id} was acknowledged and is missing"
                );
            }
        }
        assert!(!exists(node, &namespace.id, "mistake").await, "it was started later");
    }
    nodes[0].router().propose(target, start(&namespace, "mistake"), soon()).await.expect("a majority has joined");
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_is_never_dated_before_its_cause_on_another_shard() {
    let site = Site::start(|_| {}).await;
    let (router, sent) = (site.node.router(), everstep::cluster::now() + 900 * MILLISECOND);
    let message = prost::Message::encode_to_vec(&Op { kind: Some(Kind::EndChild(Default::default())) }).into();
    let deliver = Op {
        kind: Some(Kind::Deliver(Deliver { from_shard: 3, id: 1, floor: 0, op: message, sent, later: Vec::new() })),
    };
    let ahead = router.propose(Target::Shard(2), deliver, soon()).await.expect("it is committed").time;
    assert!(ahead >= sent);
    router.directory.catch_up_with(1, ahead).await;
    let tick = Op { kind: Some(Kind::Tick(Tick { max: 1 })) };
    assert!(router.propose(Target::Shard(1), tick, soon()).await.expect("it is committed").time >= ahead);
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_cluster_serves_reads_and_refuses_writes_and_ticks() {
    let site = Site::start(|_| {}).await;
    site.fill("order", 1).await;
    let target = Target::Workflow { namespace_id: &site.namespace.id, workflow_id: "order-0" };
    site.create();
    let config = site.write_config("frozen");
    assert!(site.backup(&["restore", "--frozen", "--config", &config.1]).is_ok);
    let frozen = Node::start(config.0).await.expect("it starts");
    assert!(exists(&frozen, &site.namespace.id, "order-0").await && frozen.server().status().await.frozen);
    for op in [start(&site.namespace, "order-0"), Op { kind: Some(Kind::Tick(Tick { max: 1 })) }] {
        let refused = frozen.router().propose(target, op, soon()).await.expect("it is answered");
        assert!(refused.index == 0 && format!("{:?}", refused.answer).contains("--frozen"), "{refused:?}");
    }
    frozen.shutdown().await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_are_made_while_shards_are_split() {
    let site = Site::start(|config| config.data_shards = 1).await;
    let mut split = tokio::process::Command::new(env!("CARGO_BIN_EXE_everstep"));
    split.args(["cluster", "shards", "6", "--address", &site.node.server().node_status().peer_address]);
    let (mut split, mut rounds) = (split.stdout(std::process::Stdio::null()).spawn().expect("it runs"), 0);
    while split.try_wait().expect("it is a child").is_none() {
        rounds += 1;
        site.fill(&format!("round-{rounds}"), 10).await;
        site.create();
    }
    assert!(split.wait().await.expect("it has ended").success() && rounds > 0);
    let verified = site.backup(&["verify"]);
    assert!(verified.is_ok, "{verified:?}");
    site.node.shutdown().await;
}
