//! Ops whose required parts are known to be present.
//!
//! Protobuf makes every nested message optional, although no proposer leaves out an op's namespace or request. The
//! code that dispatches an op converts it with `try_into`, which is the only check, and the op's own code takes the
//! checked type. A missing part is a Fault, because only a bug or a damaged entry can cause it.

use proto::everstep::{batch::v1 as batch, key::v1 as key, schedule::v1 as schedule, standalone::v1 as standalone};
use proto::temporal::api::history::v1 as history;
use proto::temporal::api::workflowservice::v1 as api;

use crate::Fault;
use crate::op::{self, NamespaceMetadata, Sender, TaskRef};

/// Defines a type for each line of the form `Name = message { part: Type, … }`. The type has the listed parts as plain
/// references, and dereferences to the message for all other fields.
macro_rules! checked {
    ($($name:ident = $message:ty { $($part:ident: $type:ty),+ })*) => {$(
        #[derive(Debug, Clone, Copy)]
        pub struct $name<'op> {
            $(pub $part: &'op $type,)+
            message: &'op $message,
        }

        impl<'op> TryFrom<&'op $message> for $name<'op> {
            type Error = Fault;

            fn try_from(message: &'op $message) -> Result<Self, Fault> {
                let missing = |part| Fault::corrupt(concat!(stringify!($name), " op"), format!("no {part}"));
                Ok(Self { $($part: message.$part.as_ref().ok_or_else(|| missing(stringify!($part)))?,)+ message })
            }
        }

        impl std::ops::Deref for $name<'_> {
            type Target = $message;

            fn deref(&self) -> &$message {
                self.message
            }
        }
    )*};
}

checked! {
    AdmitUpdate = op::AdmitUpdate { namespace: NamespaceMetadata, request: api::UpdateWorkflowExecutionRequest }
    CancelActivity = op::CancelActivity { task: TaskRef }
    CancelExternal = op::CancelExternal { namespace: NamespaceMetadata, sender: Sender }
    CompleteActivity = op::CompleteActivity { task: TaskRef }
    CompleteWorkflowTask = op::CompleteWorkflowTask {
        namespace: NamespaceMetadata, task: TaskRef, request: api::RespondWorkflowTaskCompletedRequest
    }
    DeleteWorkflow = op::DeleteWorkflow { namespace: NamespaceMetadata }
    FailActivity = op::FailActivity { task: TaskRef }
    FailWorkflowTask = op::FailWorkflowTask { task: TaskRef, request: api::RespondWorkflowTaskFailedRequest }
    HeartbeatActivity = op::HeartbeatActivity { task: TaskRef }
    PauseActivity = op::PauseActivity { namespace: NamespaceMetadata, request: api::PauseActivityRequest }
    PauseWorkflow = op::PauseWorkflow { namespace: NamespaceMetadata, request: api::PauseWorkflowExecutionRequest }
    RegisterNamespace = op::RegisterNamespace { request: api::RegisterNamespaceRequest }
    RequestCancelWorkflow = op::RequestCancelWorkflow {
        namespace: NamespaceMetadata, request: api::RequestCancelWorkflowExecutionRequest
    }
    ResetActivity = op::ResetActivity { namespace: NamespaceMetadata, request: api::ResetActivityRequest }
    ResetSticky = op::ResetSticky { namespace: NamespaceMetadata }
    ResetWorkflow = op::ResetWorkflow { namespace: NamespaceMetadata, request: api::ResetWorkflowExecutionRequest }
    ReturnTask = op::ReturnTask { task: TaskRef }
    SignalExternal = op::SignalExternal { namespace: NamespaceMetadata, sender: Sender }
    SignalWithStart = op::SignalWithStart {
        namespace: NamespaceMetadata, request: api::SignalWithStartWorkflowExecutionRequest
    }
    SignalWorkflow = op::SignalWorkflow { namespace: NamespaceMetadata, request: api::SignalWorkflowExecutionRequest }
    StartChild = op::StartChild {
        namespace: NamespaceMetadata, parent: Sender,
        initiated: history::StartChildWorkflowExecutionInitiatedEventAttributes
    }
    StartTask = op::StartTask { task: TaskRef }
    StartWorkflow = op::StartWorkflow { namespace: NamespaceMetadata, request: api::StartWorkflowExecutionRequest }
    TerminateWorkflow = op::TerminateWorkflow {
        namespace: NamespaceMetadata, request: api::TerminateWorkflowExecutionRequest
    }
    UnpauseActivity = op::UnpauseActivity { namespace: NamespaceMetadata, request: api::UnpauseActivityRequest }
    UnpauseWorkflow = op::UnpauseWorkflow {
        namespace: NamespaceMetadata, request: api::UnpauseWorkflowExecutionRequest
    }
    UpdateActivityOptions = op::UpdateActivityOptions {
        namespace: NamespaceMetadata, request: api::UpdateActivityOptionsRequest
    }
    UpdateNamespace = op::UpdateNamespace { request: api::UpdateNamespaceRequest }
    UpdateQueueConfig = op::UpdateQueueConfig { request: api::UpdateTaskQueueConfigRequest }
    UpdateWithStart = op::UpdateWithStart {
        namespace: NamespaceMetadata, start: api::StartWorkflowExecutionRequest,
        update: api::UpdateWorkflowExecutionRequest
    }
    UpdateWorkflowOptions = op::UpdateWorkflowOptions {
        namespace: NamespaceMetadata, request: api::UpdateWorkflowExecutionOptionsRequest
    }

    CreateSchedule = schedule::Create { namespace: NamespaceMetadata, request: api::CreateScheduleRequest }
    DeleteSchedule = schedule::Delete { namespace: NamespaceMetadata }
    PatchSchedule = schedule::Patch { namespace: NamespaceMetadata, request: api::PatchScheduleRequest }
    ResumeSchedule = schedule::Resume { namespace: NamespaceMetadata }
    StartScheduledWorkflow = schedule::Start {
        namespace: NamespaceMetadata, request: api::StartWorkflowExecutionRequest
    }
    SuspendSchedule = schedule::Suspend { namespace: NamespaceMetadata }
    UpdateSchedule = schedule::Update { namespace: NamespaceMetadata, request: api::UpdateScheduleRequest }

    DeleteStandalone = standalone::Delete { namespace: NamespaceMetadata, request: api::DeleteActivityExecutionRequest }
    PauseStandalone = standalone::Pause { namespace: NamespaceMetadata, request: api::PauseActivityExecutionRequest }
    RequestCancelStandalone = standalone::RequestCancel {
        namespace: NamespaceMetadata, request: api::RequestCancelActivityExecutionRequest
    }
    ResetStandalone = standalone::Reset { namespace: NamespaceMetadata, request: api::ResetActivityExecutionRequest }
    StartStandalone = standalone::Start { namespace: NamespaceMetadata, request: api::StartActivityExecutionRequest }
    TerminateStandalone = standalone::Terminate {
        namespace: NamespaceMetadata, request: api::TerminateActivityExecutionRequest
    }
    UnpauseStandalone = standalone::Unpause {
        namespace: NamespaceMetadata, request: api::UnpauseActivityExecutionRequest
    }
    UpdateStandaloneOptions = standalone::UpdateOptions {
        namespace: NamespaceMetadata, request: api::UpdateActivityExecutionOptionsRequest
    }

    StartBatch = batch::Start { namespace: NamespaceMetadata, request: api::StartBatchOperationRequest }
    StopBatch = batch::Stop { request: api::StopBatchOperationRequest }

    Migration = proto::everstep::migration::v1::Op { namespace: NamespaceMetadata }

    CreateKey = key::Create { key: key::Key }
}

#[cfg(test)]
mod tests {
    use crate::op::{SignalWorkflow, op::Kind};
    use crate::testing::{Harness, harness::apply_to};

    #[test]
    fn an_op_without_a_required_part_is_a_fault() {
        let mut harness = Harness::default();
        let signal = SignalWorkflow { namespace: Some(harness.namespace.clone()), request: None };
        let proposal = harness.proposal(Kind::SignalWorkflow(signal));
        let fault = apply_to(&mut harness.kv, &proposal).expect_err("it has no request").to_string();
        assert!(fault.contains("SignalWorkflow op") && fault.contains("no request"), "{fault}");
    }
}
