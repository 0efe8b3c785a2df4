//! Script commands for Nexus. Workflows know the endpoint `ep`, and operations are named by their Scheduled event.
//!
//! ```text
//! complete nexus=ep:10s,2s,5s cancel-nexus=5     the timeouts are schedule-to-close, schedule-to-start, start-to-close
//! nexus show                                     pending operations and due requests
//! nexus reply op=5 ok|failed|started|accepted|error=UNAVAILABLE attempt=0
//! nexus finish op=5 ok|failed|canceled from=sender run=1
//! ```

use std::collections::BTreeMap;

use proto::everstep::nexus::v1::op::Kind;
use proto::everstep::nexus::v1::{outcome, reply, *};
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{
    RequestCancelNexusOperationCommandAttributes, ScheduleNexusOperationCommandAttributes,
};
use proto::temporal::api::enums::v1::CommandType;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, NexusHandlerFailureInfo};
use proto::temporal::api::history::v1::history_event;

use super::callbacks::run;
use super::script::{Script, Words, seconds};
use crate::nexus::operation;
use crate::tables::{self, NexusKey};
use crate::time::duration;

pub fn endpoints() -> BTreeMap<String, String> {
    [("ep".into(), "00000000-0000-4000-8000-000000000001".into())].into()
}

pub fn schedule(endpoint: &str, timeouts: &str) -> (CommandType, Attributes) {
    let timeout = |at| timeouts.split(',').nth(at).filter(|text| !text.is_empty()).map(|text| duration(seconds(text)));
    let attributes = ScheduleNexusOperationCommandAttributes {
        endpoint: endpoint.into(),
        service: "s".into(),
        operation: "o".into(),
        schedule_to_close_timeout: timeout(0),
        schedule_to_start_timeout: timeout(1),
        start_to_close_timeout: timeout(2),
        ..Default::default()
    };
    (CommandType::ScheduleNexusOperation, Attributes::ScheduleNexusOperationCommandAttributes(attributes))
}

pub fn cancel(scheduled_event_id: i64) -> (CommandType, Attributes) {
    let attributes = RequestCancelNexusOperationCommandAttributes { scheduled_event_id };
    (CommandType::RequestCancelNexusOperation, Attributes::RequestCancelNexusOperationCommandAttributes(attributes))
}

pub(super) fn step(script: &mut Script, words: &Words<'_>) {
    let run = run(script, words, words.get("wf", "w")).expect("a run");
    if words.has("show") {
        return show(script, run.key);
    }
    let id = words.get("op", "5").parse().expect("an event id");
    let event = tables::event(&script.harness.kv, run.key, id).expect("no fault");
    let Some(history_event::Attributes::NexusOperationScheduledEventAttributes(scheduled)) = event.attributes else {
        panic!("event {id} schedules no operation");
    };
    let row = tables::nexus_operation(&script.harness.kv, run.key, id).expect("no fault").unwrap_or_default();
    let operation = Some(OperationRef {
        namespace_id: run.row.namespace_id,
        workflow_id: run.row.workflow_id,
        run_id: run.row.run_id,
        scheduled_event_id: id,
        request_id: words.get("request", &scheduled.request_id).into(),
    });
    let kind = match words.has("finish") {
        true => {
            let sender = words.get("from", "").into();
            Kind::Complete(Complete { operation, outcome: Some(outcome(words)), sender, ..Default::default() })
        }
        false => Kind::Settle(Settle {
            operation,
            cancel: words.has("accepted") || words.has("cancel"),
            attempt: words.get("attempt", &operation::attempts(&row).to_string()).parse().expect("a number"),
            reply: Some(Reply { kind: Some(reply(words)), links: Vec::new(), ..Default::default() }),
            links: Vec::new(),
        }),
    };
    script.propose(crate::op::op::Kind::Nexus(Op { kind: Some(kind) }));
}

fn outcome(words: &Words<'_>) -> Outcome {
    let kind = match (words.has("failed"), words.has("canceled")) {
        (true, _) => outcome::Kind::Failed(Failure::default()),
        (_, true) => outcome::Kind::Canceled(Failure::default()),
        _ => outcome::Kind::Succeeded(Success::default()),
    };
    Outcome { kind: Some(kind) }
}

fn reply(words: &Words<'_>) -> reply::Kind {
    if words.has("started") {
        reply::Kind::OperationToken("token".into())
    } else if words.has("accepted") {
        reply::Kind::CancelAccepted(CancelAccepted {})
    } else if words.has("error") {
        let info = NexusHandlerFailureInfo { r#type: words.get("error", "").into(), ..Default::default() };
        reply::Kind::Error(Failure {
            failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
            ..Default::default()
        })
    } else {
        reply::Kind::Outcome(outcome(words))
    }
}

fn show(script: &mut Script, key: tables::RunKey) {
    for row in tables::nexus_operations(&script.harness.kv, key).expect("no fault") {
        let state = if operation::is_started(&row) { "started" } else { "scheduled" };
        let cancel = if row.cancellation.is_some() { " cancel-requested" } else { "" };
        let backoff = if row.backing_off { " backing-off" } else { "" };
        script.say(&format!(
            "{} {state}{cancel}{backoff} attempts={}",
            row.scheduled_event_id,
            operation::attempts(&row)
        ));
    }
    let page = NexusKey::page(&script.harness.kv, None, 10, 100).expect("no fault");
    script.say(&format!("due: {:?}", page.ready.iter().map(|key| key.number).collect::<Vec<_>>()));
}
