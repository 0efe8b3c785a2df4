//! A recovery keeps a replica that has missed changes of namespaces.

use everstep_storage::StoppedNode;
use proto::everstep::migration::v1::{op, BeginImport, Op};
use proto::everstep::migration_service::v1::migration_service_client::MigrationServiceClient;
use proto::everstep::migration_service::v1::ChangeMigrationRequest;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::namespace::v1::{NamespaceConfig, NamespaceInfo};
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::tables::{List, VisibleKey};
use statemachine::time::{duration, DAY, SECOND};

use super::recoveries::recover_with_the_last_replica;
use crate::faults::{self, Fault};
use crate::operator::{bring_up, channel, eventually, seconds, within};
use crate::site::{Site, API_PORT};
use crate::workers::{client, NAMESPACE};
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

async fn import_begins_empty(id: String) {
    let config = NamespaceConfig { workflow_execution_retention_ttl: Some(duration(DAY)), ..Default::default() };
    let info = NamespaceInfo { id, ..Default::default() };
    let begin = BeginImport { info: Some(info), config: Some(config), ..Default::default() };
    let op = Some(Op { kind: Some(op::Kind::BeginImport(begin)), ..Default::default() });
    let request = ChangeMigrationRequest { namespace: DELETED.into(), op, ..Default::default() };
    eventually(30, "progress", async || {
        let mut client = MigrationServiceClient::new(channel(2, API_PORT));
        within(10, client.change_migration(request.clone())).await.map_err(|error| error.to_string())
    })
    .await;
    let count = service::CountWorkflowExecutionsRequest { namespace: DELETED.into(), ..Default::default() };
    let count = within(10, client(2).count_workflow_executions(count)).await.expect("the cluster works").count;
    require(count == 0, "safety", || "an import has revived a workflow of a deleted namespace".into());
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
    let delete = DeleteNamespaceRequest { namespace: DELETED.into(), ..Default::default() };
    within(20, OperatorServiceClient::new(channel(2, API_PORT)).delete_namespace(delete))
        .await
        .expect("two nodes work");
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
    site.start_all().await;
    import_begins_empty(deleted_id).await;
}
