//! Validates the links (to workflow events, batch jobs, activities or Nexus operations) that a client attaches to a request.

use everstep_base::config::Limits;
use proto::Message;
use proto::temporal::api::common::v1::Link;
use proto::temporal::api::common::v1::link::workflow_event::Reference;
use proto::temporal::api::common::v1::link::{Variant, WorkflowEvent};

use super::{Checked, refuse};

pub fn links<'l>(links: impl IntoIterator<Item = &'l Link>, limits: &Limits) -> Checked {
    let links: Vec<_> = links.into_iter().collect();
    if links.len() > limits.links_per_request {
        let max = limits.links_per_request;
        return Err(refuse(format!("cannot attach more than {max} links per request, got {}", links.len())));
    }
    links.into_iter().try_for_each(|link| one(link, limits.link_bytes))
}

fn one(link: &Link, bytes_max: usize) -> Checked {
    let size = link.encoded_len();
    if size > bytes_max {
        return Err(refuse(format!("link exceeds allowed size of {bytes_max}, got {size}")));
    }
    match &link.variant {
        Some(Variant::WorkflowEvent(event)) => workflow_event(event),
        Some(Variant::BatchJob(job)) if job.job_id.is_empty() => {
            Err(refuse("batch job link must not have an empty job ID"))
        }
        Some(Variant::BatchJob(_)) => Ok(()),
        Some(Variant::Activity(to)) => {
            filled("activity", [("namespace", &to.namespace), ("activity ID", &to.activity_id), ("run ID", &to.run_id)])
        }
        Some(Variant::NexusOperation(to)) => filled(
            "nexus operation",
            [("namespace", &to.namespace), ("operation ID", &to.operation_id), ("run ID", &to.run_id)],
        ),
        // Temporal 1.32 accepts no other kinds of link.
        Some(Variant::Workflow(_) | Variant::Callback(_)) | None => Err(refuse("unsupported link variant")),
    }
}

/// Refuses a link in which one of these fields is empty.
fn filled(kind: &str, fields: [(&str, &String); 3]) -> Checked {
    match fields.iter().find(|(_, value)| value.is_empty()) {
        Some((field, _)) => Err(refuse(format!("{kind} link must not have an empty {field} field"))),
        None => Ok(()),
    }
}

fn workflow_event(event: &WorkflowEvent) -> Checked {
    let fields = [("namespace", &event.namespace), ("workflow ID", &event.workflow_id), ("run ID", &event.run_id)];
    filled("workflow event", fields)?;
    match event.reference {
        Some(Reference::EventRef(event)) if event.event_type == 0 && event.event_id != 0 => {
            Err(refuse("workflow event link ref cannot have an unspecified event type and a non-zero event ID"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::link::{Activity, BatchJob, workflow_event::EventReference};

    use super::*;

    fn to(workflow_id: &str, reference: Option<Reference>) -> Link {
        let (namespace, run_id) = ("ns".into(), "run".into());
        let event = WorkflowEvent { namespace, workflow_id: workflow_id.into(), run_id, reference };
        Link { variant: Some(Variant::WorkflowEvent(event)) }
    }

    #[test]
    fn a_link_to_an_activity_needs_all_its_ids() {
        let to = |run_id: &str| {
            let activity = Activity { namespace: "ns".into(), activity_id: "a".into(), run_id: run_id.into() };
            links(&[Link { variant: Some(Variant::Activity(activity)) }], &Limits::default())
        };
        assert!(to("run").is_ok());
        assert_eq!(to("").expect_err("no run").message(), "activity link must not have an empty run ID field");
    }

    #[test]
    fn refusals() {
        let untyped = Some(Reference::EventRef(EventReference { event_id: 3, event_type: 0 }));
        let job = Link { variant: Some(Variant::BatchJob(BatchJob::default())) };
        let cases = [
            (vec![to("", None)], "workflow event link must not have an empty workflow ID field"),
            (
                vec![to("w", untyped)],
                "workflow event link ref cannot have an unspecified event type and a non-zero event ID",
            ),
            (vec![Link::default()], "unsupported link variant"),
            (vec![job], "batch job link must not have an empty job ID"),
            (vec![to("w", None); 11], "cannot attach more than 10 links per request, got 11"),
        ];
        for (given, expected) in cases {
            assert_eq!(links(&given, &Limits::default()).expect_err(expected).message(), expected);
        }
        let big = links(&[to(&"x".repeat(5000), None)], &Limits::default()).expect_err("too big");
        assert!(big.message().starts_with("link exceeds allowed size of 4000, got 50"), "{}", big.message());
        assert!(links(&[to("w", None)], &Limits::default()).is_ok());
    }
}
