//! Reads the activity task tokens that a namespace's former server has given out: Temporal, or another Everstep cluster.
//!
//! They cannot be authenticated, so they are accepted only in imported namespaces. A forged one gains nothing, because the
//! same role may complete any activity by its id.

use everstep_base::token::{self, TokenKind};
use proto::Message;
use statemachine::TaskType;
use statemachine::op::TaskRef;

/// The fields of Temporal's task token that name an attempt.
#[derive(Clone, PartialEq, prost::Message)]
struct TemporalToken {
    #[prost(string, tag = "1")]
    namespace_id: String,
    #[prost(string, tag = "2")]
    workflow_id: String,
    #[prost(string, tag = "3")]
    run_id: String,
    #[prost(int64, tag = "4")]
    scheduled_event_id: i64,
    #[prost(int32, tag = "5")]
    attempt: i32,
    /// Set for a standalone activity.
    #[prost(message, optional, tag = "14")]
    component: Option<Component>,
}
proto::impl_message!(TemporalToken);

#[derive(Clone, PartialEq, prost::Message)]
struct Component {
    #[prost(string, tag = "2")]
    activity_id: String,
    #[prost(string, tag = "3")]
    run_id: String,
}
proto::impl_message!(Component);

impl From<TemporalToken> for TaskRef {
    fn from(token: TemporalToken) -> Self {
        let TemporalToken { namespace_id, workflow_id, run_id, scheduled_event_id, attempt, component } = token;
        let task = Self { namespace_id, attempt, ..Default::default() };
        match component {
            Some(Component { activity_id, run_id }) => {
                Self { workflow_id: activity_id, run_id, standalone: true, ..task }
            }
            None => Self { workflow_id, run_id, scheduled_event_id, ..task },
        }
    }
}

/// Returns the attempt of an activity that a token names.
pub fn activity_task(token: &[u8]) -> Option<TaskRef> {
    let TaskRef { namespace_id, workflow_id, run_id, scheduled_event_id, attempt, standalone, .. } =
        match token::unverified_body(TokenKind::ActivityTask, token) {
            Some(body) => TaskRef::decode(body).ok()?,
            None => TemporalToken::decode(token).ok()?.into(),
        };
    let is_whole = (if standalone { scheduled_event_id == 0 } else { scheduled_event_id > 0 })
        && (1..=statemachine::limits::WORKFLOW_ID_BYTES_MAX).contains(&workflow_id.len())
        && [&namespace_id, &run_id].iter().all(|id| statemachine::tables::id_bytes(id).is_some());
    let task_type = TaskType::Activity as i32;
    is_whole.then(|| TaskRef {
        namespace_id,
        workflow_id,
        run_id,
        task_type,
        scheduled_event_id,
        attempt,
        standalone,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use everstep_base::token::Tokens;

    use super::*;

    const ID: &str = "11111111-2222-4333-8444-555555555555";

    #[test]
    fn tokens_of_temporal_and_of_another_cluster_name_the_same_attempt() {
        let (namespace_id, workflow_id, run_id) = (ID.to_owned(), "w".to_owned(), ID.to_owned());
        let of_temporal =
            TemporalToken { namespace_id, workflow_id, run_id, scheduled_event_id: 5, attempt: 3, component: None };
        let task = activity_task(&of_temporal.encode_to_vec()).expect("an attempt");
        assert_eq!((task.workflow_id.as_str(), task.scheduled_event_id, task.attempt), ("w", 5, 3));
        let sent = TaskRef { stamp: 9, started_time: 7, ..task.clone() };
        assert_eq!(activity_task(&Tokens::new(b"other").seal(TokenKind::ActivityTask, ID, &sent)), Some(task));
        for bad in [&b""[..], b"\x01\x02", &TemporalToken { run_id: "r".into(), ..of_temporal }.encode_to_vec()] {
            assert_eq!(activity_task(bad), None, "{bad:?}");
        }
    }
}
