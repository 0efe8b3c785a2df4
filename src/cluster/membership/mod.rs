//! Membership changes: adds, removes and replaces nodes while the cluster keeps serving. A shard's *placement* is the
//! row in the system shard that lists the voters that the shard should have.
//!
//! ```text
//!   operator ─► admin RPC ─► checks ─► JoinNode, RemoveNode, DrainNode  (requests, stored in the system shard)
//!                                              │
//!   planner, on the system shard's leader:     └─► chooses the voters of each shard ─► PlaceShard … FinishNode
//!   driver, on each shard's leader:  PlaceShard ─► add learner, catch up, make voter, drop old voter ─► SettleShard
//!   replicas, on every node:         PlaceShard ─► create the replica;  SettleShard ─► drop the replica
//! ```
//!
//! Every step is computed from stored rows and the state of the Raft group, never from memory. So any node may die at
//! any point, and the next leader continues. A step that would leave a shard without a quorum waits.

mod admission;
mod alone;
pub(crate) mod balance;
pub(crate) mod bootstrap;
mod clocks;
pub(crate) mod drain;
mod driver;
mod find;
mod format;
mod founding;
mod goal;
mod handshake;
mod join;
pub mod lifecycle;
mod log_holders;
mod member_file;
mod only_voter;
mod origin;
mod pacing;
mod plan;
mod planner;
pub(crate) mod recover;
mod replicas;
mod request_checks;
mod revived_parent;
mod rival_recovery;
mod rows;
pub mod splits;
mod superseded;
pub(crate) mod survey;

use std::sync::Arc;

pub(crate) use admission::{Admission, is_other_directory, list, other_directory};
pub(crate) use clocks::compare_clocks;
pub(crate) use format::newest_of_all;
pub(crate) use founding::Founders;
pub use goal::{has_its_share, has_planned_voters};
pub(crate) use handshake::greet_with;
pub(crate) use handshake::{greet, outnumbered};
pub(crate) use join::join;
pub(crate) use log_holders::voters_suffice;
pub use log_holders::wait_for_backup;
pub(crate) use only_voter::committed;
pub use origin::uuid_of;
pub(crate) use pacing::room_for_all;
pub use pacing::{lack_of_room, wait_for_successor};
pub(crate) use request_checks::{Objection, draining, goal_without, removal, survival, transfer};
pub(crate) use revived_parent::last_hashes;
pub(crate) use rival_recovery::Past;
pub(crate) use rows::Rows;
use statemachine::state::{Member, MemberState};

use super::Server;

/// Starts this node's background tasks for membership.
pub(crate) fn keep_members(server: &Arc<Server>) {
    let tasks = &server.tasks;
    tasks.spawn("planner of members", planner::plan_members(server.clone()));
    tasks.spawn("driver of members", driver::drive(server.clone()));
    tasks.spawn("splits", splits::retire_parents(server.clone()));
    tasks.spawn("format", format::switch_format(server.clone()));
    tasks.spawn("finder of nodes", find::find_nodes(server.clone()));
    tasks.spawn("clocks", clocks::watch_clock(server.clone()));
    tasks.spawn("check for removal", handshake::stop_if_removed(server.clone(), tasks.clone()));
}

/// Reads a member's state, which the released RPCs carry by its name.
pub fn member_state(text: &str) -> MemberState {
    let states = [MemberState::Active, MemberState::Joining, MemberState::Leaving, MemberState::Removed];
    states.into_iter().find(|state| state_name(*state) == text).unwrap_or_default()
}

/// Returns the member's state as shown to operators.
pub(crate) fn name(member: Option<&Member>) -> &'static str {
    state_name(member.map_or(MemberState::Active, Member::state))
}

pub(crate) fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Unspecified | MemberState::Active => "active",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
    }
}
