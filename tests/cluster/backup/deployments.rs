//! Tests that a restored cluster routes tasks to the same worker deployment versions.

use everstep::cluster::Target;
use everstep::node::Node;
use proto::everstep::deployment::v1::op::Kind as Change;
use proto::everstep::deployment::v1::{Limits, Op as DeploymentOp, Promotion, Register, SetCurrent};
use statemachine::deployment::version;
use statemachine::op::Op;
use statemachine::op::op::Kind;
use statemachine::tables;
use statemachine::workflow::run;

use super::Site;
use crate::in_process::soon;

async fn waits_for(node: &Node, namespace_id: &str) -> (String, Option<version::Version>) {
    let target = Target::Workflow { namespace_id, workflow_id: "order-0" };
    let rows = node.router().read(target, soon()).await.expect("a leader");
    let run = run::find(&rows, namespace_id, "order-0", "").expect("readable").expect("it exists").row;
    (run.task_queue, run.task.expect("a task").queued_for)
}

/// Makes a version current, and waits until the workflow's task has moved to it.
async fn roll_out(node: &Node, namespace_id: &str, build_id: &str) {
    let (task_queue, _) = waits_for(node, namespace_id).await;
    let promotion = Some(Promotion { build_id: build_id.into(), ..Default::default() });
    let register =
        Change::Register(Register { build_id: build_id.into(), task_type: 1, task_queue, ..Default::default() });
    for kind in [register, Change::SetCurrent(SetCurrent { promotion })] {
        let op = DeploymentOp {
            namespace_id: namespace_id.into(),
            name: "shop".into(),
            limits: Some(Limits { deployments: 1, versions: 2, queues_per_version: 1 }),
            kind: Some(kind),
            ..Default::default()
        };
        node.router()
            .propose(Target::System, Op { kind: Some(Kind::Deployment(op)) }, soon())
            .await
            .expect("committed");
    }
    let end = soon();
    while waits_for(node, namespace_id).await.1 != Some(version::new("shop", build_id)) {
        assert!(tokio::time::Instant::now() < end, "the task does not move to version {build_id}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_has_its_deployments_and_goes_on_with_a_roll_out() {
    let site = Site::start(|_| {}).await;
    let namespace_id = &site.namespace.id;
    site.fill("order", 1).await;
    roll_out(&site.node, namespace_id, "1").await;
    site.create();
    let (config, path) = site.write_config("restored");
    let restored = site.backup(&["restore", "--config", &path]);
    assert!(restored.is_ok, "{restored:?}");

    let node = Node::start(config).await.expect("it starts");
    assert_eq!(waits_for(&node, namespace_id).await.1, Some(version::new("shop", "1")));
    roll_out(&node, namespace_id, "2").await;
    let rows = node.router().read(Target::System, soon()).await.expect("a leader");
    assert_eq!(
        tables::deployment(&rows, namespace_id, "shop").expect("readable").expect("it exists").versions.len(),
        2
    );
    drop(rows);
    tokio::join!(node.shutdown(), site.node.shutdown());
}
