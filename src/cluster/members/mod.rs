//! Membership changes: adds, removes and replaces nodes while the cluster keeps serving. A shard's *placement* is the
//! row in the system shard that lists the voters that the shard should have.
//!
//! ```text
//!   operator ─► admin RPC ─► checks ─► JoinNode, RemoveNode, DrainNode  (requests, stored in the system shard)
//!                                              │
//!   planner, on the system shard's leader:     └─► chooses the voters of each shard ─► PlaceShard … FinishNode
//!   driver, on each shard's leader:  PlaceShard ─► add learner, catch up, make voter, drop old voter ─► SettleShard
//! ```
//!
//! Every step is computed from stored rows and the state of the Raft group, never from memory. So any node may die at
//! any point, and the next leader continues. A step that would leave a shard without a quorum waits.

mod admission;
mod clocks;
mod driver;
mod find;
mod format;
mod goal;
mod greet;
mod join;
mod plan;
mod planner;
mod request_checks;

use std::sync::Arc;

pub(super) use admission::{list, other_directory, Admission};
pub(super) use clocks::compare_clocks;
pub(super) use format::newest_of_all;
pub use goal::has_planned_voters;
pub(super) use greet::{greet, outnumbered};
pub(super) use join::join;
pub(super) use planner::Rows;
pub(super) use request_checks::{draining, goal_without, removal, survival, transfer, Refusal};
use statemachine::state::{Member, MemberState};

use super::tasks::Tasks;
use super::Router;

/// Starts this node's background tasks for membership.
pub(super) fn keep_members(router: &Arc<Router>, tasks: &Tasks) {
    tasks.spawn("planner of members", planner::plan_members(router.clone()));
    tasks.spawn("driver of members", driver::drive(router.clone()));
    tasks.spawn("format", format::switch_format(router.clone()));
    tasks.spawn("finder of nodes", find::find_nodes(router.clone()));
    tasks.spawn("clocks", clocks::watch_clock(router.clone()));
    tasks.spawn("check for removal", greet::stop_if_removed(router.clone(), tasks.clone()));
}

/// Returns true if the error message `why` says that this node was removed. A node learns of its removal from its own
/// rows, from a greeting response or from a Reject of the system shard, and all three messages begin with "node N was
/// removed".
pub fn says_removed(why: &str) -> bool {
    let rest = why.strip_prefix("node ").map(|rest| rest.trim_start_matches(|letter: char| letter.is_ascii_digit()));
    rest.is_some_and(|rest| rest.starts_with(" was removed"))
}

/// Returns the member's state as shown to operators.
pub(super) fn name(member: Option<&Member>) -> &'static str {
    match member.map_or(MemberState::Active, Member::state) {
        MemberState::Unspecified | MemberState::Active => "active",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
    }
}
