//! Resumes the children whose failure has made a run fail. The run's reset keeps its child, and would get the same failure again.

use everstep_reads::requests::{GetHistory, HistoryRequest, PlanReset};
use proto::everstep::batch::v1::{Start, Target};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::attempt::{Outcome, Shared};

impl Shared {
    pub(super) async fn resume_children(&self, parent: &Target) -> Result<(), Outcome> {
        let request = HistoryRequest {
            workflow_id: parent.workflow_id.clone(),
            run_id: parent.run_id.clone(),
            close_event_only: true,
            follows_next_run: true,
            ..Default::default()
        };
        let read = GetHistory { namespace_id: self.namespace_id().into(), request: Some(request), is_reverse: false };
        let last =
            self.fetch(parent, read).await?.history.and_then(|history| history.into_events().ok()?.pop()?.attributes);
        let Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) = last else { return Ok(()) };
        let namespace = self.start.namespace.as_ref().map_or("", |namespace| &namespace.name);
        let mut resets = Vec::new();
        for child in failed_children(failed.failure.as_ref(), namespace).map_err(Outcome::Refused)? {
            let read = PlanReset {
                start: Some(Start::clone(&self.start)),
                job: self.run_id.clone(),
                target: Some(child.clone()),
            };
            let planned = self.fetch(&child, read).await.map_err(|error| match Outcome::from(error) {
                Outcome::Refused(why) => Outcome::Refused(format!("its child {:?}: {why}", child.workflow_id)),
                Outcome::Done => {
                    Outcome::Refused(format!("its child {:?} is gone, or its id was used again", child.workflow_id))
                }
                other => other,
            })?;
            resets.extend(planned.kind.map(|reset| (child, reset)));
        }
        // The deepest goes first. A child that refuses has just got a later run.
        for (child, reset) in resets.into_iter().rev() {
            if let unavailable @ Outcome::Unavailable(_) = self.propose(&child, reset).await {
                return Err(unavailable);
            }
        }
        Ok(())
    }
}

/// Returns the child that has caused a failure, then its child, and so on. Fails if one of them cannot be resumed.
fn failed_children(failure: Option<&Failure>, namespace: &str) -> Result<Vec<Target>, String> {
    let mut children = Vec::new();
    for failure in std::iter::successors(failure, |failure| failure.cause.as_deref()) {
        let Some(FailureInfo::ChildWorkflowExecutionFailureInfo(info)) = &failure.failure_info else { continue };
        let child = info.workflow_execution.clone().unwrap_or_default();
        let cause = failure.cause.as_ref().and_then(|cause| cause.failure_info.as_ref());
        if matches!(cause, Some(FailureInfo::TerminatedFailureInfo(_) | FailureInfo::CanceledFailureInfo(_))) {
            return Err(format!("its child {:?} was ended on purpose", child.workflow_id));
        } else if !["", namespace].contains(&&*info.namespace) {
            return Err(format!("its child {:?} is in another namespace", child.workflow_id));
        }
        children.push(Target { workflow_id: child.workflow_id, first_run_id: child.run_id, ..Default::default() });
    }
    Ok(children)
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::WorkflowExecution;
    use proto::temporal::api::failure::v1::ChildWorkflowExecutionFailureInfo;

    use super::*;

    fn of_child(id: &str, cause: Failure) -> Failure {
        let workflow_execution = Some(WorkflowExecution { workflow_id: id.into(), ..Default::default() });
        let info =
            ChildWorkflowExecutionFailureInfo { namespace: "shop".into(), workflow_execution, ..Default::default() };
        let failure_info = Some(FailureInfo::ChildWorkflowExecutionFailureInfo(info));
        Failure { failure_info, cause: Some(cause.into()), ..Default::default() }
    }

    #[test]
    fn only_children_that_have_failed_in_this_namespace_are_resumed() {
        let ids = |failure: &Failure, namespace| {
            failed_children(Some(failure), namespace)
                .ok()
                .map(|all| Vec::from_iter(all.into_iter().map(|it| it.workflow_id)))
        };
        let nested = of_child("order", of_child("payment", Failure::default()));
        assert_eq!([ids(&nested, "shop"), ids(&nested, "other")], [Some(vec!["order".into(), "payment".into()]), None]);
        let failure_info = Some(FailureInfo::TerminatedFailureInfo(Default::default()));
        assert_eq!(ids(&of_child("order", Failure { failure_info, ..Default::default() }), "shop"), None);
    }
}
