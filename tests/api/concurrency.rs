//! Tests Everstep's own service for concurrency limits.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::concurrency::concurrency_service_client::ConcurrencyServiceClient;
use statemachine::concurrency::{DescribeConcurrencyRequest, Execution, Limit, UpdateConcurrencyRequest};
use statemachine::visibility::attributes::WAITS_FOR;

use crate::support::{Client, node, queue, terminate, with_priority};

fn set(per_key: u32, keys: impl IntoIterator<Item = String>) -> UpdateConcurrencyRequest {
    let set = Some(Limit { total: None, per_key: Some(per_key), keys: keys.into_iter().map(|key| (key, 2)).collect() });
    let (namespace, task_queue, workflow_type) = ("default".into(), "orders".into(), "order".into());
    UpdateConcurrencyRequest { namespace, task_queue, workflow_type, set, ..Default::default() }
}

async fn poll(client: &mut Client) -> String {
    let request = service::PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        ..Default::default()
    };
    client
        .poll_workflow_task_queue(request)
        .await
        .expect("an answer")
        .into_inner()
        .workflow_execution
        .expect("a task")
        .workflow_id
}

#[tokio::test]
async fn workflows_of_a_key_run_in_turn_and_say_who_waits() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let (mut client, mut limits) = (Client::new(channel.clone()), ConcurrencyServiceClient::new(channel));
    limits.update_concurrency(set(1, (0..1000).map(|key| key.to_string()))).await.expect("it is set");
    for (wrong, named) in [
        (set(1 << 31, []), "the limit per key"),
        (set(5, ["k".repeat(65)]), "longer than 64 bytes"),
        (set(5, ["one more".into()]), "1000 exceptions"),
        (UpdateConcurrencyRequest { workflow_type: "a\0b".into(), ..set(5, []) }, "the workflow type"),
    ] {
        let refusal = limits.update_concurrency(wrong).await.expect_err("it is refused");
        assert!(refusal.message().contains(named), "{refusal}");
    }
    for (id, priority, key) in [("a1", 1, "a"), ("a2", 1, "a"), ("b1", 5, "b")] {
        client.start_workflow_execution(with_priority(id, priority, key)).await.expect("it starts");
    }
    assert_eq!([poll(&mut client).await, poll(&mut client).await], ["a1", "b1"]);

    let request =
        DescribeConcurrencyRequest { namespace: "default".into(), task_queue: "orders".into(), ..Default::default() };
    let usage =
        &limits.describe_concurrency(request).await.expect("a description").into_inner().by_workflow_type["order"];
    let ids = |all: &[Execution]| Vec::from_iter(all.iter().map(|it| it.id.as_str())).join(" ");
    assert_eq!((usage.running, usage.waiting, &*ids(&usage.holders), &*ids(&usage.waiters)), (2, 1, "a1 b1", "a2"));
    let execution = Some(WorkflowExecution { workflow_id: "a2".into(), ..Default::default() });
    let described = client
        .describe_workflow_execution(service::DescribeWorkflowExecutionRequest {
            namespace: "default".into(),
            execution,
        })
        .await;
    let attributes =
        described.expect("it exists").into_inner().workflow_execution_info.and_then(|info| info.search_attributes);
    assert!(attributes.is_some_and(|it| it.indexed_fields.contains_key(WAITS_FOR)));
    for (query, expected) in [("TemporalFairnessKey = 'a'", 2), ("TemporalPriorityKey > 3", 1)] {
        let request = service::CountWorkflowExecutionsRequest { namespace: "default".into(), query: query.into() };
        assert_eq!(client.count_workflow_executions(request).await.expect("a count").into_inner().count, expected);
    }

    terminate(&mut client, "default", "a1").await;
    assert_eq!(poll(&mut client).await, "a2");
    node.shutdown().await;
}
