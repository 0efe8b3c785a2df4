//! Overlap policies: decide which of the waiting actions start, stay or are skipped (Temporal:
//! service/worker/scheduler/buffer.go).

use proto::everstep::schedule::v1::WaitingStart;
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;

/// How to end a running workflow. If actions ask for both, termination wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    Cancel,
    Terminate,
}

/// The outcome of applying the overlap policies to a schedule's waiting actions.
#[derive(Debug, Default, PartialEq)]
pub struct Turn {
    /// Actions that start even if other workflows are running.
    pub overlapping: Vec<WaitingStart>,
    /// The action that starts because no other workflow is running.
    pub alone: Option<WaitingStart>,
    pub waiting: Vec<WaitingStart>,
    pub skipped: i64,
    /// Way to end the running workflow, if an action asks for that.
    pub ending: Option<Ending>,
}

/// Applies the policies in order. `resolve` returns the schedule's policy for actions without one; `starts_max` is the
/// maximum number of overlapping starts.
pub fn turn(waiting: Vec<WaitingStart>, is_busy: bool, starts_max: usize, resolve: impl Fn(Policy) -> Policy) -> Turn {
    let mut turn = Turn::default();
    for start in waiting {
        let policy = resolve(start.overlap_policy());
        if policy == Policy::AllowAll {
            let list = if turn.overlapping.len() < starts_max { &mut turn.overlapping } else { &mut turn.waiting };
            list.push(start);
            continue;
        }
        if !is_busy && turn.alone.is_none() {
            turn.alone = Some(start);
            continue;
        }
        match policy {
            Policy::BufferOne if turn.waiting.is_empty() => turn.waiting.push(start),
            Policy::BufferAll => turn.waiting.push(start),
            Policy::CancelOther | Policy::TerminateOther if is_busy => {
                let ending = if policy == Policy::CancelOther { Ending::Cancel } else { Ending::Terminate };
                turn.ending = turn.ending.max(Some(ending));
                turn.waiting.push(start);
            }
            // No workflow is running: this action replaces the action that was about to start.
            Policy::CancelOther | Policy::TerminateOther => {
                turn.alone = Some(start);
                turn.skipped += 1;
            }
            Policy::BufferOne | Policy::Skip | Policy::Unspecified | Policy::AllowAll => turn.skipped += 1,
        }
    }
    turn
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(policies: &[Policy], is_busy: bool) -> String {
        let starts = policies.iter().zip(1..).map(|(policy, nominal)| WaitingStart {
            nominal,
            overlap_policy: *policy as i32,
            ..Default::default()
        });
        let turn = turn(starts.collect(), is_busy, 2, |policy| policy);
        let numbers = |starts: &[WaitingStart]| starts.iter().map(|start| start.nominal).collect::<Vec<_>>();
        format!(
            "{:?} {:?} waiting {:?} skipped {} {:?}",
            numbers(&turn.overlapping),
            turn.alone.map(|start| start.nominal),
            numbers(&turn.waiting),
            turn.skipped,
            turn.ending
        )
    }

    #[test]
    fn while_nothing_runs_one_action_starts() {
        use Policy::*;
        let cases = [
            (vec![Skip, Skip, Skip], "[] Some(1) waiting [] skipped 2 None"),
            (vec![BufferOne, BufferOne, BufferOne], "[] Some(1) waiting [2] skipped 1 None"),
            (vec![BufferAll, BufferAll, BufferAll], "[] Some(1) waiting [2, 3] skipped 0 None"),
            (vec![CancelOther, CancelOther], "[] Some(2) waiting [] skipped 1 None"),
            (vec![TerminateOther, TerminateOther], "[] Some(2) waiting [] skipped 1 None"),
            (vec![AllowAll, AllowAll, AllowAll], "[1, 2] None waiting [3] skipped 0 None"),
            (vec![AllowAll, Skip], "[1] Some(2) waiting [] skipped 0 None"),
        ];
        for (policies, expected) in cases {
            assert_eq!(shown(&policies, false), expected, "{policies:?}");
        }
    }

    #[test]
    fn while_a_workflow_runs_only_overlapping_actions_start() {
        use Policy::*;
        let cases = [
            (vec![Skip], "[] None waiting [] skipped 1 None"),
            (vec![BufferOne, BufferOne], "[] None waiting [1] skipped 1 None"),
            (vec![BufferAll, BufferAll], "[] None waiting [1, 2] skipped 0 None"),
            (vec![CancelOther], "[] None waiting [1] skipped 0 Some(Cancel)"),
            (vec![TerminateOther, CancelOther], "[] None waiting [1, 2] skipped 0 Some(Terminate)"),
            (vec![AllowAll], "[1] None waiting [] skipped 0 None"),
        ];
        for (policies, expected) in cases {
            assert_eq!(shown(&policies, true), expected, "{policies:?}");
        }
    }
}
