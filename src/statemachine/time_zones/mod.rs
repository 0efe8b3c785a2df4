//! The rules of time zones, for schedules and cron workflows.
//!
//! All replicas of a shard must compute the same times, whichever version they run. So each data shard stores a time zone
//! database as rows, and only a log entry replaces it.
//!
//! ```text
//!   Op { edition, zones } ─► database: checked ─► rows ─► Rules ─► Zone ─► times of schedules and cron workflows
//!                                                   └─► replan: schedules compute their next time again
//! ```
//!
//! The stored database takes precedence over the *built-in* one, which is version 2025b and never changes. The built-in
//! database serves formats without `Rule::TimeZonesAreData`, and names that a shard has not stored. No stored name is
//! ever deleted, so a name that a shard has once accepted stays valid.

pub mod database;
#[cfg(any(test, feature = "testing"))]
pub mod examples;
pub(crate) mod replan;
pub mod rows;
mod rules;
#[cfg(test)]
mod tests;
mod zone;

use proto::everstep::time_zones::v1::Op;
pub use rules::Rules;
pub(crate) use zone::{REACH, Span, Zone};

use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject};

/// Version of the built-in database.
pub const BUILT_IN_VERSION: &str = chrono_tz::IANA_TZDB_VERSION;

/// Stores the op's database. Does nothing if the shard has the same edition or a later one, so leaders and operators
/// may propose databases in any order.
pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    let edition = op.edition.clone().unwrap_or_default();
    if rows::edition(ctx.txn)?.is_some_and(|stored| database::rank(&stored) >= database::rank(&edition)) {
        return Ok(answer::Kind::Done(Done {}));
    }
    ctx.txn.budget.spend_steps(op.zones.iter().map(|zone| zone::parse_steps(&zone.tzif) as usize).sum())?;
    database::check(&edition.version, &op.zones).map_err(Reject::invalid_argument)?;
    rows::put_database(ctx.txn, &edition, &op.zones);
    // Names of earlier databases stay, so the limits must hold for the table as well.
    database::check_size(&rows::zones(ctx.txn)?).map_err(Reject::invalid_argument)?;
    replan::begin(ctx);
    Ok(answer::Kind::Done(Done {}))
}
