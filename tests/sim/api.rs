//! Stands in for the API layer: refuses the requests that would never reach the state machine, and fills in the same
//! defaults.
//!
//! The checks are the server's own, `src/validate`. Steps generate only ids, names and
//! masks that the handlers accept, and leave all other validation to this file. Workflow task commands pass unchecked,
//! as in the server.

use std::time::Duration;

use everstep_base::config::{AllowedAddress, Callbacks, Config, Limits};
use everstep_validate as validate;
use proto::everstep::schedule::v1 as schedule;
use proto::everstep::standalone::v1 as standalone;
use proto::temporal::api::common::v1::SearchAttributes;
use proto::temporal::api::schedule::v1::Schedule;
use proto::temporal::api::workflow::v1::WorkflowExecutionOptions;
use proto::temporal::api::workflow::v1::post_reset_operation::Variant;
use proto::temporal::api::workflowservice::v1::*;
use statemachine::op::NamespaceMetadata;
use statemachine::op::op::Kind;
use statemachine::visibility::attributes;
use statemachine::workflow::options::check_mask;
use statemachine::{Format, Reject};
use validate::Checked;
pub use validate::ID_BYTES_MAX;
pub use validate::schedule::started_workflow;

/// The API of one node.
pub struct Api {
    config: Config,
    format: Format,
}

impl Api {
    pub fn new(core: &statemachine::limits::Limits, format: Format) -> Self {
        let limits = Limits {
            blob_bytes: core.blob_bytes,
            memo_bytes: core.memo_bytes,
            retention_min: Duration::from_secs(1),
            ..Limits::default()
        };
        let allowed_addresses = vec![AllowedAddress { pattern: "*".into(), allow_insecure: true }];
        Self {
            config: Config {
                limits,
                callbacks: Callbacks { allowed_addresses, ..Callbacks::default() },
                ..Config::default()
            },
            format,
        }
    }

    /// Checks the request of an op as its handler does.
    pub fn check(&self, kind: &mut Kind) -> Checked {
        let limits = &self.config.limits;
        match kind {
            Kind::StartWorkflow(op) => self.start(op.request.get_or_insert_default(), &op.namespace),
            Kind::UpdateWithStart(op) => {
                self.start(op.start.get_or_insert_default(), &op.namespace)?;
                self.update(op.update.get_or_insert_default())
            }
            Kind::AdmitUpdate(op) => self.update(op.request.get_or_insert_default()),
            Kind::SignalWithStart(op) => {
                let request = op.request.get_or_insert_default();
                validate::signal_with_start(request, &self.config, self.format)?;
                prepare(&mut request.search_attributes, &op.namespace)
            }
            Kind::SignalWorkflow(op) => {
                let request = op.request.get_or_insert_default();
                validate::links(&request.links, limits)?;
                validate::blob(request.input.as_ref(), limits)?;
                validate::blob(request.header.as_ref(), limits)
            }
            Kind::RequestCancelWorkflow(op) => validate::links(&op.request.get_or_insert_default().links, limits),
            Kind::TerminateWorkflow(op) => {
                let request = op.request.get_or_insert_default();
                validate::links(&request.links, limits)?;
                validate::blob(request.details.as_ref(), limits)
            }
            Kind::FailWorkflowTask(op) => {
                let failure = &mut op.request.get_or_insert_default().failure;
                *failure = validate::shortened_failure(failure.as_ref(), limits).or(failure.take());
                Ok(())
            }
            Kind::CompleteWorkflowTask(op) => {
                let sticky = op.request.get_or_insert_default().sticky_attributes.as_mut();
                sticky.map_or(Ok(()), |sticky| validate::task_queue(&mut sticky.worker_task_queue))
            }
            Kind::UnpauseActivity(op) => validate::timeout("Jitter", &mut op.request.get_or_insert_default().jitter),
            Kind::ResetActivity(op) => validate::timeout("Jitter", &mut op.request.get_or_insert_default().jitter),
            Kind::ResetWorkflow(op) => self.reset(op.request.get_or_insert_default()),
            Kind::UpdateWorkflowOptions(op) => {
                let request = op.request.get_or_insert_default();
                options(&request.workflow_execution_options, &request.update_mask)
            }
            Kind::RegisterNamespace(op) => {
                let retention = op.request.get_or_insert_default().workflow_execution_retention_period;
                validate::namespace::retention(retention.as_ref(), limits)
            }
            Kind::UpdateNamespace(op) => {
                let config = op.request.get_or_insert_default().config.as_ref();
                let retention = config.and_then(|config| config.workflow_execution_retention_ttl.as_ref());
                retention.map_or(Ok(()), |retention| validate::namespace::retention(Some(retention), limits))
            }
            Kind::Schedule(op) => op.kind.as_mut().map_or(Ok(()), |kind| self.schedule(kind)),
            Kind::Standalone(op) => op.kind.as_mut().map_or(Ok(()), |kind| self.standalone(kind)),
            // Other ops pass unchecked, so the state machine sees more kinds of input than in the server, never fewer.
            _ => Ok(()),
        }
    }

    fn start(&self, request: &mut StartWorkflowExecutionRequest, namespace: &Option<NamespaceMetadata>) -> Checked {
        validate::start(request, &self.config, self.format)?;
        prepare(&mut request.search_attributes, namespace)
    }

    fn update(&self, request: &UpdateWorkflowExecutionRequest) -> Checked {
        let input = request.request.as_ref().and_then(|update| update.input.as_ref());
        validate::blob(input.and_then(|input| input.args.as_ref()), &self.config.limits)
    }

    fn reset(&self, request: &ResetWorkflowExecutionRequest) -> Checked {
        let mut operations = request.post_reset_operations.iter().filter_map(|operation| operation.variant.as_ref());
        operations.try_for_each(|operation| match operation {
            Variant::UpdateWorkflowOptions(wanted) => options(&wanted.workflow_execution_options, &wanted.update_mask),
            Variant::SignalWorkflow(wanted) => {
                validate::links(&wanted.links, &self.config.limits)?;
                validate::blob(wanted.input.as_ref(), &self.config.limits)?;
                validate::blob(wanted.header.as_ref(), &self.config.limits)
            }
        })
    }

    fn schedule(&self, kind: &mut schedule::op::Kind) -> Checked {
        use schedule::op::Kind;
        match kind {
            Kind::Create(op) => {
                let request = op.request.get_or_insert_default();
                self.definition(&mut request.schedule, &op.namespace)?;
                prepare(&mut request.search_attributes, &op.namespace)?;
                validate::memo(request.memo.as_ref(), &self.config.limits)?;
                request.initial_patch.as_ref().map_or(Ok(()), |patch| validate::schedule::patch(Some(patch)))
            }
            Kind::Update(op) => {
                let request = op.request.get_or_insert_default();
                self.definition(&mut request.schedule, &op.namespace)?;
                if request.search_attributes.is_some() {
                    prepare(&mut request.search_attributes, &op.namespace)?;
                    request.search_attributes.get_or_insert_default();
                }
                validate::memo(request.memo.as_ref(), &self.config.limits)
            }
            Kind::Patch(op) => validate::schedule::patch(op.request.get_or_insert_default().patch.as_ref()),
            Kind::Delete(_)
            | Kind::Suspend(_)
            | Kind::Resume(_)
            | Kind::Start(_)
            | Kind::Stop(_)
            | Kind::Ask(_)
            | Kind::ReportStart(_)
            | Kind::ReportClose(_) => Ok(()),
        }
    }

    fn definition(&self, schedule: &mut Option<Schedule>, namespace: &Option<NamespaceMetadata>) -> Checked {
        validate::schedule::definition(schedule, &self.config.limits, self.format)?;
        let workflow = schedule.as_mut().and_then(started_workflow);
        workflow.map_or(Ok(()), |workflow| prepare(&mut workflow.search_attributes, namespace))
    }

    fn standalone(&self, kind: &mut standalone::op::Kind) -> Checked {
        use standalone::op::Kind;
        match kind {
            Kind::Start(op) => {
                let request = op.request.get_or_insert_default();
                statemachine::standalone::start::scheduled(request, &Default::default())
                    .map_err(Reject::invalid_argument)?;
                validate::start_task_queue(&mut request.task_queue)?;
                validate::timeout("StartDelay", &mut request.start_delay)?;
                validate::blob(request.input.as_ref(), &self.config.limits)?;
                validate::blob(request.header.as_ref(), &self.config.limits)?;
                validate::links(&request.links, &self.config.limits)?;
                prepare(&mut request.search_attributes.clone(), &op.namespace)
            }
            Kind::Unpause(op) => validate::timeout("Jitter", &mut op.request.get_or_insert_default().jitter),
            Kind::Reset(op) => validate::timeout("Jitter", &mut op.request.get_or_insert_default().jitter),
            Kind::UpdateOptions(op) => {
                let options = op.request.get_or_insert_default().activity_options.as_mut();
                options.map_or(Ok(()), |options| validate::timeout("StartDelay", &mut options.start_delay))
            }
            Kind::RequestCancel(_) | Kind::Terminate(_) | Kind::Delete(_) | Kind::Pause(_) => Ok(()),
        }
    }
}

fn options(options: &Option<WorkflowExecutionOptions>, mask: &Option<prost_types::FieldMask>) -> Checked {
    check_mask(mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default())?;
    validate::priority(options.as_ref().and_then(|options| options.priority.as_ref()))
}

/// Checks search attributes and drops those without a value, like `src/api/search_attributes.rs`.
fn prepare(sent: &mut Option<SearchAttributes>, namespace: &Option<NamespaceMetadata>) -> Checked {
    let (Some(given), Some(namespace)) = (sent.as_ref(), namespace) else { return Ok(()) };
    let mut checked =
        attributes::check(namespace, given, Format::NEWEST, &Default::default()).map_err(Reject::invalid_argument)?;
    attributes::check_size(given, &Default::default()).map_err(Reject::invalid_argument)?;
    checked.indexed_fields.retain(|_, value| value.metadata.get("encoding").is_none_or(|name| name != "binary/null"));
    *sent = (!checked.indexed_fields.is_empty()).then_some(checked);
    Ok(())
}
