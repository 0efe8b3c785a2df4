//! Tests that shards refuse the slots of others, and that the router tries again.

use std::time::Duration;

use everstep::cluster::{RouteError, Target};
use everstep::node::Node;
use statemachine::op::{AssignSlots, op::Kind};
use statemachine::{slot_of, tables};
use tokio::time::{Instant, sleep};

use crate::in_process::{configs_of, soon, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_call_waits_while_no_shard_owns_its_slot() {
    let directory = testkit::tempdir();
    let node = Node::start(configs_of(1, directory.path()).remove(0)).await.expect("it starts");
    let (router, namespace) = (node.router(), node.namespaces().by_name("default").await.expect("it was bootstrapped"));
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: "order" };
    let (shard, slot) = (router.directory.shard_of(target), u32::from(slot_of(&namespace.id, "order")));
    let access = tables::shard_row(&router.read(target, soon()).await.expect("a leader")).expect("readable").access;
    assert!(access.slots.is_some() && access.owns(slot), "{access:?}");

    let assign =
        |slot| router.commit(shard, Kind::AssignSlots(AssignSlots { first_slot: slot, last_slot: slot }), soon());
    assign(slot ^ 1).await.expect("it is a range");
    let shortly = || Instant::now() + Duration::from_millis(300);
    assert!(router.propose(target, start(&namespace, "order"), shortly()).await.is_err());
    assert!(matches!(router.read(target, shortly()).await, Err(RouteError::Unavailable { .. })));

    let later = async {
        sleep(Duration::from_millis(100)).await;
        assign(slot).await
    };
    let (started, _) = tokio::join!(router.propose(target, start(&namespace, "order"), soon()), later);
    assert!(started.is_ok_and(|started| !started.answer.moved));
    let rows = router.read(target, soon()).await.expect("the shard owns the slot again");
    assert!(tables::current(&rows, &namespace.id, "order").expect("readable").is_some());
    drop(rows);
    node.shutdown().await;
}
