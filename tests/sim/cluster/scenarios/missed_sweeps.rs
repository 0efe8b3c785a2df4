//! A recovery keeps a replica that has missed changes of namespaces.

use std::time::Duration;

use everstep_storage::StoppedNode;
use proto::everstep::admin::v1::TransferLeaderRequest;
use proto::everstep::migration::v1::{BeginImport, FinishImport, Op, op};
use proto::everstep::migration_service::v1::ChangeMigrationRequest;
use proto::everstep::migration_service::v1::migration_service_client::MigrationServiceClient;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::namespace::v1::{NamespaceConfig, NamespaceInfo};
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::system::namespace::is_deleted;
use statemachine::tables::{self, List, VisibleKey};
use statemachine::time::{DAY, SECOND, duration};
use tonic::Code;

use super::recoveries::{recover_alone, recover_with_the_last_replica};
use crate::faults::{self, Fault, LinkFault};
use crate::operator::{admin, bring_up, channel, eventually, seconds, within};
use crate::site::{API_PORT, Site};
use crate::workers::{NAMESPACE, client};
use crate::world::require;
use crate::{load, machines};

const DELETED: &str = "deleted";

async fn set_retention(time: i64) {
    let config = NamespaceConfig { workflow_execution_retention_ttl: Some(duration(time)), ..Default::default() };
    let update =
        service::UpdateNamespaceRequest { namespace: NAMESPACE.into(), config: Some(config), ..Default::default() };
    within(20, client(2).update_namespace(update)).await.expect("a majority works");
    seconds(2).await;
}

/// Registers the namespace `DELETED` with one workflow, and returns its id.
async fn register_with_a_workflow() -> String {
    let register = service::RegisterNamespaceRequest {
        namespace: DELETED.into(),
        workflow_execution_retention_period: Some(duration(DAY)),
        ..Default::default()
    };
    within(20, client(2).register_namespace(register)).await.expect("the cluster works");
    let start = service::StartWorkflowExecutionRequest { namespace: DELETED.into(), ..load::order("old", "nobody") };
    within(20, client(2).start_workflow_execution(start)).await.expect("the cluster works");
    let describe = service::DescribeNamespaceRequest { namespace: DELETED.into(), ..Default::default() };
    let described = within(20, client(2).describe_namespace(describe)).await.expect("the cluster works");
    described.namespace_info.unwrap_or_default().id
}

/// Stops a node for a moment, to look at its replica.
async fn require_no_run_on(node: u64, namespace_id: &str) {
    faults::inject([Fault::Terminated(node)]).await;
    seconds(10).await;
    let rows = StoppedNode::open(&machines::data_dir(node)).and_then(|node| node.rows(1)).expect("it is stopped");
    let listed = VisibleKey::page(&rows, &[], usize::MAX).expect("no fault");
    let is_left = listed.iter().any(|(key, _)| key.list == List::Workflows.id(namespace_id));
    require(!listed.is_empty() && !is_left, "safety", || format!("a deleted namespace has kept its runs: {listed:?}"));
    faults::heal();
}

async fn delete_namespace() {
    let delete = DeleteNamespaceRequest { namespace: DELETED.into(), ..Default::default() };
    let mut client = OperatorServiceClient::new(channel(2, API_PORT));
    within(20, client.delete_namespace(delete)).await.expect("two nodes work");
}

/// Changes the stage of an import into `DELETED`, and returns the import's epoch.
async fn change_import(epoch: i64, kind: op::Kind) -> i64 {
    let op = Some(Op { epoch, kind: Some(kind), ..Default::default() });
    let request = ChangeMigrationRequest { namespace: DELETED.into(), op, ..Default::default() };
    let changed = eventually(120, "progress", async || {
        let mut client = MigrationServiceClient::new(channel(2, API_PORT));
        within(10, client.change_migration(request.clone())).await.map_err(|error| error.to_string())
    });
    changed.await.namespace.unwrap_or_default().import_epoch
}

/// A node is down while a namespace is deleted and imported again without its workflow, and the recovery keeps its replica.
pub async fn survivor_has_missed_an_import(is_finished: bool) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    let id = register_with_a_workflow().await;
    load::start_order(client(2), "other", "nobody").await.expect("the cluster works");
    // The deletion takes several entries, and comes to the oldest run last.
    for number in 0..200 {
        let order = load::order(&format!("filler-{number}"), "nobody");
        let start = service::StartWorkflowExecutionRequest { namespace: DELETED.into(), ..order };
        within(20, client(2).start_workflow_execution(start)).await.expect("the cluster works");
    }
    seconds(1).await;
    faults::inject([Fault::Terminated(3)]).await;
    seconds(5).await;
    delete_namespace().await;
    let config = NamespaceConfig { workflow_execution_retention_ttl: Some(duration(DAY)), ..Default::default() };
    let info = NamespaceInfo { id: id.clone(), ..Default::default() };
    let begin = BeginImport { info: Some(info), config: Some(config), ..Default::default() };
    let epoch = change_import(0, op::Kind::BeginImport(begin)).await;
    if is_finished {
        change_import(epoch, op::Kind::FinishImport(FinishImport::default())).await;
    }
    seconds(5).await;
    faults::inject([1, 2].map(Fault::Terminated)).await;
    seconds(30).await;
    faults::heal();
    if !is_finished {
        recover_with_the_last_replica(&mut site).await;
        seconds(30).await;
        return require_no_run_on(3, &id).await;
    }
    let ((), signalled) = tokio::join!(recover_with_the_last_replica(&mut site), signal_with_start("old"));
    require(signalled.started, "safety", || "a run from before the import has taken a signal".into());
    seconds(30).await;
    let list = service::ListWorkflowExecutionsRequest { namespace: DELETED.into(), ..Default::default() };
    let listed = within(10, client(2).list_workflow_executions(list)).await.expect("the cluster works").executions;
    let runs: Vec<_> = listed.into_iter().map(|info| info.execution.unwrap_or_default().run_id).collect();
    require(runs == [signalled.run_id], "safety", || format!("the namespace has the runs {runs:?}"));
}

/// Repeats the call without a pause until the cluster accepts it.
async fn signal_with_start(workflow_id: &str) -> service::SignalWithStartWorkflowExecutionResponse {
    let service::StartWorkflowExecutionRequest { workflow_id, workflow_type, task_queue, request_id, .. } =
        load::order(workflow_id, "nobody");
    let request = service::SignalWithStartWorkflowExecutionRequest {
        namespace: DELETED.into(),
        workflow_id,
        workflow_type,
        task_queue,
        request_id: format!("signal-{request_id}"),
        signal_name: "paid".into(),
        ..Default::default()
    };
    let accepted = async {
        loop {
            match within(30, client(2).signal_with_start_workflow_execution(request.clone())).await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let answer = tokio::time::timeout(Duration::from_secs(120), accepted).await;
    require(answer.is_ok(), "progress", || "the recovered namespace stays closed".into());
    answer.unwrap_or_default()
}

/// A node is down while a namespace is deleted and another's retention gets longer, and the recovery keeps its replica. By then the
/// old retention has ended for one workflow, and another closes afterwards.
pub async fn survivor_has_missed_a_sweep() {
    let mut site = Site::new(1..=3, None).with_one_shard().with_archive();
    bring_up(&site).await;
    let deleted_id = register_with_a_workflow().await;
    set_retention(20 * SECOND).await;
    let execution = |id: &str| Some(WorkflowExecution { workflow_id: id.into(), ..Default::default() });
    let terminate = async |id: &str| {
        let (namespace, workflow_execution) = (NAMESPACE.into(), execution(id));
        let request =
            service::TerminateWorkflowExecutionRequest { namespace, workflow_execution, ..Default::default() };
        within(10, client(2).terminate_workflow_execution(request)).await.map_err(|error| error.to_string())
    };
    for id in ["before", "after"] {
        load::start_order(client(2), id, "nobody").await.expect("the cluster works");
    }
    terminate("before").await.expect("the cluster works");
    seconds(1).await;
    faults::inject([Fault::Terminated(3)]).await;
    seconds(5).await;
    delete_namespace().await;
    set_retention(DAY).await;
    faults::inject([1, 2].map(Fault::Terminated)).await;
    seconds(30).await;
    faults::heal();
    recover_with_the_last_replica(&mut site).await;
    eventually(60, "progress", async || terminate("after").await).await;
    seconds(30).await;
    for id in ["before", "after"] {
        let request =
            service::DescribeWorkflowExecutionRequest { namespace: NAMESPACE.into(), execution: execution(id) };
        let found = within(10, client(2).describe_workflow_execution(request)).await.map(drop);
        require(found.is_ok(), "safety", || format!("the old retention has deleted {id}: {found:?}"));
    }
    require_no_run_on(3, &deleted_id).await;
}

/// A namespace's deletion reaches the only survivor in the data shard, but not in the system shard.
pub async fn survivor_has_half_of_a_deletion() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    let id = register_with_a_workflow().await;
    for (shard, node_id) in [(0, 2), (1, 1)] {
        within(20, admin(2).transfer_leader(TransferLeaderRequest { shard, node_id })).await.expect("all nodes work");
    }
    seconds(5).await;
    faults::inject([(2, 3), (3, 2)].map(|(from, to)| Fault::Link(from, to, LinkFault::LosesPackets))).await;
    delete_namespace().await;
    seconds(2).await;
    faults::inject([3, 2, 1].map(Fault::Terminated)).await;
    seconds(10).await;
    faults::heal();
    {
        let node = StoppedNode::open(&machines::data_dir(3)).expect("it is stopped");
        let row = tables::namespace(&node.rows(0).expect("it has the system shard"), &id).expect("no fault");
        require(row.is_some_and(|row| !is_deleted(&row)), "scenario", || "the survivor has the deletion".into());
    }
    site.nodes = vec![3];
    site.forget_founders();
    recover_alone(&site, 3);
    site.start_all().await;
    let describe = service::DescribeNamespaceRequest { namespace: DELETED.into(), ..Default::default() };
    eventually(60, "progress", async || match within(10, client(3).describe_namespace(describe.clone())).await {
        Err(error) if error.code() == Code::NotFound => Ok(()),
        other => Err(format!("the namespace is half deleted: {other:?}")),
    })
    .await;
}
