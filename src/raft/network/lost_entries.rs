//! Detects a follower that has lost entries it acknowledged, because its disk lost the end of its log or an older copy
//! of its data was restored. Such a follower's responses must not reach openraft, which assumes that acknowledged
//! entries are never lost.

use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendError, AppendResult};

use super::super::types::{RaftLogId, TypeConfig};

type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Returns the error that openraft sees instead of responses from a follower that has lost entries.
pub fn unreachable() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string("the node has lost log entries that it had acknowledged"))
}

/// Passes a follower's response through unless it contradicts an earlier acknowledgement. The check is sound because
/// responses arrive in request order, and a leader's log only grows within its term.
pub fn check_acknowledged(acknowledged: &mut Option<RaftLogId>, answer: Answer) -> Answer {
    match answer {
        Ok(Ok(last)) => {
            *acknowledged = last.max(*acknowledged);
            Ok(Ok(last))
        }
        Ok(Err(AppendError::Conflict { log_id, .. })) if Some(log_id) <= *acknowledged => Err(unreachable()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::storage::LogId;

    fn id(term: u64, index: u64) -> RaftLogId {
        codec::log_id_from_store(LogId { term, leader: 1, index })
    }

    #[test]
    fn what_was_acknowledged_cannot_be_taken_back() {
        let mut acknowledged = None;
        let conflict = |log_id| Ok(Err(AppendError::Conflict { log_id, hint: None }));
        // Conflicts are normal while the leader searches for the end of the follower's log.
        assert!(matches!(check_acknowledged(&mut acknowledged, conflict(id(3, 9))), Ok(Err(_))));
        for index in [4, 8, 6] {
            assert!(matches!(check_acknowledged(&mut acknowledged, Ok(Ok(Some(id(3, index))))), Ok(Ok(Some(_)))));
        }
        assert_eq!(acknowledged, Some(id(3, 8)));
        assert!(matches!(check_acknowledged(&mut acknowledged, conflict(id(3, 9))), Ok(Err(_))));
        for lost in [id(3, 8), id(3, 7), id(2, 7)] {
            assert!(matches!(check_acknowledged(&mut acknowledged, conflict(lost)), Err(RPCError::Unreachable(_))));
        }
        assert!(matches!(check_acknowledged(&mut acknowledged, Ok(Ok(None))), Ok(Ok(None))));
        assert_eq!(acknowledged, Some(id(3, 8)));
    }
}
