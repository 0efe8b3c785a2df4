//! Replaces `src/base/periodic.rs`, which counts seconds from the process's start. A run must depend on its seed alone.

pub use tokio::time::sleep as wait;
