//! Standby clusters, which follow the continuous backup of their primary (docs/internals/adr/0015-standby.md).
//!
//! ```text
//!   primary ─► backup storage ─► log_reader ─► follower ─► Replay ops in the standby's own shards
//!      ▲             ▲
//!      └── claims ───┴───────── switch: promotes the standby, or undoes the primary's seal
//! ```
//!
//! The backup storage is the only link between the two clusters.

pub(super) mod claims;
mod fence;
mod follower;
mod log_reader;
mod promotion;
mod switch;

pub use claims::{Succeeded, claim_for_recovery, later_members, refuse_rival};
pub use fence::Fence;
pub use follower::follow;
pub use switch::Switch;
