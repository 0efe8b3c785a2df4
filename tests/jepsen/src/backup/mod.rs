//! Tests continuous backup: the nodes write to a faulty store, and new clusters are restored from it after the run.

mod revive;
mod store;

pub use revive::revive;
pub use store::{settings, Store};
