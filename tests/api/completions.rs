//! Tests workflow task completions: in pages, with many updates, and with commands that reach workers or the server itself.

use everstep::config::Config;
use everstep::node::Node;
use prost::Message;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{self as commands, Command};
use proto::temporal::api::common::v1::{ActivityType, Payload, Payloads, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::history::v1::history_event::Attributes as Event;
use proto::temporal::api::nexus::v1::request;
use proto::temporal::api::nexusservices::workerservice::v1::ExecuteCommandsRequest;
use proto::temporal::api::protocol::v1 as protocol;
use proto::temporal::api::update::v1 as update;
use proto::temporal::api::worker::v1::{CancelActivityCommand, worker_command};
use proto::temporal::api::workflowservice::v1::{self as service, RespondWorkflowTaskCompletedRequest as Completion};
use testkit::TempDir;
use tokio::task::JoinHandle;
use tonic::Code;

use crate::newer_fields::{execution, history, poll_request, take_task};
use crate::support::{Client, node, queue, start, terminate, until};

/// Starts a node, and on it the workflow `order`.
async fn started(change: impl FnOnce(&mut Config)) -> (TempDir, Node, Client) {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), change).await;
    let mut client = Client::new(channel);
    start(&mut client, "default", "order").await;
    (directory, node, client)
}

fn only(kind: CommandType, attributes: Attributes) -> Vec<Command> {
    vec![Command { command_type: kind as i32, attributes: Some(attributes), ..Default::default() }]
}

fn payloads(bytes: usize) -> Payloads {
    Payloads { payloads: vec![Payload { data: vec![7; bytes].into(), ..Default::default() }] }
}

/// Returns one of the pages `0..=last`, with a marker that has its number as the name.
fn page(done: &Completion, page_number: i32, last: i32, bytes: usize) -> Completion {
    let marker = commands::RecordMarkerCommandAttributes {
        marker_name: page_number.to_string(),
        details: [("data".into(), payloads(bytes))].into(),
        ..Default::default()
    };
    let commands = only(CommandType::RecordMarker, Attributes::RecordMarkerCommandAttributes(marker));
    Completion { commands, page_number, intermediate_page: page_number < last, ..done.clone() }
}

async fn markers(client: &mut Client) -> Vec<String> {
    let names = history(client).await.into_iter().filter_map(|event| match event {
        Event::MarkerRecordedEventAttributes(marker) => Some(marker.marker_name),
        _ => None,
    });
    names.collect()
}

async fn first_task_failure(client: &mut Client) -> Option<Cause> {
    history(client).await.iter().find_map(|event| match event {
        Event::WorkflowTaskFailedEventAttributes(failed) => Some(failed.cause()),
        _ => None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_come_in_any_order_and_take_effect_only_when_none_is_missing() {
    let (_directory, node, mut client) = started(|_| {}).await;
    let done = take_task(&mut client).await;
    client.respond_workflow_task_completed(page(&done, 0, 3, 1)).await.expect("it is kept");
    let lost = client.respond_workflow_task_completed(page(&done, 3, 3, 1)).await.expect_err("two are missing");
    assert_eq!(lost.code(), Code::Aborted, "{lost}");
    assert!(String::from_utf8_lossy(lost.details()).contains("WorkflowTaskCompletionBufferLostFailure"));
    for number in [2, 0, 1, 2, 3] {
        assert!(markers(&mut client).await.is_empty());
        client.respond_workflow_task_completed(page(&done, number, 3, 1)).await.expect("it is accepted");
    }
    assert_eq!(markers(&mut client).await, ["0", "1", "2", "3"]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_that_are_too_large_together_fail_only_the_task() {
    let (_directory, node, mut client) = started(|config| config.limits.entry_bytes /= 4).await;
    let mut done = Completion::default();
    for _attempt in 1..=2 {
        done = take_task(&mut client).await;
        for number in 0..4 {
            client.respond_workflow_task_completed(page(&done, number, 4, 1 << 20)).await.expect("it is kept");
        }
        let refused = client.respond_workflow_task_completed(page(&done, 4, 4, 1)).await.expect_err("too large");
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert_eq!(first_task_failure(&mut client).await, Some(Cause::RequestTooLarge));
    }
    client.respond_workflow_task_completed(done).await.expect("the second attempt is not retried at once");
    node.shutdown().await;
}

type Caller = JoinHandle<Option<update::Outcome>>;

/// Sends updates, and waits until they are admitted.
async fn send_updates(client: &Client, count: usize) -> Vec<Caller> {
    let mut callers = Vec::new();
    for update_id in (0..count).map(|number| number.to_string()) {
        let meta = Some(update::Meta { update_id: update_id.clone(), ..Default::default() });
        let input = Some(update::Input { name: "read".into(), ..Default::default() });
        let request = service::UpdateWorkflowExecutionRequest {
            namespace: "default".into(),
            workflow_execution: execution(),
            request: Some(update::Request { meta, input, ..Default::default() }),
            ..Default::default()
        };
        let mut caller = client.clone();
        callers.push(tokio::spawn(async move {
            caller.update_workflow_execution(request).await.expect("an answer").into_inner().outcome
        }));
        let poll = service::PollWorkflowExecutionUpdateRequest {
            namespace: "default".into(),
            update_ref: Some(update::UpdateRef { workflow_execution: execution(), update_id }),
            ..Default::default()
        };
        until(|| async { client.clone().poll_workflow_execution_update(poll.clone()).await.is_ok() }).await;
    }
    callers
}

fn success(bytes: usize) -> Option<update::Outcome> {
    Some(update::Outcome { value: Some(update::outcome::Value::Success(payloads(bytes))) })
}

fn message<M: prost::Name>(update_id: &str, body: &M) -> protocol::Message {
    let type_url = format!("type.googleapis.com/{}", M::full_name());
    protocol::Message {
        id: format!("{update_id}/{}", M::NAME),
        protocol_instance_id: update_id.into(),
        body: Some(prost_types::Any { type_url, value: body.encode_to_vec() }),
        ..Default::default()
    }
}

/// Completes all updates of the next workflow task with results of this size, and returns their number.
async fn answer_updates(client: &mut Client, bytes: usize) -> usize {
    let task = client.poll_workflow_task_queue(poll_request()).await.expect("a task").into_inner();
    let mut messages = Vec::new();
    for asked in &task.messages {
        let id = &asked.protocol_instance_id;
        let acceptance = update::Acceptance {
            accepted_request_message_id: asked.id.clone(),
            accepted_request_sequencing_event_id: task.started_event_id - 1,
            accepted_request: None,
        };
        let meta = Some(update::Meta { update_id: id.clone(), ..Default::default() });
        messages.extend([message(id, &acceptance), message(id, &update::Response { meta, outcome: success(bytes) })]);
    }
    let done = Completion { task_token: task.task_token, messages, ..Default::default() };
    client.respond_workflow_task_completed(done).await.expect("it completes");
    task.messages.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_results_of_updates_may_together_exceed_the_size_of_a_request() {
    let (_directory, node, mut client) = started(|_| {}).await;
    let callers = send_updates(&client, 8).await;
    assert_eq!(answer_updates(&mut client, 1 << 20).await, 8);
    for caller in callers {
        assert!(caller.await.expect("no panic") == success(1 << 20));
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_come_one_by_one_after_their_results_were_too_large_for_the_worker() {
    let (_directory, node, mut client) = started(|_| {}).await;
    let callers = send_updates(&client, 3).await;
    let failed = service::RespondWorkflowTaskFailedRequest {
        task_token: take_task(&mut client).await.task_token,
        cause: Cause::GrpcMessageTooLarge as i32,
        ..Default::default()
    };
    client.respond_workflow_task_failed(failed).await.expect("it fails");
    let events = history(&mut client).await;
    assert!(!matches!(events.last(), Some(Event::WorkflowExecutionTerminatedEventAttributes(_))));
    for _ in 0..3 {
        assert_eq!(answer_updates(&mut client, 1).await, 1);
    }
    for caller in callers {
        assert_eq!(caller.await.expect("no panic"), success(1));
    }
    node.shutdown().await;
}

/// Schedules an activity as event 5, and starts it on a worker that takes commands on the queue `control`.
async fn run_activity(client: &mut Client, is_eager: bool) -> service::PollActivityTaskQueueResponse {
    let activity = commands::ScheduleActivityTaskCommandAttributes {
        activity_id: "think".into(),
        activity_type: Some(ActivityType { name: "think".into() }),
        task_queue: queue("orders"),
        start_to_close_timeout: Some(prost_types::Duration { seconds: 600, nanos: 0 }),
        request_eager_execution: is_eager,
        ..Default::default()
    };
    let done = Completion {
        commands: only(CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(activity)),
        worker_control_task_queue: String::from(if is_eager { "control" } else { "of another worker" }),
        force_create_new_workflow_task: true,
        ..take_task(client).await
    };
    let mut answer = client.respond_workflow_task_completed(done).await.expect("it completes").into_inner();
    if is_eager {
        return answer.activity_tasks.pop().expect("an eager task");
    }
    let poll = service::PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        worker_control_task_queue: "control".into(),
        ..Default::default()
    };
    client.poll_activity_task_queue(poll).await.expect("a task").into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_told_to_cancel_an_activity_by_the_very_token_that_it_has() {
    for (is_eager, closes) in [(false, false), (false, true), (true, false), (true, true)] {
        let (_directory, node, mut client) = started(|config| config.features.worker_commands = true).await;
        let service::PollActivityTaskQueueResponse { task_token, scheduled_event_id, .. } =
            run_activity(&mut client, is_eager).await;
        assert_eq!(scheduled_event_id, 5);
        if closes {
            terminate(&mut client, "default", "order").await;
        } else {
            let cancel = commands::RequestCancelActivityTaskCommandAttributes { scheduled_event_id };
            let cancel = Attributes::RequestCancelActivityTaskCommandAttributes(cancel);
            let commands = only(CommandType::RequestCancelActivityTask, cancel);
            let done = Completion { commands, ..take_task(&mut client).await };
            client.respond_workflow_task_completed(done).await.expect("it completes");
        }
        let (namespace, task_queue) = ("default".into(), queue("control"));
        let poll = service::PollNexusTaskQueueRequest { namespace, task_queue, ..Default::default() };
        let task = client.poll_nexus_task_queue(poll).await.expect("a task").into_inner();
        let Some(request::Variant::StartOperation(sent)) = task.request.and_then(|request| request.variant) else {
            panic!("no command; eager: {is_eager}, closes: {closes}");
        };
        let sent = ExecuteCommandsRequest::decode(sent.payload.expect("commands").data).expect("readable");
        let expected = worker_command::Type::CancelActivity(CancelActivityCommand { task_token });
        assert_eq!(sent.commands[0].r#type, Some(expected), "eager: {is_eager}, closes: {closes}");
        node.shutdown().await;
    }
}

fn signal_with_start(namespace: &str) -> Vec<Command> {
    let request = service::SignalWithStartWorkflowExecutionRequest {
        namespace: namespace.into(),
        workflow_id: "cart".into(),
        workflow_type: Some(WorkflowType { name: "cart".into() }),
        task_queue: queue("carts"),
        signal_name: "add".into(),
        ..Default::default()
    };
    let metadata = [("encoding".into(), "binary/protobuf".into())].into();
    let operation = commands::ScheduleNexusOperationCommandAttributes {
        endpoint: "__temporal_system".into(),
        service: "temporal.api.workflowservice.v1.WorkflowService".into(),
        operation: "SignalWithStartWorkflowExecution".into(),
        input: Some(Payload { metadata, data: request.encode_to_vec().into(), ..Default::default() }),
        ..Default::default()
    };
    only(CommandType::ScheduleNexusOperation, Attributes::ScheduleNexusOperationCommandAttributes(operation))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_signals_and_starts_another_but_only_in_its_own_namespace() {
    let (_directory, node, mut client) = started(|_| {}).await;
    let done = Completion { commands: signal_with_start("other"), ..take_task(&mut client).await };
    let refused = client.respond_workflow_task_completed(done).await.expect_err("another namespace");
    assert!(refused.message().contains("does not match namespace"), "{refused}");
    assert_eq!(first_task_failure(&mut client).await, Some(Cause::BadScheduleNexusOperationAttributes));

    let done = Completion { commands: signal_with_start(""), ..take_task(&mut client).await };
    client.respond_workflow_task_completed(done).await.expect("it completes");
    take_task(&mut client).await;
    let result = history(&mut client).await.into_iter().find_map(|event| match event {
        Event::NexusOperationCompletedEventAttributes(completed) => completed.result,
        _ => None,
    });
    let result = result.expect("the operation has completed").data;
    let answer = service::SignalWithStartWorkflowExecutionResponse::decode(result).expect("readable");
    let poll = service::PollWorkflowTaskQueueRequest { task_queue: queue("carts"), ..poll_request() };
    let task = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner();
    assert_eq!((answer.started, answer.run_id), (true, task.workflow_execution.expect("always sent").run_id));
    let second = task.history.expect("always sent").events[1].attributes.clone();
    assert!(matches!(second, Some(Event::WorkflowExecutionSignaledEventAttributes(it)) if it.signal_name == "add"));
    node.shutdown().await;
}
