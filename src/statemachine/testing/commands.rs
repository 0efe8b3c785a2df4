//! Parses the words of a script's `complete` line as workflow commands.

use proto::temporal::api::command::v1::{command::Attributes, *};
use proto::temporal::api::common::v1::{ActivityType, RetryPolicy, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, ParentClosePolicy};
use proto::temporal::api::failure::v1::{Failure, failure::FailureInfo};
use proto::temporal::api::taskqueue::v1::TaskQueue;

use super::script::seconds;
use super::{nexus, properties};
use crate::time::{SECOND, duration};

/// Parses `start-timer=t:10s`, `schedule=a`, `complete` … as a command.
#[expect(clippy::too_many_lines, reason = "one arm for each kind, none of them long")]
pub(super) fn command(key: &str, value: &str) -> Option<Command> {
    let (id, rest) = value.split_once(':').unwrap_or((value, ""));
    let (kind, attributes) = match key {
        "schedule" => {
            let mut attributes = ScheduleActivityTaskCommandAttributes {
                activity_id: id.into(),
                activity_type: Some(ActivityType { name: "Act".into() }),
                task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
                start_to_close_timeout: Some(duration(10 * SECOND)),
                ..Default::default()
            };
            for option in rest.split(',').filter(|option| !option.is_empty()) {
                match option.split_once('/').unwrap_or((option, "")) {
                    ("heartbeat", time) => attributes.heartbeat_timeout = Some(duration(seconds(time))),
                    ("to-close", time) => attributes.schedule_to_close_timeout = Some(duration(seconds(time))),
                    ("timeout", time) => attributes.start_to_close_timeout = Some(duration(seconds(time))),
                    ("to-start", time) => attributes.schedule_to_start_timeout = Some(duration(seconds(time))),
                    ("attempts", number) => {
                        attributes.retry_policy = Some(RetryPolicy {
                            maximum_attempts: number.parse().expect("a number"),
                            ..Default::default()
                        });
                    }
                    ("eager", _) => attributes.request_eager_execution = true,
                    (other, _) => panic!("unknown option {other}"),
                }
            }
            (CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(attributes))
        }
        "cancel-activity" => (
            CommandType::RequestCancelActivityTask,
            Attributes::RequestCancelActivityTaskCommandAttributes(RequestCancelActivityTaskCommandAttributes {
                scheduled_event_id: id.parse().expect("an event id"),
            }),
        ),
        "start-timer" => (
            CommandType::StartTimer,
            Attributes::StartTimerCommandAttributes(StartTimerCommandAttributes {
                timer_id: id.into(),
                start_to_fire_timeout: Some(duration(seconds(rest))),
            }),
        ),
        "nexus" => nexus::schedule(id, rest),
        "cancel-nexus" => nexus::cancel(id.parse().expect("an event id")),
        "cancel-timer" => (
            CommandType::CancelTimer,
            Attributes::CancelTimerCommandAttributes(CancelTimerCommandAttributes { timer_id: id.into() }),
        ),
        "marker" => (
            CommandType::RecordMarker,
            Attributes::RecordMarkerCommandAttributes(RecordMarkerCommandAttributes {
                marker_name: id.into(),
                ..Default::default()
            }),
        ),
        "complete" => (
            CommandType::CompleteWorkflowExecution,
            Attributes::CompleteWorkflowExecutionCommandAttributes(properties::complete(id)),
        ),
        "fail" => (
            CommandType::FailWorkflowExecution,
            Attributes::FailWorkflowExecutionCommandAttributes(FailWorkflowExecutionCommandAttributes {
                failure: Some(Failure {
                    message: "failed".into(),
                    failure_info: Some(FailureInfo::ApplicationFailureInfo(Default::default())),
                    ..Default::default()
                }),
            }),
        ),
        "cancel" => (
            CommandType::CancelWorkflowExecution,
            Attributes::CancelWorkflowExecutionCommandAttributes(Default::default()),
        ),
        "continue-as-new" => (
            CommandType::ContinueAsNewWorkflowExecution,
            Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(properties::continue_as_new(id, rest)),
        ),
        "memo" => (
            CommandType::ModifyWorkflowProperties,
            Attributes::ModifyWorkflowPropertiesCommandAttributes(properties::modify(id, rest)),
        ),
        "attributes" => (
            CommandType::UpsertWorkflowSearchAttributes,
            Attributes::UpsertWorkflowSearchAttributesCommandAttributes(properties::upsert(id, rest)),
        ),
        "accept" | "respond" | "message" => (
            CommandType::ProtocolMessage,
            Attributes::ProtocolMessageCommandAttributes(ProtocolMessageCommandAttributes {
                message_id: format!("{value}/{key}"),
            }),
        ),
        "key" | "sticky" | "force" | "inline" | "reject" | "bad-binary" => return None,
        "version" | "pinned" | "unversioned" | "auto" => return None,
        "mute-accept" | "mute-respond" | "bad-accept" | "bad-respond" => return None,
        other => command_to_others(other, id, rest),
    };
    Some(Command { command_type: kind as i32, attributes: Some(attributes), ..Default::default() })
}

/// Parses `start-child=c:ABANDON`, `signal-external=w2:s`, `cancel-external=w2` or `cancel-external=c:child`.
fn command_to_others(key: &str, id: &str, rest: &str) -> (CommandType, Attributes) {
    match key {
        "start-child" => (
            CommandType::StartChildWorkflowExecution,
            Attributes::StartChildWorkflowExecutionCommandAttributes(StartChildWorkflowExecutionCommandAttributes {
                workflow_id: id.into(),
                workflow_type: Some(WorkflowType { name: "C".into() }),
                task_queue: Some(TaskQueue { name: id.into(), ..Default::default() }),
                parent_close_policy: ParentClosePolicy::from_str_name(&format!("PARENT_CLOSE_POLICY_{rest}"))
                    .unwrap_or_default() as i32,
                ..Default::default()
            }),
        ),
        "signal-external" => (
            CommandType::SignalExternalWorkflowExecution,
            Attributes::SignalExternalWorkflowExecutionCommandAttributes(
                SignalExternalWorkflowExecutionCommandAttributes {
                    execution: Some(WorkflowExecution { workflow_id: id.into(), run_id: String::new() }),
                    signal_name: rest.into(),
                    ..Default::default()
                },
            ),
        ),
        "cancel-external" => (
            CommandType::RequestCancelExternalWorkflowExecution,
            Attributes::RequestCancelExternalWorkflowExecutionCommandAttributes(
                RequestCancelExternalWorkflowExecutionCommandAttributes {
                    workflow_id: id.into(),
                    child_workflow_only: rest == "child",
                    ..Default::default()
                },
            ),
        ),
        other => panic!("unknown command {other}"),
    }
}
