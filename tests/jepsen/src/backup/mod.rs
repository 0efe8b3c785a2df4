//! Tests continuous backup: the nodes write to a faulty store, and new clusters are restored from it after the run.

mod disaster;
mod revive;
mod store;

pub use disaster::Disaster;
pub use revive::revive;
pub use store::{Store, settings};
