//! Replaces `src/periodic.rs`, whose seconds count from the start of the process. A run must depend on its seed alone.

pub use tokio::time::sleep as wait;
