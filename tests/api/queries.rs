//! Tests queries to workflows whose first task is delayed.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::QueryResultType;
use proto::temporal::api::query::v1::{WorkflowQuery, WorkflowQueryResult};
use proto::temporal::api::workflowservice::v1::{
    PollWorkflowTaskQueueRequest, QueryWorkflowRequest, RespondQueryTaskCompletedRequest,
    RespondWorkflowTaskCompletedRequest, StartWorkflowExecutionRequest,
};
use tonic::Code;

use crate::support::{Client, node, queue, start_request};

fn delayed(workflow_id: &str, seconds: i64) -> StartWorkflowExecutionRequest {
    let workflow_start_delay = Some(prost_types::Duration { seconds, nanos: 0 });
    StartWorkflowExecutionRequest { workflow_start_delay, ..start_request("default", workflow_id) }
}

fn query(workflow_id: &str) -> QueryWorkflowRequest {
    QueryWorkflowRequest {
        namespace: "default".into(),
        execution: Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() }),
        query: Some(WorkflowQuery { query_type: "state".into(), ..Default::default() }),
        ..Default::default()
    }
}

/// Acts as a worker: completes workflow tasks until one carries a query, and responds to that query.
async fn answer_a_query(client: &mut Client) {
    let answered = QueryResultType::Answered as i32;
    loop {
        let request = PollWorkflowTaskQueueRequest {
            namespace: "default".into(),
            task_queue: queue("orders"),
            ..Default::default()
        };
        let task = client.poll_workflow_task_queue(request).await.expect("a task").into_inner();
        if task.query.is_some() {
            let answer = RespondQueryTaskCompletedRequest {
                namespace: "default".into(),
                task_token: task.task_token,
                completed_type: answered,
                ..Default::default()
            };
            client.respond_query_task_completed(answer).await.expect("somebody waits for it");
            return;
        }
        let result = WorkflowQueryResult { result_type: answered, ..Default::default() };
        let query_results = task.queries.into_keys().map(|id| (id, result.clone())).collect();
        let done = RespondWorkflowTaskCompletedRequest {
            namespace: "default".into(),
            task_token: task.task_token,
            query_results,
            ..Default::default()
        };
        let had_query = !done.query_results.is_empty();
        client.respond_workflow_task_completed(done).await.expect("the task is done");
        if had_query {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_waits_for_a_short_start_delay_but_not_for_a_long_one() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    for (workflow_id, seconds) in [("soon", 1), ("late", 3600)] {
        client.start_workflow_execution(delayed(workflow_id, seconds)).await.expect("it starts");
    }
    let mut worker = client.clone();
    let (answer, ()) = tokio::join!(client.query_workflow(query("soon")), answer_a_query(&mut worker));
    answer.expect("a worker answers");
    let refused = client.query_workflow(query("late")).await.expect_err("nobody waits so long");
    assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, "Workflow task is not scheduled yet."));
    node.shutdown().await;
}
