//! Batch operations: what they change, what they leave alone, and how they end.

use everstep::config::Config;
use proto::temporal::api::batch::v1::{
    BatchOperationCancelActivities, BatchOperationCancellation, BatchOperationDeleteActivities, BatchOperationDeletion,
    BatchOperationReset, BatchOperationSignal, BatchOperationTermination,
};
use proto::temporal::api::command::v1::{Command, command::Attributes};
use proto::temporal::api::common::v1::{ActivityType, Execution, ResetOptions, WorkflowExecution, reset_options};
use proto::temporal::api::enums::v1::{
    BatchOperationState as State, BatchOperationType, CommandType, EventType, ExecutionType,
};
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::*;
use tonic::Code;

use crate::support::{Client, node, queue, start, start_request, terminate, until};

/// Raises the batch rate limit, because jobs slow down to a fiftieth of it while the machine is busy, for example with
/// other tests.
fn unthrottled(config: &mut Config) {
    config.batches.operations_per_second = 50_000;
}

fn signal() -> Operation {
    Operation::SignalOperation(BatchOperationSignal { signal: "go".into(), ..Default::default() })
}

fn by_query(job_id: &str, query: &str, operation: Operation) -> StartBatchOperationRequest {
    StartBatchOperationRequest {
        namespace: "default".into(),
        job_id: job_id.into(),
        reason: "medicine".into(),
        visibility_query: query.into(),
        operation: Some(operation),
        ..Default::default()
    }
}

async fn describe(client: &mut Client, job_id: &str) -> DescribeBatchOperationResponse {
    let request = DescribeBatchOperationRequest { namespace: "default".into(), job_id: job_id.into() };
    client.describe_batch_operation(request).await.expect("there is a job").into_inner()
}

/// Runs a batch operation to completion, and returns its numbers of successful and failed targets.
async fn run(client: &mut Client, request: StartBatchOperationRequest) -> (i64, i64) {
    let job_id = request.job_id.clone();
    client.start_batch_operation(request).await.expect("it starts");
    results(client, &job_id).await
}

/// Waits until a job is complete, and returns its numbers of successful and failed targets.
async fn results(client: &mut Client, job_id: &str) -> (i64, i64) {
    until(|| {
        let mut client = client.clone();
        async move { describe(&mut client, job_id).await.state() == State::Completed }
    })
    .await;
    let ended = describe(client, job_id).await;
    assert_eq!(ended.total_operation_count, ended.complete_operation_count + ended.failure_operation_count);
    (ended.complete_operation_count, ended.failure_operation_count)
}

async fn count(client: &mut Client, query: &str) -> i64 {
    let request = CountWorkflowExecutionsRequest { namespace: "default".into(), query: query.into() };
    client.count_workflow_executions(request).await.expect("a count").into_inner().count
}

async fn signals(client: &mut Client, workflow_id: &str) -> usize {
    let execution = Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() });
    let request = GetWorkflowExecutionHistoryRequest { namespace: "default".into(), execution, ..Default::default() };
    let response = client.get_workflow_execution_history(request).await.expect("a history").into_inner();
    let events = response.history.expect("a history").events;
    events.iter().filter(|event| event.event_type() == EventType::WorkflowExecutionSignaled).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_changes_every_match_once_over_several_pages() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), unthrottled).await;
    let mut client = Client::new(channel);
    for number in 0..230 {
        start(&mut client, "default", &format!("w{number}")).await;
    }
    start(&mut client, "other", "w0").await;
    terminate(&mut client, "default", "w7").await;
    assert_eq!(run(&mut client, by_query("signal", "WorkflowType = 'order'", signal())).await, (229, 0));
    for (workflow_id, expected) in [("w0", 1), ("w7", 0), ("w100", 1), ("w229", 1)] {
        assert_eq!(signals(&mut client, workflow_id).await, expected, "{workflow_id}");
    }
    let end = Operation::TerminationOperation(BatchOperationTermination::default());
    assert_eq!(run(&mut client, by_query("end", "WorkflowId != 'w9'", end)).await, (228, 0));
    assert_eq!(count(&mut client, "ExecutionStatus = 'Running'").await, 1);
    // Deletion applies to closed workflows too.
    let delete = || Operation::DeletionOperation(BatchOperationDeletion::default());
    assert_eq!(run(&mut client, by_query("delete", "WorkflowType = 'order'", delete())).await, (230, 0));
    assert_eq!(count(&mut client, "").await, 0);
    assert_eq!(run(&mut client, by_query("nothing", "WorkflowType = 'order'", delete())).await, (0, 0));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_by_query_takes_the_latest_run_of_each_workflow() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), unthrottled).await;
    let mut client = Client::new(channel);
    // Give each workflow a terminated run and an open run, both with a completed workflow task.
    for workflow_id in ["w1", "w2"] {
        for run in ["ended", "open"] {
            let request = start_request("default", workflow_id);
            let request = StartWorkflowExecutionRequest { request_id: run.into(), ..request };
            client.start_workflow_execution(request).await.expect("it starts");
            let namespace = "default".to_owned();
            let poll = PollWorkflowTaskQueueRequest {
                namespace: namespace.clone(),
                task_queue: queue("orders"),
                ..Default::default()
            };
            let task_token = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner().task_token;
            let done = RespondWorkflowTaskCompletedRequest { namespace, task_token, ..Default::default() };
            client.respond_workflow_task_completed(done).await.expect("the task is running");
            if run == "ended" {
                terminate(&mut client, "default", workflow_id).await;
            }
        }
    }
    let target = Some(reset_options::Target::FirstWorkflowTask(()));
    let options = Some(ResetOptions { target, ..Default::default() });
    let reset = Operation::ResetOperation(BatchOperationReset { options, ..Default::default() });
    assert_eq!(run(&mut client, by_query("reset", "WorkflowType = 'order'", reset)).await, (2, 0));
    assert_eq!(count(&mut client, "ExecutionStatus = 'Running'").await, 2);
    assert_eq!(count(&mut client, "ExecutionStatus = 'Terminated'").await, 4);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_cancel_and_delete_standalone_activities() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), unthrottled).await;
    let mut client = Client::new(channel);
    start(&mut client, "default", "a0").await;
    for number in 0..120 {
        let request = StartActivityExecutionRequest {
            namespace: "default".into(),
            activity_id: format!("a{number}"),
            activity_type: Some(ActivityType { name: "charge".into() }),
            task_queue: queue("payments"),
            start_to_close_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
            ..Default::default()
        };
        client.start_activity_execution(request).await.expect("it starts");
    }
    let pause =
        PauseActivityExecutionRequest { namespace: "default".into(), activity_id: "a5".into(), ..Default::default() };
    client.pause_activity_execution(pause).await.expect("it pauses");

    let cancel = || Operation::CancelActivitiesOperation(BatchOperationCancelActivities::default());
    assert_eq!(run(&mut client, by_query("cancel", "ActivityType = 'charge'", cancel())).await, (120, 0));
    assert_eq!(count_activities(&mut client, "ExecutionStatus = 'Canceled'").await, 120);
    assert_eq!(count(&mut client, "ExecutionStatus = 'Running'").await, 1, "workflows are no targets");

    let named = |kind: ExecutionType| {
        let names = ["a1", "a2", "unknown"].map(|id| (id.to_owned(), String::new()));
        names.map(|(business_id, run_id)| Execution { r#type: kind as i32, business_id, run_id }).to_vec()
    };
    let delete = |job_id: &str, kind| StartBatchOperationRequest {
        target_executions: named(kind),
        ..by_query(job_id, "", Operation::DeleteActivitiesOperation(BatchOperationDeleteActivities {}))
    };
    assert_eq!(run(&mut client, delete("delete", ExecutionType::Activity)).await, (3, 0));
    assert_eq!(count_activities(&mut client, "").await, 118);
    let refused = client.start_batch_operation(delete("wrong", ExecutionType::Workflow)).await.expect_err("refused");
    assert_eq!(refused.message(), "this operation applies to activities only");

    #[expect(deprecated, reason = "clients still send the older field")]
    let older = StartBatchOperationRequest {
        executions: vec![WorkflowExecution { workflow_id: "a3".into(), run_id: String::new() }],
        target_executions: Vec::new(),
        ..delete("older", ExecutionType::Activity)
    };
    assert_eq!(run(&mut client, older).await, (1, 0));
    assert_eq!(count_activities(&mut client, "").await, 117);
    assert_eq!(describe(&mut client, "delete").await.executions, named(ExecutionType::Activity));
    let list = ListBatchOperationsRequest { namespace: "default".into(), ..Default::default() };
    let jobs = client.list_batch_operations(list).await.expect("a page").into_inner().operation_info;
    assert_eq!(jobs.last().map(|job| job.operation_type()), Some(BatchOperationType::CancelActivity));
    node.shutdown().await;
}

async fn count_activities(client: &mut Client, query: &str) -> i64 {
    let request = CountActivityExecutionsRequest { namespace: "default".into(), query: query.into() };
    client.count_activity_executions(request).await.expect("a count").into_inner().count
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_obeys_its_rate_limit_and_stops_at_once() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.batches.running_per_namespace = 1).await;
    let mut client = Client::new(channel);
    for number in 0..9 {
        start(&mut client, "default", &format!("w{number}")).await;
    }
    let slow = StartBatchOperationRequest {
        max_operations_per_second: 0.01,
        ..by_query("slow", "WorkflowType = 'order'", signal())
    };
    client.start_batch_operation(slow).await.expect("it starts");
    until(|| {
        let mut client = client.clone();
        async move { describe(&mut client, "slow").await.complete_operation_count == 1 }
    })
    .await;
    let running = describe(&mut client, "slow").await;
    assert_eq!((running.state(), running.total_operation_count), (State::Running, 9));
    let refused = client.start_batch_operation(by_query("another", "WorkflowType = 'order'", signal())).await;
    assert_eq!(refused.expect_err("there is one already").code(), Code::ResourceExhausted);
    let stop = StopBatchOperationRequest {
        namespace: "default".into(),
        job_id: "slow".into(),
        reason: "enough".into(),
        ..Default::default()
    };
    client.stop_batch_operation(stop).await.expect("it stops");
    let stopped = describe(&mut client, "slow").await;
    assert_eq!((stopped.state(), stopped.total_operation_count), (State::Failed, 1));
    assert_eq!(run(&mut client, by_query("another", "WorkflowType = 'order'", signal())).await, (9, 0));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_refused_at_the_start() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let execution = WorkflowExecution { workflow_id: "w".into(), run_id: String::new() };
    let nameless = Operation::SignalOperation(BatchOperationSignal::default());
    #[expect(deprecated, reason = "clients still send the older field")]
    let both =
        StartBatchOperationRequest { executions: vec![execution], ..by_query("b", "WorkflowId = 'w'", signal()) };
    let cases = [
        (both, "batch query and executions are mutually exclusive"),
        (by_query("b", "WorkflowId = 'w'", nameless), "SignalName is not set on request."),
        (by_query("b", "WorkflowId = 'w' ORDER BY StartTime", signal()), "'ORDER BY' clause"),
        (by_query("b", "WorkflowId = 'w') OR (WorkflowId != 'w'", signal()), "syntax error"),
    ];
    for (request, expected) in cases {
        let refused = client.start_batch_operation(request).await.expect_err("it is refused");
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(expected), "{}", refused.message());
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_termination_by_query_takes_paused_workflows() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), unthrottled).await;
    let mut client = Client::new(channel);
    start(&mut client, "default", "running").await;
    start(&mut client, "default", "paused").await;
    let (namespace, workflow_id) = ("default".into(), "paused".into());
    let pause = PauseWorkflowExecutionRequest { namespace, workflow_id, ..Default::default() };
    client.pause_workflow_execution(pause).await.expect("it pauses");
    let (query, end) = ("StartTime > NOW() - '1h'", BatchOperationTermination::default());
    assert_eq!(run(&mut client, by_query("end", query, Operation::TerminationOperation(end))).await, (2, 0));
    assert_eq!(count(&mut client, "ExecutionStatus = 'Terminated'").await, 2);
    let job = describe(&mut client, "end").await;
    assert_eq!((job.operation_type().as_str_name(), job.query.as_str()), ("BATCH_OPERATION_TYPE_TERMINATE", query));
    node.shutdown().await;
}

/// Starts a workflow on a task queue that is named after it.
async fn start_on_own_queue(client: &mut Client, workflow_id: &str) {
    let request = StartWorkflowExecutionRequest {
        task_queue: queue(workflow_id),
        request_id: String::new(),
        ..start_request("default", workflow_id)
    };
    client.start_workflow_execution(request).await.expect("it starts");
}

async fn continue_as_new(client: &mut Client, workflow_id: &str) {
    let (namespace, task_queue) = ("default".into(), queue(workflow_id));
    let poll = PollWorkflowTaskQueueRequest { namespace, task_queue, ..Default::default() };
    let task_token = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner().task_token;
    let command = Command {
        command_type: CommandType::ContinueAsNewWorkflowExecution as i32,
        attributes: Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default())),
        ..Default::default()
    };
    let done = RespondWorkflowTaskCompletedRequest { task_token, commands: vec![command], ..Default::default() };
    client.respond_workflow_task_completed(done).await.expect("it continues");
}

async fn is_ended_or_asked_to(client: &mut Client, workflow_id: &str) -> bool {
    let execution = Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() });
    let request = DescribeWorkflowExecutionRequest { namespace: "default".into(), execution };
    let described = client.describe_workflow_execution(request).await.expect("it exists").into_inner();
    described.workflow_execution_info.is_some_and(|info| info.close_time.is_some())
        || described.workflow_extended_info.is_some_and(|info| info.cancel_requested)
}

/// Runs a job that processes one workflow per second, the newest first, while other workflows go on to new runs.
async fn follows_chains(operation: Operation) {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), unthrottled).await;
    let mut client = Client::new(channel);
    for workflow_id in ["unmatched", "replaced-late", "late", "plain", "replaced-early", "early", "second", "first"] {
        start_on_own_queue(&mut client, workflow_id).await;
    }
    let query = "ExecutionStatus = 'Running' AND WorkflowId != 'unmatched'";
    let job = StartBatchOperationRequest { max_operations_per_second: 1.0, ..by_query("job", query, operation) };
    client.start_batch_operation(job).await.expect("it starts");
    until(|| {
        let mut client = client.clone();
        async move { is_ended_or_asked_to(&mut client, "first").await }
    })
    .await;
    for workflow_id in ["early", "replaced-early", "late", "replaced-late", "unmatched"] {
        continue_as_new(&mut client, workflow_id).await;
        if workflow_id.starts_with("replaced") {
            terminate(&mut client, "default", workflow_id).await;
            start_on_own_queue(&mut client, workflow_id).await;
        }
    }
    assert_eq!(results(&mut client, "job").await.1, 0);
    for workflow_id in ["first", "second", "early", "plain", "late"] {
        assert!(is_ended_or_asked_to(&mut client, workflow_id).await, "{workflow_id}");
    }
    for workflow_id in ["replaced-early", "replaced-late", "unmatched"] {
        assert!(!is_ended_or_asked_to(&mut client, workflow_id).await, "{workflow_id}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_termination_follows_continue_as_new_but_spares_a_new_chain() {
    follows_chains(Operation::TerminationOperation(BatchOperationTermination::default())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_follows_continue_as_new_but_spares_a_new_chain() {
    follows_chains(Operation::CancellationOperation(BatchOperationCancellation::default())).await;
}
