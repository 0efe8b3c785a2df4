//! Reads the fields that the forms for starting a workflow and for editing a schedule share.

use prost_types::Duration;
use proto::temporal::api::common::v1::{Payloads, WorkflowType};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use tonic::Status;

use crate::input::{self, Fields, required};

/// The workflow options that a start request and a schedule's action have in common, borrowed from either.
pub(super) struct StartFields<'a> {
    pub(super) workflow_type: &'a mut Option<WorkflowType>,
    pub(super) task_queue: &'a mut Option<TaskQueue>,
    pub(super) input: &'a mut Option<Payloads>,
    pub(super) execution_timeout: &'a mut Option<Duration>,
}

impl StartFields<'_> {
    /// Replaces the options that the user has edited, and leaves the others byte for byte.
    pub(super) fn update(self, fields: &Fields) -> Result<(), Status> {
        fields.update("type", self.workflow_type, |name| Ok(Some(WorkflowType { name: name.into() })))?;
        fields
            .update("queue", self.task_queue, |name| Ok(Some(TaskQueue { name: name.into(), ..Default::default() })))?;
        fields.update_payloads("input", self.input)?;
        fields.update("timeout", self.execution_timeout, |text| input::duration("Execution timeout", text))?;
        required(self.workflow_type.as_ref().map_or("", |kind| &kind.name), "Type")?;
        required(self.task_queue.as_ref().map_or("", |queue| &queue.name), "Task queue")?;
        Ok(())
    }
}
