//! For each live key, a value and a way to see its effect. A new key does not compile until it has a line here.

use std::future::Future;
use std::time::Duration;

use everstep::config::live::Key;
use futures::future::{LocalBoxFuture, try_join, try_join_all};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::probe::{Probe, call};
use crate::support::until;

/// No request shows the effect of these, or only after half a minute. The cluster simulation tests them.
pub(super) const SIMULATED: [Key; 3] = [Key::FormatSwitch, Key::DeadWorkerRetries, Key::DeadWorkerRetriesExcept];

/// Returns the value to set, and a future that tells whether its effect is there.
#[expect(clippy::too_many_lines, reason = "one case for each key")]
pub(super) fn case(key: Key, p: &Probe) -> (&'static str, LocalBoxFuture<'_, bool>) {
    use Key::*;
    match key {
        BlobBytes => with("10", async {
            fails(p.command("schedule_activity_task", &[activity("a")]).await, "exceeds size limit")
                && fails(p.try_start(json!({"input": ["long enough"]})).await, "Blob")
        }),
        MemoBytes => {
            with("10", async { fails(p.try_start(json!({"memo": {"fields": {"a": "long enough"}}})).await, "Memo") })
        }
        WorkflowIdBytes => with("2000", async {
            let id = "x".repeat(1200);
            p.command("start_child_workflow_execution", &[child(&id)]).await.is_ok()
                && p.try_start(json!({"workflowId": id + "y"})).await.is_ok()
        }),
        SearchAttributes => with("1", async {
            fails(p.try_start(json!({"searchAttributes": {"indexedFields": {"BatcherUser": "long enough", "BatcherNamespace": "b"}}})).await, "number of search attributes")
        }),
        SearchAttributeValueBytes => with("5", async {
            fails(p.try_start(json!({"searchAttributes": {"indexedFields": {"BatcherUser": "long enough", "BatcherNamespace": "b"}}})).await, "value size")
        }),
        SearchAttributesTotalBytes => with("5", async {
            fails(p.try_start(json!({"searchAttributes": {"indexedFields": {"BatcherUser": "long enough", "BatcherNamespace": "b"}}})).await, "total size")
        }),
        PendingActivities => with("1", async {
            fails(p.command("schedule_activity_task", &["a", "b"].map(|id| json!(activity(id)))).await, "pending")
        }),
        PendingChildren => with("1", async {
            fails(p.command("start_child_workflow_execution", &["a", "b"].map(|id| json!(child(id)))).await, "pending")
        }),
        PendingSignals => with("1", async {
            fails(
                p.command(
                    "signal_external_workflow_execution",
                    &["a", "b"].map(|id| json!({"execution": {"workflowId": id}, "signalName": "s"})),
                )
                .await,
                "pending",
            )
        }),
        PendingCancels => with("1", async {
            fails(
                p.command(
                    "request_cancel_external_workflow_execution",
                    &["a", "b"].map(|id| json!({"workflowId": id})),
                )
                .await,
                "pending",
            )
        }),
        PendingNexusOperations => with("1", async {
            fails(
                p.command(
                    "schedule_nexus_operation",
                    &["a", "b"].map(|id| json!({"endpoint": "shop", "service": "s", "operation": id})),
                )
                .await,
                "limit",
            )
        }),
        Callbacks => with("32", async {
            let callbacks = json!(vec![json!({"nexus": {"url": "temporal://system"}}); 20]);
            let attach = json!({"completionCallbacks": callbacks, "workflowIdConflictPolicy": 2, "onConflictOptions": {"attachRequestId": true, "attachCompletionCallbacks": true}});
            p.start(attach.clone()).await;
            fails(p.try_start(attach).await, "callbacks")
        }),
        Signals => with("1", async {
            p.start(json!({})).await;
            fails(p.signal_twice().await, "signal")
        }),
        BufferedEvents | BufferedBytes => with("1", async {
            p.first_task().await;
            p.signal_twice().await.is_ok() && p.history_has("WorkflowTaskFailed").await
        }),
        HistoryEvents => with("3", async {
            p.start(json!({})).await;
            fails(p.signal_twice().await, "count exceeds")
        }),
        HistoryBytes => with("10", async { fails(p.try_start(json!({})).await, "size exceeds") }),
        SuggestContinueEvents | SuggestContinueBytes => with("1", async {
            p.first_task().await;
            p.history_has("suggest_continue_as_new: true").await
        }),
        UpdatesInFlight | UpdatesTotal => with("1", async {
            p.start(json!({})).await;
            let update = async |id| call!(p, update_workflow_execution, {"workflowExecution": {"workflowId": "w"}, "request": {"meta": {"updateId": id}, "input": {"name": "u"}}});
            soon(try_join(update("a"), update("b"))).await.is_some_and(|it| fails(it, "limit"))
        }),
        LinksPerRequest | LinkBytes => {
            with("1", async { fails(p.try_start(json!({"links": [link(), link()]})).await, "link") })
        }
        RunGapMin => with("1h", async {
            let asked = json!({"backoffStartInterval": "7s"});
            p.command("continue_as_new_workflow_execution", &[asked]).await.expect("it continues");
            let described =
                call!(p, describe_workflow_execution, {"execution": {"workflowId": "w"}}).expect("it exists");
            let run_id = described.workflow_execution_info.unwrap_or_default().first_run_id;
            let first = call!(p, get_workflow_execution_history, {"execution": {"workflowId": "w", "runId": run_id}});
            assert!(format!("{first:?}").contains("backoff_start_interval: Some(Duration { seconds: 7,"), "{first:?}");
            p.history_has("first_workflow_task_backoff: Some(Duration { seconds: 35").await
        }),
        WorkflowTaskHeartbeat => with("1ms", async {
            let task = p.first_task().await;
            sleep(Duration::from_millis(5)).await;
            fails(p.answer(task, json!({"forceCreateNewWorkflowTask": true})).await, "heartbeat")
        }),
        RetentionMin => with("3d", async {
            fails(call!(p, update_namespace, {"config": {"workflowExecutionRetentionTtl": "172800s"}}), "etention")
        }),
        WorkflowTaskTimeout => with("77s", async {
            p.start(json!({})).await;
            p.history_has("seconds: 77,").await
        }),
        ActivityRetryInitialInterval => {
            with("7s", async { activity_has(p, "initial_interval: Some(Duration { seconds: 7,").await })
        }
        ActivityRetryBackoffCoefficient => with("1.5", async { activity_has(p, "backoff_coefficient: 1.5").await }),
        ActivityRetryMaximumIntervalFactor => {
            with("7", async { activity_has(p, "maximum_interval: Some(Duration { seconds: 7,").await })
        }
        ActivityRetryMaximumAttempts => with("7", async { activity_has(p, "maximum_attempts: 7").await }),
        WorkflowRetryInitialInterval => {
            with("7s", async { workflow_has(p, "initial_interval: Some(Duration { seconds: 7,").await })
        }
        WorkflowRetryBackoffCoefficient => with("1.5", async { workflow_has(p, "backoff_coefficient: 1.5").await }),
        WorkflowRetryMaximumIntervalFactor => {
            with("7", async { workflow_has(p, "maximum_interval: Some(Duration { seconds: 7,").await })
        }
        WorkflowRetryMaximumAttempts => with("7", async { workflow_has(p, "maximum_attempts: 7").await }),
        RequestsPerSecond | NamespaceRequestsPerSecond | NamespaceVisibilityRequestsPerSecond => {
            with("1", async { is_limited(p).await })
        }
        NamespaceBurstRatio => with("100", async { !is_limited(p).await }),
        NamespaceLongPolls => {
            with("1", async { soon(try_join(poll(p), poll(p))).await.is_some_and(|it| fails(it, "poller limit")) })
        }
        PollTimeout => with("1s", async { soon(poll(p)).await.is_some() }),
        HistoryPollTimeout => with("1ms", async {
            p.start(json!({})).await;
            soon(async { call!(p, get_workflow_execution_history, {"execution": {"workflowId": "w"}, "waitNewEvent": true, "historyEventFilterType": 2}) }).await.is_some()
        }),
        ListPageMax => with("1", async {
            p.start(json!({})).await;
            p.start(json!({"workflowId": "other"})).await;
            call!(p, list_workflow_executions, {}).expect("a page").executions.len() == 1
        }),
        HistoryPageMax => with("1", async {
            p.start(json!({})).await;
            p.signal_twice().await.is_ok() && p.history().await.events.len() == 2
        }),
        EagerWorkflowStart => with("false", async {
            p.try_start(json!({"requestEagerExecution": true})).await.expect("it starts").eager_workflow_task.is_none()
        }),
        EagerActivities => with("false", async {
            p.command("schedule_activity_task", &[activity("a")])
                .await
                .expect("it is scheduled")
                .activity_tasks
                .is_empty()
        }),
        CrossNamespaceCommands => with("false", async {
            fails(
                p.command(
                    "request_cancel_external_workflow_execution",
                    &["a", "b"].map(|id| json!({"workflowId": id, "namespace": "other"})),
                )
                .await,
                "namespace",
            )
        }),
        EndPollsOnShutdown => with("false", async {
            call!(p, shutdown_worker, {"stickyTaskQueue": "s", "workerInstanceKey": "k"}).expect("it is noted");
            soon(poll(p)).await.is_none()
        }),
        WorkerHeartbeats => with("false", async {
            call!(p, record_worker_heartbeat, {"workerHeartbeat": [{"workerInstanceKey": "k"}]}).expect("it is taken");
            call!(p, describe_worker, {"workerInstanceKey": "k"}).is_err()
        }),
        WorkerCommands => with("true", async {
            call!(p, describe_namespace, {})
                .expect("it exists")
                .namespace_info
                .and_then(|it| it.capabilities)
                .is_some_and(|it| it.worker_commands)
        }),
        SignalRequestIds => with("true", async {
            p.start(json!({})).await;
            call!(p, signal_workflow_execution, {"workflowExecution": {"workflowId": "w"}, "signalName": "s", "links": [link()]}).expect("it is signaled").link.is_some()
        }),
        RawHistory => with("true", async {
            p.start(json!({})).await;
            p.history().await.events.is_empty()
        }),
        RunningBatches => with("1", async {
            p.start(json!({})).await;
            p.start(json!({"workflowId": "other"})).await;
            let batch = async |id| call!(p, start_batch_operation, {"jobId": id, "reason": "r", "visibilityQuery": "TaskQueue = 'q'", "maxOperationsPerSecond": 0.01, "signalOperation": {"signal": "s"}});
            batch("a").await.is_ok() && batch("b").await.is_err()
        }),
        FormatSwitch | DeadWorkerRetries | DeadWorkerRetriesExcept => unreachable!("it is among `SIMULATED`"),
        Deployments => with("1", async { refuses_worker(p, ["other", "1", "q"]).await }),
        Versions => with("1", async { refuses_worker(p, ["shop", "2", "q"]).await }),
        QueuesPerVersion => with("1", async { refuses_worker(p, ["shop", "1", "other"]).await }),
    }
}

fn with<'p>(
    value: &'static str,
    has_effect: impl Future<Output = bool> + 'p,
) -> (&'static str, LocalBoxFuture<'p, bool>) {
    (value, Box::pin(has_effect))
}

/// Returns whether a call has failed, which it may only for this reason.
fn fails<T>(result: Result<T, Status>, reason: &str) -> bool {
    result.inspect_err(|status| assert!(status.message().contains(reason), "expected {reason:?}: {status}")).is_err()
}

/// Returns `None` for a long poll that keeps waiting.
async fn soon<T>(call: impl Future<Output = T>) -> Option<T> {
    timeout(Duration::from_secs(5), call).await.ok()
}

fn activity(id: &str) -> Value {
    json!({
        "activityId": id, "activityType": {"name": "pay"}, "taskQueue": {"name": "q"}, "startToCloseTimeout": "60s",
        "input": ["long enough"], "requestEagerExecution": true,
    })
}

fn child(id: &str) -> Value {
    json!({"workflowId": id, "workflowType": {"name": "ship"}})
}

fn link() -> Value {
    json!({"batchJob": {"jobId": "job"}})
}

async fn activity_has(p: &Probe, text: &str) -> bool {
    p.command("schedule_activity_task", &[activity("a")]).await.is_ok() && p.history_has(text).await
}

async fn workflow_has(p: &Probe, text: &str) -> bool {
    p.start(json!({"retryPolicy": {}})).await;
    p.history_has(text).await
}

async fn is_limited(p: &Probe) -> bool {
    fails(try_join_all((0..20).map(async |_| call!(p, count_workflow_executions, {}))).await, "rate limit")
}

async fn poll(p: &Probe) -> Result<(), Status> {
    call!(p, poll_activity_task_queue, {"taskQueue": {"name": "q"}, "workerInstanceKey": "k"}).map(drop)
}

/// Returns whether a worker is refused beside one of the version 1 of `shop`, which polls `q`.
async fn refuses_worker(p: &Probe, second: [&str; 3]) -> bool {
    let poll = async |[deployment, build, queue]: [&str; 3]| {
        let options = json!({"deploymentName": deployment, "buildId": build, "workerVersioningMode": 2});
        call!(p, poll_workflow_task_queue, {"taskQueue": {"name": queue}, "deploymentOptions": options})
    };
    let later = async {
        until(|| async { call!(p, set_worker_deployment_current_version, {"deploymentName": "shop", "buildId": "1", "identity": "me"}).is_ok() }).await;
        soon(poll(second)).await.is_some_and(|it| it.is_err())
    };
    tokio::select! {
        is_refused = later => is_refused,
        ended = poll(["shop", "1", "q"]) => panic!("the first poll has ended: {ended:?}"),
    }
}
