//! The web UI's page handlers, with one file or folder per page. `forms`, `parts` and `payloads` have shared
//! components. All text goes through `maud` templates, which escape it.

pub(super) mod activities;
pub(super) mod attention;
pub(super) mod batches;
mod chain;
pub(super) mod cluster;
pub(super) mod concurrency;
pub(super) mod deployments;
pub(super) mod endpoints;
pub(super) mod error;
pub(super) mod exported;
mod forms;
pub(super) mod live_settings;
pub(super) mod login;
pub(super) mod namespaces;
pub(super) mod overview;
mod parts;
mod payloads;
mod quarantine;
pub(super) mod schedules;
pub(super) mod settings;
mod start_fields;
pub(super) mod task_queues;
pub(super) mod workers;
pub(super) mod workflow;
pub(super) mod workflows;
