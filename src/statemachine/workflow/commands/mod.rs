//! Executes the commands of a completed workflow task in order. If one of them fails, the whole task fails.

mod closing;
pub(crate) mod properties;

use std::collections::BTreeMap;

use proto::temporal::api::command::v1::Command;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::enums::v1::{CommandType, WorkflowTaskFailedCause as Cause};

use super::Run;
use super::run::Extras;
use super::start::NewRun;
use crate::activity::{self, EagerTarget};
use crate::op::{self, NamespaceMetadata};
use crate::reject::Stop;
use crate::text::pascal_case;
use crate::update::messages::Messages;
use crate::{Context, Fault, Reject, Rule, child, nexus, timer};

pub(crate) const ID_LENGTH_MAX: usize = 1000;

/// Reason why the commands of a task were refused.
#[derive(Debug)]
pub enum Refused {
    /// The task fails with this cause. The worker gets the message after the cause's name.
    Task { cause: Cause, message: String },
    /// The task fails and the workflow is terminated, because a retry of the task could never succeed.
    Workflow { cause: Cause, message: String },
    /// The request is refused and the task stays open (Reject), or this node has failed (Fault).
    Stop(Stop),
}

impl Refused {
    pub fn task(cause: Cause, message: impl Into<String>) -> Self {
        Self::Task { cause, message: message.into() }
    }
}

impl From<Stop> for Refused {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Self {
        Self::Stop(fault.into())
    }
}

impl From<Reject> for Refused {
    fn from(reject: Reject) -> Self {
        Self::Stop(reject.into())
    }
}

/// Results of a task's commands, apart from events.
#[derive(Debug, Default)]
pub struct Results {
    /// Eagerly started activity tasks, which the worker gets in the response.
    pub activities: Vec<op::ActivityTaskStarted>,
    /// New activities, which are dispatched after the last command.
    pub scheduled: Vec<activity::schedule::Scheduled>,
    /// An activity was canceled before it started: the workflow must learn of it in a new task.
    pub needs_task: bool,
    /// The worker's messages about updates that no command has referred to yet.
    pub messages: Messages,
    /// The successor of the closed run, with its run id.
    pub successor: Option<(String, NewRun)>,
    pub memo_size: Option<properties::MemoSize>,
}

impl Results {
    /// Starts or queues the new activities.
    pub fn dispatch(
        &mut self,
        ctx: &mut Context<'_, '_>,
        run: &mut Run,
        eager: Option<&EagerTarget>,
    ) -> Result<(), Fault> {
        for scheduled in self.scheduled.drain(..) {
            self.activities.extend(activity::schedule::dispatch(ctx, run, scheduled, eager)?);
        }
        Ok(())
    }
}

/// The inputs for executing commands.
pub struct Scope<'s> {
    pub namespace: &'s NamespaceMetadata,
    /// The other namespaces that the commands name. Names that do not exist are left out.
    pub other_namespaces: &'s [NamespaceMetadata],
    /// The ids of the Nexus endpoints that the commands name. Names that do not exist are left out.
    pub nexus_endpoints: &'s BTreeMap<String, String>,
    pub completed_event_id: i64,
    pub identity: &'s str,
    pub eager: Option<EagerTarget>,
    pub commands: &'s [Command],
}

/// Rejects a command list that has an unknown command, or any command after one that closes the run. The workflow task
/// stays open (golden: task.bad_command_order_leaves_the_task_open).
pub fn check_sequence(commands: &[Command]) -> Result<(), Reject> {
    for (at, command) in commands.iter().enumerate() {
        let kind = match CommandType::try_from(command.command_type) {
            Ok(CommandType::Unspecified) => return Err(Reject::invalid_argument("unknown command type: Unspecified")),
            Ok(kind) => kind,
            Err(_) => return Err(Reject::invalid_argument(format!("unknown command type: {}", command.command_type))),
        };
        if is_closing(kind) && at + 1 != commands.len() {
            let names: Vec<String> = commands.iter().map(|command| name_of(command.command_type)).collect();
            let name = name_of(command.command_type);
            return Err(Reject::invalid_argument(format!(
                "invalid command sequence: [{}], command {name} must be the last command.",
                names.join(", ")
            )));
        }
    }
    Ok(())
}

pub fn is_closing(kind: CommandType) -> bool {
    matches!(
        kind,
        CommandType::CompleteWorkflowExecution
            | CommandType::FailWorkflowExecution
            | CommandType::CancelWorkflowExecution
            | CommandType::ContinueAsNewWorkflowExecution
    )
}

/// Returns the name of a command type as Temporal prints it, such as CompleteWorkflowExecution.
fn name_of(number: i32) -> String {
    let Ok(kind) = CommandType::try_from(number) else { return number.to_string() };
    pascal_case(kind.as_str_name(), "COMMAND_TYPE_")
}

/// Executes one command.
#[expect(clippy::too_many_lines, reason = "one arm for each kind, none of them long")]
pub fn execute(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    command: &Command,
    scope: &Scope<'_>,
    results: &mut Results,
) -> Result<(), Refused> {
    let extras = Extras {
        user_metadata: command.user_metadata.clone(),
        event_group_markers: command.event_group_markers.clone(),
        ..Default::default()
    };
    let id = scope.completed_event_id;
    let attributes = command.attributes.as_ref();
    macro_rules! attributes {
        ($variant:ident) => {
            match attributes {
                Some(Attributes::$variant(found)) => Some(found),
                _ => None,
            }
        };
    }
    match CommandType::try_from(command.command_type).unwrap_or_default() {
        CommandType::ScheduleActivityTask => {
            let found = attributes!(ScheduleActivityTaskCommandAttributes);
            results.scheduled.push(activity::schedule::decide(ctx, run, found, extras, id)?);
            if !ctx.has(Rule::CommandsTakeEffectTogether) {
                results.dispatch(ctx, run, scope.eager.as_ref())?;
            }
        }
        CommandType::RequestCancelActivityTask => {
            let found = attributes!(RequestCancelActivityTaskCommandAttributes);
            results.needs_task |= activity::cancel::decide(ctx, run, found, extras, id, scope.identity)?;
        }
        CommandType::StartTimer => {
            timer::start(ctx, run, attributes!(StartTimerCommandAttributes), extras, id)?;
        }
        CommandType::CancelTimer => {
            timer::cancel(ctx, run, attributes!(CancelTimerCommandAttributes), extras, id, scope.identity)?;
        }
        CommandType::RecordMarker => {
            properties::marker(ctx, run, attributes!(RecordMarkerCommandAttributes), extras, id)?;
        }
        CommandType::UpsertWorkflowSearchAttributes => {
            let found = attributes!(UpsertWorkflowSearchAttributesCommandAttributes);
            properties::upsert(ctx, run, found, extras, scope)?;
        }
        CommandType::ModifyWorkflowProperties => {
            let found = attributes!(ModifyWorkflowPropertiesCommandAttributes);
            properties::modify(ctx, run, found, extras, id, &mut results.memo_size)?;
        }
        CommandType::CompleteWorkflowExecution => {
            let found = attributes!(CompleteWorkflowExecutionCommandAttributes);
            results.successor = closing::complete(ctx, run, found, extras, scope)?;
        }
        CommandType::FailWorkflowExecution => {
            let found = attributes!(FailWorkflowExecutionCommandAttributes);
            results.successor = closing::fail(ctx, run, found, extras, scope)?;
        }
        CommandType::CancelWorkflowExecution => {
            closing::cancel(ctx, run, attributes!(CancelWorkflowExecutionCommandAttributes), extras, id)?;
        }
        CommandType::ContinueAsNewWorkflowExecution => {
            let found = attributes!(ContinueAsNewWorkflowExecutionCommandAttributes);
            results.successor = Some(super::continue_as_new::decide(ctx, run, found, extras, scope)?);
        }
        CommandType::StartChildWorkflowExecution => {
            child::command::decide(ctx, run, attributes!(StartChildWorkflowExecutionCommandAttributes), extras, scope)?;
        }
        CommandType::SignalExternalWorkflowExecution => {
            let found = attributes!(SignalExternalWorkflowExecutionCommandAttributes);
            crate::external::command::signal(ctx, run, found, extras, scope)?;
        }
        CommandType::RequestCancelExternalWorkflowExecution => {
            let found = attributes!(RequestCancelExternalWorkflowExecutionCommandAttributes);
            crate::external::command::cancel(ctx, run, found, extras, scope)?;
        }
        CommandType::ProtocolMessage => {
            let id = properties::message_id(attributes!(ProtocolMessageCommandAttributes))?;
            results.messages.handle(ctx, run, id)?;
        }
        CommandType::ScheduleNexusOperation | CommandType::RequestCancelNexusOperation if !ctx.has(Rule::Nexus) => {
            let text = format!("{} is not implemented by this server", name_of(command.command_type));
            return Err(Refused::task(Cause::FeatureDisabled, text));
        }
        CommandType::ScheduleNexusOperation => {
            nexus::command::schedule(ctx, run, attributes!(ScheduleNexusOperationCommandAttributes), extras, scope)?;
        }
        CommandType::RequestCancelNexusOperation => {
            nexus::command::cancel(ctx, run, attributes!(RequestCancelNexusOperationCommandAttributes), extras, id)?;
        }
        CommandType::Unspecified => return Err(Reject::invalid_argument("unknown command type: Unspecified").into()),
    }
    Ok(())
}

/// Returns the error for a command without attributes.
pub fn missing_attributes(command: &str) -> String {
    format!("{command}CommandAttributes is not set on {command}Command.")
}

/// Refuses a missing or too long id in a command.
pub fn check_id(field: &str, command: &str, id: &str) -> Result<(), String> {
    if id.is_empty() {
        return Err(format!("{field} is not set on {command}."));
    }
    check_length(field, command, id)
}

pub fn check_length(field: &str, command: &str, id: &str) -> Result<(), String> {
    if id.len() > ID_LENGTH_MAX {
        return Err(format!(
            "{field} on {command} exceeds length limit. {field}={id} Length={} Limit={ID_LENGTH_MAX}",
            id.len()
        ));
    }
    Ok(())
}
